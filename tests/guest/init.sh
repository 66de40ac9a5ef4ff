#!/bin/busybox sh
# shellcheck shell=dash
# The first process of the machine that run.sh starts. It checks an unprivileged node with 8 MiB of locked memory.
[ $$ = 1 ] || exit 2
/bin/busybox mount -t proc proc /proc
/bin/busybox --install -s /bin
export PATH=/bin
mkdir -p /sys /dev /tmp
mount -t sysfs sys /sys
mount -t devtmpfs dev /dev
mount -t tmpfs tmp /tmp
mount -t cgroup2 none /sys/fs/cgroup
echo +cpu >/sys/fs/cgroup/cgroup.subtree_control
group=/sys/fs/cgroup/node
mkdir $group
ip link set lo up

# Usage: expect VALUE COMMAND...
# Waits until the command prints the value, or else ends the run.
expect() {
    wanted=$1
    shift
    for _ in $(seq 30); do
        got=$("$@" 2>&1)
        [ "$got" != "$wanted" ] || { echo "ok: $*: $got"; return; }
        sleep 1
    done
    tail /tmp/log
    echo "FAILED: $*: '$got', not '$wanted'"
    poweroff -f
}
field() { redis-cli info everything | tr -d '\r' | sed -n "s/^$1://p"; }
shards() { redis-cli info shards | grep -c connections=; }
iowait_percent() {
    { head -n 1 /proc/stat; sleep 3; head -n 1 /proc/stat; } |
        awk '{ waiting = $6 - waiting; idle = $5 - idle } END { print int(100 * waiting / (waiting + idle)) }'
}
cpus_of_disk_threads() {
    grep -lE '^Name:.(append-only|saving)' /proc/"$node"/task/*/status | xargs sed -n 's/^Cpus_allowed_list:.//p' | sort -u
}

echo "Linux $(uname -r)"
echo '400000 100000' >$group/cpu.max
(
    echo 0 >$group/cgroup.procs
    ulimit -l 8192
    ulimit -n 20000
    exec full-setpriv --reuid 65534 --regid 65534 --clear-groups basalt --dir /tmp --pin yes --appendonly yes --shards-balance no
) >/tmp/log 2>&1 &
node=$!
expect io_uring field io_driver
expect 3 shards
expect OK redis-cli save
expect 0-7 cpus_of_disk_threads
echo 'max 100000' >$group/cpu.max
expect 7 shards
redis-benchmark -n 8000 -P 16 -c 20 incr counter >/dev/null
expect 8000 redis-cli get counter
expect 0 iowait_percent
echo 'all checks hold'
poweroff -f
