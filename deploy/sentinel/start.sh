#!/bin/sh
# Starts a primary, two replicas and three Sentinels on this machine, from copies of the files beside this one:
#
#     deploy/sentinel/start.sh [DIRECTORY]
#
# Run again with the same directory, it starts the processes that are not running, with their data and ports.
# BASALT names the binary, PORT the first of six ports to use in place of 6379 to 6381 and 26379 to 26381.
set -eu

files=$(cd "$(dirname "$0")" && pwd)
binary=${BASALT:-$files/../../target/release/basalt}
mkdir -p "${1:-basalt-group}"
dir=$(cd "${1:-basalt-group}" && pwd)
node=${PORT:-6379}
sentinel=${PORT:+$((PORT + 3))}
sentinel=${sentinel:-26379}

for name in primary replica-1 replica-2 sentinel-1 sentinel-2 sentinel-3; do
    file=$dir/$name.conf
    if [ ! -e "$file" ]; then
        mkdir -p "$dir/$name"
        sed -E -e "s/\b6379\b/$node/; s/\b6380\b/$((node + 1))/; s/\b6381\b/$((node + 2))/" \
            -e "s/\b26379\b/$sentinel/; s/\b26380\b/$((sentinel + 1))/; s/\b26381\b/$((sentinel + 2))/" \
            "$files/$name.conf" >"$file"
        printf '\ndaemonize yes\ndir "%s"\nlogfile "%s"\npidfile "%s"\n' \
            "$dir/$name" "$dir/$name.log" "$dir/$name.pid" >>"$file"
    fi
    # A crash leaves the pid file behind, and another process may then take the pid or the port.
    if [ -e "$dir/$name.pid" ] && kill -0 "$(cat "$dir/$name.pid")" 2>/dev/null &&
        "$binary" --healthcheck alive -p "$(sed -n 's/^port //p' "$file")" >/dev/null 2>&1; then
        continue
    fi
    case $name in
    sentinel-*) "$binary" --sentinel "$file" ;;
    *) "$binary" "$file" ;;
    esac || {
        echo "Cannot start $name from $file. If its port is in use, set PORT and name a new directory." >&2
        echo "Any processes started so far keep running. To end them: kill \$(cat '$dir'/*.pid)" >&2
        exit 1
    }
done

cat <<END
They run in $dir, each with its file and its log.

Who is the primary? Kill it, and ask again:
    REDISCLI_AUTH=PASSWORD-OF-THE-SENTINELS redis-cli -p $sentinel sentinel get-master-addr-by-name group
    kill -9 \$(cat '$dir/primary.pid')

End them all:
    kill \$(cat '$dir'/*.pid)
END
