#!/usr/bin/env python3
"""Compares two builds of Basalt on CPU time per request, p99 and peak memory, and lists what got worse.

It prints Markdown tables, and exits with 1 if something got worse. OLD and NEW are
binaries, or quoted arguments such as 'target/release/basalt --pin yes'. REDIS_BENCHMARK and MEMTIER name generators
that are not on the path. --only takes a regular expression and ignores case.

Allow six minutes on two idle CPUs. It needs `redis-benchmark`, `openssl` and a `memtier_benchmark` with TLS.

A round starts both builds anew, and gives each four alternating turns of 0.12 s (`--seconds`). A change is the median
of the rounds' changes. p99 is that of a further client, without TLS, which pauses 0.5 ms between GETs. Peak memory is
`VmHWM` less `RssFile`. Throughput is shown but not judged, because the generator often limits it.

Each case gets three rounds (`--rounds`). While one of its figures looks more than 3 % worse, it gets as many again,
at most twice. A figure that still looks worse must also pass a sign test at the 2 % level: 8 of 9 rounds are worse.
Otherwise it is listed as "undecided", as it always is with `--rounds 1`. Short turns make p99 and the cases with 63
shards noisy, so even equal builds have undecided figures, and sometimes a worse one. Settle those with more rounds
and longer turns.
"""

import argparse
import os
import sys

from harness.programs import BenchError, divide_cpus, parse_build, run_script
from harness.regressions.cases import CASES
from harness.regressions.rounds import TOLERANCE, Comparison
from harness.tables import Row, print_table
from harness.turns import Options
from scaling import LOAD_CPUS, pattern, positive, print_conditions
from sweep import seconds

MAX_REPEATS = 2
LIMIT = f"{TOLERANCE * 100:.0f} %"


def parse_arguments() -> argparse.Namespace:
    epilog = "cases:\n" + "\n".join(f"  {case.title}" for case in CASES)
    parser = argparse.ArgumentParser(description=__doc__, epilog=epilog, formatter_class=argparse.RawTextHelpFormatter)
    add = parser.add_argument
    add("old", metavar="OLD")
    add("new", metavar="NEW")
    add("--only", type=pattern, action="append", default=[], help="only cases whose title contains this; repeatable")
    add("--rounds", type=positive, default=3, help="rounds for each case, and for each repeat (default: %(default)s)")
    add("--seconds", type=seconds, default=0.12, help="the length of a turn (default: %(default)s)")
    return parser.parse_args()


def measure(comparisons: list[Comparison], options: Options) -> None:
    """A case's rounds are spread over the run, so that a passing disturbance spoils only one."""
    pending = comparisons
    for _ in range(1 + MAX_REPEATS):
        for _ in range(options.rounds):
            print(f"round {pending[0].rounds + 1}: {len(pending)} of {len(comparisons)} cases", file=sys.stderr)
            for comparison in pending:
                comparison.measure_round(options)
        pending = [comparison for comparison in pending if comparison.suspects()]
        if not pending:
            return


def print_figures(comparisons: list[Comparison]) -> None:
    for title, of_replica in ("Old → new", False), ("Replicas, old → new", True):
        rows = []
        for comparison in comparisons:
            figures = comparison.figures.items()
            if cells := {name: str(samples) for name, samples in figures if name.startswith("replica") == of_replica}:
                rows.append({"case": comparison.case.title, "rounds": str(comparison.rounds)} | cells)
        print_table(title, rows)


def findings(comparisons: list[Comparison], *, significant: bool) -> list[Row]:
    return [
        {
            "case": comparison.case.title,
            "figure": name,
            "old → new": str(samples),
            "worse rounds": f"{samples.worse_rounds()} of {comparison.rounds}",
        }
        for comparison in comparisons
        for name, samples in comparison.suspects().items()
        if samples.is_significant() == significant
    ]


def main() -> None:
    arguments = parse_arguments()
    builds = [parse_build("old Basalt", arguments.old), parse_build("new Basalt", arguments.new)]
    cases = [case for case in CASES if not arguments.only or any(only.search(case.title) for only in arguments.only)]
    if not cases:
        raise BenchError("--only matches no case; --help lists them")
    options = Options(builds, [], divide_cpus(LOAD_CPUS), [], arguments.rounds, arguments.seconds, 0, [], [])
    os.sched_setaffinity(0, options.placement.load)
    print_conditions(options)
    comparisons = [Comparison(case) for case in cases]
    measure(comparisons, options)
    print_figures(comparisons)
    undecided = findings(comparisons, significant=False)
    print_table(f"Undecided: more than {LIMIT} worse, but perhaps by chance", undecided)
    if print_table(f"More than {LIMIT} worse", findings(comparisons, significant=True)):
        sys.exit(1)
    print(f"Nothing {'else ' if undecided else ''}is more than {LIMIT} worse.")


if __name__ == "__main__":
    run_script(main)
