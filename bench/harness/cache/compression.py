"""What `value-compression lz4` gains and costs with JSON values."""

import json
import random
import shutil
import subprocess
import tempfile
from argparse import Namespace
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import replace
from itertools import count, islice
from pathlib import Path

from ..loads import Load
from ..programs import MissingError, Program, divide_cpus
from ..servers import Connection, Setup
from ..tables import Row, print_table
from ..turns import Bench, Options, Turn
from .common import NUMBER, in_writes, node, numbered, shards_name, verdict
from .latency import Comparison

DOCUMENTS = 500
DOCUMENT_BYTES = 2000, 8000
# What `lz4 --no-frame-crc` adds to one block.
FRAME_BYTES = 15
KEYS_GOAL = 0.9
GET_GOAL = 1.05
HOT_KEYS = 100
TURN_SECONDS = 0.25
# A smaller drop of `used_memory` may come from buffers.
MIN_PROGRESS_BYTES = 16 << 10
WORDS = ("order", "shipped", "pending", "blue", "large", "cotton", "steel", "garden", "kitchen", "sale", "new", "gift")


def document(rng: random.Random) -> str:
    """Returns a list of records such as a web service might cache."""
    size = rng.randint(*DOCUMENT_BYTES)
    records: list[object] = []
    while len(text := json.dumps(records)) < size:
        records.append(
            {
                "id": rng.randrange(10**8),
                "sku": f"{rng.getrandbits(40):010x}",
                "title": " ".join(rng.choices(WORDS, k=4)),
                "price": {"amount": rng.randrange(10**5) / 100, "currency": "EUR"},
                "in_stock": rng.random() < 0.8,
                "updated_at": f"2026-{rng.randint(1, 12):02}-{rng.randint(1, 28):02}T{rng.randrange(24):02}:00:00Z",
            }
        )
    return text


def lz4_ratio(documents: list[str]) -> float:
    """Compresses each document separately with the reference program."""
    if not shutil.which("lz4"):
        raise MissingError("it needs lz4 on the path")
    command = ["lz4", "-1", "--no-frame-crc", "--multiple", "--quiet"]
    with tempfile.TemporaryDirectory() as folder:
        files = [Path(folder, str(number)) for number in range(len(documents))]
        for file, text in zip(files, documents, strict=True):
            file.write_text(text)
        subprocess.run([*command, *files], check=True)
        packed = sum(file.with_suffix(".lz4").stat().st_size - FRAME_BYTES for file in files)
    return sum(map(len, documents)) / packed


def writes(documents: list[str]) -> Iterator[bytes]:
    templates = [numbered("SET", f"doc:{NUMBER}", text) for text in documents]
    return (templates[key % len(templates)] % key for key in count())


def used_memory(link: Connection) -> int:
    return int(link.info("memory")["used_memory"])


def keys_held(link: Connection, documents: list[str], ratio: float) -> int:
    """Writes half as much again as the node can hold with this ratio, and returns the keys that it has kept."""
    plain_keys = int(link.info("memory")["maxmemory"]) * len(documents) / sum(map(len, documents))
    for requests in in_writes(islice(writes(documents), round(1.5 * ratio * plain_keys))):
        link.send_unanswered([requests])
    return int(link.ask("DBSIZE")[0])


def capacity(build: Program, options: Namespace, documents: list[str]) -> list[Row]:
    ratio, held = lz4_ratio(documents), []
    limits = "--maxmemory", options.maxmemory, "--maxmemory-policy", options.policy
    for extra, expected in ((), 1.0), (("--value-compression", "lz4"), ratio):
        with node(build, options.shards, *limits, *extra) as server:
            held.append(keys_held(server.connection, documents, expected))
    share = held[1] / (held[0] * ratio)
    row = {"plain": str(held[0]), "compressed": str(held[1]), "LZ4's ratio": f"{ratio:.2f}"}
    row |= {"share of what that allows": f"{share:.2f}", "goal": verdict(share >= KEYS_GOAL)}
    return print_table(f"Keys held in {options.maxmemory}", [row])


def hot_reads(build: Program, options: Namespace, documents: list[str]) -> list[Row]:
    load = Load("GET of hot keys", ("get", "doc:__rand_int__"), ("get",), reads=1, overrides=("-r", str(HOT_KEYS)))
    load.generator.require()
    compressing = replace(build, options=(*build.options, "--value-compression", "lz4"))
    setups = [Setup(program, options.shards or 1) for program in (build, compressing)]
    with ExitStack() as stack:
        bench = Bench(Options([], [], divide_cpus(0), [], options.rounds, TURN_SECONDS, 0, [], []), stack)
        for setup in setups:
            bench.server(setup).connection.send_unanswered(islice(writes(documents), HOT_KEYS))
        off, on = bench.measure(load, setups)
    ratio = on.ratio(off, Turn.cpu_us)
    row = {"off": f"{off.median(Turn.cpu_us):.2f}", "on": f"{on.median(Turn.cpu_us):.2f}", "ratio": f"{ratio:.3f}"}
    return print_table(f"{load.title}: CPU µs per request", [row | {"goal": verdict(ratio <= GET_GOAL)}])


def latency_while_compressing(build: Program, options: Namespace, documents: list[str]) -> list[Row]:
    comparison = Comparison()
    with node(build, options.shards) as server:
        link = server.connection
        link.send_unanswered(in_writes(islice(writes(documents), options.keys)))
        used = used_memory(link)

        def is_shrinking() -> bool:
            nonlocal used
            before, used = used, used_memory(link)
            return before - used >= MIN_PROGRESS_BYTES

        comparison.measure(link, ("value-compression", "lz4"), is_shrinking)
    row = {"shards": shards_name(options.shards), **comparison.row()}
    return print_table("Latency of single requests, without and with compression at work", [row])


def compression(build: Program, options: Namespace) -> list[Row]:
    """keys held, GET of hot keys and p99 with `value-compression lz4`"""
    rng = random.Random(1)
    documents = [document(rng) for _ in range(DOCUMENTS)]
    parts = (capacity, hot_reads) if options.no_latency else (capacity, hot_reads, latency_while_compressing)
    return [row for part in parts for row in part(build, options, documents)]
