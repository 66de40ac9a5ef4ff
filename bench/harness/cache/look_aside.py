"""A paced look-aside load from thousands of clients, on a primary and a replica that each have a control group.

It has five types, mixed sizes, TTLs, MGETs, blocks, and a skewed working set of 2.5 times `maxmemory`. The primary
and a replica each have a control group and the default save points. After `--warm-up` minutes, no minute's hit rate
may be 2 points below the median, and resident memory may grow by 3 %. It needs root.
"""

import random
import time
from argparse import Namespace
from collections import Counter
from contextlib import ExitStack, closing, suppress
from statistics import median

from ..programs import Program, ReplyError
from ..servers import HOST, Connection, encode, until
from ..tables import Row, print_table
from .cgroups import Confined, confined
from .common import MIB, verdict

DEFAULT_SAVE_POINTS = "3600 1 300 100 60 10000"
# A value has half to one and a half times one of these sizes.
SIZES = [100] * 30 + [1000] * 30 + [6000] * 27 + [30_000] * 12 + [250_000]
WORKING_SET_PER_MAXMEMORY = 2.5
# A key's rank is a uniform number to this power, so a tenth of the keys gets 46 % of the reads.
SKEW = 3
KINDS = ["string"] * 12 + ["hash", "list", "set", "zset"]
READS = {
    "string": "GET {}",
    "hash": "HGETALL {}",
    "list": "LRANGE {} 0 -1",
    "set": "SMEMBERS {}",
    "zset": "ZRANGE {} 0 -1",
}
WRITES = {"hash": "HSET", "list": "RPUSH", "set": "SADD", "zset": "ZADD"}
ELEMENTS = 8
MGET_SHARE, MGET_DRAWS = 0.1, 12
TTL_SHARE, TTL_SECONDS = 0.3, (20, 300)
ROUNDS_PER_SECOND = 10
MAX_DROP_POINTS = 2
# Resident memory is level if its median grows by less than this from the first to the last third of the minutes.
MAX_GROWTH = 1.03
FAULTS = "OOM errors", "other errors", "closed clients"


def kind_of(key: int) -> str:
    return KINDS[key % len(KINDS)]


class Load:
    """In each round some clients read at the same time, and then store what they have missed."""

    def __init__(self, port: int, clients: int, maxmemory: int) -> None:
        self.port = port
        self.clients = [Connection(port) for _ in range(clients)]
        self.rng = random.Random(1)
        self.noise = self.rng.randbytes(MIB)
        keys = int(WORKING_SET_PER_MAXMEMORY * maxmemory * len(SIZES) / sum(SIZES))
        self.sizes = [int(size * self.rng.uniform(0.5, 1.5)) for size in self.rng.choices(SIZES, k=keys)]
        self.counts: Counter[str] = Counter()

    def close(self) -> None:
        for client in self.clients:
            client.close()

    def draw_key(self) -> int:
        return int(len(self.sizes) * self.rng.random() ** SKEW)

    def draw_keys(self) -> list[int]:
        draws = MGET_DRAWS if self.rng.random() < MGET_SHARE else 0
        return [key for _ in range(draws) if kind_of(key := self.draw_key()) == "string"] or [self.draw_key()]

    def value(self, size: int) -> bytes:
        start = self.rng.randrange(len(self.noise) - size)
        return self.noise[start : start + size]

    def store(self, key: int) -> list[bytes]:
        """Returns a SET, or a block that replaces a collection."""
        kind, size = kind_of(key), self.sizes[key]
        ttl = self.rng.randint(*TTL_SECONDS) if self.rng.random() < TTL_SHARE else 0
        if kind == "string":
            return [encode("SET", key, self.value(size), *(("EX", ttl) if ttl else ()))]
        words: list[object] = []
        for number in range(ELEMENTS):
            element = self.value(size // ELEMENTS)
            words += [number, element] if kind in ("hash", "zset") else [element]
        expiry = [encode("EXPIRE", key, ttl)] if ttl else []
        return [encode("MULTI"), encode("DEL", key), encode(WRITES[kind], key, *words), *expiry, encode("EXEC")]

    def read_reply(self, client: Connection) -> list[bool]:
        """Returns whether each value of a reply is present, and counts errors."""
        line = client.replies.readline()
        if not line.endswith(b"\n"):
            raise ConnectionError("the connection was closed")
        if line.startswith(b"*"):
            return [found for _ in range(int(line[1:])) for found in self.read_reply(client)]
        if line.startswith(b"$") and (size := int(line[1:])) >= 0:
            return [bool(client.replies.read(size + 2))]
        if line.startswith(b"-") and not line.startswith(b"-EXECABORT Transaction discarded because of previous"):
            self.counts["OOM errors" if b"OOM" in line else "other errors"] += 1
        return [False]

    def exchange(self, requests: dict[int, list[bytes]]) -> dict[int, list[bool]]:
        """Sends each client's commands, and reads the replies. A client that was closed connects again."""
        replies = {}
        for number, commands in requests.items():
            self.counts["requests"] += len(commands)
            with suppress(ConnectionError):
                self.clients[number].socket.sendall(b"".join(commands))
        for number, commands in requests.items():
            try:
                replies[number] = [found for _ in commands for found in self.read_reply(self.clients[number])]
            except ConnectionError:
                self.counts["closed clients"] += 1
                self.clients[number].close()
                self.clients[number] = Connection(self.port)
        return replies

    def run_round(self, readers: int) -> None:
        wanted = {number: self.draw_keys() for number in self.rng.sample(range(len(self.clients)), readers)}
        writes = {}
        for number, found in self.exchange({number: [lookup(keys)] for number, keys in wanted.items()}).items():
            # A missing collection has an empty reply.
            missed = [key for key, is_hit in zip(wanted[number], found or [False], strict=False) if not is_hit]
            self.counts["lookups"] += len(wanted[number])
            self.counts["misses"] += len(missed)
            if missed:
                writes[number] = [command for key in missed for command in self.store(key)]
        self.exchange(writes)

    def run_minute(self, rate: int) -> Counter[str]:
        """A late round is not made up for, so a stall shows as fewer requests."""
        self.counts = Counter()
        end = time.monotonic() + 60
        while (began := time.monotonic()) < end:
            self.run_round(min(len(self.clients), max(1, rate // ROUNDS_PER_SECOND)))
            time.sleep(max(0, began + 1 / ROUNDS_PER_SECOND - time.monotonic()))
        return self.counts


def lookup(keys: list[int]) -> bytes:
    return encode("MGET", *keys) if len(keys) > 1 else encode(*READS[kind_of(keys[0])].format(keys[0]).split())


def describe(counts: Counter[str], primary: Confined, replica: Confined) -> Row:
    """The evicted keys, saves and full syncs are totals since the start."""
    info = primary.server.connection.info()
    return {
        "hit rate, %": f"{100 - 100 * counts['misses'] / max(1, counts['lookups']):.1f}",
        **{name: str(counts[name]) for name in ("requests", *FAULTS)},
        "primary, MiB": str(primary.mib("VmRSS")),
        "replica, MiB": str(replica.mib("VmRSS")),
        "evicted keys": info["evicted_keys"],
        "saves": f"{info['rdb_saves']}+{replica.server.connection.info('persistence')['rdb_saves']}",
        "full syncs": info["sync_full"],
    }


def summarise(minutes: list[Row], nodes: dict[str, Confined], options: Namespace) -> list[Row]:
    results = [("minutes", str(len(minutes)), len(minutes) == options.minutes)]
    totals = {name: sum(int(minute[name]) for minute in minutes) for name in FAULTS}
    totals["kills"] = sum(node.kills() for node in nodes.values())
    results += [(name, str(total), total == 0) for name, total in totals.items()]
    if warm := minutes[options.warm_up :] or minutes[-1:]:
        rates = [float(minute["hit rate, %"]) for minute in warm]
        text = f"worst {min(rates):.1f}, median {median(rates):.1f}"
        results.append(("hit rate, %", text, median(rates) - min(rates) < MAX_DROP_POINTS))
        results.append(("evicted keys", warm[-1]["evicted keys"], warm[-1]["evicted keys"] != "0"))
        third = max(1, len(warm) // 3)
        for name, node in nodes.items():
            first, last = (median(int(minute[name]) for minute in part) for part in (warm[:third], warm[-third:]))
            text = f"first third {first:.0f}, last third {last:.0f}, peak {node.mib('VmHWM')}"
            results.append((name, text, last <= first * MAX_GROWTH))
    return [{"figure": name, "value": text, "goal": verdict(is_met)} for name, text, is_met in results]


def mixed(build: Program, options: Namespace) -> list[Row]:
    """hit rate, errors and memory per minute under a mixed look-aside load in control groups; needs root"""
    settings = "--maxmemory", options.maxmemory, "--maxmemory-policy", options.policy, "--save", DEFAULT_SAVE_POINTS
    minutes: list[Row] = []
    with ExitStack() as stack:
        primary = stack.enter_context(confined(build, options.limit, options.shards, *settings))
        replica = stack.enter_context(confined(build, options.limit, options.shards, *settings))
        replica.server.connection.ask("REPLICAOF", HOST, primary.server.port)
        until("the replica is in sync", lambda: replica.server.applied_offset() >= 0)
        maxmemory = int(primary.server.connection.info("memory")["maxmemory"])
        load = stack.enter_context(closing(Load(primary.server.port, options.clients, maxmemory)))
        try:
            for minute in range(1, options.minutes + 1):
                row = {"minute": str(minute)} | describe(load.run_minute(options.rate), primary, replica)
                if not minutes:
                    print(f"| {' | '.join(row)} |\n| {' | '.join('-' * len(heading) for heading in row)} |")
                print(f"| {' | '.join(cell.ljust(len(heading)) for heading, cell in row.items())} |", flush=True)
                minutes.append(row)
        except (OSError, ReplyError) as error:
            print(f"The load has stopped: {error!r}")
        print()
        summary = summarise(minutes, {"primary, MiB": primary, "replica, MiB": replica}, options)
    return print_table(f"{options.clients} clients in control groups of {options.limit}", summary)
