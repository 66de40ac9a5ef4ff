#!/bin/sh
# Runs a program with line tables under cache_lines.c. It needs valgrind and pkg-config; see "Shards in lock-step" in README.md.
set -eu
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
ln -s "$(pkg-config --variable=prefix valgrind)"/libexec/valgrind/* "$folder"
# shellcheck disable=SC2046 # lists of options
cc -std=gnu23 -O2 -Wall -fno-stack-protector -fno-builtin -DVGA_amd64 -DVGO_linux -DVGP_amd64_linux -static -nostdlib -u _start \
    -Wl,-Ttext-segment="$(pkg-config --variable=valt_load_address valgrind)" -o "$folder/cache-lines-amd64-linux" \
    "$(dirname "$0")/cache_lines.c" $(pkg-config --cflags --libs valgrind) -lgcc-sup-amd64-linux
VALGRIND_LIB=$folder valgrind --quiet --tool=cache-lines "$@"
