#!/bin/sh
# Runs limits.sh and `skep demo` on an emulated machine with a Debian release's kernel and busybox.
#
#   tests/vm/kernel.sh amd64|arm64 SUITE BINARY
#
# Run it as root. It needs the packages mmdebstrap, kmod, cpio, and qemu-system-x86 or qemu-system-arm. A binary for
# another architecture must be static.
set -eu
binary=$(realpath "${3:?usage: $0 amd64|arm64 SUITE BINARY}")
architecture=$1 suite=$2 limits=$(dirname "$(realpath "$0")")/limits.sh
case $architecture in
  arm64) qemu="qemu-system-aarch64 -machine virt -cpu cortex-a72" console=ttyAMA0 ;;
  *) qemu="qemu-system-x86_64 -cpu Westmere" console=ttyS0 ;;
esac
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
chmod 755 .

mmdebstrap --quiet --variant=extract --arch="$architecture" --include="linux-image-cloud-$architecture,busybox-static" \
  "$suite" debian http://deb.debian.org/debian
for directory in bin sbin lib dev etc proc run sys tmp var/lib root; do mkdir -p "root/$directory"; done
mv debian/lib/modules root/lib
depmod -b root "$(ls root/lib/modules)"
cp debian/bin/busybox root/bin
cp "$binary" root/bin/skep
ldd "$binary" 2>/dev/null | grep -o '/[^ ]*' | xargs -r cp --parents -t root
cp "$limits" root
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
/limits.sh </dev/null && skep demo </dev/null 2>&1 && echo DEMO-PASSED
poweroff -f
END
(cd root && find . | cpio --quiet -o -H newc) >initrd

timeout 20m $qemu -accel tcg -smp 2 -m 4096 -nodefaults -no-reboot \
  -display none -serial stdio -kernel debian/boot/vmlinuz-* -initrd initrd -append "quiet panic=-1 console=$console" </dev/null | tee console
grep -q DEMO-PASSED console
