"""Starts and fills servers, and reads their counters from INFO and /proc."""

import ctypes
import os
import re
import socket
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass, replace
from functools import cache
from pathlib import Path

from .programs import LIBC, BenchError, Kind, Program, ReplyError, running

HOST = "127.0.0.1"
KEYS = 100_000
VALUE = "x" * 64
# redis-benchmark pads a key's number to 12 digits and memtier does not. With a leading 1, both name the same keys.
KEY_PREFIX = "key"
FIRST_KEY = 10**12
KEYS_PER_WRITE = 2000
REPLY_TIMEOUT_SECONDS = 30
# Far more than a server needs for the requests that are in flight when a generator stops.
MAX_IDLE_WAIT_SECONDS = 2
IDLE_POLL_SECONDS = 0.0005
# The name of the control executor's thread.
CONTROL = "basalt-repl"
PTRACE_DETACH, PTRACE_SEIZE, PTRACE_INTERRUPT = 17, 0x4206, 0x4207
WAIT_FOR_THREADS = 0x40000000


def until(what: str, holds: Callable[[], bool], patience: int = 1) -> None:
    """`patience` multiplies both the timeout and the pause between attempts."""
    deadline = time.monotonic() + REPLY_TIMEOUT_SECONDS * patience
    while time.monotonic() < deadline:
        with suppress(OSError, ReplyError):
            if holds():
                return
        time.sleep(0.002 * patience)
    raise TimeoutError(what)


class Connection:
    def __init__(self, port: int, host: str = HOST, timeout: float = REPLY_TIMEOUT_SECONDS) -> None:
        self.socket = socket.create_connection((host, port), timeout)
        self.replies = self.socket.makefile("rb")

    def close(self) -> None:
        self.replies.close()
        self.socket.close()

    def ask(self, *words: object) -> list[str]:
        """Sends one command, and returns the strings and numbers of its reply as a flat list."""
        self.socket.sendall(encode(*words))
        return self.read_reply()

    def info(self, *sections: str) -> dict[str, str]:
        return dict(line.split(":", 1) for line in self.ask("INFO", *sections)[0].splitlines() if ":" in line)

    def send_unanswered(self, writes: Iterable[bytes]) -> None:
        """Sends encoded commands with their replies turned off, and waits until they have run."""
        self.socket.sendall(encode("CLIENT", "REPLY", "OFF"))
        for requests in writes:
            self.socket.sendall(requests)
        self.ask("CLIENT", "REPLY", "ON")

    def read_reply(self) -> list[str]:
        line = self.replies.readline().decode().rstrip()
        if line[:1] in ("", "-") or line in ("$-1", "*-1"):
            raise ReplyError(line or "the connection was closed")
        if line[0] == "*":
            return [word for _ in range(int(line[1:])) for word in self.read_reply()]
        return [self.replies.read(int(line[1:]) + 2)[:-2].decode() if line[0] == "$" else line[1:]]


def encode(*words: object) -> bytes:
    encoded = (word if isinstance(word, bytes) else str(word).encode() for word in words)
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in encoded)


@cache
def preload_writes() -> list[bytes]:
    template = encode("SET", f"{KEY_PREFIX}{FIRST_KEY}", VALUE).replace(b"%d" % FIRST_KEY, b"%d")
    firsts = range(FIRST_KEY, FIRST_KEY + KEYS, KEYS_PER_WRITE)
    return [b"".join(template % key for key in range(first, first + KEYS_PER_WRITE)) for first in firsts]


@dataclass(frozen=True)
class Setup:
    """How a server is started."""

    program: Program
    # Basalt's active shards, the io-threads of Redis and Valkey, or pogocache's threads. 0 is the program's default.
    threads: int = 0
    has_replica: bool = False
    # None means that there is no append-only file.
    appendfsync: str | None = None
    host: str = HOST
    # A command that runs its arguments, for example in a cgroup.
    launcher: tuple[str, ...] = ()
    # Whether work piles up for the control executors of Basalt and its replica, as if they had many shards.
    saturates_control: bool = False

    @property
    def name(self) -> str:
        if not self.threads:
            return self.program.name
        unit = "shard" if self.program.kind is Kind.BASALT else "thread"
        return f"{self.program.name}, {self.threads} {unit}{'s' * (self.threads > 1)}"

    def with_options(self, *options: str) -> "Setup":
        return replace(self, program=replace(self.program, options=(*self.program.options, *options)))

    def command(self, port: int, folder: str) -> list[str]:
        program, threads = self.program, str(self.threads)
        if program.kind is Kind.POGOCACHE:
            options = ["-h", self.host, "-p", str(port), "--maxconns", "10000"]
            return [program.path, *options, *(["--threads", threads] if self.threads else [])]
        options = ["--bind", self.host, "--port", str(port), "--dir", folder, "--save", ""]
        if self.threads and program.kind is Kind.BASALT:
            options += ["--shards", threads, "--shards-active", threads]
        elif self.threads:
            options += ["--io-threads", threads]
        if self.has_replica:
            options += ["--repl-diskless-sync-delay", "0"]
        if self.appendfsync:
            options += ["--appendonly", "yes", "--appendfsync", self.appendfsync, "--auto-aof-rewrite-percentage", "0"]
        return [*self.launcher, "env", *program.variables, program.path, *options, *program.options]


@dataclass(frozen=True)
class Thread:
    name: str
    cpu_ns: int
    context_switches: int


@dataclass(frozen=True)
class Usage:
    """What the kernel has accounted to a process."""

    threads: dict[str, Thread]
    user_ticks: int
    system_ticks: int

    def since(self, before: "Usage") -> "Usage":
        threads = {}
        for tid, now in self.threads.items():
            then = before.threads.get(tid, Thread(now.name, 0, 0))
            threads[tid] = Thread(now.name, now.cpu_ns - then.cpu_ns, now.context_switches - then.context_switches)
        return Usage(threads, self.user_ticks - before.user_ticks, self.system_ticks - before.system_ticks)

    def cpu_ns(self, name_pattern: str = "") -> int:
        return sum(thread.cpu_ns for thread in self.threads.values() if re.match(name_pattern, thread.name))


def stat_fields(folder: Path) -> list[str]:
    """Returns the fields of a /proc stat file, starting with the state."""
    return (folder / "stat").read_text().rpartition(")")[2].split()


def ptrace(request: int, thread: int) -> None:
    if LIBC.ptrace(request, thread, None, None):
        raise BenchError(f"A thread of the server cannot be suspended: {os.strerror(ctypes.get_errno())}")


class Server:
    def __init__(self, setup: Setup, pid: int, port: int) -> None:
        self.setup, self.pid, self.port = setup, pid, port
        self.proc = Path(f"/proc/{pid}")
        self.connection = Connection(port, setup.host)
        self.replica: Server | None = None

    def reconnect(self) -> None:
        self.connection.close()
        self.connection = Connection(self.port, self.setup.host)

    def counters(self) -> Counter[str]:
        """Returns INFO's integers, each command's calls as `cmdstat_NAME`, and sums over shards as `shard_FIELD`."""
        if self.setup.program.kind is Kind.POGOCACHE:
            words = self.connection.ask("STATS")
            stats = Counter({key: int(value) for key, value in zip(words[::2], words[1::2]) if value.isdigit()})
            return Counter(
                connected_clients=stats["curr_connections"],
                keyspace_hits=stats["get_hits"],
                keyspace_misses=stats["get_misses"],
                cmdstat_set=stats["cmd_set"],
            )
        counters: Counter[str] = Counter()
        text = self.connection.ask("INFO", "clients", "stats", "commandstats", "replication", "shards")[0]
        for name, _, value in (line.partition(":") for line in text.splitlines()):
            if value.isdigit():
                counters[name] = int(value)
            elif name.startswith("cmdstat_"):
                counters[name] = int(value.removeprefix("calls=").partition(",")[0])
            elif re.fullmatch(r"shard\d+", name):
                counters.update({f"shard_{key}": int(count) for key, count in re.findall(r"(\w+)=(\d+)", value)})
        return counters

    def check_no_errors(self, requests: str, generator_log: str = "") -> None:
        """Fails if the server has sent an error reply. INFO has only the error's code, but memtier logs its text."""
        if self.counters()["total_error_replies"]:
            logged = re.search(r"error response: -(.{1,60})", generator_log)
            codes = ", ".join(name.removeprefix("errorstat_") for name in self.connection.info("errorstats"))
            raise BenchError(f"{self.setup.name} answers {requests} with errors: {logged[1] if logged else codes}")

    def usage(self) -> Usage:
        threads = {}
        for task in (self.proc / "task").iterdir():
            # A thread may end while the list is read.
            with suppress(FileNotFoundError, ProcessLookupError):
                cpu_ns, _, switches = map(int, (task / "schedstat").read_text().split())
                threads[task.name] = Thread((task / "comm").read_text().strip(), cpu_ns, switches)
        user, system = stat_fields(self.proc)[11:13]
        return Usage(threads, int(user), int(system))

    def control_thread(self) -> int:
        return min(int(tid) for tid, thread in self.usage().threads.items() if thread.name.startswith(CONTROL))

    @contextmanager
    def suspended_control(self) -> Iterator[None]:
        thread = self.control_thread()
        ptrace(PTRACE_SEIZE, thread)
        ptrace(PTRACE_INTERRUPT, thread)
        os.waitpid(thread, WAIT_FOR_THREADS)
        try:
            yield
        finally:
            ptrace(PTRACE_DETACH, thread)

    def starve_control(self, cpu: int) -> None:
        """Lets the control executor run only while the shards have no work."""
        for tid in self.usage().threads:
            with suppress(ProcessLookupError):
                os.sched_setaffinity(int(tid), [cpu])
        os.sched_setscheduler(self.control_thread(), os.SCHED_IDLE, os.sched_param(0))

    def total_cpu_seconds(self) -> float:
        """Includes the threads and child processes that have ended."""
        return sum(map(int, stat_fields(self.proc)[11:15])) / os.sysconf("SC_CLK_TCK")

    def applied_offset(self) -> int:
        """Returns -1 while the node follows no primary. INFO would also count what Basalt's shards have yet to apply."""
        role = self.connection.ask("ROLE")
        return int(role[4]) if role[3:4] == ["connected"] else -1

    def status_bytes(self, field: str) -> int:
        """Returns a size in /proc/PID/status, such as VmRSS."""
        return int((self.proc / "status").read_text().partition(f"{field}:")[2].split()[0]) << 10

    def is_runnable(self) -> bool:
        for task in (self.proc / "task").iterdir():
            with suppress(FileNotFoundError, ProcessLookupError):
                if stat_fields(task)[0] == "R":
                    return True
        return False

    def await_idle(self) -> float:
        """Waits until no thread has work, and returns the monotonic time at which that was first seen."""
        now = time.monotonic()
        if self.setup.threads > 1 and self.setup.program.kind in (Kind.REDIS, Kind.VALKEY):
            # io-threads may spin without work. The main thread runs all commands, so its last reply has to suffice.
            return now
        deadline = now + MAX_IDLE_WAIT_SECONDS
        # One pass over the threads can miss work that moves between them.
        while now < deadline and (self.is_runnable() or self.is_runnable()):
            time.sleep(IDLE_POLL_SECONDS)
            now = time.monotonic()
        return now

    def preload(self) -> None:
        expected = b"+OK\r\n" * KEYS_PER_WRITE
        for requests in preload_writes():
            self.connection.socket.sendall(requests)
            if self.connection.replies.read(len(expected)) != expected:
                raise BenchError(f"{self.setup.name} has refused a SET")

    def await_replica(self) -> None:
        """Waits until the replica, if there is one, has applied all writes so far."""
        if replica := self.replica:
            offset = self.counters()["master_repl_offset"]
            until("the replica catches up", lambda: replica.applied_offset() >= offset)


def free_port() -> int:
    with socket.create_server((HOST, 0)) as listener:
        return int(listener.getsockname()[1])


@contextmanager
def start_empty(
    setup: Setup, cpus: Sequence[int], *options: str, port: int = 0, folder: str = "", patience: int = 1
) -> Iterator[Server]:
    """Runs a server until the block ends, by default on a free port and in a temporary folder."""
    with ExitStack() as stack:
        folder = folder or stack.enter_context(tempfile.TemporaryDirectory(prefix="bench-"))
        log_path, port = Path(folder, "log"), port or free_port()
        log = stack.enter_context(log_path.open("wb")).fileno()
        process = stack.enter_context(running([*setup.command(port, folder), *options], cpus, stdout=log, stderr=log))

        def answers() -> bool:
            if process.poll() is not None:
                raise BenchError(f"{setup.name} has ended. Its log:\n{log_path.read_text()}")
            # A server that tests whether its port is free resets the connections that arrive during the test.
            with closing(Connection(port, setup.host)) as connection:
                return connection.ask("PING") == ["PONG"]

        until(f"{setup.name} answers", answers, patience)
        server = Server(setup, process.pid, port)
        stack.callback(server.connection.close)
        yield server


@contextmanager
def start(setup: Setup, cpus: Sequence[int], preload: Callable[[Server], None] = Server.preload) -> Iterator[Server]:
    """Runs a server that holds all keys, with its replica in sync."""
    with ExitStack() as stack:
        server = stack.enter_context(start_empty(setup, cpus))
        preload(server)
        if setup.has_replica:
            replica = stack.enter_context(start_empty(setup, cpus, "--replicaof", HOST, str(server.port)))
            until("the replica is in sync", lambda: "link_status:up" in replica.connection.ask("INFO")[0])
            # Redis starts the stream only after the replica's first acknowledgement.
            server.connection.ask("SET", f"{KEY_PREFIX}{FIRST_KEY}", VALUE)
            server.replica = replica
            server.await_replica()
            if setup.saturates_control:
                replica.starve_control(cpus[-1])
        yield server
