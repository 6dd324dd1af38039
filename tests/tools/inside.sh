# Prints what programs inspect in their container, one fact a line. It runs in busybox, under dockerd and under skep.
each() { sed "s|^|$1 |"; }

sed -E 's/^[0-9]+://; s/[0-9a-f]{64}/ID/' /proc/self/cgroup | each cgroup
# The mount point, its type, and whether it is read-only.
awk '{ for (i = 7; $i != "-"; i++); print $5, ($5 ~ "^/(etc/|$)" ? "-" : $(i + 1)), substr($6, 1, 2) }' /proc/self/mountinfo | each mount
ls /sys/fs/cgroup | each controller
(
  cd /sys/fs/cgroup
  for file in memory/memory.limit_in_bytes cpu/cpu.cfs_quota_us cpu/cpu.cfs_period_us cpu/cpu.shares cpuset/cpuset.cpus pids/pids.max \
    memory.max cpu.max cpuset.cpus.effective pids.max; do
    [ ! -e $file ] || echo "limit $file $(cat $file)"
  done
)
tr '\t' ' ' < /etc/hosts | each hosts
each hostname < /etc/hostname
stat -c '%n %A %t:%T' /dev/* | each device
tail -n +2 /proc/self/limits | tr -s ' ' | each rlimit
grep -E '^(Umask|Cap|NoNewPrivs|Seccomp:|Groups)' /proc/self/status | tr '\t' ' ' | each status
env | each env
ls -d /.dockerenv /etc/mtab | each file
