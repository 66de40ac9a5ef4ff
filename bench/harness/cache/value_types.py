"""Resident memory for every value type, while the size of its elements shifts under eviction.

Each type fills many keys of one element, and a few large keys. One writer fills `maxmemory` once per element size,
from 30 bytes to 700 KB, under random eviction.
"""

import base64
import random
from argparse import Namespace
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import cycle, islice

from ..programs import BenchError, Program
from ..tables import Row, print_table
from .common import MIB, NUMBER, in_writes, node, numbered, shards_name, verdict

# The number of keys that grow side by side in the layout "few".
FEW_KEYS = 32
# Roughly the memory that an element takes beyond its text, in each layout.
OVERHEAD_BYTES = {"many": 120, "few": 80}
# Texts repeat only after this many bytes, so that lists and streams cannot compress their nodes.
DISTINCT_TEXT_BYTES = 8192
# A Bloom filter allocates its pages as items arrive. One item per this many bytes touches nearly all of them.
FILTER_BYTES_PER_ITEM = 8000


@dataclass(frozen=True)
class ValueType:
    # The commands that add one element. KEY is the key, # the element's number, and TEXT has SIZE bytes.
    commands: str
    layouts: tuple[str, ...] = ("many", "few")
    options: tuple[str, ...] = ()
    # The factor by which TEXT can be compressed.
    compression: int = 1


TYPES = {
    "string": ValueType("SET KEY TEXT", ("many",)),
    "appended-string": ValueType("APPEND KEY TEXT", ("few",)),
    "compressed-string": ValueType("SET KEY TEXT", ("many",), ("--value-compression", "lz4"), compression=2),
    "list": ValueType("RPUSH KEY TEXT"),
    "hash": ValueType("HSET KEY # TEXT"),
    "expiring-hash": ValueType("HSETEX KEY EX 9999 FIELDS 1 # TEXT"),
    "set": ValueType("SADD KEY #TEXT"),
    "expiring-set": ValueType("SADDEX KEY EX 9999 MEMBERS 1 #TEXT"),
    "zset": ValueType("ZADD KEY # #TEXT"),
    "stream": ValueType("XADD KEY * field TEXT"),
    "pending-stream": ValueType("XADD KEY * field TEXT;XGROUP CREATE KEY g 0;XREADGROUP GROUP g c STREAMS KEY >"),
    "json": ValueType('JSON.SET KEY $ [] NX;JSON.ARRAPPEND KEY $ "TEXT"'),
    "bloom": ValueType("BF.INSERT KEY CAPACITY SIZE ERROR 0.04 ITEMS FILLING", ("many",)),
}


def template(kind: ValueType, size: int, seed: int) -> bytes:
    """Encodes the commands for one element of `size` bytes, with an argument of `%` for each KEY and #."""
    letters = base64.b32encode(random.Random(seed).randbytes(size)).decode().lower()
    text = letters[: size // kind.compression].ljust(size, "v")
    filling = " ".join(map(str, range(1 + size // FILTER_BYTES_PER_ITEM)))
    commands = kind.commands
    for name, value in {"KEY": f"{size}:#", "#": NUMBER, "SIZE": str(size), "FILLING": filling, "TEXT": text}.items():
        commands = commands.replace(name, value)
    return b"".join(numbered(*command.split()) for command in commands.split(";"))


def wave(kind: ValueType, layout: str, size: int, total_bytes: int) -> Iterator[bytes]:
    """Yields the commands that write about `total_bytes` to new keys, in elements of `size` bytes."""
    # With an odd number of texts, each of the few keys gets all of them in turn.
    templates = [template(kind, size, seed) for seed in range(DISTINCT_TEXT_BYTES // size | 1)]
    count = total_bytes // (size // kind.compression + OVERHEAD_BYTES[layout])
    keys = range(FEW_KEYS if layout == "few" else count)
    words = [word for word in kind.commands.split() if word == "KEY" or "#" in word]
    columns = (islice(cycle(keys), count) if word == "KEY" else range(count) for word in words)
    return map(bytes.__mod__, cycle(templates), zip(*columns, strict=True))


def measure(build: Program, options: Namespace, name: str, layout: str) -> dict[str, str]:
    kind, peaks = TYPES[name], {}
    limits = "--maxmemory", options.maxmemory, "--maxmemory-policy", "allkeys-random"
    with node(build, options.shards, *limits, *kind.options) as server:
        link = server.connection
        maxmemory = int(link.info("memory")["maxmemory"])
        for size in options.sizes:
            # Resets VmHWM.
            (server.proc / "clear_refs").write_text("5")
            for requests in in_writes(wave(kind, layout, size, maxmemory)):
                link.send_unanswered([requests])
            peaks[str(size)] = server.status_bytes("VmHWM")
        info = link.info()
    if info["evicted_keys"] == "0":
        raise BenchError(f"{name}: nothing was evicted, and {info['total_error_replies']} commands failed")
    goal = maxmemory * 1.25 + 24 * MIB
    return {
        "type": name,
        "keys": layout,
        **{size: f"{peak / MIB:.0f}" for size, peak in peaks.items()},
        "compacting, ms": info["total_active_defrag_time"],
        "at most": f"{goal / MIB:.0f}",
        "goal": verdict(max(peaks.values()) <= goal),
    }


def types(build: Program, options: Namespace) -> list[Row]:
    """the peak of resident memory for every type while element sizes shift under eviction"""
    if unknown := set(options.only) - set(TYPES):
        raise BenchError(f"unknown types: {', '.join(sorted(unknown))}")
    rows = [measure(build, options, name, layout) for name in options.only for layout in TYPES[name].layouts]
    setting = f"maxmemory {options.maxmemory}, shards: {shards_name(options.shards)}"
    return print_table(f"Peak resident MiB by the bytes per element being written ({setting})", rows)
