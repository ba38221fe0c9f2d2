# Completion of PROGRAM in fish: load this file with `source`, or put it into ~/.config/fish/completions/PROGRAM.fish.

function __PROGRAM_complete
    set -l words (commandline -opc)
    set -l typed (commandline -ct)
    set -l lines ($words[1] COMPLETE $words[2..-1] "$typed" 2>/dev/null)
    if test "$lines[-1]" = :0
        __fish_complete_path "$typed"
    else
        string match -v ':*' -- $lines
    end
end

complete -c PROGRAM -f -a '(__PROGRAM_complete)'
