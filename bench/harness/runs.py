"""Runs a generator to its end. Unlike a turn, such a run can keep a given rate, and reports the load's latencies."""

import csv
import json
import random
import re
import tempfile
import time
from collections.abc import Callable, Sequence
from dataclasses import replace

from .loads import KEY, Generator, Load
from .programs import BenchError, running
from .ratios import CPU, P50, P99, RATE, Sample
from .servers import FIRST_KEY, KEY_PREFIX, Server, encode

# The number of requests in a run, and its figures.
Outcome = tuple[int, Sample]


def percentiles(seconds: Sequence[float]) -> Sample:
    ordered = sorted(seconds)
    return {P50: ordered[len(ordered) // 2] * 1e6, P99: ordered[len(ordered) * 99 // 100] * 1e6}


def with_cpu(nodes: Sequence[Server], run: Callable[[], Outcome]) -> Sample:
    """Returns a run's figures, and the CPU time per request of all nodes together."""
    before = [node.usage() for node in nodes]
    requests, sample = run()
    cpu_ns = sum(node.usage().since(then).cpu_ns() for node, then in zip(nodes, before, strict=True))
    return {CPU: cpu_ns / 1000 / requests} | sample


def output_of(command: Sequence[str], cpus: Sequence[int]) -> str:
    with tempfile.TemporaryFile("w+", errors="replace") as log:
        with running(command, cpus, stdout=log.fileno(), stderr=log.fileno()) as process:
            status = process.wait()
        log.seek(0)
        if status:
            raise BenchError(f"{command[0]} has failed: {log.read()[-1000:]}")
        return log.read()


def run_benchmark(server: Server, load: Load, cpus: Sequence[int], requests: int, rate: int = 0) -> Outcome:
    """Runs redis-benchmark or valkey-benchmark. Only the latter can limit the requests per second to `rate`."""
    # valkey-benchmark counts each command of a sequence, except in its rate limit.
    commands = 1 + load.words.count(";")
    options = ["-h", server.setup.host, "--csv", "-n", str(requests * commands)]
    if rate:
        options += ["--rps", str(rate)]
    arguments = replace(load, overrides=(*load.overrides, *options)).arguments(server.port)
    before = server.counters()
    output = output_of([load.generator.require(), *arguments], cpus)
    counted = server.counters() - before
    served = load.requests(server.setup.program.kind, counted)
    load.check(server.setup.name, served, counted)
    totals = next(csv.DictReader(line for line in output.splitlines() if line.startswith('"')))
    sample = {RATE: float(totals["rps"]) / commands / 1000}
    # The generator times only the first reply of a sequence.
    if commands == 1:
        sample |= {P50: float(totals["p50_latency_ms"]) * 1000, P99: float(totals["p99_latency_ms"]) * 1000}
    return served, sample


def run_memtier(server: Server, load: Load, cpus: Sequence[int], limit: str) -> Outcome:
    """`limit` is the option that ends the run."""
    with tempfile.NamedTemporaryFile("r") as report:
        arguments = [word for word in load.arguments(server.port) if not word.startswith("--test-time")]
        output = output_of([Generator.MEMTIER.require(), *arguments, limit, f"--json-out-file={report.name}"], cpus)
        totals = json.load(report)["ALL STATS"]["Totals"]
    server.check_no_errors(load.title, output)
    # The rate in the report can be off by a second's requests, unlike that in the last line of progress.
    rate = float(re.findall(r"\(avg: *(\d+)\) ops/sec", output)[-1])
    names = {P50: "p50.00", P99: "p99.00", "p99.9 µs": "p99.90"}
    latencies = {heading: totals["Percentile Latencies"][name] * 1000 for heading, name in names.items()}
    return totals["Count"], {RATE: rate / 1000} | latencies


def run_one_client(server: Server, load: Load, seconds: float) -> Outcome:
    """Sends requests one by one. The generators round latencies to 8 µs, which is too coarse for one client."""
    commands = " ".join(load.words).replace(KEY, f"{KEY_PREFIX}{FIRST_KEY}").split(";")
    template = b"".join(encode(*command.split()) for command in commands).replace(b"%d" % FIRST_KEY, b"%d")
    waits: list[float] = []
    end = time.perf_counter() + seconds
    while time.perf_counter() < end or not waits:
        request = template % (FIRST_KEY + random.randrange(load.keys))
        began = time.perf_counter()
        server.connection.socket.sendall(request)
        for _ in commands:
            server.connection.read_reply()
        waits.append(time.perf_counter() - began)
    return len(waits), {RATE: len(waits) / sum(waits) / 1000} | percentiles(waits)
