#!/bin/sh
# Checks mounts and limits on a machine with cgroup v2 and busybox. kernel.sh runs it there.
set -eux
mkdir -p /etc/skep /tmp/image/bin "/tmp/outer/sub mount"
# Leaves less than 1 GiB to the containers.
echo "system-reserved-memory = \"$(awk '/MemTotal/ { print $2 - 409600 }' /proc/meminfo)k\"
memory-eviction-threshold = \"64m\"" >/etc/skep/skep.toml
skep daemon --log-level warn &
until skep image ls >/dev/null 2>&1; do sleep 1; done
cp -a /bin/busybox /bin/sh /tmp/image/bin
tar -C /tmp/image -cf /tmp/image.tar .
skep image import /tmp/image.tar localhost/box

box() { name=$1 flags=$2; skep run --name "$name" --network none $flags localhost/box sh -ec "$3"; }
state() { skep inspect --format "{{.State.$2}}" "$1"; }

mount -t tmpfs tmpfs "/tmp/outer/sub mount"
box mounts "--init --read-only -v /tmp/outer:/outer:ro" \
  'for path in /file /outer/file "/outer/sub mount/file" /proc/sys/kernel/hostname; do (echo >"$path") 2>&1 | grep Read-only; done'
box pids "--pids-limit 9 --cpus 0.5" 'grep -x 9 /sys/fs/cgroup/pids.max; grep -x "50000 100000" /sys/fs/cgroup/cpu.max'
box limited "--memory 32m" 'exec dd if=/dev/zero of=/dev/null bs=64M count=1' || true
state limited Error | grep "its memory limit"

box db "-d --memory-reservation 250m" 'mkfifo /pipe; sleep 9999 </pipe & exec dd if=/dev/zero of=/pipe bs=200M count=1'
skep exec db sh -c 'cat /proc/self/oom_score_adj' | grep '^-'
box small "" 'while sleep 0.3; do dd if=/dev/zero bs=12M count=1 | sleep 9999 & done' || true
state small Error | grep "node ran out of memory"
box large "--memory 2g" 'exec dd if=/dev/zero of=/dev/null bs=1500M count=1' || true
state large Error | grep "node ran out of memory"
[ "$(state db Running)" = true ]
skep rm -f db
kill $!
