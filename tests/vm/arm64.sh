#!/bin/sh
# Runs `skep demo` on an emulated arm64 machine with Debian's kernel and busybox.
#
#   tests/vm/arm64.sh STATIC-ARM64-BINARY
#
# Run it as root. It needs the packages qemu-system-arm, mmdebstrap, kmod and cpio.
set -eu
binary=$(realpath "${1:?name a static binary for arm64}")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
chmod 755 .

mmdebstrap --quiet --variant=extract --arch=arm64 --include=linux-image-cloud-arm64,busybox-static bookworm debian
for directory in bin sbin lib dev etc proc run sys tmp var/lib root; do mkdir -p "root/$directory"; done
mv debian/lib/modules root/lib
depmod -b root "$(ls root/lib/modules)"
cp debian/bin/busybox root/bin
cp "$binary" root/bin/skep
ln -s /bin/busybox root/sbin/modprobe
# pivot_root does not work on the initial file system.
install /dev/stdin root/init <<'END'
#!/bin/busybox sh
/bin/busybox --install -s /bin
all=$(ls /)
mkdir /new && mount -t tmpfs tmpfs /new && cp -a $all /new
exec switch_root /new /demo
END
install /dev/stdin root/demo <<'END'
#!/bin/sh
export PATH=/bin:/sbin HOME=/root
mount -t proc proc /proc
mount -t sysfs sysfs /sys
mount -t cgroup2 cgroup2 /sys/fs/cgroup
mount -t devtmpfs devtmpfs /dev
uname -srm
skep demo </dev/null 2>&1 && echo DEMO-PASSED
poweroff -f
END
(cd root && find . | cpio --quiet -o -H newc) >initrd

timeout 20m qemu-system-aarch64 -machine virt -accel tcg -cpu cortex-a72 -smp 2 -m 4096 -nodefaults -no-reboot \
  -display none -serial stdio -kernel debian/boot/vmlinuz-* -initrd initrd -append 'quiet panic=-1' </dev/null | tee console
grep -q DEMO-PASSED console
