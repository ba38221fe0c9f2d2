# The archive, with the unit that docs/start/plain-cluster.md has its readers write. Sourced by .ci/packages.

archive() {
    new_machine
    follow_manual archive
    on sh -c 'mkdir /srv/etcd && ln -s /srv/etcd /var/lib/etcd && echo ETCD_DATA_DIR=/var/lib/etcd/default >/etc/default/etcd'
    {
        sed -n '/^useradd /,/^END$/ { p; /^END$/q }' "$repository/docs/start/plain-cluster.md"
        echo 'systemctl daemon-reload; systemctl enable --now etcd; etcdctl --command-timeout 60s put greeting hello'
    } | run_as_reader
    is_private /srv/etcd
    stop_service
}
