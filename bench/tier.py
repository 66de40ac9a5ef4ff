#!/usr/bin/env python3
"""Measures the SSD tier on the file system of TMPDIR. It changes no page; bench/README.md has the method.

It needs root for cgroups, ip and fio. `reads` also needs memcached and memtier_benchmark, and `full` memcached.
"""

import argparse
from collections.abc import Iterator

from harness.programs import Program, isolate_network, parse_build, run_script
from harness.tables import Row, print_table
from harness.tier.common import FULL_SIZE, Size, collect
from harness.tier.costs import COSTS_SIZE, costs
from harness.tier.data import STEPS, data
from harness.tier.disturbed import disturbed
from harness.tier.edits import edits
from harness.tier.full import full
from harness.tier.look_aside import SMALL_SIZE
from harness.tier.reads import EXTSTORE_THREADS, reads
from scaling import positive

SCENARIOS = {
    "data": "a load, and the steps that move all data",
    "reads": "uniform and Zipf GETs, beside memcached's extstore",
    "costs": "hot GETs beside a slow disk, and bytes written per byte spilled",
    "full": "a look-aside load of mixed sizes on a full tier, beside extstore and a node without a tier",
    "disturbed": "that load with a replica, saves, slow readers and a frozen disk",
    "edits": "hot GETs beside scripts, MULTI blocks and edits of cold keys on a slow disk",
}
SIZES = {"data": FULL_SIZE, "reads": FULL_SIZE, "costs": COSTS_SIZE}


def measure(name: str, build: Program, arguments: argparse.Namespace) -> Iterator[Row]:
    default = SIZES.get(name, SMALL_SIZE)
    size = Size(
        arguments.megabytes or default.megabytes,
        arguments.maxmemory or default.maxmemory_mib,
        arguments.headroom or default.headroom_mib,
    )
    if name == "data":
        return data(build, size, arguments.steps)
    if name == "reads":
        return reads(build, size, arguments.rounds or 3, arguments.seconds or 2, arguments.ext_threads)
    if name == "full":
        return full(build, size, arguments.ext_threads)
    if name == "disturbed":
        return disturbed(build, size)
    if name == "edits":
        return edits(build, size, arguments.rounds or 5, arguments.seconds or 1)
    return costs(build, size, arguments.rounds or 7, arguments.seconds or 1)


def main() -> None:
    epilog = "scenarios:\n" + "\n".join(f"  {name:11}{text}" for name, text in SCENARIOS.items())
    parser = argparse.ArgumentParser(description=__doc__, epilog=epilog, formatter_class=argparse.RawTextHelpFormatter)
    add = parser.add_argument
    add("build", metavar="BINARY", help="with optional directives, as in 'basalt --shards 1'")
    add("scenarios", metavar="SCENARIO", nargs="*", default=list(SCENARIOS), help="default: all")
    add("--steps", type=lambda text: text.split(","), default=STEPS, help=f"of data: load,{','.join(STEPS)}")
    add("--megabytes", type=positive, help="5000 for data and reads, 1000 for costs, else 228; 2.25 MiB of file each")
    add("--maxmemory", type=positive, metavar="MIB", help="512 for data and reads, 128 for costs, else 64")
    add("--headroom", type=positive, metavar="MIB", help="of a cgroup: 256 for data, reads and costs, else 96")
    add("--rounds", type=positive, help="3 for reads, 7 for costs, 5 for edits")
    add("--seconds", type=positive, help="of a turn: 2 for reads, 1 for costs and edits")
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
