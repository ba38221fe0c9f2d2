# The service etcd under systemd: checks that the deb and the rpm share. Sourced by .ci/packages.

property() { on systemctl show --value --property "$1" etcd; }
has_property() { [ "$(property "$1")" = "$2" ]; }

# The unit has no start timeout.
start_service() { on timeout 120 systemctl start etcd; }

stop_service() {
    on systemctl stop etcd
    has_property ActiveState inactive && has_property Result success || fail "the stop ended with $(property Result)"
}

# A script that did not wait for a start has left a job.
is_stopped() { has_property ActiveState inactive && has_property Job ''; }

# A process whose file was replaced has "(deleted)" after its name.
runs_installed_binary() { [ "$(on readlink "/proc/$(property MainPID)/exe")" = /usr/bin/etcd ]; }
is_ready() { runs_installed_binary && has_property ActiveState active; }

put_greeting() { on etcdctl --command-timeout 60s put greeting hello; }

has_greeting() {
    [ "$(on etcdctl --command-timeout 60s get greeting --print-value-only)" = hello ] || fail "the key is missing $1"
}

is_named() { [[ $(on etcdctl --command-timeout 60s member list) == *", $1, "* ]] || fail "the member is not named $1"; }

is_private() { [ "$(on stat -c %U:%a "$1")" = etcd:700 ] || fail "$1 is not etcd's own"; }

hides_settings() { [ "$(on stat -c %U:%G:%a "$1")" = root:etcd:640 ] || fail "$1 is not for root and the group etcd alone"; }

# Replaces the unit's drop-in with these settings. The checks start the service more often than systemd's rate limit allows.
drop_in() {
    mkdir -p "$root/etc/systemd/system/etcd.service.d"
    printf '%s\n' '[Unit]' StartLimitIntervalSec=0 '[Service]' "$@" >"$root/etc/systemd/system/etcd.service.d/test.conf"
    on systemctl daemon-reload
}

# Runs all checks on an enabled and running service. The arguments are a command that installs the package over itself.
check_service() {
    local check
    [[ $(on systemd-analyze verify --man=no etcd.service 2>&1) != *etcd* ]] || fail "systemd-analyze objects to the unit"
    put_greeting
    for check in crash_and_stop drop_ins linked_directory mounted_directory late_quorum; do
        echo "   $check"
        "$check" "$@"
    done
}

crash_and_stop() {
    on systemctl kill --signal KILL etcd
    wait_until has_property NRestarts 1
    wait_until is_ready
    has_greeting "after a crash"

    power_cycle
    wait_until is_ready
    has_greeting "after a power failure"

    has_logged() { [[ $(on journalctl --unit etcd --output cat) == *"$1"* ]]; }
    on systemctl reload etcd
    wait_until has_logged 'nothing was reloaded'
    has_greeting "after a reload"

    stop_service
    has_property ExecMainStatus 15 || fail "the member did not end by SIGTERM"
    wait_until has_logged 'received signal; shutting down'
}

drop_ins() {
    drop_in User=daemon ProtectSystem=strict
    start_service
    put_greeting
    stop_service
    # Also for the checks that follow: a failed start is repeated sooner.
    drop_in RestartSec=1
    start_service
    has_greeting "after a change of the user"
    is_private /var/lib/etcd
}

linked_directory() {
    on mkdir -p /srv/disk
    follow_manual link
    has_greeting "behind the link"
    on test -L /var/lib/etcd -a -d /srv/disk/etcd/default/member || fail "the data has not moved"

    # A restore as root, as in docs/tasks/restore-cluster.md.
    on etcdctl snapshot save /backup.db 2>/dev/null
    stop_service
    on rm -r /var/lib/etcd/default
    on etcdutl snapshot restore /backup.db --data-dir /var/lib/etcd/default 2>/dev/null
    start_service
    has_greeting "after a restore behind the link"
    stop_service

    # The disk is missing: first the link dangles, then it leads to an empty mount point. Then the disk comes back.
    on mv /srv/disk/etcd /srv/away
    ! start_service 2>/dev/null && ! on test -e /srv/disk/etcd || fail "the member started behind a dangling link"
    on systemctl stop etcd
    on mkdir /srv/disk/etcd
    ! start_service 2>/dev/null && [ -z "$(on ls -A /srv/disk/etcd)" ] || fail "the member started in an empty mount point"
    on mv -T /srv/away /srv/disk/etcd
    wait_until is_ready
    has_greeting "after the disk came back"
    stop_service
    on rm /var/lib/etcd
}

# Continues with the data that `linked_directory` has left.
mounted_directory() {
    # mount_unit WHAT TYPE OPTIONS
    mount_unit() {
        printf '[Mount]\nWhere=/var/lib/etcd\nWhat=%s\nType=%s\nOptions=%s\n' "$@" >"$root/etc/systemd/system/var-lib-etcd.mount"
        on systemctl daemon-reload
    }
    mount_unit tmpfs tmpfs size=invalid
    ! start_service 2>/dev/null && ! on test -e /var/lib/etcd/default || fail "the member started although the mount failed"

    # The disk is from a machine where etcd had another UID.
    on chown -R 1001:0 /srv/disk/etcd
    on chmod 755 /srv/disk/etcd
    mount_unit /srv/disk/etcd none bind
    start_service
    has_greeting "on the mounted disk"
    is_private /srv/disk/etcd

    on systemctl stop var-lib-etcd.mount
    is_stopped || fail "the member runs without its disk"
    on rm /etc/systemd/system/var-lib-etcd.mount
    on systemctl daemon-reload
}

# The service is the first member of two, and /var/lib/etcd has been deleted.
late_quorum() {
    local cluster=first=http://127.0.0.1:2380,second=http://127.0.0.2:2380
    on rm -r /var/lib/etcd
    drop_in "Environment=ETCD_INITIAL_CLUSTER=$cluster ETCD_INITIAL_ADVERTISE_PEER_URLS=http://127.0.0.1:2380" \
        ExecStart= 'ExecStart=/usr/bin/env ETCD_NAME=first /usr/bin/etcd'
    has_property TimeoutStartUSec infinity || fail "systemd would not wait for a quorum"
    is_waiting() { runs_installed_binary && on bash -c ': </dev/tcp/127.0.0.1/2380' && has_property SubState start; }

    on systemctl --no-block start etcd
    wait_until is_waiting
    is_private /var/lib/etcd
    stop_service

    # An upgrade neither waits for the quorum nor leaves the old binary running.
    on systemctl --no-block start etcd
    wait_until is_waiting
    "$@"
    wait_until is_waiting

    on systemd-run --quiet --unit second etcd --name second --data-dir /second --initial-cluster $cluster \
        --listen-peer-urls http://127.0.0.2:2380 --initial-advertise-peer-urls http://127.0.0.2:2380 \
        --listen-client-urls http://127.0.0.2:2379 --advertise-client-urls http://127.0.0.2:2379
    wait_until is_ready
    put_greeting
    has_property NRestarts 0 || fail "the member failed while it waited"
}
# The operator's unit runs another etcd: foreign_unit INSTALL REMOVE
foreign_unit() {
    new_machine
    stand_in_unit >"$root/etc/systemd/system/etcd.service"
    on systemctl enable --now etcd
    local pid command
    pid=$(property MainPID)
    for command in "$1" "$1" "$2"; do
        on sh -c "$command"
        has_property MainPID "$pid" && has_property Job '' || fail "'$command' has restarted or stopped the service"
    done
    on systemctl stop etcd
    on sh -c "$1"
    is_stopped || fail "the installation has started the service"
}

# Prints the unit of a package that stands in for another etcd.
stand_in_unit() { printf '%s\n' '[Service]' 'ExecStart=/bin/sleep infinity' '[Install]' 'WantedBy=multi-user.target'; }
