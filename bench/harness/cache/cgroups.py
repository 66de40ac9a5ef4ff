"""Runs a node in a control group with a memory limit and no swap. This needs root, but no container engine."""

import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from ..programs import CPUS, MissingError, Program
from ..servers import Server, Setup, start_empty, stat_fields
from .common import MIB

ROOT = Path("/sys/fs/cgroup")
IS_VERSION_2 = (ROOT / "cgroup.controllers").exists()


@dataclass(frozen=True)
class Confined:
    server: Server
    group: Path

    def kills(self) -> int:
        """Returns how many processes the kernel has killed for lack of memory."""
        lines = (self.group / ("memory.events" if IS_VERSION_2 else "memory.oom_control")).read_text().splitlines()
        return int(dict(line.split() for line in lines)["oom_kill"])

    def is_running(self) -> bool:
        return stat_fields(self.server.proc)[0] != "Z"

    def mib(self, field: str) -> int:
        """Returns a size in /proc/PID/status, or 0 if the node has ended."""
        with suppress(IndexError):
            return self.server.status_bytes(field) // MIB
        return 0


@contextmanager
def control_group(limit: str) -> Iterator[Path]:
    try:
        folder = Path(tempfile.mkdtemp(prefix="basalt-bench-", dir=ROOT if IS_VERSION_2 else ROOT / "memory"))
    except OSError as error:
        raise MissingError(f"cannot create a control group: {error}") from error
    try:
        (folder / ("memory.max" if IS_VERSION_2 else "memory.limit_in_bytes")).write_text(limit)
        # A kernel without swap lacks the file.
        with suppress(OSError):
            (folder / ("memory.swap.max" if IS_VERSION_2 else "memory.swappiness")).write_text("0")
        yield folder
    finally:
        folder.rmdir()


@contextmanager
def confined(build: Program, limit: str, shards: int, *options: str) -> Iterator[Confined]:
    """Runs an empty node under a limit such as `512m`."""
    with control_group(limit) as group:
        launcher = "sh", "-c", 'echo $$ >"$0/cgroup.procs" && exec "$@"', str(group)
        with start_empty(Setup(build, shards, has_replica=True, launcher=launcher), CPUS, *options) as server:
            yield Confined(server, group)
