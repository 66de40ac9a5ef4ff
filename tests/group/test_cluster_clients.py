#!/usr/bin/env python3
"""Real cluster clients, with their default settings, work through the failovers and transfers of a cluster of groups.

    tests/group/test_cluster_clients.py target/release/basalt [--ordinary]

Every client must work again after each event, and no acknowledged write may be lost. A transfer may cause no error
but a timeout. The report also counts the writes that a client has sent twice because its connection broke. For
comparison, --ordinary runs the same events on an ordinary cluster, where losses and errors are only reported.

Needs redis-py, valkey-glide-sync, redis-cli, and the ports from 7541 to 7549. It also uses memtier_benchmark if that is
on the PATH, and the redis-cli beside REDIS8_SERVER and VALKEY_SERVER if they are set.
"""

import argparse
import itertools
import logging
import os
import shutil
import signal
import subprocess
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

import glide_sync
import redis
from redis.backoff import NoBackoff
from redis.cluster import LoadBalancingStrategy
from redis.retry import Retry

HOST = "127.0.0.1"
SHARDS = [(7541, 7542, 7543), (7544, 7545, 7546), (7547, 7548, 7549)]
PORTS = [port for shard in SHARDS for port in shard]
SLOTS = ["0 5460", "5461 10922", "10923 16383"]
# One hash tag in each range of SLOTS. The events hit the first shard, and MOVING has its tag.
TAGS = "bca"
MOVING = "2000 4000"
SEED = PORTS[-1]
EVENTS = ["transfer", "transfer back", "CLUSTER FAILOVER", "SIGTERM", "kill -9"]
WAIT_SECONDS = 60
# Without --reconnect-on-error, which can crash it in cluster mode when a connection closes.
MEMTIER_LOAD = "--cluster-mode -t 1 -c 1 --rate-limiting 50 --test-time 3600 --ratio 1:1 --key-maximum 30"


class Failure(Exception):
    """An error that a client has printed, or a wrong result."""


def wait_until(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + WAIT_SECONDS
    while time.monotonic() < deadline:
        with suppress(redis.RedisError):
            if condition():
                return
        time.sleep(0.1)
    raise TimeoutError(f"gave up waiting until {what}")


def ask(port: int, line: str) -> Any:
    with redis.Redis(HOST, port, decode_responses=True, protocol=2, retry=Retry(NoBackoff(), 0)) as node:
        node.response_callbacks.clear()
        return node.execute_command(*line.split())


class Cluster:
    def __init__(self, binary: Path, work: Path, is_ordinary: bool) -> None:
        self.binary, self.work, self.is_ordinary = binary, work, is_ordinary
        self.processes: dict[str, subprocess.Popen[bytes]] = {}

    def spawn(self, name: str, command: list[str]) -> None:
        (self.work / name).mkdir(exist_ok=True)
        with open(self.work / f"{name}.log", "ab") as log:
            self.processes[name] = subprocess.Popen(command, cwd=self.work / name, stdout=log, stderr=log)

    def end(self, name: str, how: int = signal.SIGKILL) -> None:
        self.processes[name].send_signal(how)
        self.processes[name].wait(WAIT_SECONDS)

    def start(self, port: int) -> None:
        shard = PORTS.index(port) // 3
        group = f"--group g{shard} " + " ".join(f"{HOST}:{member}" for member in SHARDS[shard])
        kind = "--cluster-node-timeout 3000" if self.is_ordinary else f"{group} --group-timeout 3000"
        options = f"--bind {HOST} --port {port} --shards 2 --repl-diskless-sync-delay 0 --cluster-enabled yes {kind}"
        self.spawn(str(port), [str(self.binary), *options.split()])
        wait_until(f"{port} answers", lambda: ask(port, "PING"))

    def primary(self, shard: int) -> int:
        for port in SHARDS[shard]:
            if self.processes[str(port)].poll() is None and ask(port, "ROLE")[0] == "master":
                return port
        raise redis.RedisError("no primary")

    def insist(self, shard: int, line: str) -> None:
        wait_until(f"{line} is accepted", lambda: ask(self.primary(shard), line))

    def create(self) -> None:
        for port in PORTS:
            self.start(port)
        if self.is_ordinary:
            for port in PORTS[1:]:
                ask(PORTS[0], f"CLUSTER MEET {HOST} {port}")
            for (first, *others), slots in zip(SHARDS, SLOTS, strict=True):
                ask(first, f"CLUSTER ADDSLOTSRANGE {slots}")
                for port in others:
                    wait_until("it replicates", partial(ask, port, f"CLUSTER REPLICATE {ask(first, 'CLUSTER MYID')}"))
        else:
            self.insist(0, "CLUSTER GROUPS CREATE")
            for shard in (1, 2):
                self.insist(shard, f"CLUSTER GROUPS JOIN {HOST}:{PORTS[0]}")
                self.move(0, shard, SLOTS[shard])
        self.settle()

    def settle(self) -> None:
        def is_complete(port: int) -> bool:
            nodes = ask(port, "CLUSTER NODES")
            is_linked = "master_link_status:down" not in ask(port, "INFO replication")
            is_ok = "cluster_state:ok" in ask(port, "CLUSTER INFO")
            return is_linked and nodes.count("slave") == 6 and "fail" not in nodes and is_ok

        wait_until("all nodes are up", lambda: all(map(is_complete, PORTS)))

    def move(self, source: int, target: int, slots: str) -> None:
        port = self.primary(target)
        self.insist(source, f"CLUSTER MIGRATESLOTS SLOTSRANGE {slots} NODE {ask(port, 'CLUSTER MYID')}")
        wait_until("the slots have moved", lambda: owner(port, slots) == port)

    def cause(self, event: str) -> int | None:
        """Returns the port of the node that has ended, if one has."""
        if event.startswith("transfer"):
            source = int(event.endswith("back"))
            self.move(source, 1 - source, MOVING)
            return None
        old = self.primary(0)
        if event == "CLUSTER FAILOVER":
            ask(next(port for port in SHARDS[0] if port != old), event)
        else:
            self.end(str(old), signal.SIGTERM if event == "SIGTERM" else signal.SIGKILL)
        wait_until("there is a new primary", lambda: owner(SEED, MOVING) not in (0, old))
        return None if event == "CLUSTER FAILOVER" else old


def owner(port: int, slots: str) -> int:
    """Returns the port to which a node sends the first of `slots`, or 0."""
    slot = int(slots.split()[0])
    return next((node[1] for first, last, node, *_ in ask(port, "CLUSTER SLOTS") if first <= slot <= last), 0)


class Client(threading.Thread):
    """Repeats `step` with one key in each shard and the next number. A writer appends that number to those lists."""

    def __init__(self, name: str, step: Callable[[list[str], int], object], writes: bool = True) -> None:
        super().__init__(name=name, daemon=True)
        self.step, self.writes = step, writes
        self.keys = [f"{{{tag}}}{name.replace(' ', '-')}" for tag in TAGS]
        self.acknowledged: list[int] = []
        self.errors: Counter[str] = Counter()
        self.event = "start"
        self.is_over = threading.Event()
        self.start()

    def run(self) -> None:
        for number in itertools.takewhile(lambda _: not self.is_over.wait(0.02), itertools.count()):
            try:
                self.step(self.keys, number)
                self.acknowledged.append(number)
            except (Failure, redis.RedisError, redis.exceptions.RedisClusterException, glide_sync.GlideError) as error:
                self.errors[f"{self.event}: {type(error).__name__} {str(error)[:50]}"] += 1

    def report(self, reader: redis.RedisCluster) -> bool:
        """Returns whether the client has lost nothing, and no transfer has disturbed it."""
        lists = [[int(item) for item in reader.lrange(key, 0, -1)] for key in self.keys if self.writes]
        lost = sum(len(set(self.acknowledged) - set(items)) for items in lists)
        twice = sum(len(items) - len(set(items)) for items in lists)
        outcome = f"acknowledged, {lost} lost, {twice} sent twice" if self.writes else "received"
        print(f"{self.name}: {len(self.acknowledged) * len(TAGS)} {outcome}, {self.errors.total()} errors")
        for text, count in self.errors.items():
            print(f"    {count} x {text}")
        return lost == 0 and not any(text.startswith("transfer") and "Timeout" not in text for text in self.errors)


def run_cli(program: str, line: str, commands: str = "") -> str:
    done = subprocess.run([program, *line.split()], input=commands, capture_output=True, text=True, check=False)
    if done.returncode != 0 or done.stderr:
        raise Failure(done.stderr.strip() or done.stdout)
    return done.stdout


def push_with_cli(program: str, keys: list[str], number: int) -> None:
    output = run_cli(program, f"-c -p {SEED}", "".join(f"RPUSH {key} {number}\n" for key in keys))
    replies = [line for line in output.splitlines() if not line.startswith("-> Redirected")]
    if sum(map(str.isdigit, replies)) != len(keys):
        raise Failure(" ".join(reply for reply in replies if not reply.isdigit()))


def push_in_pipeline(client: redis.RedisCluster, keys: list[str], number: int) -> None:
    with client.pipeline() as pipeline:
        for key in keys:
            pipeline.rpush(key, number)
        pipeline.execute()


def read_constants(client: redis.RedisCluster, _keys: list[str], _number: int) -> None:
    if not all(client.get(tag) for tag in TAGS):
        raise Failure("nil for a key that exists")


def echo(publish: Callable[[str, int], object], receive: Callable[..., Any], _keys: list[str], number: int) -> None:
    for tag in TAGS:
        publish(tag, number)
        deadline = time.monotonic() + 2
        while (receive(timeout=0.01) or {}).get("data") != str(number).encode():
            if time.monotonic() > deadline:
                raise redis.TimeoutError("no message")


def start_clients(programs: dict[str, str]) -> list[Client]:
    connect = partial(redis.RedisCluster, HOST, SEED)
    plain, publisher, shard_publisher = connect(), connect(), connect()
    for shard, tag in zip(SHARDS, TAGS, strict=True):
        plain.set(tag, 1)
        wait_until("the replicas have the key", lambda ports=shard: all(ask(port, "DBSIZE") for port in ports))
    reader = connect(load_balancing_strategy=LoadBalancingStrategy.ROUND_ROBIN_REPLICAS)
    channels, shard_channels = connect().pubsub(host=HOST, port=SEED), shard_publisher.pubsub()
    channels.subscribe(*TAGS)
    shard_channels.ssubscribe(*TAGS)
    glide_sync.Logger.set_logger_config(glide_sync.LogLevel.OFF)
    configuration = glide_sync.GlideClusterClientConfiguration([glide_sync.NodeAddress(HOST, SEED)])
    glide = glide_sync.GlideClusterClient.create(configuration)
    return [
        Client("redis-py", lambda keys, number: [plain.rpush(key, number) for key in keys]),
        Client("redis-py pipelines", partial(push_in_pipeline, connect())),
        Client("redis-py replica reads", partial(read_constants, reader), False),
        Client("redis-py pub/sub", partial(echo, publisher.publish, channels.get_message), False),
        Client("redis-py sharded", partial(echo, shard_publisher.spublish, shard_channels.get_sharded_message), False),
        Client("valkey-glide", lambda keys, number: [glide.rpush(key, [str(number)]) for key in keys]),
        *(Client(name, partial(push_with_cli, program)) for name, program in programs.items()),
    ]


def await_progress(clients: list[Client]) -> None:
    for client, goal in [(client, len(client.acknowledged) + 10) for client in clients]:
        try:
            wait_until(f"{client.name} works", lambda client=client, goal=goal: len(client.acknowledged) >= goal)
        except TimeoutError:
            print(client.errors)
            raise


def await_memtier() -> None:
    with redis.RedisCluster(HOST, SEED) as client:
        first, last = map(int, MOVING.split())
        keys = [key for key in (f"memtier-{n}" for n in range(1, 31)) if first <= client.keyslot(key) <= last]
        client.delete(*keys)
        wait_until("memtier_benchmark writes", lambda: client.exists(*keys))


def check_tools(program: str) -> None:
    output = run_cli(program, f"--cluster check {HOST}:{SEED}")
    assert "All nodes agree" in output and "All 16384 slots covered" in output, output
    output = run_cli(program, f"--cluster info {HOST}:{SEED}")
    assert output.count(" slots | 2 ") == len(SHARDS), output
    output = run_cli(program, f"--cluster call {HOST}:{SEED} PING")
    assert output.count("PONG") == len(PORTS), output


def check(cluster: Cluster) -> None:
    peers = [Path(os.environ[name]) for name in ("REDIS8_SERVER", "VALKEY_SERVER") if name in os.environ]
    paths = ["redis-cli", *(str(server.with_name(server.name.replace("server", "cli"))) for server in peers)]
    programs = {" ".join(run_cli(path, "--version").split()[:2]): path for path in paths}
    cluster.create()
    clients = start_clients(programs)
    memtier = shutil.which("memtier_benchmark")
    if memtier:
        cluster.spawn("memtier", [memtier, *f"-s {HOST} -p {SEED} {MEMTIER_LOAD}".split()])
    await_progress(clients)
    for event in EVENTS:
        print(event, flush=True)
        for client in clients:
            client.event = event
        ended = cluster.cause(event)
        await_progress(clients)
        if memtier:
            await_memtier()
        if ended:
            cluster.start(ended)
        cluster.settle()
    for client in clients:
        client.is_over.set()
        client.join()
    results = [client.report(redis.RedisCluster(HOST, SEED)) for client in clients]
    print("memtier_benchmark:", "carried on after every event" if memtier else "skipped, as it is not on the PATH")
    for name, program in programs.items():
        check_tools(program)
        print(f"{name}: --cluster check, info and call work")
    assert all(results) or cluster.is_ordinary


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--ordinary", action="store_true")
    options = parser.parse_args()
    logging.disable()
    with tempfile.TemporaryDirectory() as work:
        cluster = Cluster(options.binary.resolve(), Path(work), options.ordinary)
        try:
            check(cluster)
        except BaseException:
            for log in sorted(cluster.work.glob("*.log")):
                print(f"--- {log.name}", *log.read_text(errors="replace").splitlines()[-5:], sep="\n")
            raise
        finally:
            for name in cluster.processes:
                cluster.end(name)


if __name__ == "__main__":
    main()
