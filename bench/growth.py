#!/usr/bin/env python3
"""Measures how the cost of a small change grows with the size of what it changes, on four shards and beside Redis.

Each case of harness/growth_cases.py runs at a size n and at 100 n: alone, in a MULTI block, in a script, and in a block
and a script that also have keys on other shards. Its cost is the server's CPU time. Long commands and blocks count
per argument or command.

It prints the cases whose cost grows more than threefold, and fails unless Redis's cost does so too or README.md lists
the case. Where Redis lacks a command, its cost counts as level. REDIS_SERVER names Redis 8.8.
"""

import argparse
import gc
import re
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass, replace
from itertools import count
from statistics import median

from harness.growth_cases import KNOWN_GROWTH, SUBJECTS, WHOLE_VALUE_WRITES, Subject
from harness.programs import BenchError, Kind, divide_cpus, parse_build, require_peer, run_script
from harness.servers import Connection, Server, Setup, encode, start_empty, until
from harness.tables import Row, print_table

FACTOR = 100
MAX_GROWTH = 3
# A cost is the median of several rounds. A case that seems to grow gets more of them.
ROUNDS, MAX_ROUNDS = 3, 7
# A round repeats its case for about this long.
ROUND_SECONDS = 0.01
MAX_REPETITIONS = 50
# Above every size, for the mark `#`.
FIRST_SERIAL = 10**7
# A prime, which spreads the mark `@` over a value.
STRIDE = 7919
LAST_REPLY = b"end of the round"
# Runs the commands in ARGV, each of which follows its number of words.
SCRIPT = "local i = 1 while ARGV[i] do local last = i + ARGV[i] redis.call(unpack(ARGV, i + 1, last)) i = last + 1 end"
# One key of each shard.
SPREAD_KEYS = ["{b}", "{c}", "{d}", "{a}"]
OWN_TAG = SPREAD_KEYS[0]

Commands = list[list[str]]


def in_script(commands: Commands, keys: list[str]) -> Commands:
    return [["eval", SCRIPT, str(len(keys)), *keys, *(word for each in commands for word in (str(len(each)), *each))]]


# Each way wraps the commands of a case.
WAYS: dict[str, Callable[[Commands], Commands]] = {
    "alone": lambda commands: commands,
    "block": lambda commands: [["multi"], *commands, ["exec"]],
    "script": lambda commands: in_script(commands, []),
    "block across": lambda commands: [["multi"], ["exists", *SPREAD_KEYS], *commands, ["exec"]],
    "script across": lambda commands: in_script(commands, SPREAD_KEYS),
}


def encode_all(commands: Commands) -> bytes:
    """Encodes ASCII words, several times as fast as `encode`."""
    parts = []
    for command in commands:
        parts.append(f"*{len(command)}\r\n")
        parts += [f"${len(word)}\r\n{word}\r\n" for word in command]
    return "".join(parts).encode()


class Node:
    """A server that holds a subject at one size."""

    def __init__(self, server: Server, size: int) -> None:
        self.server, self.size = server, size
        self.serials = count(FIRST_SERIAL)
        # Both sizes need their client on the same shard.
        until("a connection arrives on the first shard", self.reconnects_to_own_keys)

    def reconnects_to_own_keys(self) -> bool:
        self.server.reconnect()
        before = self.server.counters()
        self.server.connection.ask("STRLEN", OWN_TAG)
        return not (self.server.counters() - before)["shard_remote_commands_sent"]

    def expand(self, text: str) -> Commands:
        """Replaces the marks of a case."""
        serial, numbers = next(self.serials), range(1, self.size + 1)
        text = re.sub(r"K(?!EYS)", OWN_TAG, text).replace("#", str(serial))
        text = text.replace("%+1", str(self.size + 1)).replace("%", str(self.size))
        text = re.sub(r"\[\[(.*?)]]", lambda part: "".join(part[1].replace("@", str(n)) for n in numbers), text)
        text = text.replace("@", str(1 + serial * STRIDE % (self.size - 1)))
        return [command.split() for command in text.split(";") if command]

    def cpu_seconds(self) -> float:
        self.server.await_idle()
        # The ID that clock_getcpuclockid returns.
        return time.clock_gettime(~self.server.pid << 3 | 2)

    def cost(self, case: str, way: str, repetitions: int) -> float:
        """Returns the CPU seconds per repetition of a case."""
        requests = b"".join(encode_all(WAYS[way](self.expand(case))) for _ in range(repetitions))
        link, replies = self.server.connection.socket, bytearray(b"\n")
        before = self.cpu_seconds()
        link.sendall(requests + encode("ECHO", LAST_REPLY))
        while not replies.endswith(LAST_REPLY + b"\r\n"):
            if not (received := link.recv(1 << 16)):
                raise ConnectionError(f"{self.server.setup.name} has closed the connection in '{case}'")
            replies += received
        if error := re.search(rb"\n-([A-Z].*)\r", replies):
            raise BenchError(f"{self.server.setup.name} answers '{case}' ({way}) with {error[1].decode()}")
        return (self.cpu_seconds() - before) / repetitions


@contextmanager
def filled(setup: Setup, subject: Subject, size: int) -> Iterator[Node]:
    with ExitStack() as stack:
        server = stack.enter_context(start_empty(setup, divide_cpus(0).servers))
        node = Node(server, size)
        server.connection.send_unanswered([encode_all(node.expand(subject.fill))])
        server.check_no_errors(subject.fill)
        if subject.others:
            for _ in range(1 if "[[" in subject.others else size):
                other = stack.enter_context(closing(Connection(server.port)))
                other.socket.sendall(encode_all(node.expand(subject.others)) * subject.turns)
        yield node


@dataclass(frozen=True)
class Costs:
    """CPU seconds at the sizes n and 100 n."""

    small: float
    large: float

    @property
    def grows(self) -> bool:
        return self.large > MAX_GROWTH * self.small

    def cells(self, name: str) -> Row:
        return {
            f"{name} µs": f"{self.small * 1e6:.1f} to {self.large * 1e6:.1f}",
            f"{name} ratio": f"{self.large / self.small:.1f}",
        }


def measure(nodes: list[Node], case: str, way: str) -> Costs:
    # This round also warms up. The kernel may account no time at all for it.
    slowest = max(ROUND_SECONDS / MAX_REPETITIONS, *(node.cost(case, way, 1) for node in nodes))
    repetitions = max(1, round(ROUND_SECONDS / slowest))
    rounds = []
    while True:
        rounds.append([node.cost(case, way, repetitions) / (node.size if "[[" in case else 1) for node in nodes])
        costs = Costs(*map(median, zip(*rounds, strict=True)))
        if len(rounds) >= (MAX_ROUNDS if costs.grows and repetitions > 1 else ROUNDS):
            return costs


def survey(basalt: Setup, redis: Setup, subject: Subject, cases: list[tuple[str, str]], shows_all: bool) -> list[Row]:
    """Returns the rows to show. Redis runs only their cases."""

    def verdict(case: str, way: str) -> str:
        return "known" if re.match(KNOWN_GROWTH, f"{subject.name}: {case} ({way})") else "grows"

    sizes = subject.size, subject.size * FACTOR
    with ExitStack() as stack:
        nodes = [stack.enter_context(filled(basalt, subject, size)) for size in sizes]
        ours = {case: measure(nodes, *case) for case in cases}
    rows = {
        (case, way): {
            "case": case,
            "way": way,
            "verdict": verdict(case, way) if costs.grows else "",
            **costs.cells("Basalt"),
        }
        for (case, way), costs in ours.items()
        if costs.grows or shows_all
    }
    # Redis may lack a command of the subject, or of one case.
    with ExitStack() as stack, suppress(BenchError):
        nodes = [stack.enter_context(filled(redis, subject, size)) for size in sizes if rows]
        for case, row in rows.items():
            with suppress(BenchError):
                theirs = measure(nodes, *case)
                row |= theirs.cells("Redis")
                if theirs.grows and ours[case].grows:
                    row["verdict"] = "both grow"
    return list(rows.values())


def check_coverage(basalt: Setup) -> None:
    """Fails if a command that writes keys has no case."""
    with start_empty(basalt, divide_cpus(0).servers) as server:
        writes = set(server.connection.ask("ACL", "CAT", "write")) - set(
            server.connection.ask("ACL", "CAT", "scripting")
        )
    text = " ".join([WHOLE_VALUE_WRITES, *(f"{subject.fill} {subject.text}" for subject in SUBJECTS)])
    words = set(re.findall(r"[a-z.-]+", text))
    if missing := sorted(name for name in writes if not words.issuperset(name.split("|"))):
        raise BenchError(f"these write commands have no case: {', '.join(missing)}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", help="Basalt's binary, optionally with options")
    parser.add_argument("subjects", nargs="*", help=f"by default all: {', '.join(each.name for each in SUBJECTS)}")
    parser.add_argument("--only", default="", metavar="REGEX", help="runs only the cases that match")
    parser.add_argument("--way", action="append", choices=WAYS, help="runs the cases only in this way")
    parser.add_argument("--scale", type=float, default=1, help="multiplies all sizes")
    parser.add_argument("--all", action="store_true", help="also prints the cases whose cost is level")
    options = parser.parse_args()
    if unknown := set(options.subjects) - {subject.name for subject in SUBJECTS}:
        parser.error(f"no such subject: {', '.join(sorted(unknown))}")
    basalt = Setup(parse_build("Basalt", options.binary), len(SPREAD_KEYS)).with_options("--shards-balance", "no")
    redis = Setup(require_peer(Kind.REDIS))
    check_coverage(basalt)
    # The collector would walk the long lists of commands again and again.
    gc.disable()

    measured, verdicts = 0, Counter[str]()
    for subject in (replace(each, size=max(2, round(each.size * options.scale))) for each in SUBJECTS):
        ways = [way for way in options.way or WAYS if subject.nests or way == "alone"]
        cases = [(case, way) for case in subject.cases if re.search(options.only, case) for way in ways]
        if cases and (not options.subjects or subject.name in options.subjects):
            rows = survey(basalt, redis, subject, cases, options.all)
            print_table(f"{subject.size} and {subject.size * FACTOR} {subject.name}", rows)
            measured += len(cases)
            verdicts.update(row["verdict"] for row in rows)
    print(f"Of {measured} costs, these grow more than threefold where that of {redis.program.version()} does not:")
    print(f"{verdicts['known']} known and {verdicts['grows']} others.")
    raise SystemExit(verdicts["grows"] > 0)


if __name__ == "__main__":
    run_script(main)
