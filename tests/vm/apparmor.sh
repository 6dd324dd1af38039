#!/bin/sh
# Tests AppArmor on a disposable Debian machine with the packages apparmor, tcpdump, busybox-static and curl.
# Run it as root, beside a daemon that is in no cluster.
cd "$(mktemp -d)" || exit
failed=0
says() {
  expected=$1
  shift
  output=$("$@" 2>&1 </dev/null)
  case $output in
  *"$expected"*) echo "ok: $*" ;;
  *) echo "FAILED: $*: $output" && failed=1 ;;
  esac
}
api() {
  path=$1
  shift
  curl -sS --unix-socket /run/skep/docker.sock -H Content-Type:application/json "http://localhost/v1.44/$path" "$@"
}
run() { skep run --rm --network none "$@"; }
box=localhost/box current=/proc/self/attr/current default='skep-default (enforce)'

mkdir -p root/bin root/etc context
cp -L --parents /usr/bin/tcpdump $(ldd /usr/bin/tcpdump | grep -o '/[^ ]*') root
cp /bin/busybox root/bin
for name in sh cat grep mount sleep; do ln -s busybox root/bin/$name; done
echo root:x:0:0::/:/bin/sh >root/etc/passwd
tar -c -C root . | skep image import - $box
apparmor_parser -rK /etc/apparmor.d/usr.bin.tcpdump
echo 'profile own flags=(attach_disconnected) { file, signal, deny /etc/passwd r, }' | apparmor_parser -rK
says 'get the profile skep-default' skep check
says name=apparmor api info

capture='busybox ping -q 127.0.0.1 & tcpdump -Z root -i lo -c 1 -w /data/out'
says '1 packet captured' run -v /data $box sh -c "$capture"
says '/data/out: Permission denied' run -v /data --security-opt apparmor=unconfined $box sh -c "$capture"
says denied run --cap-add SYS_ADMIN $box mount -t tmpfs none /etc
says unconfined run --privileged $box sh -c "mount -t tmpfs none /etc && cat $current"
says "$default" run --init -t -u 1000 --security-opt no-new-privileges $box cat $current
says 'profile absent, which must be loaded' run --security-opt apparmor=absent $box sh
writable='for it in sys/kernel/shmmax sys/kernel/hostname sys/vm/swappiness self/comm sysrq-trigger ../sys/kernel/profiling; do
  (: >>/proc/$it) 2>/dev/null && printf y || printf n; done'
says ynnynn run --privileged --security-opt apparmor=docker-default $box sh -c "$writable"

printf skep-default >/sys/kernel/security/apparmor/.remove
skep run -d --name box --network none $box sleep 999
says "$default" skep exec --privileged box cat $current
says skep-default skep inspect -f '{{.AppArmorProfile}}' box
# A change of profile clears the parent-death signal, so the daemon must kill it.
pid=$(skep inspect -f '{{.State.Pid}}' box)
kill -KILL "$(cut -d' ' -f4 "/proc/$pid/stat")"
skep wait box
says gone sh -c "grep -qs sleep /proc/$pid/cmdline || echo gone"
printf 'FROM %s\nRUN cat %s\n' $box $current >context/Dockerfile
says "$default" skep build --network none context

body='{"Image":"localhost/box","Cmd":["cat","/etc/passwd"],"HostConfig":{"NetworkMode":"none","SecurityOpt":["apparmor=own"]}}'
api 'containers/create?name=api' -d "$body"
says denied skep start -a api

skep swarm init >/dev/null
cat >stack.yaml <<END
services:
  app:
    image: $box
    command: sleep 999
    stop_signal: KILL
    security_opt: [apparmor=own]
    healthcheck: {test: grep ^own $current, interval: 3s}
END
skep stack deploy -c stack.yaml own
says '(healthy)' skep ps
says 'own (enforce)' skep task exec own_app.1 cat $current
skep service update -q --no-healthcheck --security-opt apparmor= own_app
says "$default" skep task exec own_app.1 cat $current
container='{"Image":"localhost/box","Args":["sleep","999"],"Privileges":{"AppArmor":{"Mode":"disabled"}}}'
api services/create -d "{\"Name\":\"free\",\"TaskTemplate\":{\"ContainerSpec\":$container}}"
skep rollout status free
says unconfined skep task exec free.1 cat $current
exit $failed
