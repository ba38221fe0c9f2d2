# Executes a schedule. The caller defines `schedule`, `groups`, the directory `scratch`, and for each step `some-name` a function
# `step_some_name`.
#
# Steps rely on `set -e`. Bash ignores it in everything that is called from a condition (`if`, `!`, the left of `||` and `&&`), even
# in subshells. So never call run_schedule, run_stage, run_lane or run_step from a condition. `.ci/self-test` checks this.
shopt -s inherit_errexit

heading() { printf '\n== %s\n' "$*"; }
fail() { printf 'FAILED: %s\n' "$*" >&2; exit 1; }

# Prints a message, and repeats it in the summary.
notice() { echo "$*" | tee -a "$scratch/notices"; }

list_steps() { printf '%s\n' "${schedule[@]}" | tr -s '| ' '\n'; }

# Sets `selected` to the named steps, or to all steps without arguments. Fails for an unknown name.
select_steps() {
    local name step all defined members
    all=$(list_steps)
    defined=$(compgen -A function step_ | sed 's/^step_//; s/_/-/g' | sort)
    [ "$defined" = "$(sort <<<"$all")" ] || fail "the schedule must list each step_ function exactly once"

    declare -gA selected=()
    if [ $# = 0 ]; then
        for step in $all; do selected[$step]=default; done
    fi
    for name in "$@"; do
        [ -n "$name" ] || fail "empty step name"
        read -ra members <<<"${groups[$name]:-}"
        [ ${#members[@]} -gt 0 ] || members=("$name")
        for step in "${members[@]}"; do
            grep -qxF -- "$step" <<<"$all" || fail "unknown step '$step'; the steps are: ${all//$'\n'/ }"
            selected[$step]=named
        done
    done
}

run_schedule() {
    local stage null
    touch "$scratch"/{times,notices,failed}
    [ -c /dev/null ] || notice "/dev/null is not a device on this machine, which makes cargo fail in surprising ways"
    for stage in "${schedule[@]}"; do
        null=$(stat -c %F /dev/null)
        run_stage "$stage"
        # A command that renames its output file replaces the device, as etcd's `etcdctl snapshot save /dev/null` does.
        [ "$null" != "character special file" ] || [ -c /dev/null ] || fail "one of these steps has replaced /dev/null: $stage"
    done
}

# Runs the selected steps of a stage, and waits for all lanes even if one fails. The output of a background lane is printed when the
# lanes before it have ended. After a failure, lanes that pass print only their times, so that the error stays at the end of the output.
run_stage() {
    local lane step steps index status all_lanes lanes=() pids=()
    IFS='|' read -ra all_lanes <<<"${1//$'\n'/ }"
    for lane in "${all_lanes[@]}"; do
        steps=
        for step in $lane; do
            [ -z "${selected[$step]:-}" ] || steps+=" $step"
        done
        [ -z "$steps" ] || lanes+=("$steps")
    done
    [ ${#lanes[@]} -gt 0 ] || return 0

    for ((index = 1; index < ${#lanes[@]}; index++)); do
        run_lane "${lanes[index]}" >"$scratch/lane-$index.log" 2>&1 &
        pids[index]=$!
    done
    set +e
    run_lane "${lanes[0]}"
    status=$?
    set -e
    for ((index = 1; index < ${#lanes[@]}; index++)); do
        if ! wait "${pids[index]}"; then
            status=1
            cat "$scratch/lane-$index.log"
        elif [ "$status" = 0 ]; then
            cat "$scratch/lane-$index.log"
        else
            grep -aE '^-- [a-z0-9-]+: [0-9]+ s$' "$scratch/lane-$index.log"
        fi
    done
    [ "$status" = 0 ] || fail "step $(paste -sd ' ' "$scratch/failed")"
}

run_lane() (
    set -e
    for step in $1; do
        run_step "$step"
    done
)

# Runs in a subshell, so that the variables and the priority of a step do not affect later steps.
run_step() (
    current_step=$1
    step_started=$SECONDS
    trap '[ $? = 0 ] || echo "$current_step" >>"$scratch/failed"' EXIT
    heading "$current_step"
    "step_${current_step//-/_}"

    # Fields 16 and 17 are the user and system time of the child processes that have ended.
    read -ra stat <"/proc/$BASHPID/stat"
    cpu=$(((stat[15] + stat[16]) / $(getconf CLK_TCK)))
    elapsed=$((SECONDS - step_started))
    printf '%5d s %6d s of CPU  %s\n' "$elapsed" "$cpu" "$current_step" >>"$scratch/times"
    echo "-- $current_step: $elapsed s"
)

print_summary() { cat "$scratch/times" "$scratch/notices"; }

# For CPU-bound steps, which must not delay the timing-sensitive steps of their stage.
lower_priority() { renice -n 19 -p "$BASHPID" >/dev/null; }
