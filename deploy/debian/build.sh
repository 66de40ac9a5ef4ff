#!/bin/sh
# build.sh [OPTION...]: builds the Debian package with its licence notices. Needs cargo-deb.
# The options go to `cargo deb`, in place of `--profile dist`.
set -eu
cd "$(dirname "$0")/../.."
[ $# -gt 0 ] || set -- --profile dist
rm -rf target/notices
deploy/notices.sh target/notices
# A crash report takes its function names from the symbol table, so only the debug information is removed.
export CARGO_PROFILE_DIST_STRIP=debuginfo
exec cargo deb --locked --no-strip "$@"
