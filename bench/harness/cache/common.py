"""What the scenarios share: starting a node, numbered commands, and verdicts on goals."""

from collections.abc import Iterable, Iterator
from contextlib import AbstractContextManager
from itertools import islice

from ..programs import CPUS, Program
from ..servers import Server, Setup, encode, start_empty

MIB = 1 << 20
# The placeholder for a key's number in `numbered`. Its length is the number of digits.
NUMBER = "N" * 12
BYTES_PER_WRITE = 256 << 10


def node(build: Program, shards: int, *options: object) -> AbstractContextManager[Server]:
    """Runs an empty node. 0 shards means the default settings."""
    return start_empty(Setup(build, shards), CPUS, *map(str, options))


def numbered(*words: object) -> bytes:
    """Encodes a command as a template for the `%` operator, with one argument for each NUMBER."""
    return encode(*words).replace(b"%", b"%%").replace(NUMBER.encode(), b"%%0%dd" % len(NUMBER))


def in_writes(commands: Iterable[bytes]) -> Iterator[bytes]:
    """Joins commands of similar length into writes of about BYTES_PER_WRITE."""
    rest = iter(commands)
    for first in rest:
        yield first + b"".join(islice(rest, BYTES_PER_WRITE // len(first)))


def shards_name(shards: int) -> str:
    return str(shards or "default")


def verdict(is_met: bool) -> str:
    return "met" if is_met else "MISSED"
