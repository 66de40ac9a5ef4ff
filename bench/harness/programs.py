"""Finds the programs that a benchmark needs, divides the CPUs among them, and runs them."""

import ctypes
import multiprocessing
import os
import re
import resource
import shlex
import shutil
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from enum import Enum
from itertools import takewhile
from multiprocessing.process import BaseProcess
from pathlib import Path

PR_SET_PDEATHSIG = 1
CLONE_NEWUSER = 0x10000000
CLONE_NEWNET = 0x40000000
STOP_SIGNALS = signal.SIGINT, signal.SIGTERM
LIBC = ctypes.CDLL(None, use_errno=True)
CPUS = sorted(os.sched_getaffinity(0))


class BenchError(Exception):
    """A failure after which the figures would be wrong."""


class MissingError(BenchError):
    """This machine lacks something that a measurement needs."""


class ReplyError(Exception):
    """An error reply, a null reply or a closed connection."""


class Kind(Enum):
    BASALT = "Basalt"
    REDIS = "Redis"
    VALKEY = "Valkey"
    POGOCACHE = "pogocache"
    MEMCACHED = "memcached"


@dataclass(frozen=True)
class Program:
    """A server's binary, with the variables and options that it always gets."""

    name: str
    kind: Kind
    path: str
    variables: tuple[str, ...] = ()
    options: tuple[str, ...] = ()

    def version(self) -> str:
        text = subprocess.run([self.path, "--version"], capture_output=True, text=True, check=False).stdout
        version = re.search(r"\d+\.\d+\.\d+", text)
        return f"{self.name} {version[0] if version else 'of unknown version'}"

    def describe(self) -> str:
        return f"{self.version()}: `{shlex.join([*self.variables, self.path, *self.options])}`"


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


# The variable that names each peer, and its file.
PEERS = {
    Kind.REDIS: ("REDIS_SERVER", "redis-server"),
    Kind.VALKEY: ("VALKEY_SERVER", "valkey-server"),
    Kind.POGOCACHE: ("POGOCACHE", "pogocache"),
}


def require_peer(kind: Kind) -> Program:
    variable, file = PEERS[kind]
    if not (path := find(variable, file)):
        raise MissingError(f"{file} is not on the path and {variable} is not set")
    return Program(kind.value, kind, path)


def find_peers() -> list[Program]:
    peers = []
    for kind, (variable, file) in PEERS.items():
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


@contextmanager
def forked(work: Callable[[], None]) -> Iterator[BaseProcess]:
    """Runs a function in a child process, which is terminated when the block or this script ends."""

    def run() -> None:
        LIBC.prctl(PR_SET_PDEATHSIG, signal.SIGTERM)
        work()

    process = multiprocessing.get_context("fork").Process(target=run)
    process.start()
    try:
        yield process
    finally:
        process.terminate()
        process.join()


def isolate_network() -> None:
    """Moves this process to a new network namespace, which has only a loopback device and no packet filter."""
    user, group = os.geteuid(), os.getegid()
    if not shutil.which("ip"):
        raise MissingError("ip is not on the path")
    if LIBC.unshare(CLONE_NEWNET | (CLONE_NEWUSER if user else 0)):
        raise BenchError(f"a network namespace needs root or user namespaces: {os.strerror(ctypes.get_errno())}")
    if user:
        for file, text in ("setgroups", "deny"), ("uid_map", f"0 {user} 1"), ("gid_map", f"0 {group} 1"):
            Path("/proc/self", file).write_text(text)
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)


def unwind(received: int, _frame: object) -> None:
    # A forked child gets a second signal from its parent, which must not interrupt its clean-up.
    for number in STOP_SIGNALS:
        signal.signal(number, signal.SIG_IGN)
    sys.exit(128 + received)


def run_script(main: Callable[[], None]) -> None:
    """Runs `main`, and turns a failure into a message. A signal unwinds, so that files and containers are removed."""
    for number in STOP_SIGNALS:
        signal.signal(number, unwind)
    _, max_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max_files, max_files))
    try:
        main()
    except TimeoutError as error:
        sys.exit(f"error: timed out waiting until: {error}")
    except (BenchError, ReplyError, ConnectionError) as error:
        sys.exit(f"error: {error}")
