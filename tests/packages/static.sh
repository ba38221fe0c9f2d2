# The binaries that we ship need no C library. Those of CI do, so only .ci/shipped runs these tests. Sourced by .ci/packages.

# Each version archive, in a root that has nothing but its three binaries.
static_archives() {
    unpack_versions 3.5 3.6 3.7
    local minor member
    for minor in 3.5 3.6 3.7; do
        chroot $minor /etcd 2>member.log &
        member=$!
        eventually reports_versions 1 $minor $minor
        eventually chroot $minor /etcdctl --endpoints localhost:2379 put greeting hello
        eventually chroot $minor /etcdctl snapshot save /snapshot.db
        stop_by_signal $member

        chroot $minor /etcdutl snapshot restore /snapshot.db --data-dir /restored
        chroot $minor /etcd --data-dir /restored 2>member.log &
        member=$!
        eventually chroot $minor /etcdctl endpoint health
        [ "$(chroot $minor /etcdctl get greeting --print-value-only)" = hello ] || fail "the restored member of $minor lacks the key"
        stop_by_signal $member
    done
}

# Three members of the entrypoint, as the image's user and in the image's root. They find each other by name.
static_image() {
    enter_cluster http
    # The first layer, which is unpacked now, lacks the directories of the image's user.
    jq -r '.[0].Layers[1:][]' manifest.json | xargs -n 1 tar --numeric-owner -xf
    [ -z "$(find . -name '*.so' -o -name '*.so.*')" ] || fail "the image has a shared library"
    # A container runtime adds these.
    mkdir -p proc dev
    mount -t proc proc proc
    mount --rbind /dev dev
    printf '127.0.0.%s m%s\n' 1 1 2 2 3 3 >etc/hosts

    local member in_image=(chroot --userspec=1001:0 "$scratch")
    PATH=$PATH:/usr/local/bin
    for member in 1 2 3; do
        start_member $member ETCD_DATA_DIR=/var/lib/etcd/m$member ETCD_ROOT_PASSWORD=secret ETCD_ELECTION_TIMEOUT=1000 \
            ETCD_INITIAL_CLUSTER=m1=http://m1:2380,m2=http://m2:2380,m3=http://m3:2380 \
            ETCD_INITIAL_ADVERTISE_PEER_URLS=http://m$member:2380 "${in_image[@]}"
    done
    for member in 1 2 3; do eventually answers $member readyz; done
    local client=("${in_image[@]}" etcdctl --dial-timeout 60s --command-timeout 60s)
    eventually "${client[@]}" --endpoints m1:2379 --user root:secret put greeting hello
    [ "$("${client[@]}" --endpoints m3:2379 --user root:secret get greeting --print-value-only)" = hello ] || fail "m3 lacks the key"
    [[ $("${client[@]}" --endpoints m2:2379 get greeting 2>&1) == *"user name is empty"* ]] || fail "authentication is not enabled"
}
