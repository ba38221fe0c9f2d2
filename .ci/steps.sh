# The checks. Each function `step_NAME` is a step of the schedule in .ci/run.

# Static checks

step_format() {
    cargo fmt --all -- --check
}

step_scripts() {
    # The files that .ci/run sources share its variables, so they are checked as part of it.
    shellcheck --external-sources --check-sourced .ci/{run,long,shipped,container,packages,push,sign,self-test} tests/{benchmarks,embedding}/run \
        tests/upgrade/{build,run} tests/conformance/prepare crates/testing/testkit/tests/fixtures/released/{add,interface} \
        tests/kubernetes/{cluster,add-volumes,last-chart,scripts/*,kubeadm/{run,node}} tests/manual/*.sh tests/arm64/emulate tests/installations/run
    .ci/self-test
    conda_install actionlint actionlint
    actionlint .github/workflows/*.yml
    install_python_linters
    local ruff=(ruff check --no-cache --config tests/kubernetes/ruff.toml) typed=(tests/launcher tests/{start,h2spec,status-page,book,arm64,mutants}/run) path
    typed+=(tests/manual tests/{manual,ansible}/run tests/kubernetes/image.py packaging/book/preprocess.py tests/benchmarks/occupancy)
    typed+=(tests/alerts/dashboard tests/{applications,tools,benchmarks/control-plane}/run)
    "${ruff[@]}" tests/kubernetes/{run,*.py} tests/ansible/*.py tests/{applications,benchmarks/control-plane} "${typed[@]}"
    "${ruff[@]}" tests/clients/python/applications
    "${ruff[@]}" --ignore ANN tests/{api,chart,clients,pki,doctor}/run tests/doctor/*.py tests/installations/runtime tests/ansible/refusals
    # One at a time, because the scripts have the same name.
    for path in "${typed[@]}"; do
        MYPYPATH=tests:tests/ansible:tests/benchmarks/control-plane mypy --strict --cache-dir "$scratch/mypy" "$path"
    done
    python3 -B -m unittest discover -s tests/launcher -t tests
    python3 -B tests/kubernetes/test_history.py
}

# The linters and the type checker on the Ansible collection. They get a copy at the path by which Ansible imports it.
step_collection() {
    local tools="$CARGO_TARGET_DIR/ansible-lint" copy="$scratch/collection/ansible_collections/retcd/cluster"
    install_python_linters
    pip_install ansible-lint ansible-lint==27.1.0 ansible-core==2.22.1 types-PyYAML
    mkdir -p "$copy"
    cp -rLT packaging/ansible "$copy"
    ruff check --no-cache --config tests/kubernetes/ruff.toml packaging/ansible/plugins tests/manual/inventory
    MYPYPATH="$scratch/collection" mypy --strict --config-file "$copy/.mypy.ini" --python-executable "$tools/bin/python" \
        --cache-dir "$scratch/mypy" --explicit-package-bases "$copy/plugins" tests/manual/inventory
    cd "$copy"
    ANSIBLE_HOME="$scratch/ansible" ANSIBLE_COLLECTIONS_PATH="$scratch/collection" ansible-lint </dev/null 2>&1 | cat
}

# The collection's refusals, without machines. It uses the Ansible of `collection`.
step_refusals() {
    cd tests/ansible
    PATH="$bin:$PATH" "$CARGO_TARGET_DIR/ansible-lint/bin/python" -B -m refusals
}

step_dependencies() {
    conda_install cargo-deny cargo-deny
    cargo deny --locked check licenses bans sources
    # The fuzz targets have their own lock file, which must follow each change of a crate's dependencies.
    cargo metadata --locked --format-version 1 --manifest-path fuzz/Cargo.toml >/dev/null
}

step_lint() {
    lower_priority
    cargo clippy --locked --workspace --all-targets -- -D warnings -D clippy::too_many_lines
    PATH="$PATH:/usr/local/go/bin" go vet -C tests/embed -modfile v3.7.mod ./chains ./writer
    PATH="$PATH:/usr/local/go/bin" go vet -C tests/benchmarks ./control-plane/load
    PATH="$PATH:/usr/local/go/bin" gofmt -d tests/benchmarks tests/clients/go/application | diff /dev/null -
}

# The API of the crate retcd has only additions. After `lint`, which has checked the same crates.
step_library() {
    lower_priority
    tests/api/run
    local smallest=(--locked --package retcd-client --no-default-features) count
    count=$(cargo tree "${smallest[@]}" --edges normal,build --prefix none | sed 's/ (.*//' | sort -u | wc -l)
    [ "$count" -le 130 ] || fail "retcd-client needs $count packages, which is more than 130"
}

step_chores() {
    "$bin/xtask" layers
    "$bin/xtask" tidy
    "$bin/xtask" codegen --check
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

# Builds the packages from the test binaries, for `packages`.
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

# The alert rules fire when they should, and use only metrics that exist. The dashboard's queries return the members' data.
step_alerts() {
    unpack_prometheus
    promtool check rules packaging/chart/alerts.yaml
    promtool test rules tests/alerts/rules.test.yaml
    local metric
    while read -r metric; do
        grep -qF "| \`$metric\` |" docs/reference/metrics.md || fail "an alert rule uses $metric, which is not in docs/reference/metrics.md"
    done < <(grep -oE 'retcd_[a-z_]+' packaging/chart/alerts.yaml)
    tests/alerts/dashboard "$bin/etcd"
}

# The rendered links, the form of the pages, the quoted messages, and the pages that alerts and doctor name.
step_book() {
    conda_install mdbook mdbook=0.5
    tests/book/run
}

# The first pages that a user follows. The long checks follow all pages.
step_manual() {
    python3 -B -m unittest discover -s tests/manual -t tests
    tests/manual/run --programs "$bin" --only follow README.md docs/start/production.md
}

# A single member compared with etcd

# Sends random requests to etcd and retcd, and compares every response.
step_differential() {
    "$bin/testkit" differential --operations $((3000 / scale)) --seed "$seed" --folder "$tmpfs"
    # The same with users, whose permissions change during the run.
    local version
    for version in 3.5 3.6 3.7; do
        "$bin/testkit" differential --operations $((1000 / scale)) --seed "$seed" --folder "$tmpfs" --users \
            --kinds "etcd-$version:ours-$version" --phases 2 --stop mixed
    done
}

step_differential_v2() {
    timeout 120 "$bin/testkit" differential-v2 --seed "$seed"
}

# etcd and retcd swap data directories after SIGTERM and SIGKILL, with frequent raft snapshots.
step_exchange() {
    "$bin/testkit" differential --operations $((2000 / scale)) --seed "$seed" --phases 7 --swap --stop mixed \
        --flag=--snapshot-count=100 --folder "$tmpfs"
}

# Real etcd writes intact, crashed and damaged data directories and snapshots, and retcd reads them as etcd does.
step_fixtures() {
    "$bin/testkit" fixtures --folder "$scratch"
}

# The status page

# The linter and the type checker on the status page's script, and the page in Chromium.
step_status_page() {
    tests/status-page/run "$bin"
}

# Concurrency

# Our own atomics and wake-ups under loom. It has its own target directory, so it can run beside `build`.
step_interleavings() {
    export CARGO_TARGET_DIR=$CARGO_TARGET_DIR/interleavings
    cd tests/interleavings
    cargo fmt -- --check
    cargo clippy --locked --all-targets -- -D warnings -D clippy::too_many_lines
    cargo test --locked
}

# Clusters of real processes

# A cluster of the oldest and the newest etcd moves to retcd and back, and snapshots and backups pass between the two.
step_clusters() {
    local etcd
    for etcd in real etcd-3.7; do
        cluster roll --folder "$scratch" --kinds "$etcd,$etcd,$etcd" --to ours,ours,ours --operations 100
    done
    cluster snapshot --folder "$scratch" --kinds etcd-3.7:ours-3.7,ours-3.7:etcd-3.7 --ways compacted
    cluster restore --folder "$scratch"
    cluster pairs --folder "$tmpfs" --kinds ours-3.7:etcd-3.7 --users --operations $((2000 / scale))
}

# Applications with stock libraries see nothing worse than on etcd. The long checks have the whole table.
step_client_table() {
    tests/clients/run table --etcd "$bin/etcd" --folder "$tmpfs" --libraries go,etcd3gw,etcdctl --endpoints one,three --logins none,jwt \
        --events follower-cut-4s,auth-enable,same-password
}
