#!/bin/sh
# Builds the server for aarch64 and runs the differential tests against it under qemu. The tests and redis-server run
# natively. qemu has no io_uring, so the server uses epoll. It also adds 30 MiB or more to the process, so the swarm test
# simulates no container. Arguments go to `cargo test`, in place of `differential::`.
#
# Needs `rustup target add aarch64-unknown-linux-gnu`, and Debian's gcc-aarch64-linux-gnu, libc6-dev-arm64-cross and
# qemu-user. With qemu 7, QEMU_PAGESIZE=65536 makes the server see pages of 64 KiB.
set -eu
cd "$(dirname "$0")/.."

logs=${CARGO_TARGET_DIR:-target}/aarch64-test-logs
. tests/steps.sh

target=aarch64-unknown-linux-gnu
export CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER=aarch64-linux-gnu-gcc
# shellcheck disable=SC2086 # a list of options
live step build cargo build $profile --target $target

if has_passed build; then
    export BASALT_TEST_SERVER BASALT_TEST_EMULATED=1
    BASALT_TEST_SERVER=$(realpath "${CARGO_TARGET_DIR:-target}/$target/debug")/basalt-in-qemu
    cat >"$BASALT_TEST_SERVER" <<'END'
#!/bin/sh
exec qemu-aarch64 -cpu neoverse-n1 -L /usr/aarch64-linux-gnu "${0%/*}/basalt" "$@"
END
    chmod +x "$BASALT_TEST_SERVER"
    [ $# -gt 0 ] || set -- differential::
    test_step suites cargo_test --test suites "$@"
fi

print_summary
finish
