"""Miss ratios on traces, and the node's estimates beside real replays at other sizes."""

import lzma
from argparse import Namespace
from dataclasses import dataclass
from pathlib import Path

from ..programs import BenchError, Program
from ..servers import Connection
from ..tables import Row, print_table
from .common import node, shards_name, verdict

VALUE_BYTES = 1000
# What a key with such a value takes, and room for the client's buffers.
KEY_BYTES = 1100
SLACK_BYTES = 100_000
KEYS_PER_REQUEST = 16
ESTIMATE_GOAL = 0.03
ESTIMATES = {"half": 0.5, "double": 2.0}


@dataclass(frozen=True)
class Replay:
    miss_ratio: float
    keys_held: int
    info: dict[str, str]


def read_trace(path: Path) -> list[bytes]:
    try:
        keys = (lzma.decompress(path.read_bytes()) if path.suffix == ".xz" else path.read_bytes()).split()
    except (OSError, lzma.LZMAError) as error:
        raise BenchError(f"{path}: {error}") from error
    if not keys:
        raise BenchError(f"{path} has no keys")
    return [b"$%d\r\nkey:%s\r\n" % (len(key) + 4, key) for key in keys]


def look_aside(link: Connection, keys: list[bytes]) -> int:
    """Reads the encoded keys, writes those that are missing, and returns how many those were."""
    link.socket.sendall(b"".join(b"*2\r\n$3\r\nGET\r\n" + key for key in keys))
    missing: dict[bytes, None] = {}
    for key in keys:
        if link.replies.readline() == b"$-1\r\n":
            missing[key] = None
        else:
            link.replies.readline()
    value = b"$%d\r\n%s\r\n" % (VALUE_BYTES, b"v" * VALUE_BYTES)
    link.socket.sendall(b"".join(b"*3\r\n$3\r\nSET\r\n" + key + value for key in missing))
    for _ in missing:
        link.read_reply()
    return len(missing)


def replay(build: Program, shards: int, policy: str, trace: list[bytes], maxmemory: int = 0) -> Replay:
    """Replays a trace. Without `maxmemory`, the node gets room for a tenth of the trace's keys."""
    with node(build, shards, "--maxmemory-policy", policy) as server:
        link = server.connection
        empty = int(link.info("memory")["used_memory"])
        link.ask("CONFIG", "SET", "maxmemory", maxmemory or empty + len(set(trace)) // 10 * KEY_BYTES + SLACK_BYTES)
        starts = range(0, len(trace), KEYS_PER_REQUEST)
        misses = sum(look_aside(link, trace[start : start + KEYS_PER_REQUEST]) for start in starts)
        return Replay(misses / len(trace), int(link.ask("DBSIZE")[0]), link.info())


def measure(build: Program, shards: int, policy: str, trace: list[bytes], with_estimates: bool) -> dict[str, str]:
    own = replay(build, shards, policy, trace)
    row = {"policy": policy, "shards": shards_name(shards), "keys held": str(own.keys_held)}
    row["miss ratio"] = f"{own.miss_ratio:.4f}"
    if with_estimates:
        errors = []
        for name, factor in ESTIMATES.items():
            real = replay(build, shards, policy, trace, int(int(own.info["maxmemory"]) * factor)).miss_ratio
            estimate = own.info.get(f"estimated_miss_ratio_{name}_maxmemory", "none")
            row |= {f"at {name}": f"{real:.4f}", f"estimate at {name}": estimate}
            errors.append(1 if estimate == "none" else abs(float(estimate) - real))
        row["goal"] = verdict(max(errors) <= ESTIMATE_GOAL)
    return row


def hits(build: Program, options: Namespace) -> list[Row]:
    """miss ratios on traces, and the estimates for half and twice the memory"""
    results = []
    for path in options.traces:
        trace = read_trace(path)
        setups = [(shards, policy) for policy in options.policies for shards in options.shards]
        rows = [measure(build, shards, policy, trace, not options.no_estimates) for shards, policy in setups]
        results += print_table(f"{path.name}: {len(trace)} requests for {len(set(trace))} keys", rows)
    return results
