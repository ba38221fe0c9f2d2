#compdef PROGRAM
# Completion of PROGRAM in zsh: load this file with `source`, or put it into a folder of $fpath as _PROGRAM.

_PROGRAM() {
    local line word
    local -a candidates options
    for line in "${(@f)$("${(Q)words[1]}" COMPLETE "${(@Q)words[2,CURRENT]}" 2>/dev/null)}"; do
        case $line in
            :0) _files; return ;;
            :6) options=(-S '') ;;
            :*) ;;
            *)
                word=${line%%$'\t'*}
                # A colon begins the description.
                candidates+=("${word//:/\\:}${${line#$word}/$'\t'/:}")
                ;;
        esac
    done
    _describe -t words PROGRAM candidates "${options[@]}"
}

# zsh calls the function itself if the file is in $fpath.
if [[ ${funcstack[1]} == _PROGRAM ]]; then
    _PROGRAM "$@"
else
    compdef _PROGRAM PROGRAM
fi
