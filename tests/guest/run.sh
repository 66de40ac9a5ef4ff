#!/bin/sh
# Runs tests/guest/init.sh on another kernel, in an emulated x86-64 machine with 8 CPUs and no network card.
#
# Usage: tests/guest/run.sh BINARY KERNEL-IMAGE
# Needs Debian's qemu-system-x86, busybox-static and redis-tools.
set -eu

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir -p "$work/root/bin" "$work/root/etc" "$work/root/proc"
cp "$(dirname "$0")/init.sh" "$work/root/init"
# The loader finds libraries outside its default folders, such as those of a newer compiler, only through its cache.
cp /etc/ld.so.cache "$work/root/etc"

# Usage: add PROGRAM NAME
add() {
    path=$(command -v "$1") || { echo "$0: $1 is missing" >&2; exit 2; }
    cp "$path" "$work/root/bin/$2"
    ldd "$path" 2>/dev/null | grep -o '/[^ ]*' | xargs -r cp --parents -L -t "$work/root"
}
add "$1" basalt
add busybox busybox
add redis-cli redis-cli
add redis-benchmark redis-benchmark
# BusyBox has a program of this name that cannot change the user.
add setpriv full-setpriv
chmod -R a+rX "$work/root"
(cd "$work/root" && find . | busybox cpio -o -H newc -R 0:0) >"$work/image"

timeout 900 qemu-system-x86_64 -cpu max,la57=off -smp 8 -m 1536 -nodefaults -nic none -display none -serial stdio \
    -no-reboot -kernel "$2" -initrd "$work/image" \
    -append 'console=ttyS0 quiet panic=-1 mitigations=off nowatchdog no_timer_check tsc=reliable cryptomgr.notests' \
    </dev/null | tee "$work/log"
grep -q '^all checks hold' "$work/log"
