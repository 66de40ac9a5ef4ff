#!/usr/bin/env python3
"""Cores that follow the load, beside fixed numbers of them. Load comes from redis-benchmark.

    bench/cores.py target/release/basalt loads|moves|hot|steady [--shards 2] [--rounds 3]
    bench/cores.py target/release/basalt peer --peer redis-server    (needs memtier_benchmark)
"""
import argparse
import contextlib
import itertools
import random
import resource
import socket
import subprocess
import time
from statistics import median

PORT = 7390
GET = "-r 100000 get key:__rand_int__"
# A command that costs the server far more than the client, so that a second core can help on a small machine too.
HEAVY = "-r 64 bitcount big:__rand_int__"


def cpu_seconds(process):
    return time.clock_gettime(~process.pid << 3 | 2)


class Node:
    def __init__(self, process):
        self.process = process
        while True:
            assert process.poll() is None, "the node has ended"
            with contextlib.suppress(ConnectionError):
                self.stream = socket.create_connection(("127.0.0.1", PORT)).makefile("rwb")
                self.ask("ping")
                return

    def ask(self, line):
        self.stream.write(line.encode() + b"\r\n")
        self.stream.flush()
        head = self.stream.readline()
        assert head[:1] in (b"+", b":", b"$"), head
        return self.stream.read(int(head[1:]) + 2).decode() if head[:1] == b"$" and head[1:2] != b"-" else head

    def info(self, field):
        return int(self.ask("info clients stats shards").split(f"\n{field}:")[1].split()[0])

    def throughput(self, seconds):
        """Thousand requests a second, and microseconds of processor time for each."""
        read = lambda: (self.info("total_commands_processed"), cpu_seconds(self.process), time.monotonic())
        before = read()
        time.sleep(seconds)
        requests, cpu, elapsed = (now - then for now, then in zip(read(), before))
        return requests / elapsed / 1000, cpu / requests * 1e6

    def latencies(self, seconds):
        """Of a light client, in milliseconds, sorted."""
        times, until = [], time.monotonic() + seconds
        while (began := time.monotonic()) < until:
            self.ask(f"get key:{random.randrange(100000):012}")
            times.append((time.monotonic() - began) * 1000)
            time.sleep(0.001)
        return sorted(times)


@contextlib.contextmanager
def running(words, **options):
    with subprocess.Popen(words, stdout=subprocess.DEVNULL, **options) as process:
        try:
            yield process
        finally:
            process.terminate()


@contextlib.contextmanager
def start(options, binary=None):
    with running([binary or args.binary, "--save", "", *f"--port {PORT} --enable-debug-command yes {options}".split()]) as process:
        node = Node(process)
        node.ask("""eval "for n = 0, 99999 do redis.call('set', ('key:%012d'):format(n), ('x'):rep(64)) end" 0""")
        for n in range(64):
            node.ask(f"setrange big:{n:012} 200000 x")
        yield node


def load(options):
    return running(f"redis-benchmark -p {PORT} -q -n 2000000000 {options}".split())


def compare(title, form, measure):
    """Medians of what `measure` returns, for each way to run the node, in interleaved rounds."""
    ways = {f"{n} fixed": f"--shards {n} --shards-balance no" for n in (1, args.shards)} | {"following": f"--shards {args.shards}"}
    results = {name: [] for name in ways}
    for _ in range(args.rounds):
        for name, options in ways.items():
            with start(options) as node:
                results[name].append(measure(node, 2 if name == "following" else 0.5))
    print(title, *(f"{name}: " + form.format(*map(median, zip(*rounds))) for name, rounds in results.items()), sep=" | ", flush=True)


def loads():
    for clients, pipeline, command in (1, 1, GET), (50, 1, GET), (2000, 1, GET), (50, 16, GET), (50, 100, GET), (2000, 100, GET), (50, 16, HEAVY):
        def measure(node, settle_s):
            with load(f"-c {clients} -P {pipeline} {command}"):
                # redis-benchmark sends nothing until all its clients are connected.
                while node.info("connected_clients") <= clients:
                    time.sleep(0.05)
                time.sleep(settle_s)
                return *node.throughput(1), node.info("active_shards")
        compare(f"{command.split()[2]}, {clients} clients, pipeline {pipeline}", "{:.0f}k/s, {:.2f} us on {}", measure)


def hot():
    disturbances = {
        "a hot key": "-c 20 -P 4 bitcount big:000000000001",
        "a hot key with cheap commands": "-c 50 -P 16 get key:000000000001",
        "a hot key with commands of milliseconds": "-c 2 bitcount huge",
        "a hot slot": "-c 20 -P 200 -r 10000 set {tag}__rand_int__ x",
        "a connection with slow commands": f"-c 1 -P 100 {HEAVY}",
        "a bulk load": "-c 1 -P 10000 -r 100000 set bulk:__rand_int__ x",
    }
    for title, options in disturbances.items():
        def measure(node, settle_s):
            node.ask("setrange huge 50000000 x")
            alone = node.latencies(0.2)
            with load(options):
                node.latencies(settle_s * 1.5)
                before = node.info("total_commands_processed")
                times = node.latencies(1)
                served = node.info("total_commands_processed") - before - len(times)
            return median(alone), median(times), times[len(times) * 99 // 100], served / 1000
        compare(f"others beside {title}", "p50 {:.2f} to {:.2f}, p99 {:.2f} ms, its rate {:.1f}k/s", measure)


def moves():
    for keys, prefix in (1_000_000, "key"), (20_000_000, "key"), (900_000, "{a}"):
        with start(f"--shards {args.shards} --shards-active 1") as node:
            node.ask(f"debug populate {keys} {prefix}")
            with load(f"-c 50 {GET}"):
                slowest, at_rest = [], node.latencies(2)[-1]
                for active in [args.shards, 1] * args.rounds:
                    node.ask(f"config set shards-active {active}")
                    slowest.append(round(node.latencies(1)[-1], 1))
                    assert node.info("active_shards") == active, "the move has not ended within the second that was measured"
            print(f"{keys} keys {prefix}:N, 50 clients; slowest reply at rest {at_rest:.1f} ms, in each move {slowest}", flush=True)


def steady():
    with start(f"--shards {args.shards}") as node, load(f"-c 50 -P 16 {GET}"):
        for minute in range(1, 11):
            rate, _ = node.throughput(60)
            print(f"minute {minute}: {rate:.0f}k/s on {node.info('active_shards')}, {node.info('rebalances')} changes so far", flush=True)


def peer():
    """Both as they start. A generator thread that is always busy measures itself, not the server."""
    memtier = f"memtier_benchmark -s 127.0.0.1 -p {PORT} -d 64 --key-maximum 100000 --distinct-client-seed --test-time 60"
    generators = {
        "memtier, 4 threads": memtier + " --pipeline {}",
        "memtier, 1 thread": memtier + " -t 1 --pipeline {}",
        "redis-benchmark": f"redis-benchmark -p {PORT} -n 2000000000 -P {{}} {GET}",
    }

    def measure(binary, command):
        with start("", binary) as node:
            node.ask("""eval "for n = 0, 100000 do redis.call('set', 'memtier-' .. n, ('x'):rep(64)) end" 0""")
            with running(command.split(), stderr=subprocess.DEVNULL) as generator:
                time.sleep(1)
                before = cpu_seconds(generator)
                return *node.throughput(1), cpu_seconds(generator) - before

    for (name, command), pipeline in itertools.product(generators.items(), (1, 16)):
        rounds = [[measure(binary, command.format(pipeline)) for binary in (args.binary, args.peer)] for _ in range(args.rounds)]
        rates, times = ([ours[n] / theirs[n] for ours, theirs in rounds] for n in (0, 1))
        print(f"{name}, pipeline {pipeline}: {median(rates):.2f} of the peer's throughput ({min(rates):.2f} to {max(rates):.2f}) for {median(times):.2f} of its",
              f"processor time; the generator uses {median(ours[2] for ours, _ in rounds):.2f} processors", flush=True)


SCENARIOS = {scenario.__name__: scenario for scenario in (loads, moves, hot, steady, peer)}
parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("binary")
parser.add_argument("scenario", choices=SCENARIOS)
parser.add_argument("--shards", type=int, default=2)
parser.add_argument("--rounds", type=int, default=3)
parser.add_argument("--peer", default="redis-server")
args = parser.parse_args()
resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
SCENARIOS[args.scenario]()
