# The rpm: installation, upgrade, removal, and the swap with Fedora's package. Sourced by .ci/packages.
#
# The machine is Debian, with Debian's builds of rpm and dnf.

# Its arguments are flags of rpm. Debian's rpm knows no installed packages, so it would miss useradd.
install_rpm() { on sh -c 'rpm --upgrade --nodeps "$@" /packages/retcd-*.rpm' rpm "$@" 2>"$root/said"; }

# Builds and installs a package: install_spec NAME VERSION RELEASE, with the rest of the spec file on the standard input.
install_spec() {
    {
        printf '%s\n' "Name: $1" "Version: $2" "Release: $3" 'Summary: stand-in' 'License: none' 'BuildArch: noarch' 'AutoReqProv: no'
        cat
    } >"$root/stand-in.spec"
    on rpmbuild --quiet -bb --define '_topdir /stand-in' --define '__os_install_post %{nil}' /stand-in.spec
    on rpm --install --nodeps "/stand-in/RPMS/noarch/$1-$2-$3.noarch.rpm"
}

# Installs and starts a package with an etcd.conf, and an etcd that only prints its version. Like Fedora's, it disables and stops the
# service when it is removed: start_rpm_stand_in NAME VERSION RELEASE SETTINGS
start_rpm_stand_in() {
    stand_in_unit >"$root/stand-in.service"
    install_spec "$1" "$2" "$3" <<END
%description
%install
mkdir -p %{buildroot}/etc/etcd %{buildroot}/usr/bin
echo '$4' >%{buildroot}/etc/etcd/etcd.conf
printf '#!/bin/sh\necho etcd Version: $2\n' >%{buildroot}/usr/bin/etcd
install -D -m 644 /stand-in.service %{buildroot}/usr/lib/systemd/system/etcd.service
%preun
[ "\$1" != 0 ] || systemctl --no-reload disable --now etcd.service
%files
%config(noreplace) /etc/etcd/etcd.conf
%attr(755,root,root) /usr/bin/etcd
/usr/lib/systemd/system/etcd.service
END
    on systemctl enable --now etcd
}

# Fedora's package runs, and an earlier retcd has left data too.
start_fedora_stand_in() {
    start_rpm_stand_in etcd 3.4.30 1 'ETCD_DATA_DIR="/var/lib/etcd/default.etcd"'
    on mkdir -p /var/lib/etcd/{default,default.etcd}/member
}

uses_data_dir() {
    wait_until is_ready
    [ "$(on find /var/lib/etcd -name db)" = "$1/member/snap/db" ] || fail "the member does not use $1 $2"
}

rpm() {
    new_machine
    on groupadd --force --system etcd
    install_rpm
    is_stopped || fail "a new installation started the service"
    on rpm --query --file /etc/etcd /var/lib/etcd /usr/share/doc/retcd /usr/share/retcd/{alerts.yaml,dashboard.json} \
        /usr/share/fish >/dev/null ||
        fail "the package does not own its directories"
    is_private /var/lib/etcd
    hides_settings /etc/etcd/etcd.conf
    echo 'ETCD_NAME=mine' >>"$root/etc/etcd/etcd.conf"
    on systemctl enable etcd
    start_service
    put_greeting
    is_named mine
    on rpm --erase retcd
    is_stopped || fail "the removal did not stop the service"
    on test -d /var/lib/etcd/default || fail "removing the package deleted the data"
    [ -e "$root/etc/etcd/etcd.conf.rpmsave" ] || fail "removing the package deleted changed settings"
    [ ! -e "$root/usr/share/doc/retcd" ] || fail "removing the package left its directories"

    # With Fedora's package removed first, only the data shows where it was. It is behind a link.
    on mv /var/lib/etcd/{default,default.etcd}
    on mv /var/lib/{etcd,other-disk}
    on ln -s other-disk /var/lib/etcd
    install_rpm
    on systemctl is-enabled etcd || fail "the removal disabled the service"
    start_service
    has_greeting "in the directory of Fedora's package"
    on rpm --erase retcd
    on test -d /var/lib/etcd/default.etcd || fail "removing the package deleted the link to the data"
    on mkdir -p /var/lib/etcd/default/member
    ! install_rpm || fail "the package chose between two directories with data"
    grep -q 'several directories' "$root/said" || fail "the package does not say why it is not installed"
}

# In place of Fedora's package, in the order of `dnf swap`.
fedora() {
    new_machine
    start_fedora_stand_in
    install_rpm --replacefiles
    grep -q 'WARNING: the installed etcd is older than 3.5' "$root/said" || fail "no warning about the data of etcd 3.4"
    on rpm --erase etcd
    is_stopped || fail "the service started before the operator could copy the data of etcd 3.4"
    ! grep -q ^ETCD_DATA_DIR "$root/etc/etcd/etcd.conf" || fail "the test expects that Fedora's settings are replaced"
    start_service
    uses_data_dir /var/lib/etcd/default.etcd "after Fedora's package"
}

# An update of an earlier retcd, which had started a new cluster beside the data of Fedora's package. It has the version of the last
# release, and rpm refuses a package that is not newer.
# rpm 6 demands a signature by default. Older versions do with this macro.
rpm_signature() {
    local strict=(command rpm --dbpath "$scratch/db" --define '_pkgverify_level all' --install --test --nodeps) key
    mount -t tmpfs packages "$scratch"
    mkdir -m 700 "$scratch"/{release,gpg}
    cd "$scratch/release"
    cp "$packages"/*.rpm .
    sha256sum ./*.rpm >SHA256SUMS
    RPM_SIGNING_KEY='' "$repository/.ci/sign" .
    ! "${strict[@]}" ./*.rpm 2>../said || fail "the unsigned package is accepted"
    grep 'does not verify' ../said
    "${strict[@]}" --nosignature ./*.rpm
    gpg --homedir ../gpg --batch --quiet --passphrase '' --quick-generate-key test@example.org rsa2048 sign
    key=$(gpg --homedir ../gpg --armor --export-secret-keys)
    RPM_SIGNING_KEY=$key "$repository/.ci/sign" .
    sha256sum --check SHA256SUMS
    ! "${strict[@]}" ./*.rpm || fail "the package is accepted without the key"
    rpmkeys --dbpath "$scratch/db" --import RPM-GPG-KEY-retcd
    "${strict[@]}" ./*.rpm
}

rpm_update() {
    new_machine
    start_rpm_stand_in retcd "${last_release%-*}" "${last_release#*-}" ''
    on mkdir -p /var/lib/etcd/{default,default.etcd}/member
    echo AWS_SECRET_ACCESS_KEY=secret >>"$root/etc/etcd/etcd.conf"
    install_rpm
    hides_settings /etc/etcd/etcd.conf
    grep -q 'several directories' "$root/said" || fail "the update does not mention the other data"
    ! grep -q WARNING "$root/said" || fail "the update warns about etcd 3.4"
    uses_data_dir /var/lib/etcd/default "after the update"
}

rpm_foreign_unit() { foreign_unit 'rpm --upgrade --replacepkgs --nodeps /packages/retcd-*.rpm' 'rpm --erase --nodeps retcd'; }

rpm_service() {
    new_machine
    install_rpm
    on systemctl enable etcd
    start_service
    # An update, with a package of the same version. rpm runs the scripts of both.
    check_service on sh -c 'rpm --reinstall --nodeps /packages/retcd-*.rpm'
}

# A machine with dnf, an empty repository, and a package that provides the base system.
new_dnf_machine() {
    new_machine
    on sh -c 'dpkg --install /downloads/dnf/*.deb' >/dev/null
    mkdir -p "$root"/etc/{dnf/vars,rpm} "$root/repository/repodata"
    echo '%_dbpath /var/lib/rpm' >"$root/etc/rpm/macros.dbpath"
    echo 1 >"$root/etc/dnf/vars/releasever"
    printf '%s\n' '[main]' assumeyes=1 '[empty]' name=empty baseurl=file:///repository >"$root/etc/dnf/dnf.conf"
    echo '<metadata xmlns="http://linux.duke.edu/metadata/common" packages="0"/>' >"$root/repository/repodata/primary.xml"
    cat >"$root/repository/repodata/repomd.xml" <<END
<repomd xmlns="http://linux.duke.edu/metadata/repo"><data type="primary"><location href="repodata/primary.xml"/>
<checksum type="sha256">$(sha256sum <"$root/repository/repodata/primary.xml" | cut -c-64)</checksum></data></repomd>
END
    printf '%s\n' 'Provides: /bin/sh /usr/sbin/useradd /usr/sbin/groupadd coreutils grep sed system-release' %description %files |
        install_spec base 1 1
}

dnf_install() {
    new_dnf_machine
    follow_manual rpm
    is_named mine
    put_greeting
    power_cycle
    wait_until is_ready
    has_greeting "after a power failure"
    on dnf remove retcd
    is_stopped || fail "the removal did not stop the service"
}

dnf_swap() {
    new_dnf_machine
    start_fedora_stand_in
    follow_manual swap
    ! on rpm --query etcd || fail "Fedora's package is still installed"
    on systemctl is-enabled etcd || fail "the service is disabled"
    uses_data_dir /var/lib/etcd/default.etcd "after dnf swap"
}
