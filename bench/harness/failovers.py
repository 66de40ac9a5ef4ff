"""Failover under Sentinel and in a classic cluster, and resharding, for replication.py."""

import multiprocessing
import tempfile
import time
from argparse import Namespace
from binascii import crc_hqx
from collections.abc import Sequence
from contextlib import ExitStack, closing, suppress
from dataclasses import replace
from functools import partial
from itertools import count, islice
from os import kill
from pathlib import Path
from signal import SIGKILL

from .clusters import SLOTS
from .loads import SINGLE_SET
from .operations import PATIENCE, follow, for_each, loaded, send_all, tabulate
from .programs import CPUS, BenchError, Kind, Program, ReplyError, forked, require_peer, running
from .ratios import Sample
from .runs import output_of
from .servers import HOST, Connection, Server, Setup, encode, free_port, start_empty, until

MOVED_SLOTS = 4000
# Its slot is 3300, which belongs to the first of three primaries.
PROBE_KEY = "b"


def ask(port: int, *words: object) -> list[str]:
    with closing(Connection(port)) as link:
        return link.ask(*words)


def await_text(port: int, command: str, text: str, times: int = 1) -> None:
    until(f"{command} shows {text}", lambda: " ".join(ask(port, *command.split())).count(text) >= times, PATIENCE)


def start_nodes(stack: ExitStack, setup: Setup, number: int) -> list[Server]:
    return [stack.enter_context(start_empty(replace(setup, has_replica=True), CPUS)) for _ in range(number)]


def time_failover(primary: Server, replicas: Sequence[Server]) -> Sample:
    def accepts(replica: Server) -> bool:
        with suppress(ReplyError):
            return bool(ask(replica.port, "SET", PROBE_KEY, 1))
        return False

    primary.connection.ask("SET", PROBE_KEY, 1)
    primary.connection.ask("WAIT", len(replicas), 0)
    began = time.monotonic()
    kill(primary.pid, SIGKILL)
    until("a replica accepts a write", lambda: any(map(accepts, replicas)), 2)
    return {"kill to first write, s": time.monotonic() - began}


def under_sentinels(setup: Setup, sentinel: Program, *settings: str) -> Sample:
    with ExitStack() as stack:
        primary, *replicas = start_nodes(stack, setup, 3)
        for replica in replicas:
            follow(replica, primary)
        lines = [f"monitor g {HOST} {primary.port} 2", "down-after-milliseconds g 1000", "failover-timeout g 5000"]
        directives = "".join(f"sentinel {line}\n" for line in (*lines, *settings))
        ports = [free_port() for _ in range(3)]
        for port in ports:
            file = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="bench-")), "sentinel.conf")
            file.write_text(f'bind {HOST}\nport {port}\ndir "{file.parent}"\n{directives}')
            stack.enter_context(running([sentinel.path, str(file), "--sentinel"], CPUS))
        for port in ports:
            await_text(port, "SENTINEL CKQUORUM g", "OK 3 usable")
            await_text(port, "SENTINEL REPLICAS g", "master-link-status ok", 2)
        with loaded(primary, replace(SINGLE_SET, connections_per_thread=4)):
            return time_failover(primary, replicas)


def failover(options: Namespace) -> None:
    """from the kill of a primary to the first write, under three Sentinels"""
    ours, redis = Setup(options.build, options.shards), require_peer(Kind.REDIS)
    refused = "refused-after-milliseconds g 300"
    measures = {
        "Redis": partial(under_sentinels, Setup(redis), redis),
        "Basalt, Redis's Sentinels": partial(under_sentinels, ours, redis),
        "Basalt": partial(under_sentinels, ours, options.build),
        "Basalt, refused-after-milliseconds 300": partial(under_sentinels, ours, options.build, refused),
    }
    tabulate("Two replicas, down-after-milliseconds 1000", options.rounds, measures)


def node_id(node: Server) -> str:
    return ask(node.port, "CLUSTER", "MYID")[0]


def start_cluster(stack: ExitStack, setup: Setup, size: int) -> list[Server]:
    """Returns three primaries, and then their replicas."""
    nodes: list[Server] = []
    for index in range(size):
        bus = free_port()
        nodes += start_nodes(stack, setup.with_options("--cluster-enabled", "yes", "--cluster-port", str(bus)), 1)
        ask(nodes[index].port, "CLUSTER", "SET-CONFIG-EPOCH", index + 1)
        if index < 3:
            ask(nodes[index].port, "CLUSTER", "ADDSLOTSRANGE", SLOTS * index // 3, SLOTS * (index + 1) // 3 - 1)
        for earlier in nodes[:index]:
            ask(earlier.port, "CLUSTER", "MEET", HOST, nodes[index].port, bus)
    for replica, primary in zip(nodes[3:], nodes):
        await_text(replica.port, f"CLUSTER REPLICATE {node_id(primary)}", "OK")
        await_text(replica.port, "INFO replication", "master_link_status:up")
    for node in nodes:
        await_text(node.port, "CLUSTER NODES", "slave", size - 3)
        await_text(node.port, "CLUSTER INFO", "cluster_state:ok")
    return nodes


def in_cluster(setup: Setup, *directives: str) -> Sample:
    with ExitStack() as stack:
        nodes = start_cluster(stack, setup.with_options("--cluster-node-timeout", "2000", *directives), 6)
        return time_failover(nodes[0], [nodes[3]])


def move_slots(nodes: Sequence[Server], source: Server, target: Server) -> None:
    """Basalt migrates the slots atomically, and Redis with `redis-cli --cluster reshard`."""
    if source.setup.program.kind is Kind.BASALT:
        ask(source.port, "CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", 0, MOVED_SLOTS - 1, "NODE", node_id(target))
    else:
        move = f"--cluster-from {node_id(source)} --cluster-to {node_id(target)} --cluster-slots {MOVED_SLOTS}"
        output_of(f"redis-cli --cluster reshard {HOST}:{source.port} --cluster-yes {move}".split(), CPUS)

    def has_moved(node: Server) -> bool:
        lines = node.connection.ask("CLUSTER", "NODES")[0].splitlines()
        return any(f":{target.port}@" in line and " 0-" in line for line in lines)

    until("the slots move", lambda: all(map(has_moved, nodes)) and source.connection.ask("DBSIZE") == ["0"], PATIENCE)


def ask_owner(links: dict[int, Connection], *words: object) -> str:
    """Follows redirections from the first link."""
    link = next(iter(links.values()))
    while True:
        try:
            return link.ask(*words)[0]
        except ReplyError as error:
            if not str(error).startswith(("-MOVED", "-ASK")):
                raise
            link = links[int(str(error).rpartition(":")[2])]
            if str(error).startswith("-ASK"):
                link.ask("ASKING")


def reshard(keys: Sequence[str], setup: Setup) -> Sample:
    """Every write checks the value that it replaces, and the writer visits each key once more at the end."""
    context = multiprocessing.get_context("fork")
    longest, is_over = context.Value("d"), context.Event()

    def write() -> None:
        links = {node.port: Connection(node.port) for node in nodes}
        numbers = count()

        def replace_next() -> None:
            version, index = divmod(next(numbers), len(keys))
            if int(ask_owner(links, "SET", keys[index], f"{version + 1:064}", "GET")) != version:
                raise BenchError(f"{keys[index]} has lost a write")

        while not is_over.is_set():
            sent = time.monotonic()
            replace_next()
            longest.value = max(longest.value, time.monotonic() - sent)
        for _ in keys:
            replace_next()

    with ExitStack() as stack:
        nodes = start_cluster(stack, setup, 3)
        send_all(nodes[0], len(keys), lambda index: encode("SET", keys[index], "0" * 64))
        writer = stack.enter_context(forked(write))
        began = time.monotonic()
        move_slots(nodes, nodes[0], nodes[1])
        move_slots(nodes, nodes[1], nodes[0])
        seconds = time.monotonic() - began
        is_over.set()
        writer.join()
        if writer.exitcode:
            raise BenchError("the writer has failed")
    return {"seconds": seconds, "slowest write, ms": longest.value * 1000}


def cluster(options: Namespace) -> None:
    """failover and resharding in a cluster"""
    setups = Setup(require_peer(Kind.REDIS)), Setup(options.build, options.shards)
    measures = for_each(setups, in_cluster)
    measures["Basalt, cluster-refused-after 300"] = partial(in_cluster, setups[1], "--cluster-refused-after", "300")
    tabulate("A cluster of six, cluster-node-timeout 2000", options.rounds, measures)
    names = (f"key:{number}" for number in count())
    keys = list(islice((key for key in names if crc_hqx(key.encode(), 0) % SLOTS < MOVED_SLOTS), options.keys))
    title = f"{MOVED_SLOTS} slots with {len(keys)} keys to another node and back, beside a writer"
    tabulate(title, options.rounds, for_each(setups, partial(reshard, keys)))
