"""Finds the commands that wait for another thread once per request, although they arrive in a pipeline.

One connection sends the requests, so the requests of other clients cannot share a message and hide the wait.

A batched pipeline needs about 0.1 messages between threads per request, and a command with more than 0.5 is listed as
having a "hidden round trip". Data commands without a sample, such as `FLUSHALL`, are listed as skipped.
"""

import hashlib
import re
import shlex
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from itertools import product

from ..comparisons import builds
from ..programs import BenchError, ReplyError
from ..servers import Server, encode, start_empty
from ..tables import Row, print_table
from ..turns import Options, Series, Turn
from .samples import LIBRARY, SAMPLES, SCRIPT

SHARD_COUNTS = 1, 4
PIPELINE = 100
REQUESTS = 500
# A batched pipeline needs about 8 messages on four shards, and a round trip per request needs about 150.
MAX_BATCHED_MESSAGES = 0.5
END = "end of the pipeline"
RECEIVE_BYTES = 1 << 16


@dataclass(frozen=True)
class Sample:
    text: str
    # Creates the key @a.
    fixture: str

    def fixtures(self) -> str:
        return " ; ".join(self.fixture.replace("@a", key) for key in ("@a", "@b") if key == "@a" or key in self.text)


def run(options: Options) -> None:
    samples = [Sample(text, fixture) for fixture, texts in SAMPLES.items() for text in re.split(r",\s+", texts.strip())]
    selected = [sample for sample in samples if not options.only or any(p.search(sample.text) for p in options.only)]
    if not selected:
        raise BenchError("--only matches no command")
    measured, skipped = [], []
    with ExitStack() as stack:
        setups = builds(options, *SHARD_COUNTS)
        servers = [stack.enter_context(start_empty(setup, options.placement.servers)) for setup in setups]
        for server in servers:
            server.connection.ask("SCRIPT", "LOAD", SCRIPT)
            server.connection.ask("FUNCTION", "LOAD", LIBRARY)
        for sample in selected:
            try:
                measured.append((sample, measure(servers, sample, options.rounds)))
            except BenchError as error:
                skipped.append({"command": sample.text, "reason": str(error)})
        if not options.only:
            skipped += [{"command": name, "reason": "has no sample"} for name in uncovered(servers[0], samples)]
    waiting: list[Row] = []
    batched: list[Row] = []
    for sample, results in sorted(measured, key=lambda pair: -max(series.median(Turn.cpu_us) for series in pair[1])):
        is_batched = all(series.median(messages) <= MAX_BATCHED_MESSAGES for series in results)
        (batched if is_batched else waiting).append(row(sample, results))
    print_table(f"With a hidden round trip: {len(waiting)}, dearest first", waiting)
    print_table(f"With at most {MAX_BATCHED_MESSAGES} messages per request: {len(batched)}", batched)
    print_table("Skipped", skipped)


def measure(servers: Sequence[Server], sample: Sample, rounds: int) -> list[Series]:
    fixtures, requests = pipelines(sample.fixtures()), pipelines(sample.text)
    results = [Series(server.setup, server.setup.threads, []) for server in servers]
    for _, (server, series) in product(range(rounds), zip(servers, results, strict=True)):
        server.connection.ask("FLUSHALL", "SYNC")
        for pipeline in fixtures:
            exchange(server, pipeline)
        counters = server.counters()
        began, before = server.await_idle(), server.usage()
        for pipeline in requests:
            exchange(server, pipeline)
        seconds, usage = server.await_idle() - began, server.usage().since(before)
        series.turns.append(Turn(REQUESTS, seconds, server.counters() - counters, usage, None, []))
    return results


def pipelines(text: str) -> list[bytes]:
    """Encodes REQUESTS requests, each with keys of its own."""
    commands = (shlex.split(re.sub(r"@(\w)", r"####\1####", command)) for command in text.split(" ; "))
    template = b"".join(encode(*map(unhex, words)) for words in commands)
    requests = [re.sub(rb"####\w####", partial(key_name, number), template) for number in range(REQUESTS)]
    return [b"".join(requests[first : first + PIPELINE]) for first in range(0, REQUESTS, PIPELINE)]


def key_name(number: int, placeholder: re.Match[bytes]) -> bytes:
    """Slots come from a linear checksum, so names such as a:1 and b:1 would share a shard for every number or none."""
    return hashlib.sha256(b"%d%b" % (number, placeholder[0])).hexdigest()[: len(placeholder[0])].encode()


def unhex(word: str) -> str | bytes:
    return bytes.fromhex(word[2:]) if word.startswith("0x") else word


def exchange(server: Server, pipeline: bytes) -> None:
    """Sends a pipeline and waits for its replies. It does not parse them, because shards may poll in the meantime."""
    server.connection.socket.sendall(pipeline + encode("ECHO", END))
    replies = bytearray()
    while not replies.endswith(f"{END}\r\n".encode()):
        if not (received := server.connection.socket.recv(RECEIVE_BYTES)):
            raise ReplyError(f"{server.setup.name} has closed the connection")
        replies += received
    if error := re.search(rb"\n-([A-Za-z][^\r]*)", b"\n" + replies):
        raise BenchError(f"{server.setup.name} answers {error[1].decode(errors='replace')}")


def uncovered(server: Server, samples: Sequence[Sample]) -> list[str]:
    """Returns the server's commands that read or write data and begin no sample."""
    ask = server.connection.ask
    names = {name.upper().replace("|", " ") for kind in ("read", "write") for name in ask("ACL", "CAT", kind)}
    return sorted(name for name in names if not any(f"{sample.text} ".startswith(f"{name} ") for sample in samples))


def messages(turn: Turn) -> float:
    return turn.counted["shard_messages_sent"] / turn.requests


def row(sample: Sample, results: Sequence[Series]) -> Row:
    cells = {"command": sample.text}
    for series in results:
        name = series.name.removeprefix("Basalt").lstrip(", ")
        cells[f"{name}: messages"] = f"{series.median(messages):.2f}"
        cells[f"{name}: CPU µs"] = f"{series.median(Turn.cpu_us):.2f}"
    return cells
