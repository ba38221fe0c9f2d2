# Executes the schedule of .ci/long, and records each result. The caller defines its own path `self`, `setup`, `checks` and `schedule`, and calls `main`.
#
# Each step is a process group of its own, so a failure, a hang or an interruption ends only that step. `target/long/results` gets a line
# when a step begins and when it ends. A step is done if its latest line says that it has passed with this tree and these counts.

# Unlike `scratch`, this outlives the run, because a failure may take hours to reproduce.
logs=$CARGO_TARGET_DIR/long
results=$logs/results
declare -A groups=() selected=()

# Ends a step that lacks something which it cannot install.
cannot_run() {
    echo "cannot run: $*"
    exit 77
}

# Prints the commit, with a hash of any uncommitted changes, and with the counts unless they are the default.
describe_tree() {
    local tree changes
    tree=$(git rev-parse --short=8 HEAD)
    changes=$(git diff --binary HEAD && git ls-files -z --others --exclude-standard | xargs -0r sha256sum)
    [ -z "$changes" ] || tree+=-dirty-$(sha256sum <<<"$changes" | cut -c 1-6)
    [ "${RETCD_CI_FULL:-}" != 1 ] || tree+=", full"
    [ "$scale" = 1 ] || tree+=", 1/$scale"
    echo "$tree"
}

latest_result() {
    awk -v step="$1" '$2 == step { line = $0 } END { print line ? line : "| " step " | not run | | | | |" }' "$results"
}

is_done() { [[ $(latest_result "$1") == "| $1 | passed"*"| $tree |"* ]]; }

print_results() {
    local step
    printf '%s\n' '| Step | Result | Commit | Seconds | CPU seconds | Seed |' '| --- | --- | --- | ---: | ---: | --- |'
    for step in "$@"; do latest_result "$step"; done
}

# On a signal, ends the background jobs of this shell and waits for them.
forward_signals() {
    trap 'trap "" INT TERM HUP; jobs -p | xargs -r kill 2>/dev/null || true; wait; '"${1:-:}"'; exit 130' INT TERM HUP
}

# Ends what a step has left running, and gives it a minute to clean up.
end_group() {
    kill -- "-$1" 2>/dev/null || return 0
    for _ in {1..600}; do
        pgrep --pgroup "$1" --runstates R,S,D,T >/dev/null || return 0
        sleep 0.1
    done
    kill -KILL -- "-$1" 2>/dev/null || true
}

record_step() {
    local step=$1 log=$logs/$1.log started=$SECONDS status=0 limit=1h seed=$seed result cpu previous previous_seed
    [ "${RETCD_CI_FULL:-}" != 1 ] || limit=5h
    [ "$(describe_tree)" = "$tree" ] || fail "$step: the checkout has changed during the run: $(git status --short)"
    # With a new seed, a failure could vanish without a fix.
    IFS='|' read -r _ _ previous _ _ _ previous_seed _ <<<"$(latest_result "$step")"
    [[ $previous == " passed"* || $previous == " not run"* ]] || seed=${RETCD_CI_SEED:-${previous_seed// /}}
    [[ $previous != " failed"* || ! -f $log ]] || mv "$log" "$logs/$step.failed.log"
    echo "| $step | unfinished | $tree | | | $seed |" >>"$results"
    echo "$(date +%T) $step: see $log"
    # Bash makes background jobs ignore these signals, but tests send them to their servers.
    RETCD_CI_SEED=$seed env --default-signal=INT,QUIT timeout --verbose --kill-after 1m $limit bash "$self" --step "$step" >"$log" 2>&1 9>&- &
    forward_signals "end_group $!"
    wait $! || status=$?
    end_group $!
    case $status in
        0) result=passed$(sed -nE 's/^SKIPPED: ([a-z_-]+), because .*/, without \1/p' "$log" | sort -u | tr -d '\n') ;;
        77) result=$(grep -a '^cannot run: ' "$log") || result=failed ;;
        *) result=failed ;;
    esac
    [ "$(describe_tree)" = "$tree" ] || result="failed: the checkout has changed: $(git status --short | paste -sd ' ')"
    cpu=$(sed -nE "s/^ *[0-9]+ s +([0-9]+) s of CPU  $step\$/\\1/p" "$log")
    echo "| $step | $result | $tree | $((SECONDS - started)) | $cpu | $seed |" >>"$results"
    [ "$result" != failed ] || tail -n 30 "$log"
    echo "-- $step: $result"
}

record_lane() {
    local step
    forward_signals
    for step in $1; do
        case ${selected[$step]:-} in
            named) record_step "$step" ;;
            default) if ! is_done "$step"; then record_step "$step"; fi ;;
        esac
    done
}

# Exits with 1 if a selected step has failed, and otherwise with 3 if one could not run.
finish() {
    local step steps=() status=0
    for step in $(list_steps); do
        [ -n "${selected[$step]:-}" ] || continue
        steps+=("$step")
        if [[ $(latest_result "$step") == *"| cannot run: "* ]]; then
            [ $status = 1 ] || status=3
        elif ! is_done "$step"; then
            status=1
        fi
    done
    heading "results after $SECONDS s"
    print_results "${steps[@]}"
    exit $status
}

record_schedule() {
    local step stage lane lanes pid pids status=0
    exec 9>>"$results"
    flock --nonblock 9 || fail "another run is using $logs"
    tree=$(describe_tree)
    forward_signals 'echo "interrupted; run it again to continue"'
    # The setup always runs, because other commands also write to the target directory.
    for step in "${setup[@]}"; do selected[$step]=named; done
    for stage in "${schedule[@]}"; do
        IFS='|' read -ra lanes <<<"$stage"
        pids=()
        for lane in "${lanes[@]}"; do
            record_lane "$lane" &
            pids+=($!)
        done
        for pid in "${pids[@]}"; do wait "$pid" || status=1; done
        [ $status = 0 ] || fail "a step could not be started or recorded"
        # All later steps need the setup.
        [[ " ${setup[*]} " != *" $stage "* ]] || is_done "$stage" || break
    done
    finish
}

main() {
    local steps
    mkdir -p "$logs"
    touch "$results"
    case ${1:-} in
        --list) printf '%s\n' "${checks[@]}" | tr -s '| ' '\n' ;;
        --results)
            mapfile -t steps < <(list_steps)
            print_results "${steps[@]}"
            ;;
        --step)
            select_steps "$2"
            create_scratch_directories
            touch "$scratch/notices"
            run_step "$2"
            print_summary
            ;;
        *)
            select_steps "$@"
            record_schedule
            ;;
    esac
}
