#!/bin/sh
# Starts a group of three members on this machine, from the file beside this one:
#
#     deploy/group/start.sh [DIRECTORY]
#
# Run again with the same directory, it starts the members that are not running, with their data.
# BASALT names the binary. PORT is the first of nine ports that replace 6379 to 6381, 26379 to 26381 and 7379 to 7381.
set -eu

files=$(cd "$(dirname "$0")" && pwd)
binary=${BASALT:-$files/../../target/release/basalt}
mkdir -p "${1:-basalt-members}"
dir=$(cd "${1:-basalt-members}" && pwd)
export REDISCLI_AUTH=PASSWORD-OF-THE-NODES
client=${PORT:-6379}
sentinel=${PORT:+$((PORT + 3))}
sentinel=${sentinel:-26379}
primary=${PORT:+$((PORT + 6))}
primary=${primary:-7379}

for index in 0 1 2; do
    port=$((client + index))
    # A crash leaves the pid file behind.
    if [ -e "$dir/$port.pid" ] && "$binary" --healthcheck alive -p $port >/dev/null 2>&1; then
        continue
    fi
    mkdir -p "$dir/$port"
    "$binary" "$files/member.conf" --port $port --dir "$dir/$port" \
        --group group "127.0.0.1:$client" 127.0.0.1:$((client + 1)) 127.0.0.1:$((client + 2)) \
        --group-sentinel-port $((sentinel + index)) --group-primary-port $((primary + index)) \
        --daemonize yes --logfile "$dir/$port.log" --pidfile "$dir/$port.pid"
done

deadline=$(($(date +%s) + 60))
for port in "$client" $((client + 1)) $((client + 2)); do
    until reason=$("$binary" --healthcheck ready -p "$port" 2>&1); do
        if [ "$(date +%s)" -ge $deadline ]; then
            echo "The member on port $port is not ready after 60 seconds (see $dir/$port.log): $reason" >&2
            exit 1
        fi
        sleep 0.1
    done
done
for leader in "$client" $((client + 1)) $((client + 2)); do
    if "$binary" --healthcheck primary -p "$leader" >/dev/null 2>&1; then
        break
    fi
done
# The example uses a member that survives it.
other=$(((leader - client + 1) % 3))

cat <<END
They run in $dir, each with its log. Write a key, kill the primary, and read the key:
    export REDISCLI_AUTH=$REDISCLI_AUTH
    redis-cli -p $((primary + other)) set hello world
    kill -9 \$(cat '$dir/$leader.pid')
    sleep 1
    redis-cli -p $((primary + other)) get hello

See who the primary is now:
    redis-cli -p $((client + other)) info group
    redis-cli -p $((sentinel + other)) sentinel get-master-addr-by-name group

End them all:
    kill \$(cat '$dir'/*.pid)
END
