#!/bin/sh
# build.sh [OPTION...]: builds the Debian package with its licence notices. Needs cargo-deb.
# The options go to `cargo deb`, in place of `--profile dist`.
set -eu
cd "$(dirname "$0")/../.."
[ $# -gt 0 ] || set -- --profile dist
rm -rf target/notices
deploy/notices.sh target/notices
exec cargo deb --locked "$@"
