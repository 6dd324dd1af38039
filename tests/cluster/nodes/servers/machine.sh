# Turns a lab machine into a bare server with systemd, sshd and sudo. $1 holds those packages, and $2 the keys.
# Everything that an installation writes to is replaced in the machine's own mount namespace.
set -eu
tree=$1 keys=$2 store=/run/lab/store
test -e /run/lab/lab

for name in bin sbin lib libexec; do
  layers=/usr/$name
  for layer in "$tree/usr/$name" "$tree/$name"; do
    [ ! -d "$layer" ] || layers=$layers:$layer
  done
  mount -t overlay -o "ro,lowerdir=$layers" overlay "/usr/$name"
done
mkdir -p /run/etc/upper /run/etc/work
mount -t overlay -o lowerdir=/etc,upperdir=/run/etc/upper,workdir=/run/etc/work overlay /etc
rm -rf /etc/skep /etc/systemd /etc/ssh /etc/pam.d /etc/sudo.conf /run/skep /run/docker.sock
mkdir -p /etc/systemd/system /etc/ssh /etc/pam.d /run/sshd /run/systemd/system /run/units /run/config/systemd
cp /run/lab/hosts /etc/hosts
printf '%s: files\n' passwd group shadow hosts >/etc/nsswitch.conf
mount -t tmpfs -o mode=755 tmpfs /usr/local/bin
mount -t tmpfs -o mode=755 tmpfs /var/log

if [ "$(uname -n)" = outside ]; then
  echo "node-* $(cat "$keys/key.pub")" >/etc/ssh/ssh_known_hosts
  # ssh finds the user's configuration through this file.
  echo root:x:0:0::/tmp:/bin/sh >/etc/passwd
  printf '%s\n' "IdentityFile $keys/key" 'IdentityAgent none' 'BatchMode yes' 'User admin' \
    'KexAlgorithms curve25519-sha256' 'Ciphers aes128-gcm@openssh.com' >/etc/ssh/ssh_config
  exit
fi

install -m 600 "$keys/key" /etc/ssh/key
install -m 644 "$keys/key.pub" /etc/ssh/authorized
mkdir -p $store/var
mount --bind $store/var /var/lib
printf '%s:*:%s:%s::/tmp:/bin/sh\n' root 0 0 sshd 100 100 admin 1000 100 guest 1001 100 >/etc/passwd
printf '%s\n' root:x:0: users:x:100: >/etc/group
rm -f /etc/shadow /etc/gshadow
printf '%s required pam_permit.so\n' auth account session >/etc/pam.d/other
printf '%s\n' 'Defaults logfile=/var/log/sudo, loglinelen=0' 'admin ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers
printf '%s\n' 'HostKey /etc/ssh/key' 'AuthorizedKeysFile /etc/ssh/authorized' >/etc/ssh/sshd_config
# As a login script that prints something.
echo 'echo Welcome' >/etc/ssh/sshrc
/usr/sbin/sshd -E /var/log/sshd
[ "${3-}" != without-systemd ] || exit 0

# A user instance, which leaves the kernel's settings and mounts alone, with the paths of the system instance.
ln -s /etc/systemd/system /run/config/systemd/user
echo '[Unit]' | tee /run/units/basic.target >/run/units/multi-user.target
mkdir /run/units/skep.service.d
printf '%s\n' '[Service]' "StandardOutput=append:$store/daemon.log" >/run/units/skep.service.d/log.conf
env -i HOME=/tmp XDG_RUNTIME_DIR=/run XDG_CONFIG_HOME=/run/config SYSTEMD_UNIT_PATH=/etc/systemd/system:/run/units \
  SYSTEMD_GENERATOR_PATH=/run/none SYSTEMD_ENVIRONMENT_GENERATOR_PATH=/run/none \
  setsid /usr/lib/systemd/systemd --user --unit=multi-user.target --log-target=console >/var/log/systemd 2>&1 &
