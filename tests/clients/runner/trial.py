"""One event under clients that were started for it, so that no earlier event affects them."""

import itertools
import threading
import time
from argparse import Namespace
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress

from group_writers import wait

from .cells import Cell
from .deployment import PASSWORD, PORT, PRIMARY_PORT, SENTINEL_PORT, Deployment, address, peers_of
from .events import EVENTS, Scene
from .feeder import Feeder
from .hosts import CLIENT_HOST
from .programs import Programs, command_line_clients, trust
from .verdicts import Finding, Kind

POLL_SECONDS = 0.2
HURRIED_PACE_MS = 25
HURRY_SECONDS = 1.0
# A cell with this many errors and no success cannot connect.
MAX_START_ERRORS = 4
# One hash tag in each third of the slots.
SPREAD_TAGS = ["{b}", "{c}", "{a}"]
# The port of `listen role` in haproxy.cfg.
ROLE_PORT = 6378


class Trial:
    def __init__(self, servers: Deployment, name: str, cells: list[Cell], options: Namespace) -> None:
        self.servers = servers
        self.event = EVENTS[name]
        self.cells = cells
        self.options = options
        self.has_timeouts = self.event.needs_timeouts or options.timeouts
        for cell in cells:
            cell.has_timeouts = self.has_timeouts
        self.prefix = f"{servers.tag}{name}."
        self.prefixes = [self.prefix, *(f"{tag}{name}." for tag in SPREAD_TAGS if servers.is_cluster)]
        self.feeder = Feeder(servers, self.prefix, [cell.name for cell in cells if cell.work == "pop"])
        (servers.folder / name).mkdir()
        # The node that the event hits is first in every list, which is the hardest case.
        primary = self.feeder.primary()
        hit = peers_of(primary)[0] if self.event.hits_replica else primary
        hosts = list(dict.fromkeys([hit, primary, *peers_of(primary), *servers.hosts]))
        self.dialled = [primary] if self.event.dials_primary or self.event.hits_replica else hosts[::-1]
        self.programs = Programs(servers.folder / name, self.settings(hosts), self.feeder)

    def settings(self, hosts: list[str]) -> dict[str, str]:
        settings = {
            "LOAD_SENTINEL": ",".join(f"{host}:{SENTINEL_PORT}" for host in hosts),
            "LOAD_PRIMARY": ",".join(f"{host}:{PRIMARY_PORT}" for host in self.dialled),
            "LOAD_HAPROXY": f"{CLIENT_HOST}:{ROLE_PORT if self.servers.is_ordinary else PORT}",
            "LOAD_ROLE": f"{CLIENT_HOST}:{ROLE_PORT}",
            "LOAD_CLUSTER": ",".join(map(address, hosts)),
            "LOAD_PREFIX": self.prefix,
            "LOAD_PREFIXES": ",".join(self.prefixes),
            "LOAD_CLIS": ",".join(command_line_clients()),
            "LOAD_PASSWORD": PASSWORD,
            "LOAD_TIMEOUTS": "yes" if self.has_timeouts else "no",
        }
        if self.servers.is_secure:
            needs_java = any(cell.program == "java" for cell in self.cells)
            settings |= {"LOAD_TLS": "yes", "LOAD_USER": "app"} | trust(self.servers.folder / "ca.crt", needs_java)
        return settings

    def run(self) -> list[Finding]:
        scene = Scene(self.servers, self.feeder, self.hurry, self.dialled[0])
        try:
            self.start_clients()
            moment = time.monotonic()
            for moment in self.event.cause(scene):
                self.watch(moment)
            self.programs.stop()
            scene.repair()
            return [finding for cell in self.cells for finding in (*self.observations(cell, moment), *self.audit(cell))]
        finally:
            self.programs.stop()
            self.feeder.is_over.set()

    def start_clients(self) -> None:
        def is_decided(cell: Cell) -> bool:
            return cell.works(time.monotonic()) if cell.successes else len(cell.errors) >= MAX_START_ERRORS

        for prefix in self.prefixes:
            self.servers.ask(self.servers.owner(prefix), f"SET {prefix}constant 1")
        self.programs.start(self.cells)
        self.programs.set_pace(self.options.pace)
        with suppress(TimeoutError):
            wait("the clients work", lambda: all(map(is_decided, self.cells)) or self.programs.has_crashed())
        for cell in self.cells:
            cell.has_started = bool(cell.successes)
            if cell.has_started:
                cell.errors = []
            if cell.work == "lock":
                # A timeout while the programs start can leak a lock too.
                del cell.values[:-1]

    def hurry(self) -> None:
        self.programs.set_pace(min(HURRIED_PACE_MS, self.options.pace))
        time.sleep(self.options.pace / 1000)
        threading.Timer(HURRY_SECONDS, self.programs.set_pace, [self.options.pace]).start()

    def watch(self, since: float) -> None:
        """Waits until each cell works or has clearly missed the limit, which counts from `since`."""
        cells = [cell for cell in self.cells if cell.has_started]
        patience = self.event.limit_seconds + self.options.patience
        time.sleep(self.event.watch_seconds)
        now = time.monotonic()
        deadline = now + patience
        while now < deadline and any(not c.works(now) and c.longest_outage(since, now) < patience for c in cells):
            time.sleep(POLL_SECONDS)
            now = time.monotonic()
        for cell in cells:
            cell.outage = max(cell.outage, cell.longest_outage(since, now))
            cell.has_recovered = cell.works(now)

    def observations(self, cell: Cell, since: float) -> Iterator[Finding]:
        if not cell.has_started:
            yield Finding(cell, Kind.UNSTARTED, "never worked")
        elif cell.outage > self.event.limit_seconds:
            yield Finding(cell, Kind.OUTAGE, "recovered late" if cell.has_recovered else "did not recover")
        first_seen = {text: moment for moment, text in reversed(cell.errors)}
        for text, count in Counter(text for _, text in cell.errors).items():
            yield Finding(cell, Kind.ERROR, text, count, max(first_seen[text] - since, 0.0))

    def audit(self, cell: Cell) -> Iterator[Finding]:
        """Compares what the cell has reported with what the servers have."""
        if not cell.values:
            return
        key = self.prefix + cell.name
        lost = repeated = leaked = dropped = 0
        match cell.work:
            case "counter" | "request":
                steps = [later - earlier for earlier, later in itertools.pairwise(cell.values)]
                stored = int(self.read(key, f"MGET {key}")[0] or 0)
                lost = sum(1 - step for step in steps if step < 1) + max(cell.values[-1] - stored, 0)
                repeated = sum(step - 1 for step in steps if step > 1) - len(cell.errors)
            case "append" | "pipeline":
                for prefix in self.prefixes:
                    items = [int(item) for item in self.read(prefix, f"LRANGE {prefix}{cell.name} 0 -1")]
                    lost += len(set(cell.values) - set(items))
                    repeated += len(items) - len(set(items))
            case "lock":
                leaked = sum(cell.values[0] <= n <= cell.values[-1] for n in self.numbered_keys(f"{key}."))
            case "pop":
                pushed = {tick for _, tick, _ in self.feeder.acknowledged if cell.values[0] < tick < cell.values[-1]}
                dropped = len(pushed - set(cell.values))
            case "add-job":
                lost = len(set(cell.values) - self.numbered_keys(f"{self.prefix}:{cell.route}:job"))
            case "enqueue":
                lost = len(self.run_backlog(cell))
        findings = [
            Finding(cell, Kind.LOSS, "acknowledged write lost", lost),
            Finding(cell, Kind.ERROR, "leaked lock", leaked),
            Finding(cell, Kind.ERROR, "popped element never arrived", dropped),
            Finding(cell, Kind.REMARK, "write ran twice", repeated),
        ]
        yield from (finding for finding in findings if finding.count > 0)

    def read(self, key: str, line: str) -> list[str]:
        return list(self.servers.ask(self.servers.owner(key), line))

    def numbered_keys(self, stem: str) -> set[int]:
        suffixes = (key.removeprefix(stem) for key in self.read(stem, f"KEYS {stem}*"))
        return {int(suffix) for suffix in suffixes if suffix.isdigit()}

    def run_backlog(self, producer: Cell) -> set[int]:
        """Starts a worker for the jobs that have queued up during the event, and returns those that do not run."""
        worker = Cell(producer.client, producer.route, "backlog")
        self.programs.start([worker])
        with suppress(TimeoutError):
            wait("all jobs have run", lambda: set(producer.values) <= set(worker.values))
        return set(producer.values) - set(worker.values)
