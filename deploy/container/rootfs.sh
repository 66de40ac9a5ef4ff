#!/bin/sh
# rootfs.sh BINARY DIRECTORY: the files of the image. Needs glibc 2.34 or newer, which resolves host names without further libraries.
set -eu
binary=$1 root=$2
install -D "$binary" "$root/usr/bin/basalt"
libraries=$(ldd "$binary" | grep -o '/[^ ]*')
for library in $libraries; do
    install -D "$library" "$root$library"
done
mkdir -p "$root/etc"
echo 'basalt:x:10001:10001::/data:/nonexistent' >"$root/etc/passwd"
echo 'basalt:x:10001:' >"$root/etc/group"
echo 'hosts: files dns' >"$root/etc/nsswitch.conf"
