#!/bin/sh
# Installs the pinned libraries and builds the programs in target/clients, unless their sources are unchanged.
#
# Usage: tests/clients/build.sh PART...    A part is network, haproxy, java, go, node, python, php
# or ruby.
set -eu
cd "$(dirname "$0")/../.."
sources=$PWD/tests/clients
target=$(realpath -m "${CARGO_TARGET_DIR:-target}/clients")

# Usage: need PROGRAM-OR-FOLDER PACKAGE
need() {
    command -v "$1" >/dev/null || [ -d "$1" ] && return
    sudo=
    [ "$(id -u)" -eq 0 ] || sudo=sudo
    $sudo apt-get update -qq
    $sudo env DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "$2" 9>&-
}

# Usage: if_changed FILES COMMAND...
# Runs the command, unless it has succeeded before with the same files. FILES is a pattern in the part's folder.
if_changed() {
    # shellcheck disable=SC2086 # a pattern
    sum=$(cd "$sources/$part" && cat ../build.sh $1 | cksum)
    shift
    [ "$(cat "$1.done" 2>/dev/null)" != "$sum" ] || return 0
    echo "tests/clients/build.sh: $part: $1"
    rm -f "$1.done"
    "$@"
    echo "$sum" >"$1.done"
}

fetch_jars() {
    rm -rf lib
    mvn --batch-mode --quiet -f "$sources/java/pom.xml" dependency:copy-dependencies "-DoutputDirectory=$PWD/lib"
}

install_wheels() {
    rm -rf lib
    PIP_ROOT_USER_ACTION=ignore python3 -m pip --quiet --disable-pip-version-check \
        install --no-warn-conflicts --target lib -r "$sources/python/requirements.txt"
}

for part; do
    mkdir -p "$target/$part"
    cd "$target/$part"
    exec 9>lock
    flock 9
    case $part in
    network)
        need ip iproute2
        need openssl openssl
        need redis-cli redis-tools
        ;;
    haproxy) need haproxy haproxy ;;
    php)
        need php php-cli
        need /usr/share/doc/php-redis php-redis
        need /usr/share/php/Predis php-nrk-predis
        ;;
    # It depends on redis-rb.
    ruby) need sidekiq ruby-sidekiq ;;
    java)
        if_changed pom.xml fetch_jars
        # The two lints that are off concern the libraries' files.
        if_changed '*.*' javac --release 25 -J-XX:TieredStopAtLevel=1 -Xlint:all,-classfile,-path -Werror -proc:none \
            -cp 'lib/*' -d classes "$sources"/java/*.java
        ;;
    go) if_changed '*.*' go build -C "$sources/go" -buildvcs=false -o "$PWD/load" ;;
    node)
        cp "$sources/node/package.json" .
        if_changed package.json npm install --no-package-lock --no-audit --no-fund --ignore-scripts --loglevel error
        ;;
    python) if_changed requirements.txt install_wheels ;;
    *)
        echo "tests/clients/build.sh: unknown part '$part'" >&2
        exit 2
        ;;
    esac
done
