"""Runs servers on loopback addresses of their own, and cuts one off. Needs a private network namespace."""

import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

from .programs import CPUS, MissingError, Program
from .servers import Connection, Server, Setup, start_empty, until

PORT = 6379


def ask(host: str, *words: object, port: int = PORT, timeout: float = 2) -> str:
    """Sends one command on a new connection. Returns a simple reply, or the first string of a longer one."""
    with closing(Connection(port, host, timeout)) as link:
        return link.ask(*words)[0]


def info(host: str) -> dict[str, str]:
    with closing(Connection(PORT, host, timeout=2)) as link:
        return link.info()


class Servers:
    """Servers that listen on 127.0.NET.1 and up, and keep their files and options when they restart."""

    def __init__(self, program: Program, net: int, count: int, folder: Path) -> None:
        self.program, self.folder = program, folder
        self.hosts = [f"127.0.{net}.{number}" for number in range(1, count + 1)]
        self.running: dict[str, tuple[Server, ExitStack]] = {}
        self.options: dict[str, list[str]] = {}

    def start(self, host: str, *options: str) -> None:
        folder, stack = self.folder / host, ExitStack()
        folder.mkdir(exist_ok=True)
        chosen = self.options.setdefault(host, ["--bind-source-addr", host, "--protected-mode", "no", *options])
        server = start_empty(Setup(self.program, host=host), CPUS, *chosen, port=PORT, folder=str(folder))
        self.running[host] = stack.enter_context(server), stack

    def kill(self, host: str) -> None:
        _, stack = self.running.pop(host)
        stack.close()

    def server(self, host: str) -> Server:
        return self.running[host][0]

    def primary(self) -> str:
        return next(host for host in self.hosts if info(host)["role"] == "master")

    def await_group(self) -> None:
        until("the group is whole", lambda: all(info(host)["group_voters_up"] == "3" for host in self.hosts))

    def cpu_seconds(self) -> float:
        return sum(server.usage().cpu_ns() for server, _ in self.running.values()) / 1e9


@contextmanager
def servers(program: Program, net: int, count: int) -> Iterator[Servers]:
    with tempfile.TemporaryDirectory(prefix="bench-group-") as folder:
        nodes = Servers(program, net, count, Path(folder))
        try:
            yield nodes
        finally:
            for host in list(nodes.running):
                nodes.kill(host)


@contextmanager
def group(program: Program, net: int, *options: str) -> Iterator[Servers]:
    with servers(program, net, 3) as members:
        for host in members.hosts:
            members.start(host, "--group", f"g{net}", *(f"{member}:{PORT}" for member in members.hosts), *options)
        members.await_group()
        yield members


@contextmanager
def replicated(program: Program, net: int, replicas: int, *options: str) -> Iterator[Servers]:
    with servers(program, net, 1 + replicas) as nodes:
        nodes.start(nodes.hosts[0], "--repl-diskless-sync-delay", "0", *options)
        for host in nodes.hosts[1:]:
            nodes.start(host, "--replicaof", nodes.hosts[0], str(PORT), *options)
        until("replicas are in sync", lambda: all(info(h)["master_link_status"] == "up" for h in nodes.hosts[1:]))
        yield nodes


@contextmanager
def partitioned(host: str) -> Iterator[None]:
    """Drops all packets from and to `host` until the block ends."""
    if not shutil.which("nft"):
        raise MissingError("nft is not on the path")
    chain = f"chain c {{ type filter hook input priority 0; ip saddr {host} drop; ip daddr {host} drop; }}"
    subprocess.run(["nft", f"table ip t {{ {chain}; }}"], check=True)
    try:
        yield
    finally:
        subprocess.run(["nft", "delete table ip t"], check=True)
