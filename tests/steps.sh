# shellcheck shell=sh
# shellcheck disable=SC2086 # options and test names are lists of words
# shellcheck disable=SC2030,SC2031 # subshells limit a setting to one step
#
# Sourced by the scripts that run tests: their common build settings, logged steps, and the summary. The caller sets
# `logs` to a folder, which is emptied.
#
# Steps run side by side as a pipeline that carries no data, because jobs started with & would ignore Ctrl-C.

# Some tests hold 10 000 connections; the server and the test hold one end each.
# shellcheck disable=SC3045 # dash, bash and busybox have these options
ulimit -n 20000 2>/dev/null || ulimit -n "$(ulimit -H -n)" 2>/dev/null || true

# Property tests try the same cases in every run and every clone. tests/long.sh tries others.
export PROPTEST_RNG_SEED="${PROPTEST_RNG_SEED:-1}" PROPTEST_DISABLE_FAILURE_PERSISTENCE=1

rm -rf "${logs:?}"
mkdir -p "$logs"
start=$(date +%s)

# Compiling the crate twice, as the server and with its unit tests, is the largest part of a run. An incremental build
# has 256 codegen units, and optimises each inline function again in every unit that uses it. A single unit is slow too,
# because LLVM's time grows faster than a unit's size. Panics name their file and line without debug information too.
export CARGO_INCREMENTAL="${CARGO_INCREMENTAL:-0}"
profile="--features omit-rules"
if [ "$CARGO_INCREMENTAL" = 0 ]; then
    profile="$profile --config profile.dev.package.basalt.debug=false --config profile.dev.package.basalt.codegen-units=4"
fi

# A test runs several processes, but often waits. With more tests at once, servers on two CPUs miss their deadlines.
# shellcheck disable=SC2034 # for the callers
suite_threads=3

# The start of the lines of tests/common/skip.rs, which scripts print too.
skip_pattern='(partly )?skipped: [^ ]+: '

is_live=
priority=

# The script's own output, for the steps in a pipeline.
exec 3>&1

# step NAME COMMAND...: runs the command, and records its output, result and times. Prints the output at the end.
step() (
    name=$1
    shift
    mkdir "$logs/$name"
    began=$(date +%s)
    echo "$0: $name begins, see $logs/$name/output"
    { "$@" </dev/null 2>&1 3>&- || echo "$name" >>"$logs/failed"; } | if [ -n "$is_live" ]; then
        tee "$logs/$name/output"
    else
        cat >"$logs/$name/output"
        echo "==== $name" | cat - "$logs/$name/output"
    fi
    # The second line has the user and system time of the children, like "1m2.5s 0m3.1s".
    times >"$logs/$name/times"
    cpu=$(awk -F '[ms]' 'NR == 2 { print int(($1 + $3) * 60 + $2 + $4) }' "$logs/$name/times")
    printf '%-32s %6d %6d %6d\n' "$name" $((began - start)) $(($(date +%s) - began)) "$cpu" >>"$logs/times"
) >&3

# live step ...: prints the step's output while it runs.
live() (
    is_live=yes
    "$@"
)

# when_idle step ...: gives cargo only the CPU time that other steps leave, so that it does not delay their servers.
when_idle() (
    priority="chrt --idle 0"
    $priority true 2>/dev/null || priority="nice -n 19"
    "$@"
)

# test_step NAME COMMAND...: a live step that also fails if the filter of its test program matches nothing.
test_step() {
    live step "$@"
    if grep -q '^test result: ok\. 0 passed' "$logs/$1/output"; then
        echo "$0: $1 has run no test"
        echo "$1" >>"$logs/failed"
    fi
}

has_passed() {
    ! grep -qsx "$1" "$logs/failed"
}

cargo_test() {
    $priority cargo test --color never $profile "$@"
}

# run_tests PROGRAM THREADS [ARGUMENT...]: runs a test program directly, as cargo would wait for a build beside it.
# PROGRAM is `unit` or the name of a test target.
run_tests() (
    crate=$1
    threads=$2
    shift 2
    [ "$crate" != unit ] || crate=basalt
    program=$(sed -n "s|^ *Executable [^(]*(\(.*/$crate-[0-9a-f]*\))\$|\1|p" "$logs"/build*/output)
    # Without the variable, stable Rust refuses to report each test's time.
    RUSTC_BOOTSTRAP=1 "$program" --test-threads "$threads" -Z unstable-options --report-time "$@"
)

# run_class CLASS PROGRAM THREADS: runs the program's tests that have this class in tests/selection.txt.
run_class() {
    listing=$(run_tests "$2" 1 --list) &&
        names=$(echo "$listing" | awk -v wanted="$1" -v program="$2" -f tests/selection.awk - tests/selection.txt) &&
        run_tests "$2" "$3" --exact $names
}

print_summary() {
    echo
    echo "==== slowest tests, in seconds"
    grep -HE '^test .* <[0-9.]+s>$' "$logs"/*/output |
        sed -E 's|.*/([^/]+)/output:test ([^ ]+) .*<([0-9]+)\.[0-9]+s>$|\3 \1: \2|' | sort -rn | sed -n 1,20p
    echo
    printf '%-32s %6s %6s %6s\n' "==== steps, in seconds" start wall CPU
    sort -n -k 2 "$logs/times"
    echo
    echo "==== summary, after $(($(date +%s) - start)) s"
    awk -v skip="$skip_pattern" '
        # A step without a test program has no result line that would count its skips.
        FNR == 1 { skipped += here; here = 0; depth = split(FILENAME, path, "/"); suite = step = path[depth - 1] }
        /^ +Running / && step == "selected" { suite = $2 == "unittests" ? $3 : $2 }
        /^ +Doc-tests / { suite = "doc-tests" }
        # A skip may follow the unfinished line of a test, and a test may write several.
        match($0, skip) {
            key = substr($0, RSTART, RLENGTH)
            if (!seen[suite, key]++) {
                skips = skips "\n  " suite ": " substr($0, RSTART)
                if (key !~ /^partly/) here++
            }
        }
        /^test result:/ {
            printf "%-32s %s %s passed, %s failed, %d skipped, %s ignored\n", suite, $3, $4 - here, $6, here, $8
            passed += $4 - here; failed += $6; skipped += here; here = 0
            split("", seen)
        }
        /^test .* \.\.\. / { name = $2 }
        /^(test .* )?FAILED( <.*>)?$/ { list = list "\n  " suite ": " name }
        # The start of each panic message, because CI may keep only the end of the log.
        /^thread .* panicked at / { to_quote = 4 }
        to_quote-- > 0 && NF && !/^note: / && quoted++ < 40 { messages = messages "\n  " substr($0, 1, 300) }
        END {
            printf "%-32s %d passed, %d failed, %d skipped\n", "all", passed, failed, skipped + here
            if (skips != "") print "not run:" skips
            if (list != "") print "failed:" list messages
        }
    ' "$logs"/*/output
}

# Prints the skips that contain none of the texts in BASALT_EXPECTED_SKIPS, which are separated by "|".
unexpected_skips() {
    echo "$BASALT_EXPECTED_SKIPS" | tr '|' '\n' | sed '/^$/d' >"$logs/expected-skips"
    grep -ahoE "$skip_pattern.*" "$logs"/*/output | sort -u | grep -vFf "$logs/expected-skips"
}

# Prints the verdict, and exits with status 1 if a step has failed. If BASALT_EXPECTED_SKIPS is set, even to nothing,
# any other skip is a failure too.
finish() {
    if [ -n "${BASALT_EXPECTED_SKIPS+set}" ] && skips=$(unexpected_skips); then
        printf '==== skips that BASALT_EXPECTED_SKIPS does not allow\n%s\n' "$skips"
        echo unexpected-skips >>"$logs/failed"
    fi
    # A pipeline hides the failure of a step, for example on a full disk.
    for folder in "$logs"/*/; do
        grep -q "^$(basename "$folder") " "$logs/times" || basename "$folder" >>"$logs/failed"
    done
    if [ -e "$logs/failed" ]; then
        echo "==== FAILED: $(xargs <"$logs/failed")"
        exit 1
    fi
    echo "==== passed"
}
