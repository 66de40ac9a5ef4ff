"""The throughput scenarios of compare.py. Every run has a new server, and a fixed number of requests or seconds."""

import math
import random
import re
import select
import shutil
import signal
import socket
import tempfile
import time
from argparse import Namespace
from collections.abc import Callable, Sequence
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass, replace
from functools import partial
from itertools import cycle

from .loads import CHANNEL, GET, KEY, MGET_8, MIXED, Generator
from .operations import fill, pinned
from .programs import CPUS, BenchError, Kind, running
from .ratios import CPU, RATE, Sample
from .runs import Outcome, percentiles, run_benchmark, run_memtier, with_cpu
from .servers import HOST, KEYS, REPLY_TIMEOUT_SECONDS, VALUE, Connection, Server, Setup, encode, free_port, start_empty

MIX, MULTI_MIX = "1 SET to 10 GETs", "1 MSET to 10 MGETs of 10 keys"
MSET, MGET, BLOCK, PUBLISH = "MSET of 10 keys", "MGET of 10 keys", "MULTI with 10 commands", "PUBLISH"
DISTINCT_REQUESTS = 8192
READ_BYTES = 1 << 16
# redis-benchmark has no time limit, so a second stands for this many requests.
REQUESTS_PER_SECOND = 100_000
TRACER_ATTACH_SECONDS = 0.5
# Each tracer's command, and the pattern of a named count in its output.
TRACERS = {
    "perf stat -x , -e raw_syscalls:sys_enter,syscalls:sys_enter_io_uring_enter": r"^(\d+),,\S*{}",
    "strace -c -f -U calls,name": r"^ *(\d+) {}",
}


@dataclass(frozen=True)
class Scenario:
    load: str
    # 0 means default settings. One shard is pinned to the first CPU, and its load to the last.
    shards: int = 2
    pipeline: int = 1
    requests: int = 500_000
    has_endpoints: bool = False
    is_tagged: bool = False
    subscribers: int = 0

    def __str__(self) -> str:
        shards = ("default settings", "1 shard, pinned", "2 shards")[self.shards]
        extras = ", core endpoints" * self.has_endpoints + ", one hash tag" * self.is_tagged
        return f"{self.load}, {shards}, pipeline {self.pipeline}{extras}"

    def runs_on(self, kind: Kind) -> bool:
        return (
            kind is Kind.BASALT if self.has_endpoints else kind is not Kind.POGOCACHE or self.load in (MIX, MULTI_MIX)
        )


SCENARIOS = {
    "start-p1": Scenario(MIX, 0),
    "start-p16": Scenario(MIX, 0, 16, 3_000_000),
    "start-p64": Scenario(MIX, 0, 64, 4_000_000),
    "one-p1": Scenario(MIX, 1),
    "one-p16": Scenario(MIX, 1, 16, 3_000_000),
    "two-p1": Scenario(MIX),
    "two-p16": Scenario(MIX, 2, 16, 3_000_000),
    "endpoints-p1": Scenario(MIX, has_endpoints=True),
    "endpoints-p16": Scenario(MIX, 2, 16, 3_000_000, has_endpoints=True),
    "multi-one": Scenario(MULTI_MIX, 1),
    "multi-two": Scenario(MULTI_MIX),
    "mset-two": Scenario(MSET),
    "mget-two": Scenario(MGET),
    "mset-tag": Scenario(MSET, is_tagged=True),
    "mget-tag": Scenario(MGET, is_tagged=True),
    "block-tag": Scenario(BLOCK, is_tagged=True),
    "block-two": Scenario(BLOCK),
    "block-one": Scenario(BLOCK, 1, is_tagged=True),
}
PUBSUB_SCENARIOS = {
    f"to-{subscribers}-p{pipeline}": Scenario(PUBLISH, 2, pipeline, requests, subscribers=subscribers)
    for subscribers, pipeline, requests in ((1, 1, 200_000), (1, 16, 1_000_000), (100, 1, 20_000), (100, 16, 60_000))
}


def exchange(scenario: Scenario) -> tuple[bytes, bytes]:
    """Returns a random request and its reply."""
    if scenario.load == PUBLISH:
        return encode("PUBLISH", CHANNEL, VALUE), b":%d\r\n" % scenario.subscribers
    tag = random.randrange(KEYS // 10)
    keys = [f"{{{tag if scenario.is_tagged else random.randrange(KEYS // 10)}}}:{index}" for index in range(10)]
    if scenario.load == MSET:
        return encode("MSET", *(word for key in keys for word in (key, VALUE))), b"+OK\r\n"
    if scenario.load == MGET:
        return encode("MGET", *keys), encode(*[VALUE] * 10)
    body = b"".join(encode("SET", written, VALUE) + encode("GET", read) for written, read in zip(keys[:5], keys[5:]))
    replies = "+OK\r\n" + "+QUEUED\r\n" * 10 + "*10\r\n" + f"+OK\r\n${len(VALUE)}\r\n{VALUE}\r\n" * 5
    return encode("MULTI") + body + encode("EXEC"), replies.encode()


def run_own(server: Server, scenario: Scenario, options: Namespace, count: int) -> Outcome:
    """Sends the loads that memtier cannot express. A run ends when all replies and messages have arrived."""
    requests = cycle([exchange(scenario)[0] * scenario.pipeline for _ in range(min(count, DISTINCT_REQUESTS))])
    reply = exchange(scenario)[1] * scenario.pipeline
    message_bytes = len(encode("message", CHANNEL, VALUE)) * scenario.subscribers * scenario.pipeline
    # Each client's time of sending, and the part of the reply that it still expects.
    pending: dict[socket.socket, tuple[float, bytes]] = {}
    waits: list[float] = []
    with ExitStack() as stack, select.epoll() as poll:
        links = [
            stack.enter_context(closing(Connection(server.port))) for _ in range(options.clients + scenario.subscribers)
        ]
        for link in links[options.clients :]:
            link.ask("SUBSCRIBE", CHANNEL)
        sockets = {link.socket.fileno(): link.socket for link in links}
        for client in sockets.values():
            client.setblocking(True)
            poll.register(client, select.EPOLLIN)
        began = time.perf_counter()

        def send(client: socket.socket) -> None:
            now, sent = time.perf_counter(), (len(waits) + len(pending)) * scenario.pipeline
            if now < began + options.seconds if options.seconds else sent < count:
                pending[client] = now, reply
                client.sendall(next(requests))

        for link in links[: options.clients]:
            send(link.socket)
        delivered_bytes = 0
        while pending or delivered_bytes < len(waits) * message_bytes:
            if not (events := poll.poll(REPLY_TIMEOUT_SECONDS)):
                raise TimeoutError(f"{server.setup.name} replies")
            for descriptor, _ in events:
                client = sockets[descriptor]
                if not (received := client.recv(READ_BYTES)):
                    raise BenchError(f"{server.setup.name} has closed a client")
                if client not in pending:
                    delivered_bytes += len(received)
                    continue
                since, expected = pending.pop(client)
                if received == expected:
                    waits.append(time.perf_counter() - since)
                    send(client)
                elif expected.startswith(received):
                    pending[client] = since, expected[len(received) :]
                else:
                    raise BenchError(f"{server.setup.name} answers {scenario.load} with {received[:60]!r}")
        served = len(waits) * scenario.pipeline
        return served, {RATE: served / (time.perf_counter() - began) / 1000} | percentiles(waits)


def run_mix(server: Server, scenario: Scenario, options: Namespace, count: int, cpus: Sequence[int]) -> Outcome:
    # In cluster mode, each client connects to both shards.
    clients = max(1, options.clients // 2) if scenario.has_endpoints else options.clients
    if not Generator.MEMTIER.path():
        reads = GET if scenario.load == MIX else replace(MGET_8, words=("mget", *[KEY] * 10), reads=10)
        load = replace(reads, pipeline=scenario.pipeline, connections_per_thread=clients)
        return run_benchmark(server, load, cpus, options.seconds * REQUESTS_PER_SECOND if options.seconds else count)
    extra = ["--cluster-mode"] if scenario.has_endpoints else []
    if scenario.load == MULTI_MIX:
        extra += [f"--command=MSET{' __key__ __data__' * 10}", f"--command=MGET{' __key__' * 10}", "--command-ratio=10"]
    load = replace(MIXED, pipeline=scenario.pipeline, threads=1, connections_per_thread=clients, overrides=tuple(extra))
    limit = f"--test-time={options.seconds}" if options.seconds else f"--requests={math.ceil(count / clients)}"
    return run_memtier(server, load, cpus, limit)


def count_calls(server: Server, run: Callable[[], Outcome]) -> Sample:
    for tracer, pattern in TRACERS.items():
        command = [*tracer.split(), "-p", str(server.pid)]
        if not shutil.which(command[0]):
            continue
        with tempfile.TemporaryFile("w+") as log, running(command, CPUS, stderr=log.fileno()) as process:
            time.sleep(TRACER_ATTACH_SECONDS)
            if process.poll() is not None:
                continue
            requests, _ = run()
            process.send_signal(signal.SIGINT)
            process.wait()
            log.seek(0)
            text = log.read()
        names = {"calls per 1000": "(?:raw_syscalls|total)", "io_uring_enter per 1000": "io_uring_enter"}
        found = {heading: re.search(pattern.format(name), text, re.MULTILINE) for heading, name in names.items()}
        if any(found.values()):
            return {heading: int(calls[1]) * 1000 / requests if calls else 0 for heading, calls in found.items()}
    print("System calls are not counted: neither perf nor strace works here.")
    return {}


def measure(scenario: Scenario, options: Namespace, setup: Setup) -> Sample:
    server_cpus, load_cpus = (CPUS[:1], CPUS[-1:]) if scenario.shards == 1 else (CPUS, CPUS)
    count = options.requests or scenario.requests // (10 if options.quick else 1)
    if scenario.has_endpoints:
        setup = setup.with_options("--core-endpoints", "yes", "--core-port-base", str(free_port_pair()))
    if scenario.subscribers:
        setup = setup.with_options("--client-output-buffer-limit", "pubsub 0 0 0")
    with start_empty(setup, server_cpus) as server, pinned(load_cpus):
        if scenario.load in (MIX, MULTI_MIX):
            server.preload()
            run = partial(run_mix, server, scenario, options, count, load_cpus)
        else:
            fill(server, "MSET " + " ".join(f"{{%(n)d}}:{index} {VALUE}" for index in range(10)), KEYS // 10)
            run = partial(run_own, server, scenario, options, count)
        before = server.usage()
        sample = with_cpu([server], run)
        used = server.usage().since(before)
        sample["user µs"] = sample[CPU] * used.user_ticks / max(1, used.user_ticks + used.system_ticks)
        sample["RSS MiB"] = server.status_bytes("VmRSS") / 2**20
        return sample | (count_calls(server, run) if options.syscalls else {})


def free_port_pair() -> int:
    while True:
        port = free_port()
        with suppress(OSError), socket.create_server((HOST, port + 1)):
            return port
