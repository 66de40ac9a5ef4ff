#!/bin/sh
# Runs the upgrade suite with a live node of the released version, in both directions of replication.
# Builds that commit from this repository's history, unless BASALT_RELEASED names its binary.
set -eu
cd "$(dirname "$0")/../.."

commit=87393bf
if [ -z "${BASALT_RELEASED:-}" ]; then
    tree=$PWD/target/released-$commit
    mkdir -p "$tree"
    git archive "$commit" | tar -x -C "$tree"
    cargo build --locked --manifest-path "$tree/Cargo.toml" --target-dir "$tree/target"
    export BASALT_RELEASED="$tree/target/debug/basalt"
fi
exec cargo test --test upgrade -- --include-ignored
