#!/usr/bin/env python3
"""Measures the SSD tier on the file system of TMPDIR. It changes no page; bench/README.md has the method.

It needs root for cgroups, ip and fio. `reads` also needs memcached and memtier_benchmark.
"""

import argparse
from collections.abc import Iterator

from harness.programs import Program, isolate_network, parse_build, run_script
from harness.tables import Row, print_table
from harness.tier.common import FULL_SIZE, Size, collect
from harness.tier.costs import COSTS_SIZE, costs
from harness.tier.data import STEPS, data
from harness.tier.reads import EXTSTORE_THREADS, reads
from scaling import positive

SCENARIOS = {
    "data": "a load, and the steps that move all data",
    "reads": "uniform and Zipf GETs, beside memcached's extstore",
    "costs": "hot GETs beside a slow disk, and bytes written per byte spilled",
}


def measure(name: str, build: Program, arguments: argparse.Namespace) -> Iterator[Row]:
    default = COSTS_SIZE if name == "costs" else FULL_SIZE
    size = Size(arguments.megabytes or default.megabytes, arguments.maxmemory or default.maxmemory_mib)
    if name == "data":
        return data(build, size, arguments.steps)
    if name == "reads":
        return reads(build, size, arguments.rounds or 3, arguments.seconds or 2, arguments.ext_threads)
    return costs(build, size, arguments.rounds or 7, arguments.seconds or 1)


def main() -> None:
    epilog = "scenarios:\n" + "\n".join(f"  {name:7}{text}" for name, text in SCENARIOS.items())
    parser = argparse.ArgumentParser(description=__doc__, epilog=epilog, formatter_class=argparse.RawTextHelpFormatter)
    add = parser.add_argument
    add("build", metavar="BINARY", help="with optional directives, as in 'basalt --shards 1'")
    add("scenarios", metavar="SCENARIO", nargs="*", default=list(SCENARIOS), help="default: all")
    add("--steps", type=lambda text: text.split(","), default=STEPS, help=f"of data: load,{','.join(STEPS)}")
    add("--megabytes", type=positive, help="of values (5000, or 1000 for costs)")
    add("--maxmemory", type=positive, metavar="MIB", help="512, or 128 for costs; a cgroup has 256 MiB more")
    add("--rounds", type=positive, help="3 for reads, 7 for costs")
    add("--seconds", type=positive, help="of a turn: 2 for reads, 1 for costs")
    add("--ext-threads", type=positive, default=EXTSTORE_THREADS, help="extstore's I/O threads (%(default)s)")
    arguments = parser.parse_intermixed_args()
    for chosen, known in (arguments.scenarios, [*SCENARIOS]), (arguments.steps, ["load", *STEPS]):
        for name in set(chosen).difference(known):
            parser.error(f"there is no '{name}'; choose from {', '.join(known)}")
    build = parse_build("Basalt", arguments.build)
    isolate_network()
    for name in arguments.scenarios:
        print_table(name, collect(measure(name, build, arguments)))


if __name__ == "__main__":
    run_script(main)
