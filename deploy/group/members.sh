# shellcheck shell=sh
# Runs members on this machine, for start.sh here and in ../group-cluster. A group has three consecutive ports.
# The caller sets `files` to this folder, and `dir` to the directory for the members' data.

binary=${BASALT:-${files:?}/../../target/release/basalt}
mkdir -p "$dir"
dir=$(cd "$dir" && pwd)
export REDISCLI_AUTH=PASSWORD-OF-THE-NODES

# start_member PORT GROUP FIRST-PORT [OPTION]...: does nothing if the member runs.
start_member() (
    port=$1 name=$2 base=$3
    shift 3
    # A crash leaves the pid file behind.
    if [ -e "$dir/$port.pid" ] && "$binary" --healthcheck alive -p "$port" >/dev/null 2>&1; then
        return
    fi
    mkdir -p "$dir/$port"
    "$binary" "$files/member.conf" --port "$port" --dir "$dir/$port" \
        --group "$name" "127.0.0.1:$base" 127.0.0.1:$((base + 1)) 127.0.0.1:$((base + 2)) \
        --daemonize yes --logfile "$dir/$port.log" --pidfile "$dir/$port.pid" "$@"
)

# wait_for_group FIRST-PORT
wait_for_group() (
    deadline=$(($(date +%s) + 60))
    for port in "$1" $(($1 + 1)) $(($1 + 2)); do
        until reason=$("$binary" --healthcheck ready -p "$port" 2>&1); do
            if [ "$(date +%s)" -ge $deadline ]; then
                echo "The member on port $port is not ready after 60 seconds (see $dir/$port.log): $reason" >&2
                return 1
            fi
            sleep 0.1
        done
    done
)

# primary_port FIRST-PORT
primary_port() (
    for port in "$1" $(($1 + 1)) $(($1 + 2)); do
        if "$binary" --healthcheck primary -p "$port" >/dev/null 2>&1; then
            break
        fi
    done
    echo "$port"
)
