#!/bin/sh
# Starts a group of three members on this machine, from the file beside this one:
#
#     deploy/group/start.sh [DIRECTORY]
#
# Run again with the same directory, it starts the members that are not running, with their data.
# BASALT names the binary. PORT is the first of nine ports that replace 6379 to 6381, 26379 to 26381 and 7379 to 7381.
set -eu

files=$(cd "$(dirname "$0")" && pwd)
dir=${1:-basalt-members}
# shellcheck source=deploy/group/members.sh
. "$files/members.sh"
client=${PORT:-6379}
sentinel=${PORT:+$((PORT + 3))}
sentinel=${sentinel:-26379}
primary=${PORT:+$((PORT + 6))}
primary=${primary:-7379}

for index in 0 1 2; do
    start_member $((client + index)) group "$client" \
        --group-sentinel-port $((sentinel + index)) --group-primary-port $((primary + index))
done
wait_for_group "$client"
leader=$(primary_port "$client")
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
