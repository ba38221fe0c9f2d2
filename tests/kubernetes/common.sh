# The namespaces and the container runtime of a test node, for `cluster` and `kubeadm/`.

PATH=$PATH:/usr/sbin
shared_files=()

fail() { printf 'FAILED: %s\n' "$*" >&2; exit 1; }

await() {
    local deadline=$((SECONDS + 240))
    until "$@" >/dev/null 2>&1; do
        [ $SECONDS -lt $deadline ] || { tail -n 20 "$WORK"/*.log; fail "timed out: $*"; }
        sleep 0.5
    done
}

# Linux can share the CPU equally between sessions, and each container is one. In a common session, the servers would starve.
start() {
    setsid "$@" >>"$WORK/$1.log" 2>&1 &
    echo $! >"$WORK/$1.pid"
}

clean_up() {
    echo 1 >"$group/cgroup.kill"
    while grep -q 'populated 1' "$group/cgroup.events"; do sleep 0.1; done
    find "$group" -depth -type d -delete
    rm -rf "$scratch"
}

# Runs this script again, as the first process of new namespaces and in a new cgroup.
enter_namespaces() {
    [ $# -ge 2 ] || fail "usage: $0 PACKAGES COMMAND..."
    [ "$(id -u)" = 0 ] || fail "the cluster needs root"
    local directory command
    for command in kubeadm kube-apiserver kubelet kube-proxy kubectl helm coredns containerd runc iptables gcc /usr/lib/cni/bridge; do
        command -v "$command" >/dev/null || fail "$command is not installed: see the head of tests/kubernetes/cluster"
    done
    directory=$(realpath "$1")
    compgen -G "$directory/*.oci.tar" >/dev/null || fail "$directory has no image: run 'cargo xtask dist'"
    group=$(mktemp -d -p "$(findmnt -nft cgroup2 -o TARGET)$(sed -n 's/^0:://p' /proc/self/cgroup)" kubernetes.XXXX)
    scratch=$(mktemp -d)
    trap clean_up EXIT
    (
        echo $BASHPID >"$group/cgroup.procs"
        exec env -i PATH="$scratch/bin:$PATH" HOME="$scratch" WORK="$scratch" PACKAGES="$directory" IN_KUBERNETES=1 \
            DNS_TTL="${DNS_TTL:-30}" KUBECONFIG=/etc/kubernetes/super-admin.conf setpriv --pdeathsig KILL \
            unshare --net --mount --pid --uts --ipc --cgroup --kill-child --mount-proc "$0" "${@:2}"
    )
}

isolate_files() {
    local directory name
    mkdir "$WORK"/{etc,etc.work}
    mount -t overlay -o "lowerdir=/etc,upperdir=$WORK/etc,workdir=$WORK/etc.work" overlay /etc
    for directory in /run /var/lib /var/log; do
        mkdir -p "$WORK$directory"
        mount --bind "$WORK$directory" $directory
    done
    # The settings below /proc/sys/net belong to the network namespace, and stay writable.
    mount --bind /proc/sys /proc/sys
    mount --bind /proc/sys/net /proc/sys/net
    mount -o remount,bind,ro /proc/sys
    # The kubelet must set these, but they apply to the whole machine. It gets plain files instead.
    for name in vm/{overcommit_memory,panic_on_oom} kernel/{panic,panic_on_oops,keys/root_maxkeys,keys/root_maxbytes}; do
        cat "/proc/sys/$name" >"/run/${name##*/}"
        mount --bind "/run/${name##*/}" "/proc/sys/$name"
    done
    umount -l /sys
    mount -t sysfs -o ro sysfs /sys
    mount -t cgroup2 cgroup2 /sys/fs/cgroup
    mount --make-rshared /
}

# start_containerd BINARY...: every container gets the libraries of these binaries, and the files in the array `shared_files`.
start_containerd() {
    local libraries
    mapfile -t libraries < <(ldd "$@" 2>/dev/null | grep -oP '\s\K/\S+' | sort -u)
    mkdir -p /etc/containerd /etc/cni/net.d
    # Test builds are linked dynamically, and the images have no libraries. So every container gets those of this machine.
    # A library is also mounted in /usr/lib, because only this machine's ld.so.cache knows a directory such as that of a newer GCC.
    ctr oci spec | python3 -c '
import json, sys
spec = json.load(sys.stdin)
del spec["process"]["rlimits"]
spec["mounts"] = [mount for mount in spec["mounts"] if mount["destination"] != "/run"]
sources = {"/usr/lib/" + path.rpartition("/")[2]: path for path in sys.argv[1:] if ".so." in path} | {path: path for path in sys.argv[1:]}
spec["mounts"] += [{"destination": to, "source": path, "type": "bind", "options": ["bind", "ro"]} for to, path in sources.items()]
json.dump(spec, sys.stdout)' "${libraries[@]}" "${shared_files[@]}" >/etc/containerd/spec.json
    cat >/etc/containerd/config.toml <<END
version = 2
disabled_plugins = ["io.containerd.internal.v1.opt"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "localhost/pause:test"
disable_cgroup = true
disable_apparmor = true
restrict_oom_score_adj = true
cni.bin_dir = "/usr/lib/cni"
containerd.runtimes.runc = { runtime_type = "io.containerd.runc.v2", base_runtime_spec = "/etc/containerd/spec.json" }
END
    cat >/etc/cni/net.d/pods.conf <<END
{ "cniVersion": "0.4.0", "name": "pods", "type": "bridge", "bridge": "pods", "isDefaultGateway": true, "hairpinMode": true,
  "ipam": { "type": "host-local", "subnet": "10.244.0.0/16" } }
END
    start containerd
    await ctr version
}

unpack_binaries() {
    mkdir "$WORK/bin"
    tar -xf "$PACKAGES"/etcd-*-retcd*.tar.gz --strip-components=1 -C "$WORK/bin" --wildcards '*/etcd' '*/etcdctl' '*/etcdutl'
}

# import_stub_image NAME [DIRECTORY]: the image has only /pause. It looks for other commands in DIRECTORY, among the `shared_files`.
import_stub_image() (
    cd "$(mktemp -d -p "$WORK")" || exit
    echo 'int pause(void); int main(int count) { while (count == 1) pause(); }' | gcc -static -xc - -o pause
    tar -cf layer pause
    cat >config <<END
{ "architecture": "$(dpkg --print-architecture)", "os": "linux", "config": { "Entrypoint": ["/pause"], "Env": ["PATH=${2:-/}"] },
  "rootfs": { "type": "layers", "diff_ids": ["sha256:$(sha256sum layer | cut -c-64)"] } }
END
    printf '[{"Config":"config","RepoTags":["%s"],"Layers":["layer"]}]' "$1" >manifest.json
    tar -c config layer manifest.json | ctr -n k8s.io images import - >/dev/null
)
