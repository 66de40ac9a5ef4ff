"""Reads one file of redis/redis-benchmarks-specification, and scales its load to fewer keys.

Only the options and directives that are listed here reach a program. None of them names a host, a socket or a file.
"""

import getopt
import importlib
import math
import re
import shlex
from collections import Counter
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, TypeVar

from ..programs import BenchError, MissingError

T = TypeVar("T")

# memtier's options in getopt's notation, where "=" marks those with a value.
KEPT_OPTIONS = [
    *("command=", "command-key-pattern=", "command-ratio=", "ratio=", "key-pattern=", "key-prefix="),
    *("data-size=", "data-size-range=", "data-size-pattern=", "random-data", "scan-incremental-iteration"),
]
REPLACED_OPTIONS = [
    *("clients=", "threads=", "pipeline=", "requests=", "test-time=", "run-count=", "key-minimum=", "key-maximum="),
    *("distinct-client-seed", "randomize", "hide-histogram", "print-percentiles="),
]
SHORT_OPTIONS = {"-c": "--clients", "-t": "--threads", "-n": "--requests", "-d": "--data-size", "-R": "--random-data"}
DIRECTIVES = re.compile(r"(hash|list|set|zset|stream)-[a-z-]+|latency-tracking|maxmemory-policy")
# Every server already runs with this directive.
NO_SNAPSHOTS = ("save", '""'), ("save", "")
SINGLE_NODE = re.compile(r"oss-standalone(-\d+-io-threads)?")
SCRIPT_COMMANDS = {"eval", "eval_ro", "evalsha", "evalsha_ro", "fcall", "fcall_ro"}
# memtier takes longer to set up hundreds of connections than a turn lasts.
MAX_CONNECTIONS = 50
# Large values get fewer keys, so that all preloads take about the same time.
PRELOAD_BYTES_PER_KEY = 400
# Limits a preload that appends to the same keys again and again.
PRELOAD_REQUESTS_PER_KEY = 3
PRELOAD_PIPELINE = 100


@dataclass(frozen=True)
class Client:
    """One run of memtier_benchmark."""

    # The options that are passed on unchanged.
    options: tuple[str, ...]
    # Each command, and how often a connection sends it before the next.
    commands: tuple[tuple[str, int], ...]
    connections: int
    pipeline: int
    keys: range
    value_bytes: int
    # The requests of all connections, or None if the run has a duration.
    requests: int | None

    @property
    def cycle(self) -> int:
        """The number of requests after which a connection repeats its commands."""
        return sum(times for _, times in self.commands)

    def request_bytes(self) -> float:
        sizes = (times * (len(text) + text.count("__data__") * self.value_bytes) for text, times in self.commands)
        return sum(sizes) / self.cycle

    def served(self, counted: Counter[str]) -> int:
        """Returns the number of this client's requests in a server's counters."""
        mix = [(text.split()[0].lower(), times) for text, times in self.commands]
        # A server also counts the commands that a script calls, so the other commands stand for the whole mix.
        mix = [(name, times) for name, times in mix if name in SCRIPT_COMMANDS or not self.script_may_call(name)]
        names = {f"cmdstat_{name}" for name, _ in mix}
        calls = sum(count for name, count in counted.items() if name.lower().partition("|")[0] in names)
        return calls * self.cycle // sum(times for _, times in mix)

    def script_may_call(self, name: str) -> bool:
        scripts = (text.lower() for text, _ in self.commands if text.split()[0].lower() in SCRIPT_COMMANDS)
        return any(name in text or text.startswith(("evalsha", "fcall")) for text in scripts)

    def arguments(self) -> list[str]:
        # In a long run the connections drift apart. In a short one with one seed, all would ask for the same key.
        shape = f"-t 1 -c {self.connections} --pipeline {self.pipeline} --distinct-client-seed"
        return [*self.options, *f"{shape} --key-minimum {self.keys[0]} --key-maximum {self.keys[-1]}".split()]


@dataclass(frozen=True)
class Specification:
    directives: dict[str, str]
    preload: Client | None
    # These run after the preload.
    init_commands: list[list[str]]
    client: Client

    def scaled(self, max_keys: int) -> "Specification":
        """Divides the preload and the key ranges by one number, which keeps the share of requests that miss."""
        preload, client = self.preload, replace(self.client, connections=min(self.client.connections, MAX_CONNECTIONS))
        if not preload:
            return replace(self, client=replace(client, requests=None))
        requests = preload.requests or len(preload.keys) * preload.cycle
        filled = min(requests, len(preload.keys))
        affordable = max(MAX_CONNECTIONS, int(max_keys * min(1, PRELOAD_BYTES_PER_KEY / preload.request_bytes())))
        divisor = max(1, filled / affordable)

        def fewer(keys: range) -> range:
            # A much smaller range does not address the preloaded data, but consumers, for example.
            return keys[: round(len(keys) / divisor)] if 2 * len(keys) >= filled else keys

        sent = min(round(requests / divisor), affordable * max(PRELOAD_REQUESTS_PER_KEY, len(preload.commands)))
        allowed = client.requests and math.ceil(client.requests * sent / requests)
        return replace(
            self,
            preload=replace(preload, connections=1, pipeline=PRELOAD_PIPELINE, keys=fewer(preload.keys), requests=sent),
            client=replace(client, keys=fewer(client.keys), requests=allowed),
        )


def read(path: Path) -> Specification:
    """Raises a `BenchError` with the reason if the file is malformed, or needs something that the harness lacks."""
    document = expect(read_yaml(path), dict, "the file")
    if not (clients := as_list(document.get("clientconfigs") or document.get("clientconfig"))):
        raise BenchError("has no clientconfig")
    if len(clients) > 1:
        raise BenchError("needs several generators at once")
    topologies = as_list(document.get("redis-topologies"))
    if topologies and not any(SINGLE_NODE.fullmatch(str(topology)) for topology in topologies):
        raise BenchError("needs a cluster or replicas")
    database = expect(document.get("dbconfig") or {}, dict, "dbconfig")
    if "dataset" in database:
        raise BenchError("needs a data set from the network")
    parameters = expect(database.get("configuration-parameters") or {}, dict, "configuration-parameters")
    directives = {str(name): str(value) for name, value in parameters.items() if (name, value) not in NO_SNAPSHOTS}
    for name in directives:
        if not DIRECTIVES.fullmatch(name):
            raise BenchError(f"needs the unsupported directive {name}")
    commands = [parse_command(command) for command in as_list(database.get("init_commands"))]
    commands += [["EVAL", expect(script, str, "init_lua"), "0"] for script in as_list(database.get("init_lua"))]
    preload = parse_client(database["preload_tool"], "preload_tool") if "preload_tool" in database else None
    return Specification(directives, preload, commands, parse_client(clients[0], "clientconfig"))


def read_yaml(path: Path) -> object:
    try:
        # No other benchmark needs a package beyond the standard library.
        yaml = importlib.import_module("yaml")
    except ImportError as error:
        raise MissingError("specifications need PyYAML: install python3-yaml, or run pip install pyyaml") from error
    try:
        # This loader builds only strings, lists and mappings, so `yes` stays a directive's value.
        return yaml.load(path.read_bytes(), yaml.BaseLoader)
    except OSError as error:
        raise BenchError(f"cannot be read: {error.strerror}") from error
    except yaml.MarkedYAMLError as error:
        raise BenchError(f"is not valid YAML: line {error.problem_mark.line + 1}: {error.problem}") from error
    except (yaml.YAMLError, RecursionError) as error:
        raise BenchError(f"is not valid YAML: {str(error).splitlines()[0]}") from error


def parse_command(command: object) -> list[str]:
    if isinstance(command, list):
        return [expect(word, str, "a word of init_commands") for word in command]
    text = expect(command, str, "an entry of init_commands")
    return split(text, "init_commands") if '"' in text else text.split()


def parse_client(section: object, where: str) -> Client:
    fields = expect(section, dict, where)
    if (tool := expect(fields.get("tool"), str, f"{where}.tool")) != "memtier_benchmark":
        raise BenchError(f"needs the unsupported generator {tool}")
    pairs = parse_options(expect(fields.get("arguments"), str, f"{where}.arguments"), where)
    last = dict(pairs)

    def number(option: str, default: int, minimum: int = 1) -> int:
        return parse_number(option, last.get(option, str(default)), minimum)

    if not (keys := range(max(1, number("--key-minimum", 1, 0)), number("--key-maximum", 10_000_000) + 1)):
        raise BenchError("--key-minimum exceeds --key-maximum")
    commands, connections = parse_mix(pairs), number("--clients", 50) * number("--threads", 4)
    if "--test-time" in last:
        requests = None
    elif last.get("--requests") == "allkeys":
        # One connection of memtier stops before the last key, and specifications allow for that.
        requests = max(1, len(keys) - 1) if connections == 1 else len(keys) * len(commands)
    else:
        requests = number("--requests", 10_000) * connections
    options = [word for name, value in pairs if f"{name[2:]}=" in KEPT_OPTIONS for word in (name, value)]
    options += [name for name in last if name[2:] in KEPT_OPTIONS]
    size = last.get("--data-size-range", last.get("--data-size", "32")).rpartition("-")[2]
    value_bytes = parse_number("--data-size", size)
    return Client(tuple(options), commands, connections, number("--pipeline", 1), keys, value_bytes, requests)


def parse_options(text: str, where: str) -> list[tuple[str, str]]:
    """Returns long names and values. The commands' ratios are in lowest terms, so that a short turn has the mix."""
    try:
        # memtier ignores words that are not options, and some specifications have them.
        pairs, _ = getopt.gnu_getopt(split(text, where), "c:t:n:d:R", KEPT_OPTIONS + REPLACED_OPTIONS)
    except getopt.GetoptError as error:
        raise BenchError(f"has unsupported arguments in {where}: {error}") from error
    divisor = math.gcd(*(times for _, times in parse_mix(pairs)))
    return [
        (SHORT_OPTIONS.get(name, name), str(int(value) // divisor) if name == "--command-ratio" else value)
        for name, value in pairs
    ]


def parse_mix(pairs: list[tuple[str, str]]) -> tuple[tuple[str, int], ...]:
    mix: list[tuple[str, int]] = []
    for name, value in pairs:
        if name == "--command":
            mix.append((value.strip(), 1))
        elif name == "--command-ratio":
            mix.append((mix.pop()[0] if mix else "", parse_number(name, value)))
    if not mix:
        sets, _, gets = dict(pairs).get("--ratio", "1:10").partition(":")
        builtin = ("SET __key__ __data__", sets), ("GET __key__", gets)
        mix = [(text, times) for text, share in builtin if (times := parse_number("--ratio", share, 0))]
    if not mix or not all(text for text, _ in mix):
        raise BenchError("has an empty command")
    return tuple(mix)


def parse_number(option: str, text: str, minimum: int = 1) -> int:
    if not re.fullmatch("[0-9]{1,18}", text) or int(text) < minimum:
        raise BenchError(f"{option} must be an integer of at least {minimum} and at most 18 digits, not '{text}'")
    return int(text)


def split(text: str, where: str) -> list[str]:
    if "\0" in text:
        raise BenchError(f"{where} contains a NUL character")
    try:
        return shlex.split(text)
    except ValueError as error:
        raise BenchError(f"{where}: {str(error).lower()}") from error


def expect(value: object, kind: type[T], where: str) -> T:
    if not isinstance(value, kind):
        raise BenchError(f"{where} must be a {'mapping' if kind is dict else 'string'}")
    return value


def as_list(value: object) -> list[Any]:
    if isinstance(value, list):
        return value
    return [value] if value else []
