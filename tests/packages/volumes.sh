# Backups on a shared volume, and probes during a slow start. Sourced by .ci/packages, after entrypoint.sh.

# Members with different UIDs share a directory, as on NFS. There, root is the user nobody (65534).
shared_volume() {
    enter_cluster http
    # Each user creates its data directory here.
    chmod 1777 .
    local member said gid
    as() { setpriv --reuid "$1" --regid "$2" --clear-groups "${@:3}"; }
    # Runs the command between the backticks of a message.
    follow_advice() { bash -c "$(grep -o -m 1 'chgrp -R [^`]*' <<<"$1" | sed "s/ GID / $gid /")"; }
    gid=$(sed -n 's#^install -d -g \([0-9]*\) -m 2770 /mnt/backups$#\1#p' "$repository/docs/reference/backups.md")
    [ -n "$gid" ] || fail "the manual does not create a shared directory"

    # A new share belongs to root. The members serve, and say how to fix it.
    install -d -m 755 share
    for member in 1 2 3; do
        start_member $member ETCD_BACKUP_URL="file://$PWD/share" ETCD_BACKUP_LOG=true ETCD_BACKUP_LOG_INTERVAL=100ms \
            setpriv --reuid 99$member --regid "$gid" --clear-groups
    done
    for member in 1 2 3; do eventually grep -q 'chmod 2770' m$member.log; done
    eventually at 1 put key old
    follow_advice "$(cat m1.log)"

    for member in 1 2 3; do eventually at $member snapshot create; done
    [ "$(stat -c %u share/*.json | sort -u | xargs)" = '991 992 993' ] || fail "not every member has written a backup"
    eventually at 1 put key new
    restores_log() {
        rm -rf restored
        as 65534 "$gid" etcdutl snapshot restore share --data-dir restored && [[ $(etcdutl db restored --bucket key) == *new* ]]
    }
    eventually restores_log
    [ -z "$(find share -perm /o=rwx -o ! -group "$gid")" ] || fail "other users have access to the backups"
    ! said=$(as 65534 65534 etcdutl snapshot list share 2>&1) && [[ $said == *"Make $gid the primary group"* ]] ||
        fail "a user outside the group is not told to join it: $said"

    # Earlier releases write private files. A restore says how to share them.
    for member in 1 2 3; do stop_member $member; done
    local manifests=(share/*.json)
    chmod -R g= share/*
    ! said=$(as 65534 "$gid" etcdutl snapshot restore share --dry-run 2>&1) || fail "private backups are readable: $said"
    follow_advice "$said"
    as 65534 "$gid" etcdutl snapshot list share --verify >/dev/null 2>&1 || fail "the advice does not make the backups readable"
    cp -a share copy
    as 65534 "$gid" etcdutl snapshot delete copy --chain "$(basename "${manifests[-1]}" .json)" --timeline --force >/dev/null
    [ -z "$(find copy -name '*Z-*')" ] || fail "the backups of other users were not deleted"

    # A member that could not take its turn says so at its start.
    mount --bind -o ro share share
    for member in 1 2 3; do
        start_member $member ETCD_BACKUP_URL="file://$PWD/share" setpriv --reuid 99$member --regid "$gid" --clear-groups
    done
    for member in 1 2 3; do eventually grep -q 'cannot take backups.*read-only file system' m$member.log; done
    eventually at 1 put key newer
}

# Once /livez has passed, Kubernetes ends the startup probe, and restarts a member that does not respond.
slow_start() {
    enter_cluster http
    local bin=$PWD/usr/local/bin repairing=(ETCD_AUTO_REPAIR=true ETCD_SCRUB_INTERVAL=24h) member
    is_waiting() { [[ $(curl --silent --noproxy '*' --max-time 5 "http://127.0.0.$1:2381/readyz") == *"$2"* ]]; }
    for member in 1 2 3; do start_member $member "${repairing[@]}"; done
    eventually at 3 put key value
    eventually at 3 snapshot save daily.db
    for member in 1 2 3; do stop_member $member; done

    # A repair. One connection gets responses until the member is ready.
    truncate --size 100 m3/member/snap/db
    start_member 3 "${repairing[@]}"
    eventually is_waiting 3 quarantined
    python3 -u - >prober.log 2>&1 <<'END' &
import http.client, time
connection = http.client.HTTPConnection("127.0.0.3", 2381, timeout=60)
def status(path):
    connection.request("GET", path)
    response = connection.getresponse()
    print(path, response.read())
    return response.status
while status("/readyz") != 200:
    assert status("/livez") == 200
    time.sleep(0.05)
print("ready")
END
    eventually grep -q livez prober.log
    for member in 1 2; do start_member $member "${repairing[@]}"; done
    eventually grep -qx ready prober.log
    for member in 3 2 1; do stop_member $member; done

    # A restore. A lock on the restored database stands for its size.
    mkdir slow
    cat >slow/etcdutl <<END
#!/bin/sh
"$bin/etcdutl" "\$@" || exit
[ "\$1" = snapshot ] || exit 0
exec 9<m4/member/snap/db
flock 9
until [ -e opened ]; do sleep 0.05; done &
END
    cat >slow/etcdctl <<END
#!/bin/sh
touch enabling
until [ -e enabled ]; do sleep 0.05; done
exec "$bin/etcdctl" "\$@"
END
    chmod +x slow/*
    local joining=(PATH="$PWD/slow:$PATH" ETCD_AUTO_JOIN=true)
    start_member 4 "${joining[@]}" ETCD_INITIAL_CLUSTER=m4=http://127.0.0.4:2380 ETCD_RESTORE_URL=daily.db
    eventually is_waiting 4 'opening the data directory'
    eventually answers 4 livez
    touch opened
    eventually answers 4 readyz

    # A member joins, and enables authentication before it opens its ports.
    start_member 5 "${joining[@]}" ETCD_INITIAL_CLUSTER=m4=http://127.0.0.4:2380,m5=http://127.0.0.5:2380 ETCD_ROOT_PASSWORD=secret
    eventually test -e enabling
    eventually answers 5 livez
    touch enabled
    eventually at 5 --user root:secret get key
}
