#!/bin/sh
# Usage: tests/smoke.sh BINARY [PORT]
# Checks that a build starts with default settings, and serves redis-benchmark and a replica. It needs redis-tools.
# It also runs memtier_benchmark if that is on the PATH.
set -eu

binary=$(realpath "$1")
primary=${2:-16379}
replica=$((primary + 1))
folder=$(mktemp -d)
nodes=
trap 'kill $nodes; wait; rm -r "$folder"' EXIT

start() {
    mkdir "$folder/$1"
    "$binary" --bind 127.0.0.1 --dir "$folder/$1" --port "$@" &
    nodes="$nodes $!"
    await "$1" "process_id:$!" INFO server
}

# Usage: await PORT TEXT COMMAND...
await() {
    port=$1 text=$2
    shift 2
    for _ in $(seq 600); do
        if redis-cli -p "$port" "$@" 2>/dev/null | grep -qw "$text"; then return; fi
        sleep 0.1
    done
    echo "tests/smoke.sh: port $port does not answer '$*' with $text" >&2
    exit 1
}

start "$primary"
start "$replica" --replicaof 127.0.0.1 "$primary"
if command -v memtier_benchmark >/dev/null; then
    memtier_benchmark -s 127.0.0.1 -p "$primary" -t 1 -c 20 -n 5000 --ratio 1:1 --hide-histogram 2>/dev/null | grep ^Totals
    await "$primary" cmdstat_set:calls=50000 INFO commandstats
else
    echo "partly skipped: smoke: memtier_benchmark is not on the PATH"
fi
redis-benchmark -p "$primary" -n 100000 -P 10 --csv INCR count
await "$replica" 100000 GET count
await "$replica" "$(redis-cli -p "$primary" DBSIZE)" DBSIZE
echo "tests/smoke.sh: passed"
