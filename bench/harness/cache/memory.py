"""Resident memory: under shifting value sizes, and per key."""

import time
from argparse import Namespace
from contextlib import closing

from ..programs import BenchError, Program
from ..servers import encode
from ..tables import Row, print_table
from .churn import churn
from .common import MIB, NUMBER, in_writes, node, numbered, shards_name, verdict

SAMPLE_SECONDS = 0.01
STRING_DATA_BYTES = 20 + 64
STRING_GOAL_BYTES = 22
HASH_GOAL_BYTES = 135


def resident(build: Program, options: Namespace) -> list[Row]:
    """the peak of resident memory while value sizes shift under eviction"""
    limits = "--maxmemory", options.maxmemory, "--maxmemory-policy", options.policy
    samples: dict[int, list[int]] = {}
    with node(build, options.shards, *limits) as server:
        end, next_sample = time.monotonic() + options.seconds, 0.0
        with closing(churn(server.connection, server.port, options.readers)) as load:
            for value_bytes in load:
                if (now := time.monotonic()) >= next_sample:
                    next_sample = now + SAMPLE_SECONDS
                    samples.setdefault(value_bytes, []).append(server.status_bytes("VmRSS"))
                if now >= end:
                    break
        info, peak = server.connection.info(), server.status_bytes("VmHWM")
    if info["evicted_keys"] == "0":
        raise BenchError("nothing was evicted: raise --seconds")
    print_table(
        "Resident MiB by the size of the values being written",
        [
            {"value bytes": str(size), "mean": f"{sum(rss) / len(rss) / MIB:.0f}", "highest": f"{max(rss) / MIB:.0f}"}
            for size, rss in samples.items()
        ],
    )
    goal = int(info["maxmemory"]) * 1.25 + 24 * MIB
    row = {
        "shards": shards_name(options.shards),
        "commands/s": f"{int(info['total_commands_processed']) / options.seconds:.0f}",
        "evicted keys": info["evicted_keys"],
        "refused commands": info["total_error_replies"],
        "highest sample, MiB": f"{max(map(max, samples.values())) / MIB:.0f}",
        "VmHWM, MiB": f"{peak / MIB:.0f}",
        "at most": f"{goal / MIB:.0f}",
        "goal": verdict(peak <= goal),
    }
    return print_table(f"{options.seconds:g} s with maxmemory {options.maxmemory} and {options.policy}", [row])


def small_hash(number: int) -> bytes:
    """A hash of five fields whose key and contents take 110 bytes with their lengths and the entry's header."""
    pairs = (part for field in range(5) for part in (f"field{field}", f"val:{number:06}"))
    return encode("HSET", f"key:{number:07}", *pairs)


def overhead(build: Program, options: Namespace) -> list[Row]:
    """resident bytes per string key and per small hash"""
    string = numbered("SET", f"key:0000{NUMBER}", "v" * 64)
    kinds = (
        ("string, beyond the data", string.__mod__, STRING_DATA_BYTES, STRING_GOAL_BYTES),
        ("small hash, in all", small_hash, 0, HASH_GOAL_BYTES),
    )
    rows = []
    for name, command, data_bytes, goal in kinds:
        for shards in options.shards:
            with node(build, shards) as server:
                link = server.connection
                before = int(link.info("memory")["used_memory"]), server.status_bytes("VmRSS")
                for requests in in_writes(map(command, range(options.keys))):
                    link.send_unanswered([requests])
                at_once = (server.status_bytes("VmRSS") - before[1]) / options.keys - data_bytes
                if link.ask("DBSIZE") != [str(options.keys)]:
                    raise BenchError("the node has not stored all keys")
                time.sleep(options.settle)
                after = int(link.info("memory")["used_memory"]), server.status_bytes("VmRSS")
            used, rss = ((now - then) / options.keys - data_bytes for now, then in zip(after, before, strict=True))
            rows.append(
                {
                    "key": name,
                    "shards": shards_name(shards),
                    "used_memory": f"{used:.1f}",
                    "resident at once": f"{at_once:.1f}",
                    f"after {options.settle:g} s": f"{rss:.1f}",
                    "at most": str(goal),
                    "goal": verdict(rss <= goal),
                }
            )
    return print_table(f"Bytes per key, of {options.keys} keys", rows)
