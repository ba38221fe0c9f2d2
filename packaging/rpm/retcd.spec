# Packages the files that `cargo xtask dist` has staged: nothing is compiled here.
%global debug_package %{nil}
%global __os_install_post %{nil}
%global _build_id_links none
%global _build_name_fmt %%{NAME}-%%{VERSION}-%%{RELEASE}.%%{ARCH}.rpm
%global _buildhost retcd
%global use_source_date_epoch_as_buildtime 1
%global clamp_mtime_to_source_date_epoch 1
# gzip: older versions of rpm read it too.
%global _binary_payload w@GZIP_LEVEL@.gzdio

Name: retcd
Version: @ETCD@
Release: @OWN@
Summary: etcd, written in Rust
License: Apache-2.0
# The binaries are statically linked.
AutoReqProv: no
Requires(pre): /usr/sbin/useradd /usr/sbin/groupadd coreutils grep sed
# From 4.19 on, rpm requires the owners of a package's files.
Provides: user(etcd) group(etcd)
Provides: etcd = %{version}-%{release}
Conflicts: etcd

%description
A strongly consistent, replicated key-value store with the API, the flags,
the data directory and the peer protocol of etcd.

This package contains the etcd server and the tools etcdctl and etcdutl.

%install
cp -a %{prepared_files}/. %{buildroot}/
find %{buildroot} -type f -printf '/%%P\n' | grep -v '^/etc/' >files
# The package owns its own directories, and those of shells that may not be installed.
find %{buildroot} -type d -printf '%%%%dir /%%P\n' | grep -E ' /usr/share/(doc/retcd|retcd|bash-completion|zsh|fish)' >>files
mkdir -p %{buildroot}/var/lib/etcd
touch %{buildroot}/etc/etcd/data-dir.conf

%files -f files
%defattr(-,root,root)
%dir /etc/etcd
%config(noreplace) %attr(0640,root,etcd) /etc/etcd/etcd.conf
%ghost %attr(0644,root,root) /etc/etcd/data-dir.conf
# A ghost: rpm must not replace a symbolic link or change the owner of a directory that is there.
%ghost %dir %attr(0700,etcd,etcd) /var/lib/etcd

# In all scripts, $1 is the number of versions that are installed afterwards.
%pre
getent group etcd >/dev/null || groupadd --system etcd || exit
getent passwd etcd >/dev/null ||
    useradd --system --gid etcd --home-dir /var/lib/etcd --no-create-home --shell /usr/sbin/nologin etcd || exit

if /usr/bin/etcd --version 2>/dev/null | grep -q '^etcd Version: 3\.[0-4]\.'; then
    echo "retcd: WARNING: the installed etcd is older than 3.5, and cannot read its data again after retcd has run on it." >&2
    echo "retcd: Stop the service and copy its data directory before you start retcd." >&2
fi

# Fedora's package keeps its data in default.etcd, by a line in the etcd.conf that this package replaces. The unit's default is
# another directory, so existing data is recorded in data-dir.conf. Other settings override that file.
record=/etc/etcd/data-dir.conf
default=/var/lib/etcd/default

# Prints the data directory that an environment file sets.
named_in() {
    sed -n 's/^[[:space:]]*ETCD_DATA_DIR=//p' "$1" 2>/dev/null | tail -n 1 | tr -d "\"'\r" |
        sed 's|[[:space:]/]*$||; s|^[^/]|/var/lib/etcd/&|'
}

use() {
    [ "$1" != $default ] || return 0
    mkdir -p /etc/etcd && echo "ETCD_DATA_DIR=\"$1\"" >$record || exit
    echo "retcd: the service uses the existing data in $1 (see $record)." >&2
}

named=$(named_in /etc/etcd/etcd.conf)
if [ -n "$named" ]; then
    # An update keeps a changed etcd.conf.
    [ "$1" != 1 ] || [ ! -d "$named/member" ] || use "$named"
elif [ ! -e $record ] && ! grep -rqs ETCD_DATA_DIR /etc/default/etcd /etc/systemd/system/etcd.service.d; then
    found=$(for dir in $default /var/lib/etcd/*.etcd "$(named_in /etc/etcd/etcd.conf.rpmsave)"; do
        [ -z "$dir" ] || [ ! -d "$dir/member" ] || echo "$dir"
    done | sort -u)
    if [ "$(echo "$found" | wc -l)" -gt 1 ]; then
        echo "retcd: several directories have a member's data:" $found >&2
        echo "retcd: to choose one, write ETCD_DATA_DIR=DIRECTORY into $record." >&2
        [ "$1" != 1 ] || exit 1
        echo "retcd: until then, the service goes on using $default." >&2
    elif [ -n "$found" ]; then
        use "$found"
    fi
fi

# An installation from before the maintenance defaults keeps its settings, even if it gets the new sample. The script after the
# installation does that.
if { [ -e /usr/bin/etcd ] || [ -e /etc/etcd/etcd.conf ]; } && ! grep -qs '^# Maintenance, on in new' /etc/etcd/etcd.conf; then
    touch /var/lib/retcd.keep-settings
fi

%post
if [ -e /var/lib/retcd.keep-settings ]; then
    if grep -qs '^# Maintenance, on in new' /etc/etcd/etcd.conf; then
        sed -i '/^# Maintenance, on in new/,/^$/ s/^ETCD_/#&/' /etc/etcd/etcd.conf
    fi
    rm /var/lib/retcd.keep-settings
fi
# The settings can have secrets, and rpm keeps the mode of a file that was changed. The group may read them, for etcdutl as the member's user.
for file in /etc/etcd/etcd.conf /etc/etcd/etcd.conf.rpmsave /etc/etcd/etcd.conf.rpmorig; do
    case $([ ! -f $file ] || stat -Lc %%a $file) in
        *[4-7]) chgrp etcd $file && chmod 640 $file ;;
    esac
done
[ -e /var/lib/etcd ] || install -d -o etcd -g etcd -m 0700 /var/lib/etcd
if [ -d /run/systemd/system ]; then
    systemctl daemon-reload
    # Does not wait for the member, which may wait for a quorum. try-restart would skip such a member.
    [ "$1" = 1 ] || case $(systemctl is-active etcd.service) in
        active | activating) ! sh /usr/share/retcd/uses-package || systemctl --no-block restart etcd.service ;;
    esac
fi

# The service stays enabled, for a package that replaces this one.
%preun
if [ "$1" = 0 ] && [ -d /run/systemd/system ] && sh /usr/share/retcd/uses-package; then
    systemctl stop etcd.service
fi
# rpm keeps a directory with data, but would delete a symbolic link to it.
[ "$1" != 0 ] || [ ! -L /var/lib/etcd ] || cp -PT /var/lib/etcd /var/lib/etcd.rpmlink

%postun
[ ! -L /var/lib/etcd.rpmlink ] || mv -T /var/lib/etcd.rpmlink /var/lib/etcd
if [ -d /run/systemd/system ]; then
    systemctl daemon-reload
fi
