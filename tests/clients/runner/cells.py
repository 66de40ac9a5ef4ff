"""The clients with their routes and work, and the record of one cell during one event."""

import bisect
import itertools
from dataclasses import dataclass, field

ROUTES = ["sentinel", "primary", "haproxy", "role", "cluster"]
DIRECT = "sentinel primary cluster"
BASICS = "counter lock pop publish subscribe"
# A cell works if it has had a success, and no error, for this long.
STEADY_SECONDS = 1.0


@dataclass(frozen=True)
class Client:
    program: str
    routes: str
    work: str
    cluster_work: str = ""
    # The others need a process for each cell or command, and support neither --secure nor --timeouts.
    is_default: bool = True

    @property
    def language(self) -> str:
        return self.program.partition(".")[0]


CLIENTS = {
    "spring": Client("java", f"{DIRECT} haproxy role", BASICS),
    "lettuce": Client("java", f"{DIRECT} haproxy", BASICS, "ssubscribe"),
    "jedis": Client("java", DIRECT, f"{BASICS} cache", "ssubscribe"),
    "redisson": Client("java", DIRECT, f"{BASICS} cached-map", "ssubscribe"),
    "go-redis": Client("go", f"{DIRECT} haproxy role", f"{BASICS} cache", "ssubscribe"),
    "rueidis": Client("go", DIRECT, f"{BASICS} cache", "ssubscribe"),
    "ioredis": Client("node", f"{DIRECT} haproxy", BASICS, "ssubscribe"),
    "bullmq": Client("node", DIRECT, "add-job worker"),
    "node-redis": Client("node", f"{DIRECT} haproxy", f"{BASICS} cache", "ssubscribe"),
    "glide": Client("node", "primary cluster", BASICS, "ssubscribe"),
    "redis-py": Client(
        "python",
        f"{DIRECT} haproxy",
        f"{BASICS} cache append",
        "ssubscribe spublish remote-subscribe pipeline replica-read",
    ),
    "phpredis": Client("php", "primary haproxy cluster", "counter request lock pop"),
    "predis": Client("php", f"{DIRECT} haproxy", "counter request lock pop"),
    "redis-rb": Client("ruby", f"{DIRECT} haproxy", f"{BASICS} request"),
    "glide-py": Client("python", "cluster", "append", is_default=False),
    "redis-cli": Client("python", "primary cluster", "append", is_default=False),
    "memtier": Client("python", "primary cluster", "benchmark", is_default=False),
    "celery": Client("python.celery", "sentinel", "enqueue worker", is_default=False),
    "sidekiq": Client("ruby.sidekiq", "sentinel", "enqueue worker", is_default=False),
}


@dataclass
class Cell:
    client: str
    route: str
    work: str
    successes: list[float] = field(default_factory=list)
    values: list[int] = field(default_factory=list)
    errors: list[tuple[float, str]] = field(default_factory=list)
    has_timeouts: bool = False
    has_started: bool = False
    has_recovered: bool = True
    outage: float = 0.0

    @property
    def name(self) -> str:
        return f"{self.client}/{self.route}/{self.work}"

    @property
    def program(self) -> str:
        # This client blocks its thread for seconds while it reconnects, which would delay the other libraries.
        return "node.sentinel" if self.name.startswith("node-redis/sentinel/") else CLIENTS[self.client].program

    @property
    def needs_haproxy(self) -> bool:
        return self.route in ("haproxy", "role")

    def works(self, now: float) -> bool:
        since = now - STEADY_SECONDS
        return bool(self.successes) and self.successes[-1] > since and not (self.errors and self.errors[-1][0] > since)

    def longest_outage(self, start: float, end: float) -> float:
        """Returns the longest time without a success. A success between two close errors does not count."""
        errors = [moment for moment, _ in self.errors]

        def counts(moment: float) -> bool:
            after = bisect.bisect(errors, moment)
            return after in (0, len(errors)) or errors[after] - errors[after - 1] > STEADY_SECONDS

        moments = [start, *(moment for moment in self.successes if start < moment < end and counts(moment)), end]
        return max(later - earlier for earlier, later in itertools.pairwise(moments))


def all_cells() -> list[Cell]:
    return [
        Cell(name, route, work)
        for name, client in CLIENTS.items()
        for route in client.routes.split()
        for work in f"{client.work} {client.cluster_work if route == 'cluster' else ''}".split()
    ]
