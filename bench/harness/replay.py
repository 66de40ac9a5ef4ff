"""Pipelined loads that are encoded in advance."""

import random
from collections.abc import Callable, Iterator
from dataclasses import dataclass

from .programs import BenchError
from .servers import KEYS_PER_WRITE, VALUE, Server, encode

LIMITER = "redis.call('incr',KEYS[1]) redis.call('expire',KEYS[1],600) return 1"
# For each prefix, the number of string keys per key with that prefix.
STRINGS_PER_KEY = {"k": 1, "r": 10, "h": 100, "z": 500}
END = b"+PONG\r\n"


def key_name(prefix: str, number: int) -> str:
    return f"{prefix}:{number:012}"


@dataclass(frozen=True)
class Load:
    name: str
    depth: int
    # Encodes a request, given a function that picks a key with a prefix.
    request: Callable[[Callable[[str], str]], bytes]

    @property
    def title(self) -> str:
        return f"{self.name}, pipeline {self.depth}"

    def pipelines(self, count: int, strings: int) -> list[bytes]:
        generator = random.Random(1)

        def key(prefix: str) -> str:
            return key_name(prefix, generator.randrange(strings // STRINGS_PER_KEY[prefix]))

        return [b"".join(self.request(key) for _ in range(self.depth)) for _ in range(count)]


def block(key: Callable[[str], str]) -> bytes:
    commands = ["MULTI"], ["SET", key("k"), VALUE], ["SET", key("k"), VALUE], ["GET", key("k")], ["EXEC"]
    return b"".join(encode(*command) for command in commands)


SET = Load("SET", 64, lambda key: encode("SET", key("k"), VALUE))
LOADS = (
    Load("GET", 64, lambda key: encode("GET", key("k"))),
    SET,
    Load("GET", 16, lambda key: encode("GET", key("k"))),
    Load("MGET of 100 keys", 1, lambda key: encode("MGET", *(key("k") for _ in range(100)))),
    Load("HGETALL of 20 fields", 16, lambda key: encode("HGETALL", key("h"))),
    Load("ZRANGE of 100 members", 8, lambda key: encode("ZRANGE", key("z"), 0, 99, "WITHSCORES")),
    Load("EVAL with one key", 16, lambda key: encode("EVAL", LIMITER, 1, key("r"))),
    Load("EVAL with two keys", 16, lambda key: encode("EVAL", LIMITER, 2, key("r"), key("r"))),
    Load("MULTI with 3 commands", 8, block),
)


def data_set(strings: int) -> Iterator[bytes]:
    """Yields the commands that create the keys of all loads, in groups."""
    fields = [f"field{number:05}" for number in range(40)]
    members = [word for number in range(200) for word in (f"{number}.5", f"m{number}")]
    for prefix, command, rest in ("k", "SET", [VALUE]), ("h", "HSET", fields), ("z", "ZADD", members):
        template = encode(command, key_name(prefix, 0), *rest).replace(b":%012d" % 0, b":%012d")
        numbers = range(strings // STRINGS_PER_KEY[prefix])
        for first in numbers[::KEYS_PER_WRITE]:
            yield b"".join(template % number for number in numbers[first : first + KEYS_PER_WRITE])


def reply_bytes(server: Server, pipeline: bytes) -> int:
    server.connection.socket.sendall(pipeline + encode("PING"))
    total = 0
    while (line := server.connection.replies.readline()) != END:
        if not line or line.startswith((b"-", b"$-1")):
            raise BenchError(f"{server.setup.name} answers {line!r}")
        total += len(line)
    return total
