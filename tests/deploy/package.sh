#!/bin/bash
# The Debian package and its units: first in a plain chroot, then under a real systemd, beside redis-server.
#
#     sudo debootstrap --variant=minbase --include=systemd,dbus,redis-server bookworm TREE
#     sudo tests/deploy/package.sh TREE target/debian/basalt_*.deb
#
# Needs systemd-nspawn. Works on a copy of the tree, in a network of its own.
set -Eeuo pipefail
trap 'echo "FAILED, line $LINENO: $BASH_COMMAND" >&2' ERR
UNITS=(basalt basalt@6380 basalt-sentinel basalt-sentinel@b)

is() { [ "$1" = "$2" ] || { echo "line ${BASH_LINENO[0]}: '$1' is not '$2'" >&2; return 1; }; }
cli() { redis-cli -p "$@"; }
property() { systemctl show --value -p "$1" "$2"; }
restarted() { [ "$(property NRestarts "$1")" = "$2" ] && systemctl -q is-active "$1"; }
wait_until() {
    local deadline=$((SECONDS + 90))
    until "$@"; do
        [ $SECONDS -lt $deadline ]
        sleep 0.2
    done
}

state_is_kept() {
    for port in 6379 6380; do
        is "$(cli $port mget saved unsaved | xargs)" "$port $port"
        is "$(cli $port config get maxmemory | xargs)" "maxmemory 123456789"
        is "$(cli 2$port sentinel get-master-addr-by-name group | xargs)" "127.0.0.1 $port"
    done
}

purge() {
    dpkg --purge basalt
    is "$(find /etc /usr /var -name '*basalt*')" ""
}

in_chroot() {
    dpkg -i /old.deb
    is "$(stat -c '%U %a' /etc/basalt/basalt.conf)" "basalt 640"
    dpkg -i /new.deb
    purge
}

start_units() {
    dpkg -i /old.deb
    is "$(property ActiveState basalt)" inactive
    printf 'port 6380\nshards 1\npin yes\nappendonly yes\nlogfile /var/log/basalt/6380.log\nunixsocket /run/basalt/node-6380/socket\n' >/etc/basalt/basalt-6380.conf
    echo 'port 26380' >/etc/basalt/sentinel-b.conf
    systemd-tmpfiles --create basalt.conf
    for unit in "${UNITS[@]}"; do
        is "$(systemd-analyze verify --man=no "$unit.service" 2>&1)" ""
        systemd-analyze security --offline=yes --threshold=29 "$unit.service" | tail -n 1
        mkdir "/run/systemd/system/$unit.service.d"
        printf '[Service]\nWatchdogSec=5\nLimitCORE=0\n' >"/run/systemd/system/$unit.service.d/test.conf"
    done
    systemctl start redis-server basalt@6380
    systemctl stop redis-server
    systemctl enable --now "${UNITS[@]}"
}

use_units() {
    for port in 6379 6380; do
        cli $port info server | grep ':io_uring'
        is "$(cli $port eval "return redis.call('set', 'saved', $port)" 0)" OK
        is "$(cli $port save)" OK
        is "$(cli $port set unsaved $port)" OK
        is "$(cli $port config set maxmemory 123456789)" OK
        is "$(cli $port config rewrite)" OK
        is "$(cli 2$port sentinel monitor group 127.0.0.1 $port 1)" OK
    done
    systemctl restart "${UNITS[@]}"
    state_is_kept
}

watchdog() {
    sleep 11 # Two periods, in which an idle service must not be restarted.
    for unit in "${UNITS[@]}"; do restarted "$unit" 0; done
    systemctl kill --signal=STOP "${UNITS[@]}"
    for unit in "${UNITS[@]}"; do wait_until restarted "$unit" 1; done
    is "$(journalctl | grep -c "basalt.*result 'watchdog'")" ${#UNITS[@]}
    state_is_kept
}

upgrade_and_remove() {
    dpkg -i /new.deb
    # A process of the old binary would show "(deleted)".
    for unit in "${UNITS[@]}"; do is "$(readlink "/proc/$(property MainPID "$unit")/exe")" /usr/bin/basalt; done
    state_is_kept
    dpkg --remove basalt
    for unit in "${UNITS[@]}"; do is "$(property ActiveState "$unit")" inactive; done
    dpkg -i /new.deb
    systemctl start "${UNITS[@]}"
    state_is_kept
}

under_systemd() {
    trap 'journalctl --no-pager -n 60' EXIT
    for step in start_units use_units watchdog upgrade_and_remove purge; do
        echo "== $step"
        $step
    done
    trap - EXIT
    touch /passed
}

on_host() {
    root=$(mktemp -d)
    trap 'rm -rf --one-file-system "$root"' EXIT
    cp -a "$1/." "$root"
    cp "$0" "$root/test"
    cp "$2" "$root/old.deb"
    dpkg-deb --raw-extract "$2" "$root/new"
    sed -i 's/^Version: .*/&+1/' "$root/new/DEBIAN/control"
    dpkg-deb -Znone --build "$root/new" "$root/new.deb"
    unshare --fork --pid --mount sh -c 'mount -t proc proc "$0/proc" && chroot "$0" /test in_chroot' "$root"
    cat >"$root/etc/systemd/system/test.service" <<END
[Unit]
Wants=dbus.service
SuccessAction=exit-force
FailureAction=exit-force
[Service]
ExecStart=/test under_systemd
StandardOutput=file:/output
END
    systemd-nspawn --quiet --directory "$root" --machine package-test --private-network --register=no --keep-unit --console=passive \
        --rlimit=NOFILE="$(ulimit -Hn)" --boot systemd.unit=test.service systemd.show_status=no || echo "the container ended with status $?"
    cat "$root/output"
    [ -e "$root/passed" ]
    echo passed
}

case "$#:${1-}" in
1:in_chroot | 1:under_systemd) "$1" ;;
2:*) on_host "$@" ;;
*) echo "usage: $0 TREE PACKAGE" >&2 && exit 2 ;;
esac
