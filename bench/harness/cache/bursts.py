"""A full cache in a control group, under bursts from thousands of clients, with a replica and saves."""

import os
import resource
import signal
from argparse import Namespace
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path

from ..programs import CPUS, MissingError, Program, ReplyError
from ..servers import HOST, Connection, Server, Setup, encode, start_empty
from ..tables import Row, print_table
from .common import MIB, node, shards_name, verdict

ROOT = Path("/sys/fs/cgroup")
IS_VERSION_2 = (ROOT / "cgroup.controllers").exists()
PATIENCE_SECONDS = 300


@contextmanager
def control_group(mib: int) -> Iterator[Path]:
    folder = (ROOT if IS_VERSION_2 else ROOT / "memory") / f"basalt-bench-{os.getpid()}"
    try:
        folder.mkdir()
    except OSError as error:
        raise MissingError(f"cannot create a control group: {error}") from error
    try:
        (folder / ("memory.max" if IS_VERSION_2 else "memory.limit_in_bytes")).write_text(str(mib * MIB))
        # A kernel without swap lacks the file.
        with suppress(OSError):
            (folder / ("memory.swap.max" if IS_VERSION_2 else "memory.swappiness")).write_text("0")
        yield folder
    finally:
        folder.rmdir()


def send_bursts(server: Server, replica: Server, options: Namespace, stack: ExitStack) -> int:
    """Each client sends two SETs and two GETs per round. Returns the number of clients that got an error."""
    value, key, link = os.urandom(options.size // 2).hex(), 0, server.connection
    link.socket.settimeout(PATIENCE_SECONDS)
    while link.info("stats")["evicted_keys"] == "0":
        link.send_unanswered(encode("SET", key + number, value) for number in range(1000))
        key += 1000
    connections = (Connection(server.port, timeout=PATIENCE_SECONDS) for _ in range(options.clients))
    clients = [stack.enter_context(closing(connection)) for connection in connections]
    failed = set()
    replica.connection.ask("REPLICAOF", HOST, server.port)
    for number in range(options.rounds):
        with suppress(ReplyError):
            link.ask("BGSAVE")
        # In every other round, all requests arrive while the node has no CPU.
        os.kill(server.pid, signal.SIGSTOP if number % 2 else signal.SIGCONT)
        for client in clients:
            key += 2
            with suppress(OSError):
                client.socket.sendall(b"".join(encode("SET", k, value) + encode("GET", k) for k in (key, key + 1)))
        os.kill(server.pid, signal.SIGCONT)
        for client in (client for client in clients for _ in range(4)):
            try:
                client.read_reply()
            except (OSError, ReplyError) as error:
                if str(error) != "$-1":
                    failed.add(client)
    return len(failed)


def trial(build: Program, mib: int, shards: int, options: Namespace) -> Row:
    row = {"limit, MiB": str(mib), "shards": shards_name(shards)}
    with ExitStack() as stack:
        launcher = "sh", "-c", 'echo $$ >"$0/cgroup.procs" && exec "$@"', str(stack.enter_context(control_group(mib)))
        setup = Setup(build, shards, has_replica=True, launcher=launcher)
        server = stack.enter_context(start_empty(setup, CPUS, "--maxmemory", "75%", "--maxmemory-policy", "allkeys-lru"))
        try:
            failed = send_bursts(server, stack.enter_context(node(build, 1)), options, stack)
            info = server.connection.info("everything")
        except (OSError, ReplyError) as error:
            return row | {"failed clients": f"all: {error!r}", "goal": verdict(False)}
        return row | {
            "active": info["active_shards"],
            "data, MiB": str((int(info["used_memory"]) - int(info["mem_not_counted_for_evict"])) // MIB),
            "VmHWM, MiB": str(server.status_bytes("VmHWM") // MIB),
            "saves": info["rdb_saves"],
            "full syncs": info["sync_full"],
            "failed clients": str(failed),
            "goal": verdict(failed == 0),
        }


def bursts(build: Program, options: Namespace) -> list[Row]:
    """whether a node in a control group survives bursts and keeps its clients; needs root"""
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    rows = [trial(build, mib, shards, options) for mib in options.limits for shards in options.shards]
    return print_table(f"{options.clients} clients under cgroup v{1 + IS_VERSION_2}", rows)
