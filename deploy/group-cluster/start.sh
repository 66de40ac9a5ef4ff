#!/bin/sh
# Starts a cluster of three groups with three members each on this machine, from ../group/member.conf:
#
#     deploy/group-cluster/start.sh [DIRECTORY]
#
# Run again with the same directory, it starts the members that are not running, with their data.
# BASALT names the binary. PORT is the first of nine ports that replace 7101 to 7109.
set -eu

files=$(cd "$(dirname "$0")/../group" && pwd)
dir=${1:-basalt-group-cluster}
# shellcheck source=deploy/group/members.sh
. "$files/members.sh"
first=${PORT:-7101}

set --
for index in 0 1 2 3 4 5 6 7 8; do
    group=$((index / 3))
    start_member $((first + index)) g$group $((first + 3 * group)) \
        --cluster-enabled yes --group-sentinel-port 0 --group-primary-port 0
    set -- "$@" 127.0.0.1:$((first + index))
done
for group in 0 1 2; do
    wait_for_group $((first + 3 * group))
done
"$binary" create-cluster "$@"

cat <<END

They run in $dir, each with its log. Write a key, kill its primary, and read the key:
    export REDISCLI_AUTH=$REDISCLI_AUTH
    redis-cli -c -p $((first + 3)) set hello world
    kill -9 \$(cat '$dir/$(primary_port "$first").pid')
    sleep 1
    redis-cli -c -p $((first + 3)) get hello

See the groups and their slots:
    '$binary' top -p $((first + 3))

End them all:
    kill \$(cat '$dir'/*.pid)
END
