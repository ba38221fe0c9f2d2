# The environment of all steps, their prerequisites, and the setup steps `tools`, `build` and `real-etcd`.

export CARGO_TERM_COLOR=never
export CARGO_TARGET_DIR="${CARGO_TARGET_DIR:-$PWD/target}"
bin="$CARGO_TARGET_DIR/debug"
# Test data that is kept outside the repository.
shared="${RETCD_SHARED:-$PWD/../shared}"
# RETCD_CI_SCALE=10 divides the counts by ten, for a quick run.
scale="${RETCD_CI_SCALE:-1}"
# Each run has a new seed, so that repeated runs cover more cases.
seed="${RETCD_CI_SEED:-$(date +%s)}"

# Sets `scratch`, which is on disk, and `tmpfs`, for tests that compare responses and need no durability.
create_scratch_directories() {
    scratch=$(mktemp -d)
    tmpfs=$scratch
    trap 'rm -rf "$scratch" "$tmpfs"' EXIT
    if [ -d /dev/shm ] && [ "$(df -Pm /dev/shm | awk 'NR==2 {print $4}')" -ge 2000 ]; then
        tmpfs=$(mktemp -d /dev/shm/retcd-ci-XXXXXX)
    fi
}

installed() { command -v "$1" >/dev/null; }

require() {
    local command
    for command in "$@"; do
        installed "$command" || fail "$command is not installed: see the head of .ci/run, and the step 'tools'"
    done
}

# require_version MINIMUM COMMAND ARGUMENT...: the first version number in the command's output must be at least MINIMUM.
require_version() {
    local minimum=$1 output
    require "$2"
    output=$("${@:2}")
    if ! [[ $output =~ [0-9]+(\.[0-9]+)* ]] || ! printf '%s\n' "$minimum" "${BASH_REMATCH[0]}" | sort -CV; then
        fail "$2 must be version $minimum or later, but it prints: $output"
    fi
}

apt_install() {
    [ $# -gt 0 ] || return 0
    apt-get -q update
    DEBIAN_FRONTEND=noninteractive apt-get -q install -y --no-install-recommends "$@"
}

# conda_install COMMAND PACKAGE...: installs packages from conda-forge below the target directory, and adds them to this step's PATH.
conda_install() {
    local prefix="$CARGO_TARGET_DIR/$1"
    [ -x "$prefix/bin/$1" ] || micromamba create -y -q -p "$prefix" -c conda-forge "${@:2}"
    PATH="$prefix/bin:$PATH"
}

# pip_install NAME PACKAGE...: installs packages from PyPI into the virtual environment NAME below the target directory, and adds it
# to this step's PATH.
pip_install() {
    local prefix="$CARGO_TARGET_DIR/$1"
    [ -x "$prefix/bin/pip" ] || python3 -m venv "$prefix"
    "$prefix/bin/pip" install --quiet --disable-pip-version-check "${@:2}"
    PATH="$prefix/bin:$PATH"
}

# conda-forge's mypy would bring another Python, and put it first in PATH.
install_python_linters() {
    pip_install python-linters ruff==0.17.9 mypy==2.5.0
}

install_test_programs() {
    conda_install pwsh powershell
    conda_install weed seaweedfs
}

install_arm64_tools() {
    apt_install gcc-aarch64-linux-gnu libc6-dev-arm64-cross qemu-user rpm rpm2cpio cpio skopeo
}

install_kubernetes() {
    local missing=()
    installed containerd || missing+=(containerd)
    installed runc || missing+=(runc)
    installed iptables || [ -x /usr/sbin/iptables ] || missing+=(iptables)
    [ -x /usr/lib/cni/bridge ] || missing+=(containernetworking-plugins)
    apt_install "${missing[@]}"
    conda_install kubelet kubernetes-{server,node,client,helm} coredns
    conda_install weed seaweedfs
}

# Returns whether the external test data has this directory. A clone does not have it, so a full run may skip the checks that need
# it, with a notice. Missing data is a failure if RETCD_SHARED is set, or if the step was named and would check nothing.
# Usage: has_shared DIRECTORY STEP
has_shared() {
    [ ! -d "$shared/$1" ] || return 0
    if [ -n "${RETCD_SHARED:-}" ] || [ "${selected[$2]:-}" = named ]; then
        fail "$2 needs $shared/$1"
    fi
    notice "SKIPPED: $2, because $shared/$1 is missing"
    return 1
}

# Prints the directory of the newest unpacked Debian package of etcd, unless RETCD_REAL_ETCD names another.
real_etcd_directory() {
    local directory=${RETCD_REAL_ETCD:-}
    [ -n "$directory" ] || directory=$(printf '%s\n' "$CARGO_TARGET_DIR"/real-etcd/[0-9]* | sort -V | tail -n 1)
    [ -x "$directory/usr/bin/etcd" ] || fail "$directory/usr/bin/etcd is missing: run the step 'real-etcd'"
    echo "$directory"
}

# integration_tests FILTER...: runs the matching integration tests of all crates, and shows their output. Unlike cargo, it fails if a
# filter matches no test. `-p` instead of `--workspace` would rebuild the dependencies with fewer features.
integration_tests() {
    local command=(cargo test --locked --workspace --test integration --) filter names
    names=$("${command[@]}" --list)
    for filter in "$@"; do
        grep -q -- "$filter.*: test$" <<<"$names" || fail "no integration test matches '$filter'"
    done
    "${command[@]}" --nocapture "$@"
}

# Runs the README's test command. With CI=true, a test fails instead of skipping when a prerequisite is missing. RETCD_OPTIONAL lists
# the exception: the caller may leave out the cluster tests.
workspace_tests() {
    install_test_programs
    local log=$scratch/tests.log
    if ! CI=true RETCD_OPTIONAL=clusters RETCD_BIN_DIR="$bin" cargo test --locked --workspace --no-fail-fast 2>&1 | tee "$log"; then
        # Thousands of lines follow the message of a failed test, and a viewer may show only the end of the output.
        heading "messages of the failed tests"
        grep -aE -A4 "^(thread '.*' .*panicked at |Error: )" "$log" | cut -c1-300
        return 1
    fi
}

# Debian's package is only unpacked, because installing it would start a server.
unpack_prometheus() {
    local package="$CARGO_TARGET_DIR/prometheus"
    PATH="$package/usr/bin:$PATH"
    if ! installed promtool || ! installed prometheus; then
        apt-get -q update
        (cd "$scratch" && apt-get -q download prometheus && dpkg-deb --extract prometheus_*.deb "$package")
    fi
}

# With CI=true, a fault that cannot be injected on this machine is a failure.
cluster() {
    CI=true RETCD_OPTIONAL='' "$bin/testkit" cluster --seed "$seed" "$@"
}

step_tools() {
    require cargo micromamba npm
    require_version "$(<.python-version)" python3 --version
    PATH="$PATH:/usr/local/go/bin" require_version 1.27 go version
    require_version 25 javac --version
    require_version 26 node --version
    cargo --version
    local missing=()
    installed age || missing+=(age)
    installed gpg-agent || missing+=(gpg gpg-agent)
    installed git || missing+=(git)
    installed rsync || missing+=(rsync)
    installed zstd || missing+=(zstd)
    installed cc || missing+=(gcc libc6-dev)
    installed openssl || missing+=(openssl)
    installed curl || missing+=(curl)
    installed ip || missing+=(iproute2)
    installed setpriv || missing+=(util-linux)
    installed useradd || missing+=(passwd)
    installed fsfreeze || [ -x /usr/sbin/fsfreeze ] || missing+=(util-linux)
    installed mkfs.ext4 || [ -x /usr/sbin/mkfs.ext4 ] || missing+=(e2fsprogs)
    installed mount || missing+=(mount)
    installed faketime || missing+=(faketime)
    installed strace || missing+=(strace)
    installed shellcheck || missing+=(shellcheck)
    # For `manual` and `packages`. Their machines are overlays over this system, so nothing may be installed while they run.
    [ -x /lib/systemd/systemd ] || missing+=(systemd)
    /usr/bin/python3 -c 'import yaml' 2>/dev/null || missing+=(python3-yaml)
    installed strip || missing+=(binutils)
    installed jq || missing+=(jq)
    installed ps || missing+=(procps)
    installed umoci || missing+=(umoci)
    installed crun || missing+=(crun)
    installed chromium || missing+=(chromium)
    # For the tests of shell completion.
    installed zsh || missing+=(zsh)
    installed fish || missing+=(fish)
    # For the client libraries.
    installed protoc || missing+=(protobuf-compiler)
    [ -f /usr/include/google/protobuf/descriptor.proto ] || missing+=(libprotobuf-dev)
    apt_install "${missing[@]}"
    # Here, so that `tests` starts cargo before the steps beside it lock the target directory.
    install_test_programs
    cargo fetch --locked
}

# The only build. It uses the test profile, so all steps run with overflow checks and debug assertions. It includes all targets,
# because tests enable more features of some dependencies, which would otherwise be compiled twice.
step_build() {
    cargo build --locked --profile test --workspace --all-targets
}

step_real_etcd() {
    "$bin/testkit" fetch-etcd
    # Debian does not package the newest releases, so they are built from etcd's Go modules. Those also have the raft test cases.
    "$bin/testkit" build-etcd
}
