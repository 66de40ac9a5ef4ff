#!/usr/bin/env python3
"""Measures JSON documents and Bloom filters on one shard, beside Redis with RedisJSON and RedisBloom.

It prints Markdown tables. REDIS_SERVER names Redis 8, and REJSON_MODULE and REDISBLOOM_MODULE name the modules' files.
Without them only Basalt is measured. REDIS_BENCHMARK names the generator, if it is not beside Redis or on the path.

Both servers and the client share the CPUs, so the waits include the time that a loading replica takes from the
others.
"""

import argparse
import base64
import multiprocessing
import os
import random
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass, replace
from functools import partial
from itertools import chain
from multiprocessing.connection import Connection as Pipe
from statistics import median

from harness.comparisons import ratio
from harness.documents import compact, typical_document
from harness.loads import Load
from harness.programs import BenchError, Kind, Program, divide_cpus, find, parse_build, run_script
from harness.servers import HOST, KEYS, Connection, Server, Setup, encode, free_port, start_empty, until
from harness.tables import Row, print_table
from harness.turns import PROBE_PAUSE_SECONDS, Bench, Options, Turn
from scaling import SHARED_TURN_SECONDS, positive

# Random items repeat so rarely that nearly every BF.ADD sets bits.
NEW_ITEM = "__rand_int__:__rand_int__"
HGET = Load("HGET", ("hget", "hash:__rand_int__", "visits"), ("hget",))
# INFO commandstats spells a module's command as the module does.
LOADS = [
    HGET,
    Load("JSON.GET", ("json.get", "doc:__rand_int__", "$.address.city"), ("json.get", "JSON.GET")),
    Load("JSON.SET", ("json.set", "doc:__rand_int__", "$.address.city", '"__rand_int__"'), ("json.set", "JSON.SET")),
    Load("BF.ADD", ("bf.add", "growing", NEW_ITEM), ("bf.add", "BF.ADD")),
    Load("BF.EXISTS", ("bf.exists", "half", "__rand_int__"), ("bf.exists", "BF.EXISTS")),
]
FILTER_CAPACITY = 10_000_000
# A filter with an error rate of 0.01 takes about 11 bits per item.
ITEMS_PER_FILTER_BYTE = 0.73
FILTER_CHUNK_BYTES = 1 << 20
# The large value and the probe's key, which is in another slot so that it does not migrate.
LARGE_KEY, PROBE_KEY = "large", "probe"
POLL_SECONDS = 0.02
ACTION_TIMEOUT_SECONDS = 300


def store_documents(server: Server, count: int) -> None:
    server.connection.send_unanswered(encode("JSON.SET", f"doc:{n:012}", "$", typical_document(n)) for n in range(count))
    if server.connection.ask("JSON.GET", f"doc:{count - 1:012}") != [typical_document(count - 1)]:
        raise BenchError(f"{server.setup.name} has not stored the documents")


def used_memory(server: Server) -> int:
    return int(server.connection.info("memory")["used_memory"])


@dataclass(frozen=True)
class Run:
    basalt: Setup
    redis: Setup | None
    options: Options
    megabytes: int
    wait_rounds: int

    @property
    def setups(self) -> list[Setup]:
        return [self.basalt, self.redis] if self.redis else [self.basalt]

    def start(self, stack: ExitStack, setup: Setup, *options: str) -> Server:
        return stack.enter_context(start_empty(setup, self.options.placement.servers, *options))


def commands(run: Run) -> list[Row]:
    """CPU time and throughput of JSON.GET and JSON.SET of one field, BF.ADD, BF.EXISTS and HGET"""
    HGET.generator.require()
    with ExitStack() as stack:
        bench = Bench(replace(run.options, rounds=1), stack)
        for server in map(bench.server, run.setups):
            store_documents(server, KEYS)
            for key in "growing", "half":
                server.connection.ask("BF.RESERVE", key, 0.01, FILTER_CAPACITY)
            server.connection.send_unanswered(encode("BF.ADD", "half", f"{n:012}") for n in range(0, KEYS, 2))
            fields = "name", "Customer", "city", "Southampton", "visits", 17
            server.connection.send_unanswered(encode("HSET", f"hash:{n:012}", *fields) for n in range(KEYS))
        # One round of each load at a time, so that the loads can be compared with each other too.
        rounds = [[bench.measure(load, run.setups) for load in LOADS] for _ in range(run.options.rounds)]
    results = rounds[0]
    for later in rounds[1:]:
        for series, more in zip(chain(*results), chain(*later), strict=True):
            series.turns.extend(more.turns)
    rows = [
        {
            "load": load.title,
            "server": series.name,
            "CPU µs": f"{series.median(Turn.cpu_us):.2f}",
            "CPU ratio to Redis": ratio(series, by_server[1] if run.redis else None, Turn.cpu_us),
            "CPU ratio to HGET": ratio(series, hget, Turn.cpu_us),
            "thousand/s": f"{series.median(Turn.rate) / 1000:.1f}",
        }
        for load, by_server in zip(LOADS, results, strict=True)
        for series, hget in zip(by_server, results[0], strict=True)
    ]
    return print_table(f"Commands, medians of {run.options.rounds} rounds", rows)


def memory(run: Run) -> list[Row]:
    """memory per typical 1 KB document, including its key, against its compact text"""
    text = sum(len(typical_document(n)) for n in range(KEYS)) / KEYS
    rows = []
    for setup in run.setups:
        with ExitStack() as stack:
            server = run.start(stack, setup)
            used_before, resident_before = used_memory(server), server.status_bytes("VmRSS")
            store_documents(server, KEYS)
            used = (used_memory(server) - used_before) / KEYS
            resident = (server.status_bytes("VmRSS") - resident_before) / KEYS
        rows.append(
            {
                "server": setup.name,
                "used_memory bytes": f"{used:.0f}",
                "used to text": f"{used / text:.2f}",
                "RSS bytes": f"{resident:.0f}",
                "RSS to text": f"{resident / text:.2f}",
            }
        )
    return print_table(f"Memory per document with {text:.0f} bytes of text", rows)


Store = Callable[[Connection], object]


def store_filter(size: int, connection: Connection) -> None:
    """Creates a filter with random bits, because an empty one has no pages and compresses to nothing."""
    connection.ask("BF.RESERVE", LARGE_KEY, 0.01, int(size * ITEMS_PER_FILTER_BYTE))
    chunk = base64.b64encode(random.randbytes(FILTER_CHUNK_BYTES)).decode()[:FILTER_CHUNK_BYTES]
    for end in range(len(chunk), size + 1, len(chunk)):
        connection.ask("BF.LOADCHUNK", LARGE_KEY, end + 1, chunk)


def large_values(size: int) -> Iterator[tuple[str, Store]]:
    def document(text: str) -> Store:
        return lambda connection: connection.ask("JSON.SET", LARGE_KEY, "$", text)

    records = [typical_document(n) for n in range(1000)]
    count = size * len(records) // sum(map(len, records))
    yield "array of objects", document("[" + ",".join(records[n % len(records)] for n in range(count)) + "]")
    member = '"member:{0:012}":"value:{0:018}"'
    members = map(member.format, range(size // len(member.format(0) + ",")))
    yield "object with many members", document("{" + ",".join(members) + "}")
    yield "string", document(compact(random.randbytes(size // 2).hex()))
    yield "filter", partial(store_filter, size)


def probe(port: int, pipe: Pipe) -> None:
    """Sends single GETs until a message arrives, and answers it with the longest wait in seconds."""
    longest = 0.0
    with closing(Connection(port)) as connection:
        connection.ask("SET", PROBE_KEY, 1)
        pipe.send(None)
        while not pipe.poll():
            began = time.perf_counter()
            connection.ask("GET", PROBE_KEY)
            longest = max(longest, time.perf_counter() - began)
            time.sleep(PROBE_PAUSE_SECONDS)
    pipe.send(longest)


@contextmanager
def probing(server: Server, waits: list[float]) -> Iterator[None]:
    """Adds the longest wait of another client during the block to `waits`."""
    ours, theirs = multiprocessing.Pipe()
    process = multiprocessing.Process(target=probe, args=(server.port, theirs), daemon=True)
    process.start()
    theirs.close()
    try:
        ours.recv()
        yield
        ours.send(None)
        waits.append(ours.recv())
    finally:
        process.kill()
        process.join()


def poll(what: str, holds: Callable[[], bool]) -> None:
    """Waits like `until`, but for longer, and asks so rarely that the questions add no load."""
    deadline = time.monotonic() + ACTION_TIMEOUT_SECONDS
    while not holds():
        if time.monotonic() > deadline:
            raise TimeoutError(what)
        time.sleep(POLL_SECONDS)


# Starts the servers, and returns the one that gets the large value, with the action to measure.
Prepare = Callable[[Run, ExitStack], tuple[Server, Callable[[], None]]]


def idle(run: Run, stack: ExitStack) -> tuple[Server, Callable[[], None]]:
    return run.start(stack, run.basalt), lambda: time.sleep(1)


def deleted(command: str, run: Run, stack: ExitStack) -> tuple[Server, Callable[[], None]]:
    server = run.start(stack, run.basalt)
    nearly_empty = used_memory(server) + (run.megabytes << 20) // 8

    def action() -> None:
        server.connection.ask(command, LARGE_KEY)
        poll("the value is freed", lambda: used_memory(server) < nearly_empty)

    return server, action


def saved(run: Run, stack: ExitStack) -> tuple[Server, Callable[[], None]]:
    server = run.start(stack, run.basalt)

    def action() -> None:
        server.connection.ask("BGSAVE")
        poll("the snapshot is written", lambda: server.connection.info()["rdb_bgsave_in_progress"] == "0")
        if server.connection.info()["rdb_last_bgsave_status"] != "ok":
            raise BenchError("the snapshot has failed")

    return server, action


def replicated(setup: Setup, run: Run, stack: ExitStack) -> tuple[Server, Callable[[], None]]:
    server, replica = run.start(stack, run.basalt, "--repl-diskless-sync-delay", "0"), run.start(stack, setup)

    def action() -> None:
        replica.connection.ask("REPLICAOF", HOST, server.port)
        poll("the replica is in sync", lambda: replica.connection.info()["master_link_status"] == "up")
        if replica.connection.ask("EXISTS", LARGE_KEY) != ["1"]:
            raise BenchError("the replica lacks the value")

    return server, action


def migrated(run: Run, stack: ExitStack) -> tuple[Server, Callable[[], None]]:
    def start_node() -> tuple[Server, int]:
        bus = free_port()
        options = "--cluster-enabled", "yes", "--cluster-port", str(bus), "--core-port-base", str(free_port())
        return run.start(stack, run.basalt, *options), bus

    (source, _), (target, bus) = start_node(), start_node()
    source.connection.ask("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
    source.connection.ask("CLUSTER", "MEET", HOST, target.port, bus)
    [target_id], [slot] = target.connection.ask("CLUSTER", "MYID"), source.connection.ask("CLUSTER", "KEYSLOT", LARGE_KEY)
    until("the nodes have met", lambda: target_id in source.connection.ask("CLUSTER", "NODES")[0])
    until("the cluster is up", lambda: all(":ok" in node.connection.ask("CLUSTER", "INFO")[0] for node in (source, target)))

    def is_done() -> bool:
        job = source.connection.ask("CLUSTER", "GETSLOTMIGRATIONS")
        if "failed" in job:
            raise BenchError(f"the migration has failed: {job}")
        return "success" in job and source.connection.info()["lazyfree_pending_objects"] == "0"

    def action() -> None:
        source.connection.ask("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", slot, slot, "NODE", target_id)
        poll("the slot has migrated", is_done)

    return source, action


def waits(run: Run) -> list[Row]:
    """the longest wait of another client while a large value is deleted, saved, replicated or migrated"""
    actions: dict[str, Prepare] = {
        "idle": idle,
        "DEL": partial(deleted, "DEL"),
        "UNLINK": partial(deleted, "UNLINK"),
        "BGSAVE": saved,
        "Basalt replica": partial(replicated, run.basalt),
        **({"Redis replica": partial(replicated, run.redis)} if run.redis else {}),
        "migration": migrated,
    }
    rows = []
    for name, store in large_values(run.megabytes << 20):
        longest: dict[str, list[float]] = {title: [] for title in actions}
        for _ in range(run.wait_rounds):
            for title, prepare in actions.items():
                with ExitStack() as stack:
                    server, action = prepare(run, stack)
                    store(server.connection)
                    server.await_idle()
                    with probing(server, longest[title]):
                        action()
        cells = {title: f"{median(each) * 1000:.1f} ({max(each) * 1000:.1f})" for title, each in longest.items()}
        rows.append({"value": name, **cells})
    return print_table(f"Longest wait in ms beside {run.megabytes} MB, median (worst) of {run.wait_rounds} rounds", rows)


SCENARIOS = {scenario.__name__: scenario for scenario in (commands, memory, waits)}


def find_redis() -> Program | None:
    path = find("REDIS_SERVER", "redis-server")
    modules = [os.environ.get(variable) for variable in ("REJSON_MODULE", "REDISBLOOM_MODULE")]
    if not path or not all(modules):
        return None
    options = tuple(word for module in modules if module for word in ("--loadmodule", os.path.abspath(module)))
    return Program("Redis", Kind.REDIS, path, options=options)


def parse_arguments() -> argparse.Namespace:
    epilog = "scenarios:\n" + "\n".join(f"  {name:10}{scenario.__doc__}" for name, scenario in SCENARIOS.items())
    parser = argparse.ArgumentParser(description=__doc__, epilog=epilog, formatter_class=argparse.RawTextHelpFormatter)
    add = parser.add_argument
    add("build", metavar="BINARY")
    add("scenarios", metavar="SCENARIO", nargs="*", default=list(SCENARIOS), help="default: all")
    add("--rounds", type=positive, default=15, help="turns for each server and command (default: %(default)s)")
    add("--seconds", type=float, default=SHARED_TURN_SECONDS, help="the length of a turn (default: %(default)s)")
    add("--megabytes", type=positive, default=100, help="the size of a large value (default: %(default)s)")
    add("--wait-rounds", type=positive, default=3, help="rounds of the scenario waits (default: %(default)s)")
    arguments = parser.parse_intermixed_args()
    for name in arguments.scenarios:
        if name not in SCENARIOS:
            parser.error(f"there is no scenario '{name}'; choose from {', '.join(SCENARIOS)}")
    return arguments


def main() -> None:
    arguments = parse_arguments()
    basalt, redis = parse_build("Basalt", arguments.build), find_redis()
    if not redis:
        print("- Not measured: Redis (it needs REDIS_SERVER, REJSON_MODULE and REDISBLOOM_MODULE)")
    options = Options(
        builds=[basalt],
        peers=[redis] if redis else [],
        placement=divide_cpus(0),
        shard_counts=[1],
        rounds=arguments.rounds,
        turn_seconds=arguments.seconds,
        settle_seconds=0,
        only=[],
        skip=[],
    )
    for program in options.builds + options.peers:
        print("-", program.describe())
    print(flush=True)
    run = Run(Setup(basalt, 1), Setup(redis) if redis else None, options, arguments.megabytes, arguments.wait_rounds)
    for name in arguments.scenarios:
        SCENARIOS[name](run)


if __name__ == "__main__":
    run_script(main)
