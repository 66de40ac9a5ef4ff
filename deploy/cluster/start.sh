#!/bin/sh
# Starts a cluster of three primaries and three replicas on this machine, on the ports 7001 to 7006:
#
#     deploy/cluster/start.sh [DIRECTORY]
#
# Started again with the same directory, they go on as they were. BASALT names the binary.
set -eu

files=$(cd "$(dirname "$0")" && pwd)
binary=${BASALT:-$files/../../target/release/basalt}
mkdir -p "${1:-basalt-cluster}"
dir=$(cd "${1:-basalt-cluster}" && pwd)
export REDISCLI_AUTH=PASSWORD-OF-THE-NODES

set --
for port in 7001 7002 7003 7004 7005 7006; do
    mkdir -p "$dir/$port"
    set -- "$@" 127.0.0.1:$port
    if [ -e "$dir/$port.pid" ] && kill -0 "$(cat "$dir/$port.pid")" 2>/dev/null &&
        "$binary" --healthcheck alive -p $port >/dev/null 2>&1; then
        continue
    fi
    "$binary" "$files/node.conf" --port $port --dir "$dir/$port" --daemonize yes --logfile "$dir/$port.log" --pidfile "$dir/$port.pid"
done
"$binary" create-cluster --replicas 1 "$@"

cat <<END

They run in $dir, each with its log. Write a key, kill its primary, and read it:
    export REDISCLI_AUTH=$REDISCLI_AUTH
    redis-cli -c -p 7002 set hello world
    kill -9 \$(cat '$dir/7001.pid')
    redis-cli -c -p 7002 get hello

End them all:
    kill \$(cat '$dir'/*.pid)
END
