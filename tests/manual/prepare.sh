#!/bin/bash
# Prepares the layer of an empty machine. image.py runs it in a chroot.
set -euo pipefail
[ "$0" = /tmp/prepare.sh ] && [ -x /usr/local/bin/machine ] || exit 1

chmod 1777 /tmp /var/tmp
chmod 700 /root
mkdir -p /root/.ssh /mnt/backups /var/log/apt /var/lib/machine-requests

# These take seconds in each installation.
rm -rf /var/lib/man-db/auto-update /etc/apt/apt.conf.d/* /etc/apt/sources.list /etc/apt/sources.list.d/*
: >/var/lib/dpkg/triggers/File
echo 'DPkg::Use-Pty "false"; APT::Sandbox::User "root";' >/etc/apt/apt.conf.d/manual

# All machines have one host key. Root can log in from each to each.
ssh-keygen -q -t ed25519 -N '' -f /etc/ssh/key
ssh-keygen -q -t ed25519 -N '' -f /root/.ssh/id_ed25519
cp /root/.ssh/id_ed25519.pub /root/.ssh/authorized_keys
echo "* $(cat /etc/ssh/key.pub)" >/etc/ssh/ssh_known_hosts
touch /root/.ssh/known_hosts
usermod --password '*' root
# The default key exchange is much slower.
printf '%s\n' 'HostKey /etc/ssh/key' 'KexAlgorithms ecdh-sha2-nistp256' 'PasswordAuthentication no' 'LogLevel ERROR' \
    'Subsystem sftp internal-sftp' >/etc/ssh/sshd_config
DEBIAN_FRONTEND=noninteractive UCF_FORCE_CONFFOLD=1 dpkg --force-confold --refuse-downgrade --install /tmp/*.deb
# Without CAP_AUDIT_WRITE, sshd gives no terminal. The playbooks ask for none, but the command `ansible` does.
mkdir -p /etc/ansible
printf '%s\n' '[ssh_connection]' 'usetty = false' >/etc/ansible/ansible.cfg
# Otherwise each machine would compile what this system has not.
python3 -m compileall -q "$(python3 -c 'import sysconfig; print(sysconfig.get_path("stdlib"))')" \
    /usr/lib/python3/dist-packages/{ansible,cryptography,jinja2,yaml}

# Only the journal and sshd start.
rm -rf /etc/systemd/system/* /lib/systemd/system/*.wants /{lib,etc}/systemd/system-generators /etc/{fstab,hostname,resolv.conf} \
    /var/lib/etcd /etc/etcd /etc/default/etcd /usr/sbin/policy-rc.d /etc/profile.d/* /tmp/*
systemctl --quiet --root / add-wants sysinit.target systemd-journald.service
systemctl --quiet --root / add-wants multi-user.target ssh.service
# machines.py adds the address while systemd starts. A member needs it to listen.
printf '%s\n' '[Unit]' 'Before=network-online.target' '[Service]' 'Type=oneshot' 'RemainAfterExit=yes' \
    'ExecStart=sh -c "until ip route | grep -q eth0; do sleep 0.05; done"' >/lib/systemd/system/wait-online.service
systemctl --quiet --root / add-wants network-online.target wait-online.service
# Without an ID, systemd would take this for the first boot, and enable all services.
echo 0123456789abcdef0123456789abcdef >/etc/machine-id
# machines.py mounts the names of the network here.
: >/etc/hosts
useradd --create-home --shell /bin/bash reader
usermod --password '*' reader
cp -r /root/.ssh ~reader
chown -R reader: ~reader
echo 'reader ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/reader
