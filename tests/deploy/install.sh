#!/bin/bash
# install.sh [git] [package] [archive] [deb]: installs the last commit in these ways, by default in all four, and checks
# that each result names that commit and serves outside the checkout.
#
#   git       `cargo install --git`, with the newest dependencies
#   package   `cargo install --locked` from the unpacked `cargo package`
#   archive   deploy/release.sh
#   deb       deploy/debian/build.sh, and then package.sh. Needs root, cargo-deb, debootstrap and systemd-nspawn.
#
# Needs redis-tools. PROFILE is the cargo profile, by default release. CARGO_TARGET_DIR keeps the builds for another run.
# DEBIAN_MIRROR is the mirror for debootstrap, and TREE is the absolute path of an existing tree for package.sh.
set -Eeuo pipefail
trap 'echo "FAILED, line $LINENO: $BASH_COMMAND" >&2' ERR
# crates.io refuses larger packages.
MAX_PACKAGE_BYTES=$((10 << 20))

profile=${PROFILE:-release}
smoke=$(realpath "$(dirname "$0")/../smoke.sh")
work=$(mktemp -d)
node=
trap '[ -z "$node" ] || kill "$node"; rm -rf --one-file-system "$work"' EXIT
CARGO_TARGET_DIR=$(realpath -m "${CARGO_TARGET_DIR:-$work/target}")
export CARGO_TARGET_DIR
git clone --quiet --bare "$(dirname "$0")/../.." "$work/basalt.git"
cd "$work"
commit=$(git -C basalt.git rev-parse HEAD)
# With CARGO_TARGET_DIR, this replaces a build of an earlier commit. It is no hash, so it cannot hide a failure.
export BASALT_COMMIT=test-$commit

cli() { redis-cli -s "$data/socket" "$@"; }

start() {
    (cd "$data" && exec "$1" --port 0 --unixsocket socket --logfile log) &
    node=$!
    for _ in $(seq 300); do
        if "$1" --healthcheck -s "$data/socket" >/dev/null 2>&1; then return; fi
        sleep 0.2
    done
    cat "$data/log"
    false
}

stop() {
    kill "$node"
    wait "$node"
    node=
}

# The binary $1 names the commit, runs a script, keeps its key across a restart, and serves a load with a replica.
serves() {
    [[ $("$1" --version) == *" sha=${commit:0:8}:0 "* ]]
    data=$(mktemp -d -p "$work")
    start "$1"
    [ "$(cli eval "return redis.call('set', KEYS[1], 'value')" 1 key)" = OK ]
    stop
    start "$1"
    [ "$(cli get key)" = value ]
    stop
    "$smoke" "$1"
    echo "serves: $1"
}

from_git() {
    cargo install --quiet --git "file://$work/basalt.git" --profile "$profile" --root git
    serves "$work/git/bin/basalt"
}

from_package() {
    git clone --quiet basalt.git checkout
    cargo package --quiet --locked --no-verify --manifest-path checkout/Cargo.toml --target-dir packaged
    rm -rf checkout
    size=$(stat -c %s packaged/package/basalt-*.crate)
    echo "the package has $size bytes"
    [ "$size" -le $MAX_PACKAGE_BYTES ]
    mkdir unpacked
    tar -x -f packaged/package/basalt-*.crate -C unpacked --strip-components 1
    cargo install --quiet --locked --path unpacked --profile "$profile" --root package
    rm -rf unpacked
    serves "$work/package/bin/basalt"
}

from_archive() {
    git clone --quiet basalt.git checkout
    cargo install --quiet --locked --path checkout --profile "$profile" --root built
    checkout/deploy/release.sh --binary built/bin/basalt --output archive archive
    rm -rf checkout built
    (cd archive && sha256sum --check --quiet ./*.sha256 && tar -x -f ./*.tar.gz --strip-components 1)
    grep -q 'Lua.org, PUC-Rio' archive/THIRD-PARTY-NOTICES
    serves "$work/archive/basalt"
}

from_deb() {
    git clone --quiet basalt.git checkout
    checkout/deploy/debian/build.sh --quiet --profile "$profile" --output "$work/basalt.deb"
    mv checkout/tests/deploy/package.sh .
    rm -rf checkout
    dpkg-deb --extract basalt.deb deb
    grep -q 'Lua.org, PUC-Rio' deb/usr/share/doc/basalt/THIRD-PARTY-NOTICES
    serves "$work/deb/usr/bin/basalt"
    [ -n "${TREE-}" ] || debootstrap --variant=minbase --include=systemd,dbus,redis-server bookworm tree \
        ${DEBIAN_MIRROR:+"$DEBIAN_MIRROR"} >/dev/null
    ./package.sh "${TREE:-tree}" basalt.deb
}

[ $# -gt 0 ] || set -- git package archive deb
for way; do
    echo "== $way"
    case $way in
    git) from_git ;;
    package) from_package ;;
    archive) from_archive ;;
    deb) from_deb ;;
    *) echo "usage: $0 [git] [package] [archive] [deb]" >&2 && exit 2 ;;
    esac
done
echo passed
