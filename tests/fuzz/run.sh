#!/bin/bash
# Builds the fuzz targets with AddressSanitizer, runs them one after another, and prints the coverage of each.
#
# Usage: tests/fuzz/run.sh [--no-build] SECONDS [TARGET...]    Without targets, all run. With 0 seconds, it only builds.
#
# The exit status is 0 without a finding, 1 with one or if the build fails, and 2 for wrong arguments. See README.md.
set -euo pipefail
cd "$(dirname "$0")/../.."

package=tests/fuzz/.package
work=$(realpath -m "${CARGO_TARGET_DIR:-target}/fuzz")
host=$(rustc -vV | sed -n 's/^host: //p')
programs=$work/$host/debug
# With this check, the sanitizer keeps memory for the stack of every script that has run.
export ASAN_OPTIONS=detect_stack_use_after_return=0:${ASAN_OPTIONS:-}

usage() {
    echo "usage: tests/fuzz/run.sh [--no-build] SECONDS [TARGET...]; targets: ${all_targets[*]}" >&2
    exit 2
}

build() {
    # The targets use the same versions of all dependencies as the server.
    [ $package/Cargo.lock -nt Cargo.lock ] || cp Cargo.lock $package/
    # CFLAGS puts Lua under the sanitizer. Shared generics would come from dependencies that are not optimised.
    RUSTC_BOOTSTRAP=1 RUSTFLAGS=-Zshare-generics=off CFLAGS="-fsanitize=address -fno-omit-frame-pointer" \
        cargo fuzz build --dev --fuzz-dir $package --target "$host" --target-dir "$work"
}

check_sanitizer() {
    local misuse report
    for misuse in overrun overrun-after-shrinking use-after-free double-free; do
        report=$(ASAN_OPTIONS=symbolize=0 BASALT_FUZZ_MISUSE=$misuse "$programs/$1" 2>&1) || true
        if [[ $report != *"AddressSanitizer: use-after-poison"* ]]; then
            echo "AddressSanitizer does not report a slab block's $misuse: $report" >&2
            exit 1
        fi
    done
}

fuzz() {
    local target=$1 folder=$work/runs/$1 status=0
    rm -rf "$folder/seeds" "$folder/tmp"
    mkdir -p "$folder"/{corpus,findings,seeds,tmp}
    export TMPDIR=$folder/tmp
    BASALT_FUZZ_PREPARE=$folder "$programs/$target" || return
    # Leaks are checked once, at the exit. Stacks of allocations are recorded only when a finding is run again.
    ASAN_OPTIONS=malloc_context_size=2:quarantine_size_mb=32:$ASAN_OPTIONS "$programs/$target" \
        -max_total_time="$seconds" -max_len=8192 -timeout=30 -detect_leaks=0 -entropic_scale_per_exec_time=1 \
        -dict="$folder/dictionary" -artifact_prefix="$folder/findings/" -print_funcs=0 -print_final_stats=1 \
        "$folder/corpus" "$folder/seeds" >"$folder/log" 2>&1 || status=$?
    if [ "$status" -ne 0 ]; then
        grep -E -A2 'panicked at|ERROR: |^SUMMARY|^artifact_prefix' "$folder/log" | cut -c 1-300
        echo "$target: FAILED, see $folder/log"
        return 1
    fi
    echo "$target: $(grep '^Done' "$folder/log"), $(grep -o 'DONE .*corp: [0-9]*' "$folder/log" | cut -c 8-)"
    ASAN_OPTIONS=symbolize_inline_frames=0:$ASAN_OPTIONS "$programs/$target" -runs=0 -detect_leaks=0 -print_coverage=1 \
        -artifact_prefix="$folder/findings/" "$folder/corpus" "$folder/seeds" 2>&1 |
        grep 'COVERED_FUNC' >"$folder/coverage"
    awk -v root="$(pwd -P)/src/" -f tests/fuzz/coverage.awk "$folder/sources" "$folder/coverage"
}

mapfile -t all_targets < <(basename -s .rs tests/fuzz/targets/*.rs)
builds=yes
if [ "${1:-}" = --no-build ]; then
    builds=
    shift
fi
[[ ${1:-} =~ ^[0-9]+$ ]] || usage
seconds=$1
shift
[ $# -gt 0 ] || set -- "${all_targets[@]}"
for target in "$@"; do
    [ -e "tests/fuzz/targets/$target.rs" ] || usage
done

[ -z "$builds" ] || build
check_sanitizer "$1"
[ "$seconds" -gt 0 ] || exit 0
result=0
for target in "$@"; do
    fuzz "$target" || result=1
done
exit "$result"
