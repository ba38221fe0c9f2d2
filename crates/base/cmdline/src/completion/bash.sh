# Completion of PROGRAM in bash: load this file with `source`, or put it into /etc/bash_completion.d/.

_PROGRAM_complete() {
    local line=$COMP_LINE current=${COMP_WORDS[COMP_CWORD]} words=() count=0 index piece candidate prefix
    # bash also splits words at `=` and `:`. Pieces without a space between them are a single argument.
    for ((index = 0; index <= COMP_CWORD; index++)); do
        piece=${COMP_WORDS[index]}
        if ((count > 0)) && [[ -n $piece && $line != [[:space:]]* ]]; then
            words[count - 1]+=$piece
        else
            words[count]=$piece
            count=$((count + 1))
        fi
        line=${line#"${line%%[![:space:]]*}"}
        line=${line#"$piece"}
    done
    # Only the last piece is replaced.
    case $current in = | :) current= ;; esac
    prefix=${words[count - 1]%"$current"}
    COMPREPLY=()
    while IFS=$'\t' read -r candidate _; do
        case $candidate in
            :0) ;;
            :6) compopt +o default -o nospace 2>/dev/null ;;
            :[0-9]*) compopt +o default 2>/dev/null ;;
            *) COMPREPLY+=("${candidate#"$prefix"}") ;;
        esac
    done < <("${words[0]/#\~/$HOME}" COMPLETE "${words[@]:1}" 2>/dev/null)
}

# Without candidates, bash proposes files.
complete -o default -F _PROGRAM_complete PROGRAM
