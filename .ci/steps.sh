# The checks. Each function `step_NAME` is a step of the schedule in .ci/run.

# Static checks

step_format() {
    cargo fmt --all -- --check
}

step_scripts() {
    # The files that .ci/run sources share its variables, so they are checked as part of it.
    shellcheck --external-sources --check-sourced .ci/{run,long,container,packages,self-test} tests/{benchmarks,embedding}/run \
        tests/upgrade/{build,run} tests/conformance/prepare crates/testing/testkit/tests/fixtures/released/{add,interface} \
        tests/kubernetes/{cluster,add-volumes,scripts/*} tests/manual/*.sh
    .ci/self-test
    conda_install actionlint actionlint
    actionlint .github/workflows/*.yml
    conda_install ruff ruff
    local ruff=(ruff check --no-cache --config tests/kubernetes/ruff.toml) typed=(tests/launcher tests/{start,h2spec,status-page,book}/run) path
    typed+=(tests/manual tests/manual/run tests/kubernetes/image.py packaging/book/preprocess.py)
    "${ruff[@]}" tests/kubernetes/{run,*.py} "${typed[@]}"
    "${ruff[@]}" --ignore ANN tests/{api,chart,clients,pki,doctor}/run tests/doctor/*.py
    conda_install mypy mypy
    # One at a time, because the scripts have the same name.
    for path in "${typed[@]}"; do
        MYPYPATH=tests mypy --strict --cache-dir "$scratch/mypy" "$path"
    done
    python3 -B -m unittest discover -s tests/launcher -t tests
}

step_dependencies() {
    conda_install cargo-deny cargo-deny
    cargo deny --locked check licenses bans sources
}

step_lint() {
    lower_priority
    cargo clippy --locked --workspace --all-targets -- -D warnings
}

step_documentation() {
    lower_priority
    RUSTDOCFLAGS="-D warnings" cargo doc --locked --workspace --no-deps --document-private-items
}

# The API of the crate retcd has only additions. After `documentation`, which has checked the same crates.
step_library() {
    lower_priority
    tests/api/run
    local smallest=(--locked --package retcd-client --no-default-features) count
    count=$(cargo tree "${smallest[@]}" --edges normal,build --prefix none | sed 's/ (.*//' | sort -u | wc -l)
    [ "$count" -le 130 ] || fail "retcd-client needs $count packages, which is more than 130"
    cargo check "${smallest[@]}"
}

step_chores() {
    "$bin/xtask" layers
    "$bin/xtask" tidy
    "$bin/xtask" codegen --check
}

# The fuzz targets are a separate workspace, and running them needs a nightly toolchain. `tests` replays their corpora.
step_fuzz_targets() {
    lower_priority
    cargo check --locked --manifest-path fuzz/Cargo.toml
}

# The README's two commands

# With default flags, a member serves on the default port and keeps its data in the working directory.
step_start() {
    local real
    real=$(real_etcd_directory)
    tests/start/run "$bin/etcd" "$real/usr/bin/etcdctl"
}

# The cluster tests have their own steps.
step_tests() {
    RETCD_CLUSTERS=apart workspace_tests
}

# Releases, packages and the manual

# An independent check of the promises, where it exists. `tests` and `library` check the same with the files in the repository.
step_released() {
    has_shared released released || return 0
    "$shared/released/check" "$bin"
}

# Builds the packages from the test binaries, for `packages` and `kubernetes`.
step_dist() {
    installed rpmbuild || apt_install rpm
    "$bin/xtask" dist --programs "$bin"
}

built_packages() {
    [ -f target/packages/linux-amd64/SHA256SUMS ] || fail "the packages are missing: run the step 'dist'"
    echo "$PWD/target/packages/linux-amd64"
}

# Installs, upgrades and runs each package.
step_packages() {
    local packages
    require umoci crun
    conda_install helm kubernetes-helm
    packages=$(built_packages)
    .ci/packages "$packages"
}

# Installs, scales, heals, updates and restores the chart on a real cluster, with the image that is built from the test binaries.
step_kubernetes() {
    local packages
    install_kubernetes
    python3 -B tests/kubernetes/test_history.py
    packages=$(built_packages)
    tests/kubernetes/run "$packages" --seed "$seed"
}

# The alert rules fire when they should, and use only metrics that exist.
step_alerts() {
    # Debian's package is only unpacked, because installing it would start a server.
    local package="$CARGO_TARGET_DIR/prometheus"
    PATH="$package/usr/bin:$PATH"
    if ! installed promtool; then
        apt-get -q update
        (cd "$scratch" && apt-get -q download prometheus && dpkg-deb --extract prometheus_*.deb "$package")
    fi
    promtool check rules packaging/chart/alerts.yaml
    promtool test rules tests/alerts/rules.test.yaml
    local metric
    while read -r metric; do
        grep -qF "| \`$metric\` |" docs/reference/metrics.md || fail "an alert rule uses $metric, which is not in docs/reference/metrics.md"
    done < <(grep -oE 'retcd_[a-z_]+' packaging/chart/alerts.yaml)
}

# The rendered links, the form of the pages, the quoted messages, and the pages that alerts and doctor name.
step_book() {
    conda_install mdbook mdbook=0.5
    tests/book/run
}

step_manual() {
    python3 -B -m unittest discover -s tests/manual -t tests
    tests/manual/run --programs "$bin" --seed "$seed"
}

# A single member compared with etcd

# Sends random requests to etcd and retcd, and compares every response.
step_differential() {
    "$bin/testkit" differential --operations $((10000 / scale)) --seed "$seed" --folder "$tmpfs"
    # The same with users, whose permissions change during the run.
    local version
    for version in 3.5 3.6 3.7; do
        "$bin/testkit" differential --operations $((1500 / scale)) --seed "$seed" --folder "$tmpfs" --users \
            --kinds "etcd-$version:ours-$version" --phases 2 --stop mixed
    done
}

step_differential_v2() {
    timeout 120 "$bin/testkit" differential-v2 --seed "$seed"
}

# etcd and retcd swap data directories after SIGTERM and SIGKILL: first with frequent raft snapshots, then with values that fill
# several WAL segments.
step_exchange() {
    "$bin/testkit" differential --operations $((5000 / scale)) --seed "$seed" --phases 7 --swap --stop mixed \
        --flag=--snapshot-count=100 --folder "$tmpfs"
    "$bin/testkit" differential --operations $((8000 / scale)) --seed "$seed" --phases 5 --swap --stop mixed \
        --value-bytes 200000 --folder "$scratch"
}

# SIGKILL under load, on disk. Every fourth time, etcd also reads a copy of the data directory.
step_kills() {
    "$bin/testkit" crash --rounds $((scale > 1 ? 4 : 20)) --seed "$seed" --flag=--snapshot-count=1000 --folder "$scratch"
}

# Real etcd writes intact, crashed and damaged data directories and snapshots, and retcd reads them as etcd does.
step_fixtures() {
    "$bin/testkit" fixtures --folder "$scratch"
}

# Protocols and clients

# A well-behaved client is served beside hostile connections, and secrets do not leak.
step_attacks() {
    "$bin/testkit" attack --connections $((2000 / scale))
    "$bin/testkit" canary
}

# The HTTP/2 conformance suite, against a minimal server built on `crates/network/http2` and against a member.
step_h2spec() {
    tests/h2spec/run "$bin"
}

# Client libraries in Go, Python, JavaScript and Rust, against members that emulate the oldest and the newest version.
step_clients() {
    CI=true tests/clients/run all --etcd "$bin/etcd" --emulate 3.5 --emulate 3.7 --folder "$tmpfs"
}

# The certificates of `etcdutl pki` with other programs and under load. `tests` compares the verifier with Go's.
step_certificates() {
    PATH="$PATH:/usr/local/go/bin" go vet -C tests/embed -modfile v3.7.mod ./chains
    tests/pki/run "$bin" "$CARGO_TARGET_DIR/embed-etcd/3.7"
}

# Each fault is doctor's first finding, and the printed commands heal the cluster.
step_doctor() {
    tests/doctor/run "$bin" "$CARGO_TARGET_DIR/embed-etcd/3.6"
}

# The linter and the type checker on the status page's script, and the page in Chromium.
step_status_page() {
    installed chromium || apt_install chromium
    tests/status-page/run "$bin"
}

# The examples of the crate retcd, and a project outside the workspace that depends on it by git URL.
step_embedding() {
    local example
    for example in single_member three_members keys leader_election; do
        timeout 120 "$bin/examples/$example"
    done
    lower_priority
    tests/embedding/run
}

# Simulation

step_cuts() {
    lower_priority
    simulate_power_failures 40000 12000
}

step_simulation() {
    lower_priority
    simulate_clusters 500 100
}

# Clusters of real processes

# With CI=true, a fault that cannot be injected on this machine is a failure.
cluster() {
    CI=true RETCD_OPTIONAL='' "$bin/testkit" cluster --seed "$seed" "$@"
}

# Mixed clusters with Debian's etcd.
step_clusters_debian() {
    cluster roll --folder "$scratch" --kinds real,real,real --to ours,ours,ours
    cluster pairs --folder "$tmpfs" --operations $((2000 / scale))
    cluster snapshot --folder "$scratch"
    cluster learner --folder "$scratch"
    cluster tokens --folder "$scratch"
    cluster v2 --folder "$scratch"
    cluster restore --folder "$scratch"
}

# Mixed clusters with etcd 3.6 and 3.7.
step_clusters_newer() {
    local version
    for version in 3.6 3.7; do
        local etcd="etcd-$version" ours="ours-$version"
        cluster roll --folder "$scratch" --kinds "$etcd,$etcd,$etcd" --to ours,ours,ours --operations 100
        cluster pairs --folder "$tmpfs" --kinds "$etcd:$ours,$ours:$etcd" --operations $((1000 / scale))
        cluster snapshot --folder "$scratch" --kinds "$etcd:$ours,$ours:$etcd" --ways compacted
    done
    cluster learner --folder "$scratch" --kinds etcd-3.6:ours,ours:etcd-3.7
}

step_failover() {
    cluster failover --folder "$scratch" --rounds $((scale > 1 ? 4 : 14))
}

# Sixteen cycles inject each fault once, and one of them twice.
step_faults() {
    cluster faults --folder "$scratch" --kinds ours,ours,ours --cycles $((scale > 1 ? 4 : 16))
}

# All automatic features, through faults and mistakes.
step_soak() {
    cluster soak --folder "$scratch" --seconds $((120 / scale))
}

step_faults_mixed() {
    cluster faults --folder "$scratch" --kinds ours,real,ours --cycles 2
    cluster faults --folder "$scratch" --kinds etcd-3.6,ours,ours --cycles 2
    cluster faults --folder "$scratch" --kinds ours,etcd-3.7,ours --cycles 2
    cluster deploy --folder "$scratch" --kinds ours,ours,ours
    cluster names --folder "$scratch"
}

# Load

# A well-behaved client is served despite slow and hung disks, a paused leader, restarts and misbehaving clients.
step_degraded() {
    "$bin/bench" degraded-check "$bin/etcd" --folder "$scratch"
}

# A member stays below its memory limit with lists that are larger than the limit, and with watchers that do not read.
step_memory() {
    "$bin/bench" memory "$bin/etcd" --limit-mib 128 --values-mb 150 --listers 8 --watchers 200 --folder "$scratch"
}
