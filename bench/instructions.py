#!/usr/bin/env python3
"""Counts the instructions per request outside the kernel. Unlike times, the counts repeat on a busy machine.

It needs valgrind and libfaketime. The node runs under callgrind with the epoll driver. Its clock is slowed down, because
its time slices would otherwise end after a few commands. It is stopped while the clients send, so that each tick gets
the same work.
"""

import argparse
import os
import re
import signal
import subprocess
import tempfile
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing
from dataclasses import replace
from pathlib import Path

from harness.programs import CPUS, MissingError, Program, find, parse_build, run_script
from harness.replay import LOADS, Load, data_set, reply_bytes
from harness.servers import Connection, Server, Setup, start_empty
from harness.tables import print_table
from scaling import pattern, positive

STRINGS = 20_000
CONNECTIONS = 8
WARM_UP_PIPELINES, COUNTED_PIPELINES = 80, 240


def under_callgrind(build: Program, shards: int, profile: Path) -> Setup:
    faketime = next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"), None)
    valgrind = find("VALGRIND", "valgrind")
    if not faketime or not valgrind:
        raise MissingError("install valgrind and libfaketime")
    options = "--tool=callgrind", "--fair-sched=yes", "--compress-strings=no", f"--callgrind-out-file={profile}"
    # `env` runs the first word after the variables.
    prefix = *build.variables, f"LD_PRELOAD={faketime}", "FAKETIME=+0 x0.005", valgrind, *options
    return Setup(replace(build, variables=prefix), shards).with_options("--io-driver", "epoll", "--shards-balance", "no")


def send(server: Server, connections: Sequence[Connection], pipelines: Sequence[bytes], expected_bytes: int) -> None:
    for first in range(0, len(pipelines), len(connections)):
        os.kill(server.pid, signal.SIGSTOP)
        for connection, pipeline in zip(connections, pipelines[first:]):
            connection.socket.sendall(pipeline)
        os.kill(server.pid, signal.SIGCONT)
        for connection in connections:
            connection.replies.read(expected_bytes)


def read_profile(path: Path) -> Counter[str]:
    """Returns the instructions of each function, without those of its callees."""
    counts: Counter[str] = Counter()
    function = ""
    lines = iter(path.read_text().splitlines())
    for line in lines:
        if line.startswith("fn="):
            function = re.sub(r"basalt::|<impl [^>]*>::|'\d+$", "", line.removeprefix("fn="))
        elif line.startswith("calls="):
            next(lines)
        elif cost := re.fullmatch(r"[-+*\d]+ (\d+)", line):
            counts[function] += int(cost[1])
    return counts


def profiles(build: Program, shards: int, loads: Sequence[Load]) -> Iterator[Counter[str]]:
    with ExitStack() as stack:
        profile = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="bench-")), "profile")
        server = stack.enter_context(start_empty(under_callgrind(build, shards, profile), CPUS, patience=4))
        server.connection.send_unanswered(data_set(STRINGS))
        connections = [stack.enter_context(closing(Connection(server.port))) for _ in range(CONNECTIONS)]
        for number, load in enumerate(loads, 1):
            pipelines = load.pipelines(WARM_UP_PIPELINES + COUNTED_PIPELINES, STRINGS)
            expected_bytes = reply_bytes(server, pipelines[0])
            for part, order in (pipelines[:WARM_UP_PIPELINES], "zero"), (pipelines[WARM_UP_PIPELINES:], "dump"):
                send(server, connections, part, expected_bytes)
                subprocess.run(["vgdb", f"--pid={server.pid}", order], capture_output=True, check=True)
            yield read_profile(profile.with_suffix(f".{number}"))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    add = parser.add_argument
    add("builds", metavar="BUILD", nargs="+")
    add("--shards", type=positive, default=1, help="the number of active shards (default: %(default)s)")
    add("--only", type=pattern, default="", help="only loads that match this regular expression")
    add("--functions", type=int, default=0, metavar="N", help="also list the N costliest functions of each load")
    arguments = parser.parse_args()
    loads = [load for load in LOADS if arguments.only.search(load.title)]
    rows = [{"load": load.title} for load in loads]
    for text in arguments.builds:
        for counts, load, row in zip(profiles(parse_build("Basalt", text), arguments.shards, loads), loads, rows):
            requests = COUNTED_PIPELINES * load.depth
            row[text] = f"{counts.total() / requests:.0f}"
            costliest = counts.most_common(arguments.functions)
            functions = [{"instructions": f"{count / requests:.0f}", "function": name} for name, count in costliest]
            print_table(f"{text}: {load.title}", functions)
    print_table("Instructions per request", rows)


if __name__ == "__main__":
    run_script(main)
