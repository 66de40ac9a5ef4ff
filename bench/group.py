#!/usr/bin/env python3
"""Measures a group of three members on this machine. It only reports; bench/README.md has the method.

    bench/group.py BINARY failover   time to the first accepted write after a kill, a partition and a hand-over
    bench/group.py BINARY writes     SET beside `durability async`, and beside Redis with two replicas and WAIT 1
    bench/group.py BINARY reads      GET on the primary beside a plain node, and beside BASELINE if that is set
    bench/group.py BINARY steady     counts the failovers under a steady load

It runs in a network namespace of its own, and needs unshare, ip and nft, and root or user namespaces.
MEMTIER and REDIS_SERVER name memtier_benchmark and the Redis to compare with.
"""

import argparse
import json
import os
import socket
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

PORT = 6379
SENTINEL_PORT = PORT + 20000
KEYS = 100_000


class ReplyError(Exception):
    pass


def ask(host: str, *words: object, port: int = PORT, timeout: float = 2) -> str:
    """Sends one command on a new connection. Returns a simple reply, or the first string of a longer one."""
    with socket.create_connection((host, port), timeout, ("127.0.0.1", 0)) as link, link.makefile("rb") as replies:
        link.sendall(" ".join(map(str, words)).encode() + b"\r\n")
        line = replies.readline().decode().rstrip()
        if line[:1] == "*" and line != "*-1":
            line = replies.readline().decode().rstrip()
        if line[:1] in ("", "-") or line[1:] == "-1":
            raise ReplyError(line)
        return replies.read(int(line[1:])).decode() if line[0] == "$" else line[1:]


def info(host: str) -> dict[str, str]:
    return dict(line.split(":", 1) for line in ask(host, "info").splitlines() if ":" in line)


def until(what: str, holds: Callable[[], bool]) -> None:
    deadline = time.monotonic() + 30
    while time.monotonic() < deadline:
        with suppress(OSError, ReplyError):
            if holds():
                return
        time.sleep(0.002)
    raise TimeoutError(what)


class Servers:
    """Processes that listen on 127.0.NET.1 and up."""

    def __init__(self, binary: str, net: int, count: int, folder: Path) -> None:
        self.binary, self.folder = binary, folder
        self.hosts = [f"127.0.{net}.{number}" for number in range(1, count + 1)]
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.options: dict[str, list[str]] = {}

    def start(self, host: str, *options: str) -> None:
        (self.folder / host).mkdir(exist_ok=True)
        own = ["--bind", host, "--bind-source-addr", host, "--dir", str(self.folder / host), "--logfile", "log"]
        chosen = self.options.setdefault(host, list(options))
        self.processes[host] = subprocess.Popen([self.binary, *own, "--save", "", "--protected-mode", "no", *chosen])
        until("a server starts", lambda: bool(info(host)))

    def kill(self, host: str) -> None:
        self.processes[host].kill()
        self.processes.pop(host).wait()

    def primary(self) -> str:
        return next(host for host in self.hosts if info(host)["role"] == "master")

    def await_group(self) -> None:
        until("the group is whole", lambda: all(info(host)["group_voters_up"] == "3" for host in self.hosts))

    def cpu_seconds(self) -> float:
        stats = (path for p in self.processes.values() for path in Path(f"/proc/{p.pid}/task").glob("*/schedstat"))
        return sum(int(path.read_text().split()[0]) for path in stats) / 1e9


@contextmanager
def servers(binary: str, net: int, count: int) -> Iterator[Servers]:
    with tempfile.TemporaryDirectory(prefix="bench-group-") as folder:
        running = Servers(binary, net, count, Path(folder))
        try:
            yield running
        finally:
            for host in list(running.processes):
                running.kill(host)


@contextmanager
def group(binary: str, net: int, *options: str) -> Iterator[Servers]:
    with servers(binary, net, 3) as members:
        for host in members.hosts:
            members.start(host, "--group", "g", *(f"{member}:{PORT}" for member in members.hosts), *options)
        members.await_group()
        yield members


@contextmanager
def replicated(binary: str, net: int, replicas: int) -> Iterator[Servers]:
    with servers(binary, net, 1 + replicas) as nodes:
        nodes.start(nodes.hosts[0], "--repl-diskless-sync-delay", "0")
        for host in nodes.hosts[1:]:
            nodes.start(host, "--replicaof", nodes.hosts[0], str(PORT))
        until("replicas are in sync", lambda: all(info(h)["master_link_status"] == "up" for h in nodes.hosts[1:]))
        yield nodes


def memtier(host: str, seconds: int, *options: str) -> dict[str, dict[str, float]]:
    with tempfile.NamedTemporaryFile() as results:
        program = os.environ.get("MEMTIER", "memtier_benchmark")
        load = ["-t", "1", "-c", "50", "-d", "64", "--key-maximum", str(KEYS), "--distinct-client-seed"]
        command = [program, "-s", host, *load, f"--test-time={seconds}", f"--json-out-file={results.name}", *options]
        subprocess.run(command, check=True, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        totals: dict[str, dict[str, float]] = json.load(results)["ALL STATS"]
        return totals


@dataclass
class Contender:
    name: str
    nodes: Servers
    options: list[str]


def compare(title: str, kind: str, contenders: list[Contender], rounds: int) -> None:
    """Loads the contenders in turns of one second, and prints the medians."""
    rates: dict[str, list[float]] = {contender.name: [] for contender in contenders}
    costs: dict[str, list[float]] = {contender.name: [] for contender in contenders}
    for turn in range(rounds):
        for contender in contenders[:: -1 if turn % 2 else 1]:
            before = contender.nodes.cpu_seconds()
            totals = memtier(contender.nodes.primary(), 1, *contender.options)[kind]
            rates[contender.name].append(totals["Ops/sec"])
            costs[contender.name].append((contender.nodes.cpu_seconds() - before) / totals["Count"] * 1e6)
    first = rates[contenders[0].name]
    for name, own in rates.items():
        ratio = statistics.median(ours / theirs for ours, theirs in zip(first, own, strict=True))
        rate, cost = statistics.median(own) / 1000, statistics.median(costs[name])
        print(f"{title:17} {name:18} {rate:6.0f} k/s {cost:6.2f} CPU µs per request; the first has {ratio:.2f} of this")


def writes(binary: str, rounds: int) -> None:
    with ExitStack() as stack:
        quorum = stack.enter_context(group(binary, 1))
        unconfirmed = stack.enter_context(group(binary, 2, "--durability", "async"))
        redis = stack.enter_context(replicated(os.environ.get("REDIS_SERVER", "redis-server"), 3, 2))
        for depth in 1, 16:
            plain = ["--ratio=1:0", f"--pipeline={depth}"]
            # memtier sends a WAIT once the number of SETs exceeds the ratio, so that is a half less than the depth.
            waits = ["--ratio=1:0", f"--wait-ratio={2 * depth - 1}:2", "--num-slaves=1-1", "--wait-timeout=1000-1000"]
            contenders = [
                Contender("durability quorum", quorum, plain),
                Contender("durability async", unconfirmed, plain),
                Contender("Redis, WAIT in it", redis, [*waits, f"--pipeline={depth + 1}"]),
            ]
            if depth == 1:
                # Only at this depth can memtier wait for all replies of a pipeline before it sends the WAIT.
                contenders.append(Contender("Redis, WAIT after", redis, [*waits, "--pipeline=1"]))
            compare(f"SET, pipeline {depth}", "Sets", contenders, rounds)


def reads(binary: str, rounds: int) -> None:
    with ExitStack() as stack:
        nodes = {"primary of a group": stack.enter_context(group(binary, 1))}
        nodes["plain node"] = stack.enter_context(replicated(binary, 2, 0))
        if "BASELINE" in os.environ:
            nodes["baseline"] = stack.enter_context(replicated(os.environ["BASELINE"], 3, 0))
        for running in nodes.values():
            memtier(running.primary(), 1, "--ratio=1:0", "--pipeline=16", "--key-pattern=P:P")
        for depth in 1, 16:
            load = ["--ratio=0:1", f"--pipeline={depth}"]
            compare(f"GET, pipeline {depth}", "Gets", [Contender(*pair, load) for pair in nodes.items()], rounds)


def steady(binary: str, seconds: int) -> None:
    with group(binary, 1) as members:
        before = int(info(members.hosts[0])["group_epoch"])
        totals = memtier(members.primary(), seconds, "--ratio=1:1", "--pipeline=16")["Totals"]
        failovers = int(info(members.hosts[0])["group_epoch"]) - before
        print(f"{seconds} s at {totals['Ops/sec'] / 1000:.0f} k/s: {failovers} failovers")


def nft(rules: str) -> None:
    subprocess.run(["nft", "-f", "-"], input=rules.encode(), check=True)


def write_elsewhere(sentinel: str, old: str) -> bool:
    """Does what a Sentinel client does, and returns whether a new primary has accepted a write."""
    host = ask(sentinel, "sentinel", "get-master-addr-by-name", "g", port=SENTINEL_PORT)
    return host != old and ask(host, "set", "probe", 1) == "OK"


def time_failover(members: Servers, fault: str) -> float:
    old = members.primary()
    sentinel = next(host for host in members.hosts if host != old)
    began = time.monotonic()
    if fault == "kill -9":
        members.kill(old)
    elif fault == "partition":
        nft(f"add rule ip t c ip saddr {old} drop\nadd rule ip t c ip daddr {old} drop\n")
    else:
        ask(old, "failover")
    until("a write is accepted", lambda: write_elsewhere(sentinel, old))
    seconds = time.monotonic() - began
    if fault == "kill -9":
        members.start(old)
    nft("flush chain ip t c\n")
    members.await_group()
    return seconds


def failover(binary: str, rounds: int) -> None:
    nft("add table ip t\nadd chain ip t c { type filter hook input priority 0; }\n")
    with group(binary, 1) as members:
        stop = threading.Event()

        def keep_writing(host: str) -> None:
            while not stop.wait(0.005):
                with suppress(OSError, ReplyError):
                    ask(host, "incr", "counter", timeout=0.2)

        for host in members.hosts:
            threading.Thread(target=keep_writing, args=(host,), daemon=True).start()
        for fault in "kill -9", "partition", "planned":
            times = []
            for turn in range(rounds):
                # Vary the moment of the fault between two beacons.
                time.sleep(0.2 + turn * 0.007 % 0.05)
                times.append(time_failover(members, fault) * 1000)
            print(f"{fault:10} median {statistics.median(times):5.0f} ms, worst {max(times):5.0f} ms of {rounds}")
        stop.set()


def main() -> None:
    scenarios = {"failover": (failover, 30), "writes": (writes, 9), "reads": (reads, 15), "steady": (steady, 600)}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary")
    parser.add_argument("scenario", choices=scenarios)
    parser.add_argument("--rounds", type=int, help="the number of rounds, or for steady the seconds")
    arguments = parser.parse_args()
    if os.environ.get("BENCH_GROUP_PID") != str(os.getpid()):
        os.environ["BENCH_GROUP_PID"] = str(os.getpid())
        os.execvp("unshare", ["unshare", "-n" if os.geteuid() == 0 else "-rn", sys.executable, *sys.argv])
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    measure, rounds = scenarios[arguments.scenario]
    measure(arguments.binary, arguments.rounds or rounds)


if __name__ == "__main__":
    main()
