"""Finds the programs that a benchmark needs, divides the CPUs among them, and runs them."""

import ctypes
import os
import re
import shlex
import shutil
import signal
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from enum import Enum
from itertools import takewhile
from pathlib import Path

PR_SET_PDEATHSIG = 1
LIBC = ctypes.CDLL(None)


class BenchError(Exception):
    """A failure after which the figures would be wrong."""


class Kind(Enum):
    BASALT = "Basalt"
    REDIS = "Redis"
    VALKEY = "Valkey"
    POGOCACHE = "pogocache"


@dataclass(frozen=True)
class Program:
    """A server's binary, with the variables and options that it always gets."""

    name: str
    kind: Kind
    path: str
    variables: tuple[str, ...] = ()
    options: tuple[str, ...] = ()

    def describe(self) -> str:
        text = subprocess.run([self.path, "--version"], capture_output=True, text=True, check=False).stdout
        version = re.search(r"\d+\.\d+\.\d+", text)
        command = shlex.join([*self.variables, self.path, *self.options])
        return f"{self.name} {version[0] if version else 'of unknown version'}: `{command}`"


def parse_build(name: str, text: str) -> Program:
    """Parses `[VARIABLE=VALUE...] BINARY [OPTION...]`."""
    words = shlex.split(text)
    variables = tuple(takewhile(lambda word: re.match(r"\w+=", word), words))
    rest = words[len(variables) :]
    if not rest or not shutil.which(rest[0]):
        raise BenchError(f"'{text}' names no executable file")
    return Program(name, Kind.BASALT, rest[0], variables, tuple(rest[1:]))


def find(variable: str, file: str, beside: str | None = None) -> str | None:
    """Returns the program named by the variable, else `file` in the folder of `beside`, else `file` on the path."""
    if named := os.environ.get(variable):
        if not shutil.which(named):
            raise BenchError(f"{variable} names no executable file: {named}")
        return named
    return (beside and shutil.which(file, path=Path(beside).parent)) or shutil.which(file)


def find_peers() -> list[Program]:
    peers = []
    for kind, variable, file in (
        (Kind.REDIS, "REDIS_SERVER", "redis-server"),
        (Kind.VALKEY, "VALKEY_SERVER", "valkey-server"),
        (Kind.POGOCACHE, "POGOCACHE", "pogocache"),
    ):
        if path := find(variable, file):
            peers.append(Program(kind.value, kind, path))
        else:
            print(f"- Not measured: {kind.value} ({file} is not on the path and {variable} is not set)")
    return peers


@dataclass(frozen=True)
class Placement:
    """The CPUs of the servers and those of the load: either the same or disjoint."""

    servers: Sequence[int]
    load: Sequence[int]

    @property
    def is_shared(self) -> bool:
        return self.servers == self.load


def divide_cpus(load_cpus: int) -> Placement:
    """Reserves `load_cpus` CPUs for the load, or shares all if that is 0. Hyperthreads of one core stay together."""

    def position(cpu: int) -> list[int]:
        topology = Path(f"/sys/devices/system/cpu/cpu{cpu}/topology")
        files = topology / "physical_package_id", topology / "core_id"
        return [int(file.read_text()) for file in files if file.exists()] + [cpu]

    cpus = sorted(os.sched_getaffinity(0), key=position)
    if not 0 <= load_cpus < len(cpus):
        raise BenchError(f"--load-cpus must be between 0 and {len(cpus) - 1}")
    return Placement(cpus[:-load_cpus], cpus[-load_cpus:]) if load_cpus else Placement(cpus, cpus)


@contextmanager
def running(
    command: Sequence[str],
    cpus: Sequence[int],
    *,
    stdin: int = subprocess.DEVNULL,
    stdout: int = subprocess.DEVNULL,
    stderr: int = subprocess.DEVNULL,
) -> Iterator[subprocess.Popen[bytes]]:
    """Runs a process on `cpus` until the block ends. The kernel kills the process if this script is killed."""

    def prepare() -> None:
        os.sched_setaffinity(0, cpus)
        LIBC.prctl(PR_SET_PDEATHSIG, signal.SIGKILL)

    # This script has no threads, so it is safe to run Python between fork and exec.
    process = subprocess.Popen(command, stdin=stdin, stdout=stdout, stderr=stderr, preexec_fn=prepare)  # noqa: PLW1509
    try:
        yield process
    finally:
        process.kill()
        process.wait()
