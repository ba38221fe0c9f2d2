# Clusters of the image's entrypoint, without containers. Member N has the address 127.0.0.N. Sourced by .ci/packages.

enter_cluster() {
    mount -t tmpfs packages "$scratch"
    cd "$scratch"
    ip link set lo up
    tar -xf "$packages"/*.oci.tar
    tar -xf "$(python3 -c 'import json; print(json.load(open("manifest.json"))[0]["Layers"][0])')"
    PATH=$scratch/usr/local/bin:$PATH
    peer_scheme=$1
    pids=()
}

# start_member N [VARIABLE=VALUE...] [WRAPPER...]
start_member() {
    local host=127.0.0.$1
    env ETCD_NAME="m$1" ETCD_DATA_DIR="m$1" ETCD_HEARTBEAT_INTERVAL=30 ETCD_ELECTION_TIMEOUT=300 ETCD_BCRYPT_COST=4 \
        ETCD_LISTEN_CLIENT_URLS="http://$host:2379" ETCD_ADVERTISE_CLIENT_URLS="http://$host:2379" \
        ETCD_LISTEN_METRICS_URLS="http://$host:2381" \
        ETCD_LISTEN_PEER_URLS="$peer_scheme://$host:2380" ETCD_INITIAL_ADVERTISE_PEER_URLS="$peer_scheme://$host:2380" \
        ETCD_INITIAL_CLUSTER="$(printf "m%s=$peer_scheme://127.0.0.%s:2380\n" 1 1 2 2 3 3 | paste -sd,)" \
        "${@:2}" entrypoint >"m$1.log" 2>&1 &
    pids[$1]=$!
}

stop_member() {
    kill "${pids[$1]}"
    wait "${pids[$1]}" || true
}

at() { etcdctl --endpoints "127.0.0.$1:2379" "${@:2}"; }
is_open() { (: <"/dev/tcp/127.0.0.$1/$2") 2>/dev/null; }
answers() { curl --silent --fail --noproxy '*' --max-time 5 "http://127.0.0.$1:2381/$2"; }

# Repeats a command until it succeeds.
eventually() {
    local end=$((SECONDS + 60))
    until "$@" >/dev/null 2>&1; do
        [ $SECONDS -lt $end ] || { tail -n 20 ./*.log; fail "$*"; }
        sleep 0.05
    done
}

password() {
    enter_cluster http
    local phrase=' a long: "pass" phrase é ' member
    start_member 2 ETCD_ROOT_PASSWORD="$phrase" ETCD_LISTEN_CLIENT_HTTP_URLS=http://127.0.0.2:2382
    eventually grep -q 'serving peer traffic' m2.log
    ! is_open 2 2379 && ! is_open 2 2381 && ! is_open 2 2382 || fail "a member listens before authentication is enabled"

    # The first member is late.
    start_member 3 ETCD_ROOT_PASSWORD="$phrase"
    for member in 3 2; do
        eventually answers $member readyz
        is_open $member 2379 || fail "a member is ready while its client port is closed"
        ! at $member put key value 2>/dev/null || fail "a client without a password was served"
    done
    eventually at 3 --user root --password "$phrase" put key value

    # As an earlier image did it.
    keep_first_word() {
        at 3 --user root --password "$phrase" user passwd root --interactive=false <<<a || at 3 --user root:a get key
    }
    eventually keep_first_word
    start_member 1 ETCD_ROOT_PASSWORD="$phrase"
    eventually at 1 --user root:a get key
    grep -q 'only the first word' m1.log || fail "no warning about a password that is only the first word"

    # A restart needs no quorum to pass the liveness probe.
    for member in 1 2 3; do stop_member $member; done
    start_member 2 ETCD_ROOT_PASSWORD="$phrase"
    eventually answers 2 livez

    start_member 4 ETCD_ROOT_PASSWORD=secret ETCD_INITIAL_CLUSTER=m4=http://127.0.0.4:2380 ETCD_AUTO_TLS=true \
        ETCD_LISTEN_CLIENT_URLS=https://127.0.0.4:2379
    eventually answers 4 readyz
    etcdctl --endpoints https://127.0.0.4:2379 --cacert m4/fixtures/client/cert.pem --user root:secret get key ||
        fail "the generated certificate is not for the client URL"

    # A v2 proxy may share the variables of the members.
    start_member 5 ETCD_ROOT_PASSWORD=secret ETCD_INITIAL_CLUSTER=m4=http://127.0.0.4:2380 ETCD_PROXY=on
    eventually is_open 5 2379
}

# With TLS between the members, and with authentication in the snapshot.
snapshot() {
    enter_cluster https
    export ETCD_PEER_AUTO_TLS=true ETCD_STRICT_RECONFIG_CHECK=false ETCD_ROOT_PASSWORD=secret
    local user=--user=root:secret member
    start_member 4 ETCD_INITIAL_CLUSTER=m4=https://127.0.0.4:2380
    eventually at 4 "$user" put key old
    at 4 "$user" snapshot save daily.db
    stop_member 4
    export ETCD_START_FROM_SNAPSHOT=yes ETCD_INIT_SNAPSHOTS_DIR=. ETCD_INIT_SNAPSHOT_FILENAME=daily.db

    # One after the other. The last one comes when the cluster has gone on, and the file has been replaced by a newer one.
    start_member 2
    eventually grep -q 'waiting for a majority' m2.log
    start_member 1
    eventually at 1 "$user" put other new
    eventually at 1 "$user" snapshot save daily.db
    start_member 3 ETCD_INITIAL_CLUSTER_STATE=new
    keys_at() { at "$1" "$user" get '' --prefix -w fields | grep -E '"(Key|Value|Version|ModRevision)"'; }
    has_same_keys() { [[ $(keys_at 3) == *old*new* && $(keys_at 3) == "$(keys_at 1)" ]]; }
    eventually has_same_keys

    # It loses its volume while the others are down, and one of them comes back.
    for member in 3 2 1; do stop_member $member; done
    rm -r m3
    start_member 3
    eventually grep -q 'waiting for a majority' m3.log
    start_member 1
    eventually grep -q 'is not restored' m3.log
    ! wait "${pids[3]}" && [ -z "$(ls m3)" ] || fail "a member that has run before was restored"

    # The advice in the message works.
    start_member 2
    eventually at 1 "$user" put other newer
    replace_m3() {
        at 1 "$user" member remove "$(at 1 "$user" member list | sed -n 's/,.* m3, .*//p')"
        at 1 "$user" member add m3 --learner --peer-urls https://127.0.0.3:2380
        [[ $(at 1 "$user" member list) == *unstarted* ]]
    }
    eventually replace_m3
    start_member 3
    eventually answers 3 livez
    grep -q 'joins a running cluster' m3.log || fail "an added member was restored"
}

# A member restarts at a new address, like a pod. The hosts file plays a DNS cache that still has the old one.
new_address() {
    enter_cluster http
    printf '127.0.0.%s m%s\n' 1 1 2 2 3 3 >hosts
    mount --bind hosts /etc/hosts
    local member
    # start_named N ADDRESS
    start_named() {
        start_member "$1" ETCD_INITIAL_CLUSTER=m1=http://m1:2380,m2=http://m2:2380,m3=http://m3:2380 \
            ETCD_INITIAL_ADVERTISE_PEER_URLS="http://m$1:2380" ETCD_LISTEN_PEER_URLS="http://$2:2380"
    }
    for member in 1 2 3; do start_named $member 127.0.0.$member; done
    for member in 1 2 3; do eventually answers $member readyz; done

    stop_member 3
    start_named 3 127.0.0.13
    eventually at 3 put key value
    eventually answers 3 'readyz?exclude=peers'
    ! answers 3 readyz || fail "a member is ready although its peers cannot dial it"
    [[ $(curl --silent --noproxy '*' http://127.0.0.3:2381/readyz) == *"old address"* ]] || fail "/readyz does not say why it fails"
    eventually answers 1 readyz/peers

    printf '127.0.0.%s m%s\n' 1 1 2 2 13 3 >hosts
    # Well before the wait would end anyway.
    local start=$SECONDS
    eventually answers 3 readyz
    # The rolling update goes on. A member that is down does not delay the start of another.
    stop_member 2
    eventually at 3 put key other
    stop_member 1
    start_named 1 127.0.0.1
    eventually answers 1 readyz
    [ $((SECONDS - start)) -lt 45 ] || fail "the members were ready only at the time limit"
}

# The scripts that Bitnami's chart runs.
scripts() {
    enter_cluster http
    printf '127.0.0.%s kv-%s.test\n' 9 0 1 1 >hosts
    mount --bind hosts /etc/hosts
    export ETCD_ROOT_PASSWORD='two words' ETCD_STRICT_RECONFIG_CHECK=false
    local scripts=$PWD/opt/bitnami/scripts/etcd member
    # in_pod N [VARIABLE=VALUE...] SCRIPT
    in_pod() { env ETCD_NAME="m$1" ETCD_ADVERTISE_CLIENT_URLS="http://127.0.0.$1:2379,http://service:2379" "${@:2}"; }
    has_members() { [ "$(at 1 --user "root:$ETCD_ROOT_PASSWORD" member list | cut -d, -f3 | sort | xargs)" = "$1" ]; }
    ! in_pod 1 ETCDCTL_DIAL_TIMEOUT=100ms ETCDCTL_COMMAND_TIMEOUT=100ms "$scripts/healthcheck.sh" 2>/dev/null ||
        fail "a member that does not run is healthy"
    for member in 1 2 3; do start_member $member; done
    for member in 1 2 3; do eventually in_pod $member ETCDCTL_ENDPOINTS=other:1 "$scripts/healthcheck.sh"; done

    # The first pod is down.
    mkdir snapshots
    touch snapshots/db-2020-01-0{1,2}_00-00
    eventually env MY_STS_NAME=kv ETCD_CLUSTER_DOMAIN=test ETCD_SNAPSHOTS_DIR=snapshots ETCDCTL_DIAL_TIMEOUT=500ms \
        "$scripts/snapshot.sh"
    local saved=(snapshots/*)
    [ ${#saved[@]} = 2 ] && [ "${saved[0]}" = snapshots/db-2020-01-02_00-00 ] || fail "snapshot.sh left ${saved[*]}"
    etcdutl snapshot status "${saved[1]}" >/dev/null

    # A snapshot that is ahead of the cluster is kept, also by the job of retcd's chart.
    etcdutl snapshot restore "${saved[1]}" --data-dir ahead --bump-revision 1000 --mark-compacted &>/dev/null
    cp ahead/member/snap/db snapshots/db-2020-01-01_00-00
    cp ahead/member/snap/db snapshots/db-2999-01-01_00-00
    env MY_STS_NAME=kv ETCD_CLUSTER_DOMAIN=test ETCD_SNAPSHOTS_DIR=snapshots ETCDCTL_DIAL_TIMEOUT=500ms "$scripts/snapshot.sh"
    cmp ahead/member/snap/db snapshots/db-2020-01-01_00-00.revision-1000
    # That one was within the history limit.
    cmp ahead/member/snap/db snapshots/db-2999-01-01_00-00.revision-1000
    cp ahead/member/snap/db daily.db
    for member in 1 2; do
        RETCD_CHART_REPLACES=daily.db ETCDCTL_ENDPOINTS=127.0.0.$member:2379 ETCDCTL_USER="root:$ETCD_ROOT_PASSWORD" \
            "$scripts/entrypoint.sh" etcdctl snapshot save daily.db
    done
    saved=(daily.db*)
    [ "${saved[*]}" = 'daily.db daily.db.revision-1000' ] || fail "the chart's job left ${saved[*]}"

    # So is the snapshot of another cluster, although this one has passed its revision.
    start_member 4 ETCD_INITIAL_CLUSTER=m4=http://127.0.0.4:2380
    eventually at 4 --user "root:$ETCD_ROOT_PASSWORD" snapshot save other.db
    stop_member 4
    at 1 --user "root:$ETCD_ROOT_PASSWORD" put key value
    cp other.db weekly.db
    RETCD_CHART_REPLACES=weekly.db ETCDCTL_ENDPOINTS=127.0.0.1:2379 ETCDCTL_USER="root:$ETCD_ROOT_PASSWORD" \
        "$scripts/entrypoint.sh" etcdctl snapshot save weekly.db
    cmp other.db weekly.db.revision-*

    in_pod 3 "$scripts/prestop.sh"
    # The first pod stays too. It waits for the other pods, so it runs in the background.
    in_pod 1 ETCD_NAME=kv-0 MY_STS_NAME=kv ETCD_CLUSTER_DOMAIN=test ETCD_AUTO_JOIN=true ETCD_AUTO_JOIN_AFTER_REMOVAL=true \
        "$scripts/prestop.sh" 2>first-pod.log &
    eventually grep -q 'keeps the first pod' first-pod.log
    eventually has_members 'm1 m2 m3'
    eventually in_pod 3 ETCD_AUTO_JOIN=true ETCD_AUTO_JOIN_AFTER_REMOVAL=true "$scripts/prestop.sh"
    eventually has_members 'm1 m2'
    ! ETCD_AUTO_JOIN=true ETCD_AUTO_JOIN_AFTER_REMOVAL=true ETCD_INITIAL_CLUSTER=m1=http://127.0.0.1:2380 "$scripts/preupgrade.sh" ||
        fail "preupgrade.sh removed a member that would join again"
    ETCD_INITIAL_CLUSTER=m1=http://127.0.0.1:2380 "$scripts/entrypoint.sh" "$scripts/preupgrade.sh"
    eventually has_members m1
    in_pod 1 ETCD_AUTO_JOIN=true ETCD_AUTO_JOIN_AFTER_REMOVAL=true "$scripts/prestop.sh"
    eventually has_members m1
}
