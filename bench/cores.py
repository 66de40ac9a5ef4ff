#!/usr/bin/env python3
"""Cores that follow the load, beside fixed numbers of them. Load comes from redis-benchmark.

    bench/cores.py target/release/basalt loads|moves|growth|hot|slices|hops|steady [--shards 2] [--rounds 3]
    bench/cores.py target/release/basalt peer --peer redis-server    (needs memtier_benchmark)
"""
import argparse
import contextlib
import itertools
import random
import resource
import signal
import socket
import subprocess
import time
from statistics import median, quantiles

from harness.programs import CPUS, Kind, Program
from harness.servers import Setup, start_empty

CORE_PORT = 7398
# A virtual machine changes its speed within seconds, so nodes that are compared run side by side and get their load in turns of this length.
TURN_S = 0.3
GET = "-r 100000 get key:__rand_int__"
SET = "-r 100000 set key:__rand_int__ x"
MGET = "-r 100000 mget" + " key:__rand_int__" * 8
SCRIPT = "-r 100000 eval return(redis.call('get',KEYS[1])) 1 key:__rand_int__"
ZADD = "-r 1000 zadd set:__rand_int__ __rand_int__ a__rand_int__b__rand_int__"
# A command that costs the server far more than the client, so that a second core can help on a small machine too.
HEAVY = "-r 64 bitcount big:__rand_int__"


def cpu_seconds(process):
    return time.clock_gettime(~process.pid << 3 | 2)


class Node:
    def __init__(self, process, port):
        self.process, self.port = process, port
        self.stream = socket.create_connection(("127.0.0.1", self.port)).makefile("rwb")
        self.ask("ping")

    def ask(self, line):
        self.stream.write(line.encode() + b"\r\n")
        self.stream.flush()
        head = self.stream.readline()
        assert head[:1] in (b"+", b":", b"$"), head
        return self.stream.read(int(head[1:]) + 2).decode() if head[:1] == b"$" and head[1:2] != b"-" else head

    def info(self, field):
        return int(self.ask("info clients stats shards").split(f"\n{field}:")[1].split()[0])

    def throughput(self, seconds, wait=time.sleep):
        """Thousand requests a second, and microseconds of processor time for each."""
        read = lambda: (self.info("total_commands_processed"), cpu_seconds(self.process), time.monotonic())
        before = read()
        wait(seconds)
        requests, cpu, elapsed = (now - then for now, then in zip(read(), before))
        return requests / elapsed / 1000, cpu / requests * 1e6

    def latencies(self, seconds, pause_s=0.001):
        """Of a light client, in milliseconds, sorted."""
        times, until = [], time.monotonic() + seconds
        while (began := time.monotonic()) < until:
            self.ask(f"get key:{random.randrange(100000):012}")
            times.append((time.monotonic() - began) * 1000)
            time.sleep(pause_s)
        return sorted(times)


@contextlib.contextmanager
def running(words, **options):
    with subprocess.Popen(words, stdout=subprocess.DEVNULL, **options) as process:
        try:
            yield process
        finally:
            process.kill()


@contextlib.contextmanager
def start(options, binary=None):
    setup = Setup(Program("the node", Kind.REDIS if binary else Kind.BASALT, binary or args.binary))
    with start_empty(setup, CPUS, "--enable-debug-command", "yes", *options.split()) as server:
        node = Node(server, server.port)
        node.ask("""eval "for n = 0, 99999 do redis.call('set', ('key:%012d'):format(n), ('x'):rep(64)) end" 0""")
        for n in range(64):
            node.ask(f"setrange big:{n:012} 200000 x")
        yield node


def load(node, options, port=None):
    return running(f"redis-benchmark -p {port or node.port} -q -n 2000000000 {options}".split())


def pause(node, *generators):
    for generator in generators:
        generator.send_signal(signal.SIGSTOP)
    node.ask("ping")


def in_turns(pairs, measure):
    """Lets the paused generators of each node load it for one turn at a time. For each node, what `measure` has returned in every turn."""
    results = [[] for _ in pairs]
    for _ in range(5 * args.rounds):
        for (node, *generators), turns in zip(pairs, results):
            for generator in generators:
                generator.send_signal(signal.SIGCONT)
            time.sleep(TURN_S / 5)
            turns.append(measure(node))
            pause(node, *generators)
    return results


def medians(turns):
    return [median(column) for column in zip(*turns)]


def ratios(ours, theirs):
    return medians([a / b for a, b in zip(*pair)] for pair in zip(ours, theirs))


def ways():
    return {f"{n} fixed": f"--shards {n} --shards-balance no" for n in (1, args.shards)} | {"following": f"--shards {args.shards}"}


def loads():
    """The following node keeps what it has chosen 2 s after the load began."""
    shapes = [(clients, pipeline, GET) for clients in (1, 50, 2000) for pipeline in (1, 16, 100)]
    for clients, pipeline, command in shapes + [(50, 16, command) for command in (SET, MGET, SCRIPT, ZADD, HEAVY)]:
        with contextlib.ExitStack() as stack:
            pairs = []
            for options in ways().values():
                node = stack.enter_context(start(options))
                generator = stack.enter_context(load(node, f"-c {clients} -P {pipeline} {command}"))
                # redis-benchmark sends nothing until all its clients are connected.
                while node.info("connected_clients") <= clients:
                    time.sleep(0.05)
                time.sleep(2)
                choice = node.info("active_shards")
                node.ask(f"config set shards-active {choice}")
                pause(node, generator)
                pairs.append((node, generator))
            *fixed, following = in_turns(pairs, lambda node: node.throughput(TURN_S))
        quickest = max(medians(turns)[0] for turns in fixed)
        best = min((turns for turns in fixed if medians(turns)[0] >= 0.95 * quickest), key=lambda turns: medians(turns)[1])
        figures = (f"{name}: " + "{:.0f}k/s, {:.2f} us".format(*medians(turns)) for name, turns in zip(ways(), [*fixed, following]))
        verdict = "on {}: {:.2f} of the best's throughput, {:.2f} of its processor time".format(choice, *ratios(following, best))
        print(f"{command.split()[2]}, {clients} x {pipeline}", *figures, verdict, sep=" | ", flush=True)


def slices():
    """What a light client costs the heavy ones."""
    with start("--shards 1") as node, load(node, f"-c 50 -P 200 {GET}"):
        for pause_s in 0.03, 0.001:
            turns = [(node.throughput(TURN_S, lambda seconds: node.latencies(seconds, pause_s)), time.sleep(0.1), node.throughput(TURN_S)) for _ in range(5 * args.rounds)]
            beside, _, alone = zip(*turns)
            print("a request every {} s: {:.2f} of the throughput, {:.2f} of the processor time".format(pause_s, *ratios(beside, alone)), flush=True)


def hops():
    """Each of two cores has a generator on its own port, whose keys are all its own or all the other's."""
    for clients, pipeline in (16, 64), (64, 16):
        with start(f"--shards 2 --core-endpoints yes --core-port-base {CORE_PORT}") as node, contextlib.ExitStack() as stack:
            for tag in "ba":
                node.ask(f"""eval "for n = 0, 9999 do redis.call('set', ('{{{tag}}}%012d'):format(n), ('x'):rep(32)) end" 1 {tag}""")
            cases = []
            for tags in "ba", "ab":
                options = f"-c {clients} -P {pipeline} -r 10000 get {{%s}}__rand_int__"
                cases.append((node, *(stack.enter_context(load(node, options % tag, CORE_PORT + core)) for core, tag in enumerate(tags))))
                time.sleep(0.5)
                pause(*cases[-1])
            local, remote = in_turns(cases, lambda node: node.throughput(TURN_S))
        extra = quantiles(there[1] - here[1] for here, there in zip(local, remote))
        print(f"2 x {clients} x {pipeline}: {medians(local)[1]:.2f} us local, {medians(remote)[1]:.2f} remote;",
              "a hop takes {1:.2f} us (quartiles {0:.2f} and {2:.2f})".format(*extra), flush=True)


def growth():
    """The slowest reply while a node that has started with one shard gets more, and their share of a million keys."""
    for shards in 2, 4, 8:
        slowest = []
        for _ in range(2 * args.rounds):
            with start("--shards 1 --shards-balance no") as node:
                node.ask("debug populate 1000000")
                operator = Node(node.process, node.port)
                with load(node, f"-c 50 {GET}"):
                    before = node.latencies(1)[-1]
                    operator.stream.write(f"config set shards {shards}\r\n".encode())
                    operator.stream.flush()
                    slowest.append((node.latencies(1)[-1], before))
                    assert node.info("active_shards") == shards
        during, before = zip(*slowest)
        print(f"to {shards} shards: median {median(during):.1f} ms, slowest {max(during):.1f}; in the second before {max(before):.1f}", flush=True)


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
        def measure(node):
            node.ask("setrange huge 50000000 x")
            alone = node.latencies(0.2)
            with load(node, options):
                node.latencies(3)
                before = node.info("total_commands_processed")
                times = node.latencies(1)
                served = node.info("total_commands_processed") - before - len(times)
            return median(alone), median(times), times[len(times) * 99 // 100], served / 1000, node.info("active_shards")
        rounds = []
        for _ in range(args.rounds):
            with start(f"--shards {args.shards}") as node:
                rounds.append(measure(node))
        print("others beside {}: p50 {:.2f} to {:.2f}, p99 {:.2f} ms, its rate {:.1f}k/s, on {} cores".format(title, *medians(rounds)), flush=True)


def moves():
    cases = (1_000_000, "key", 0), (20_000_000, "key", 0), (600_000, "{a}", 0), (5_000_000, "{a}", 0), (900_000, "key", 900_000)
    for keys, prefix, tracked in cases:
        with start(f"--shards {args.shards} --shards-active 1") as node:
            node.ask(f"debug populate {keys} {prefix}")
            reader = Node(node.process, node.port)
            reader.ask("client tracking on")
            for first in range(0, tracked, 1000):
                reader.ask("exists " + " ".join(f"{prefix}:{n}" for n in range(first, first + 1000)))
            with load(node, f"-c 50 {GET}"):
                slowest, at_rest = [], node.latencies(2)[-1]
                for active in [args.shards, 1] * args.rounds:
                    node.ask(f"config set shards-active {active}")
                    slowest.append(round(node.latencies(1)[-1], 1))
                    assert node.info("active_shards") == active, "the move has not ended within the second that was measured"
            print(f"{keys} keys {prefix}:N, {tracked} tracked, 50 clients; slowest reply at rest {at_rest:.1f} ms, in each move {slowest}", flush=True)


def steady():
    with start(f"--shards {args.shards}") as node, load(node, f"-c 50 -P 16 {GET}"):
        for minute in range(1, 11):
            rate, _ = node.throughput(60)
            print(f"minute {minute}: {rate:.0f}k/s on {node.info('active_shards')}, {node.info('rebalances')} changes so far", flush=True)


def peer():
    """Both as they start. A generator thread that is always busy measures itself, not the server."""
    memtier = "memtier_benchmark -s 127.0.0.1 -p {port} -d 64 --key-maximum 100000 --distinct-client-seed --test-time 3600 --pipeline {pipeline}"
    generators = {
        "memtier, 4 threads": memtier,
        "memtier, 1 thread": memtier + " -t 1",
        "redis-benchmark": "redis-benchmark -p {port} -n 2000000000 -P {pipeline} " + GET,
    }
    for (name, command), pipeline in itertools.product(generators.items(), (1, 16)):
        with contextlib.ExitStack() as stack:
            generator_of = {}
            for binary in args.binary, args.peer:
                node = stack.enter_context(start("", binary))
                node.ask("""eval "for n = 0, 100000 do redis.call('set', 'memtier-' .. n, ('x'):rep(64)) end" 0""")
                words = command.format(port=node.port, pipeline=pipeline).split()
                generator_of[node] = stack.enter_context(running(words, stderr=subprocess.DEVNULL))
                time.sleep(2)
                pause(node, generator_of[node])

            def measure(node):
                before = cpu_seconds(generator_of[node])
                return *node.throughput(TURN_S), (cpu_seconds(generator_of[node]) - before) / TURN_S

            ours, theirs = in_turns(generator_of.items(), measure)
        (rate, cost, _), (own_rate, _, generator) = ratios(ours, theirs), medians(ours)
        print(f"{name}, pipeline {pipeline}: {own_rate:.0f}k/s, {rate:.2f} of the peer's throughput for {cost:.2f} of its processor time;",
              f"the generator uses {generator:.2f} processors", flush=True)


SCENARIOS = {scenario.__name__: scenario for scenario in (loads, moves, growth, hot, slices, hops, steady, peer)}
parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("binary")
parser.add_argument("scenario", choices=SCENARIOS)
parser.add_argument("--shards", type=int, default=2)
parser.add_argument("--rounds", type=int, default=3)
parser.add_argument("--peer", default="redis-server")
args = parser.parse_args()
resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
SCENARIOS[args.scenario]()
