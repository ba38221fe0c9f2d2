# The simulations of .ci/long.

# require_count MINIMUM PATTERN LOG: fails unless the numbers before PATTERN in the log add up to MINIMUM.
require_count() {
    local count
    count=$({ grep -hoE "[0-9]+ ($2)" "$3" || true; } | awk '{n += $1} END {print n + 0}')
    echo "$count in total: $2"
    [ "$count" -ge "$1" ] || fail "expected at least $1: $2"
}

# Simulates power failures at every file operation: of a whole member, and of the WAL, the database and the backend alone.
# Usage: simulate_power_failures MEMBER_REOPENINGS WAL_REOPENINGS
simulate_power_failures() {
    SIM_CRASH_REOPENINGS=$1 WAL_CRASH_REOPENINGS=$2 \
        BOLT_CRASH_IMAGES="${BOLT_CRASH_IMAGES:-16}" BACKEND_CRASH_IMAGES="${BACKEND_CRASH_IMAGES:-16}" \
        integration_tests crash:: | tee "$scratch/cuts.log"
    require_count "$1" 'reopenings|images reopened' "$scratch/cuts.log"
}

# Simulates raft groups and clusters. Half of the seeds are fixed, and half derive from the commit hash. From 1,000 and 400 seeds on,
# the runs must also reach all coverage marks. The 200 seeds of the automatic features always must.
# Usage: simulate_clusters RAFT_SEEDS SERVER_SEEDS
simulate_clusters() {
    local raft_seeds=$(($1 / scale)) server_seeds=$(($2 / scale)) commit
    commit=$(git rev-parse --short=8 HEAD 2>/dev/null || echo 1)
    SIM_RAFT_SEEDS=$raft_seeds SIM_SERVER_SEEDS=$server_seeds SIM_OPERATIONS_SEEDS=200 SIM_SEED_BASE=$((16#$commit)) \
        integration_tests raft_groups_keep_invariants_under_faults cluster_members_keep_invariants_under_faults \
        automatic_features_never_make_things_worse | tee "$scratch/simulation.log"
    require_count 200 'operations seeds run' "$scratch/simulation.log"
    require_count $raft_seeds 'raft seeds run' "$scratch/simulation.log"
    require_count $server_seeds 'server seeds run' "$scratch/simulation.log"
}
