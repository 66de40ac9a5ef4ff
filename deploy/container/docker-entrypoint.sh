#!/bin/sh
# The entry point of the redis-compatible image. It takes the commands and variables of the official "redis" image.
#
# A server that is started as root gets its files and then runs as the user redis. Any other command runs unchanged.
set -eu

as_redis() {
    setpriv --reuid redis --regid redis --clear-groups "$@"
}

can_change_user() {
    # Bits 6 and 7 are CAP_SETGID and CAP_SETUID.
    [ "$(id -u)" = 0 ] && [ $((0x$(sed -n 's/^CapEff:\t//p' /proc/self/status) & 0xc0)) = $((0xc0)) ]
}

# Gives the file $2 to the user redis, unless that user already has the access $1, which is r or w.
grant() {
    if [ ! -e "$2" ] || as_redis test -r "$2" -a "-$1" "$2"; then
        return
    fi
    { chown redis "$2" && chmod "u+r$1X" "$2"; } || echo "docker-entrypoint.sh: the server may be unable to use $2" >&2
}

# Only a server's own files change their owner, because the directory may be a mount that holds other things too.
grant_data() {
    [ "$PWD" != / ] || return 0
    grant w .
    for file in *.rdb .*.lock *.aof *.acl *.log *.state nodes*.conf appendonlydir appendonlydir/* appendonlydir/.*.lock; do
        [ -L "$file" ] || grant w "./$file"
    done
}

# A Sentinel replaces its file through a temporary one beside it, so it also needs the directory.
grant_sentinel_file() {
    grant w "$1"
    directory=$(dirname "$1")
    if [ -z "$(find "$directory" -mindepth 1 -maxdepth 1 ! -name '*.conf' ! -samefile "$1" -print -quit)" ]; then
        grant w "$directory"
    fi
}

grant_files() {
    grant_data
    if [ "${2-}" = --sentinel ] && [ -f "${3-}" ]; then
        set -- redis-sentinel "$3"
    fi
    [ -f "${2-}" ] || return 0
    case "${1##*/} $* " in
    redis-sentinel\ * | valkey-sentinel\ * | *" --sentinel "*) grant_sentinel_file "$2" ;;
    *) grant r "$2" ;;
    esac
}

case ${1-} in
"" | -* | *.conf) set -- redis-server "$@" ;;
esac

# New files are private, unless the engine has been given a mask.
[ "$(umask)" != 0022 ] || umask 0077

case ${1##*/} in
redis-server | redis-sentinel | valkey-server | valkey-sentinel | basalt) ;;
*) exec "$@" ;;
esac

# Valkey's image takes further options from this variable, and a password may be among them.
set -f
# shellcheck disable=SC2086
set -- "$@" ${VALKEY_EXTRA_FLAGS-}
set +f

if [ -z "${SKIP_DROP_PRIVS-}" ] && can_change_user; then
    [ -n "${SKIP_FIX_PERMS-}" ] || grant_files "$@"
    exec setpriv --reuid redis --regid redis --clear-groups --no-new-privs --inh-caps=-all -- "$@"
fi
exec "$@"
