# The Ansible collection, with Debian's ansible-core. Sourced by .ci/packages.

collection() {
    local package installed=/tmp/home/.ansible/collections/ansible_collections/retcd/cluster
    local as_user=(inside env -i HOME=/tmp/home PATH=/usr/bin LANG=C.UTF-8)
    enter_root
    for package in "$downloads"/ansible/*.deb; do
        dpkg-deb --fsys-tarfile "$package" | tar -x --keep-directory-symlink -C "$root"
    done
    (cd "$packages" && grep ' retcd-cluster-' SHA256SUMS | sha256sum --check)
    # Ansible refuses non-blocking standard streams, which the caller may have.
    "${as_user[@]}" sh -ec '
        ansible-galaxy collection install /packages/retcd-cluster-*.tar.gz
        ansible-galaxy collection verify --offline retcd.cluster
        ansible-playbook -i etcd, --syntax-check retcd.cluster.apply
        ansible-doc -t role retcd.cluster.retcd | grep retcd_package
        ansible-doc --list retcd.cluster 2>&1 | tee /tmp/modules
        ! grep -E "WARNING|UNDOCUMENTED" /tmp/modules || exit 1
        ansible-doc $(cut -d " " -f 1 /tmp/modules) >/dev/null
        ansible-doc -t lookup retcd.cluster.configured >/dev/null' </dev/null 2>&1 | cat
    [ -z "$(find "$root$installed" -type l)" ] || fail "the collection has a symbolic link"
    diff -r --exclude={'.*',__pycache__,galaxy.yml,LICENSE,FILES.json,MANIFEST.json} "$repository/packaging/ansible" "$root$installed"
}
