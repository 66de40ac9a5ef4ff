"""Runs real clients through failovers. The exit status is 1 if a cell misses its goal.

A table shows each cell's longest outage while a primary served, in seconds, and after a slash its errors.
`>` marks a cell that had not recovered, `!` a miss, and `*` a known limit of the client.
"""

import argparse
import itertools
import shutil
import signal
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterable, Iterator
from pathlib import Path

from . import hosts, programs
from .cells import CLIENTS, ROUTES, Cell, all_cells
from .deployment import Deployment, address
from .events import EVENTS
from .trial import Trial
from .verdicts import Kind, print_findings, print_table

LOG_LINES_SHOWN = 5


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser("tests/clients/run.sh", description=__doc__)

    def add_filter(flag: str, choices: Iterable[str], default: list[str] | None = None) -> None:
        known = list(dict.fromkeys(choices))

        def names(text: str) -> list[str]:
            if unknown := set(text.split(",")) - set(known):
                raise argparse.ArgumentTypeError(f"{', '.join(unknown)} is not among {', '.join(known)}")
            return text.split(",")

        parser.add_argument(flag, type=names, default=default or known, metavar="A,B", help=", ".join(known))

    parser.add_argument("binary", type=Path, help="a build of Basalt, or a redis-server")
    add_filter("--clients", CLIENTS, [name for name, client in CLIENTS.items() if client.is_default])
    add_filter("--languages", (client.language for client in CLIENTS.values()))
    add_filter("--routes", ROUTES)
    add_filter("--work", (cell.work for cell in all_cells()))
    add_filter("--events", EVENTS, [name for name, event in EVENTS.items() if event.is_default])
    parser.add_argument("--runs", type=int, default=1, metavar="N", help="repeat everything on new servers")
    parser.add_argument("--secure", action="store_true", help="use TLS and the manual's ACL user")
    parser.add_argument("--timeouts", action="store_true", help="use the manual's client settings in every event")
    parser.add_argument("--ordinary", action="store_true", help="use Sentinels and a cluster bus, as with Redis")
    parser.add_argument("--directive", action="append", default=[], metavar="LINE", help="configure every node")
    parser.add_argument("--pace", type=int, default=200, metavar="MS", help="the pause between a cell's commands")
    # Redisson can need 15 s after a cut-off, which must not look like a hang.
    parser.add_argument("--patience", type=float, default=12, metavar="SECONDS", help="wait this long beyond a limit")
    parser.add_argument("--logs", type=Path, metavar="FOLDER", help="keep the logs of servers and clients")
    parser.add_argument("--isolated", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if not options.binary.is_file():
        parser.error(f"{options.binary} does not exist")
    options.binary = options.binary.absolute()
    options.clients = [name for name in options.clients if CLIENTS[name].language in options.languages]
    options.ordinary |= "basalt" not in hosts.run(options.binary, "--version").lower()
    if options.ordinary:
        options.routes = [route for route in options.routes if route not in ("primary", "role")]
    if "memtier" in options.clients and not shutil.which("memtier_benchmark"):
        print("partly skipped: memtier: memtier_benchmark is not on the PATH")
        options.clients.remove("memtier")
    options.topologies = [t for t in ("group", "cluster") if choose_cells(options, t) and choose_events(options, t)]
    if not options.topologies:
        parser.error("the filters leave nothing to run")
    return options


def choose_cells(options: argparse.Namespace, topology: str) -> list[Cell]:
    routes = [route for route in options.routes if (route == "cluster") == (topology == "cluster")]
    return [c for c in all_cells() if c.client in options.clients and c.route in routes and c.work in options.work]


def choose_events(options: argparse.Namespace, topology: str) -> list[str]:
    return [name for name, event in EVENTS.items() if name in options.events and topology in event.topologies]


def check_cluster_tools(servers: Deployment) -> None:
    seed = address(servers.hosts[0])
    for program in programs.command_line_clients():
        output = servers.tool(program, f"--cluster check {seed}")
        assert "All nodes agree" in output and "All 16384 slots covered" in output, output
        output = servers.tool(program, f"--cluster info {seed}")
        assert output.count(" slots | 2 ") == len(servers.hosts) // 3, output
        output = servers.tool(program, f"--cluster call {seed} PING")
        assert output.count("PONG") == len(servers.hosts), output


def run_pass(options: argparse.Namespace, topology: str, folder: Path) -> Iterator[str]:
    """Runs the events on new servers, and yields the misses."""
    is_cluster = topology == "cluster"
    servers = Deployment(options.binary, folder, is_cluster, options.ordinary, options.secure, options.directive)
    try:
        servers.create()
        for event in choose_events(options, topology):
            began = time.monotonic()
            cells = choose_cells(options, topology)
            findings = Trial(servers, event, cells, options).run()
            print(f"==== {folder.name}: {event}, {time.monotonic() - began:.0f} s")
            print_table(event, cells, findings)
            print_findings(event, findings)
            print(flush=True)
            if options.ordinary:
                # Ordinary nodes do not promise to keep writes or to hide a failover.
                findings = [finding for finding in findings if finding.kind not in (Kind.LOSS, Kind.ERROR)]
            yield from {f"{event} {f.cell.client}/{f.cell.route}" for f in findings if f.verdict(event) == "MISS"}
        if is_cluster:
            check_cluster_tools(servers)
    except Exception:
        for log in sorted(folder.glob("*.log")):
            print(f"--- {log.name}", *log.read_text(errors="replace").splitlines()[-LOG_LINES_SHOWN:], sep="\n")
        raise
    finally:
        servers.stop(list(servers.processes), signal.SIGKILL)


def main() -> int:
    options = parse_options()
    if not options.isolated:
        programs.build([cell for topology in options.topologies for cell in choose_cells(options, topology)])
        hosts.isolate(*sys.argv[1:], "--isolated")
    # The first process of a namespace ignores signals that it does not handle.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    hosts.create_bridge()
    misses: Counter[str] = Counter()
    with tempfile.TemporaryDirectory() as scratch:
        root = options.logs.absolute() / time.strftime("%Y%m%d-%H%M%S") if options.logs else Path(scratch)
        for run, topology in itertools.product(range(1, options.runs + 1), options.topologies):
            folder = root / f"{topology}-{run}"
            folder.mkdir(parents=True)
            misses.update(run_pass(options, topology, folder))
    print("==== FAILED, with the number of runs that missed" if misses else "==== passed")
    for event, names in itertools.groupby(sorted(misses), lambda name: name.split()[0]):
        print(f"{event}:", ", ".join(f"{name.split()[1]} {misses[name]}" for name in names))
    return 1 if misses else 0


if __name__ == "__main__":
    sys.exit(main())
