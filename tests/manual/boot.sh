#!/bin/bash
# The first process of a machine's new namespaces: boot.sh ROOT COMMAND...
# It confines systemd as tests/packages/systemd.sh does.
set -euo pipefail
[ $$ = 1 ]

cd "$1"
mount -t tmpfs -o mode=755 dev dev
cp -a /dev/{null,zero,full,random,urandom,tty} dev
mkdir dev/pts
mount -t devpts -o newinstance,ptmxmode=666 devpts dev/pts
ln -s pts/ptmx dev/ptmx
mount -t tmpfs -o mode=755 run run
mkdir run/values
mount -t proc proc proc
mount --bind -o ro proc/sys proc/sys
mount -t sysfs -o ro sysfs sys
mount -t cgroup2 cgroup2 sys/fs/cgroup
pivot_root . srv
umount --lazy /srv
mount --make-rshared /
exec "${@:2}"
