# The deb: installation, upgrade, removal, and the swap with Debian's packages. Sourced by .ci/packages.

install_deb() { on sh -c 'dpkg --install /packages/retcd_*.deb'; }

# Installs a package with an empty configuration, whose unit starts no member: install_deb_stand_in NAME VERSION [POSTRM]
install_deb_stand_in() {
    local folder=$root/stand-in
    install -d -m 755 "$folder"/{DEBIAN,etc/default,usr/lib/systemd/system}
    printf '%s\n' "Package: $1" "Version: $2" 'Architecture: all' 'Maintainer: none' 'Description: stand-in' >"$folder/DEBIAN/control"
    echo /etc/default/etcd >"$folder/DEBIAN/conffiles"
    printf '#!/bin/sh\n%s\n' "${3:-}" >"$folder/DEBIAN/postrm"
    chmod 755 "$folder/DEBIAN/postrm"
    touch "$folder/etc/default/etcd"
    stand_in_unit >"$folder/usr/lib/systemd/system/etcd.service"
    on sh -c 'dpkg-deb --build /stand-in /stand-in.deb && dpkg --install /stand-in.deb'
}

deb() {
    new_machine
    on groupadd --force --system etcd
    # A member that the installation had started would not have this name.
    follow_manual deb
    is_named mine
    is_private /var/lib/etcd
    is_private /var/lib/etcd/default
    hides_settings /etc/default/etcd
    grep -q '^ETCD_SCRUB_INTERVAL=' "$root/etc/default/etcd" || fail "a new installation does not scrub"
    [ "$(on dpkg-query --show --showformat '${Conffiles}' retcd | wc -w)" = 2 ] || fail "settings are no conffile"
    on bash -c 'for tool in etcdctl etcdutl; do . "/usr/share/bash-completion/completions/$tool" || exit; done'
    local page
    while read -r page; do
        [ -s "$root$page" ] || fail "an alert names $page, which is not installed"
    done < <(sed -n 's/^ *runbook: //p' "$root/usr/share/retcd/alerts.yaml")

    check_service install_deb

    on dpkg --remove retcd
    is_stopped || fail "the removal did not stop the service"
    install_deb
    wait_until is_ready
    has_greeting "after a removal and an installation"

    on dpkg --purge retcd
    [ ! -e "$root/etc/default/etcd" ] && [ ! -L "$root/etc/systemd/system/multi-user.target.wants/etcd.service" ] ||
        fail "purge left settings"
    [ "$(on stat -c %U /var/lib/etcd/default/member)" = etcd ] || fail "purge deleted the data or its user"
}

# An upgrade of a running member from the last release.
deb_upgrade() {
    new_machine
    if [ -n "${RETCD_LAST_DEB:-}" ]; then
        cp "$RETCD_LAST_DEB" "$root/last.deb"
    else
        on sh -c 'dpkg-deb --raw-extract /packages/retcd_*.deb /last'
        sed -i "s/^Version: .*/Version: $last_release/" "$root/last/DEBIAN/control"
        on dpkg-deb -Znone --build /last /last.deb
    fi
    on dpkg --install /last.deb
    is_stopped || fail "a new installation started the service"
    # A relative path is below the working directory.
    printf 'ETCD_NAME=mine\nETCD_DATA_DIR=relative\n' >>"$root/etc/default/etcd"
    on sh -c 'chown root: /etc/default/etcd && chmod 644 /etc/default/etcd'
    start_service
    put_greeting

    local version commit
    version=$(dpkg-deb --field "$packages"/retcd_*.deb Version)
    # apt also replaces a package by another file of the same version, but `apt upgrade` would not.
    dpkg --compare-versions "$version" gt "$last_release" || fail "$version is not higher than $last_release"
    on sh -c 'apt-get install /packages/retcd_*.deb' </dev/null
    [ "$(on dpkg-query --show --showformat '${Version}' retcd)" = "$version" ] || fail "apt did not upgrade the package"
    wait_until is_ready
    has_greeting "after the upgrade"
    hides_settings /etc/default/etcd
    is_named mine
    [ "$(on ls /var/lib/etcd)" = relative ] || fail "the member does not use its data directory"

    on etcd --version | tee "$root/said"
    [[ $version == *-retcd"$(sed -n 's/\.0$//; s/^retcd release: //p' "$root/said")" ]] || fail "etcd is not of the version $version"
    commit=$(sed -n 's/^Git SHA: //p' "$root/said")
    [ ! -e "$repository/.git" ] || git -C "$repository" cat-file -e "$commit^{commit}" || fail "etcd names no commit of this repository"
}

# An upgrade from a package without the maintenance defaults leaves them off, and leaves a stopped service stopped.
deb_old_settings() {
    new_machine
    install_deb_stand_in retcd "$last_release"
    on systemctl enable etcd
    install_deb
    grep -q '^#ETCD_SCRUB_INTERVAL=' "$root/etc/default/etcd" || fail "the upgrade turned scrubbing on"
    is_stopped || fail "the upgrade started a stopped service"

    on chmod 600 /etc/default/etcd
    install_deb
    [ "$(on stat -c %a /etc/default/etcd)" = 600 ] || fail "the upgrade opened the settings to the group"
}

deb_foreign_unit() { foreign_unit 'dpkg --install /packages/retcd_*.deb' 'dpkg --remove retcd'; }

# In place of Debian's own packages, with their settings and with their data behind a link, and back.
debian() {
    new_machine
    local install_debian=(on sh -c 'dpkg --force-confold --install /downloads/etcd/*.deb')
    "${install_debian[@]}"
    wait_until is_ready
    put_greeting
    stop_service
    echo 'ETCD_NAME=mine' >>"$root/etc/default/etcd"
    on sh -c 'cp -a /var/lib/etcd/default /copy && mv /var/lib/etcd /srv/etcd && ln -s /srv/etcd /var/lib/etcd'
    start_service

    local version
    version=$(on dpkg-query --show --showformat '${Version}' etcd-server)
    on sh -c 'apt-get install /packages/retcd_*.deb' </dev/null 2>&1 | tee "$root/said"
    if dpkg --compare-versions "$version" lt 3.5; then
        grep -qF "WARNING: etcd-server $version" "$root/said" || fail "no warning about the data of etcd 3.4"
        is_stopped || fail "the service started before the operator could copy the data of etcd 3.4"
        start_service
    fi
    wait_until is_ready
    has_greeting "after Debian's package"
    is_named mine
    [[ $(on etcd --version) == *retcd* && $(on etcdctl version) == *" 3.5."* ]] || fail "the binaries are Debian's"

    follow_manual purge
    on getent passwd etcd >/dev/null || fail "purging etcd-server deleted the user"
    power_cycle
    wait_until is_ready
    has_greeting "after purging etcd-server"
    is_named mine

    # Back again, with the copy: etcd 3.4 cannot read the data any more.
    on dpkg --remove retcd
    on sh -c 'rm -r /var/lib/etcd/default && mv /copy /var/lib/etcd/default'
    "${install_debian[@]}"
    on dpkg --purge retcd
    grep -q '^ETCD_NAME=mine' "$root/etc/default/etcd" || fail "purging retcd deleted the settings of Debian's package"
    on systemctl is-enabled etcd || fail "purging retcd disabled the service of Debian's package"
    wait_until is_ready
    has_greeting "after purging retcd"
}

# apt purges Debian's packages in the run that installs ours.
debian_purge() {
    new_machine
    on sh -c 'dpkg --install /downloads/etcd/*.deb'
    wait_until is_ready
    put_greeting
    echo 'ETCD_NAME=mine' >>"$root/etc/default/etcd"
    on sh -c 'apt-get install --purge /packages/retcd_*.deb' </dev/null
    [ ! -e "$root/var/lib/dpkg/info/etcd-server.postrm" ] || fail "apt did not purge etcd-server"
    grep -q '^ETCD_NAME=mine' "$root/etc/default/etcd" || fail "the purge deleted the settings"
    power_cycle
    wait_until is_ready
    has_greeting "after apt install --purge"
}

# An earlier retcd has left a removed package, under the name of older releases, whose purge deletes the data.
deb_old_purge() {
    new_machine
    install_deb_stand_in etcd 2.2.5 '[ "$1" != purge ] || rm -rf /var/lib/etcd'
    on dpkg --remove etcd
    install_deb_stand_in retcd "$last_release"
    on mkdir -p /var/lib/etcd/default/member
    install_deb
    on dpkg --purge etcd
    on test -d /var/lib/etcd/default/member || fail "purging etcd deleted the data"
}

# In place of a running etcd that can read retcd's data. The stand-in masks its unit when it is removed, as packages from older versions
# of debhelper do.
debian_3_5() {
    new_machine
    install_deb_stand_in etcd-server 3.5.16-4 '[ "$1" != remove ] || { systemctl stop etcd; deb-systemd-helper mask etcd.service; }'
    on systemctl enable --now etcd
    install_deb
    wait_until is_ready
}
