"""A node in a Docker container or a control group, under shifting value sizes, snapshots and full syncs."""

import json
import os
import shutil
import subprocess
import tempfile
import time
from argparse import Namespace
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path

from ..programs import BenchError, MissingError, Program, ReplyError
from ..servers import HOST, Connection, Server, Setup, free_port, until
from ..tables import Row, print_table
from .cgroups import confined
from .churn import churn
from .common import MIB, node, verdict

FILES = Path(__file__).resolve().parents[3] / "deploy/container"
POLL_SECONDS = 0.2
# The time that the last snapshot or sync may take beyond --seconds.
GRACE_SECONDS = 60
# Returns the fields `Running` and `OOMKilled` of `docker inspect`.
State = Callable[[], dict[str, int]]


def run(*words: object) -> str:
    result = subprocess.run([*map(str, words)], capture_output=True, text=True, check=False)
    if result.returncode:
        raise BenchError(f"{words[0]} {words[1]} has failed: {result.stderr.strip()}")
    return result.stdout


@contextmanager
def started(build: Program, port: int, options: Namespace) -> Iterator[str]:
    """Imports an image of the binary, runs it on the host's loopback address, and yields the container's name."""
    name = f"basalt-bench-{os.getpid()}"
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="bench-container-")))
        run(FILES / "rootfs.sh", shutil.which(build.path), folder / "image")
        run("docker", "import", shutil.make_archive(str(folder / "image"), "tar", folder / "image"), name)
        stack.callback(run, "docker", "rmi", name)
        limits = "--memory", options.limit, "--memory-swap", options.limit
        sandbox = "--network", "host", "--volume", "/data", "--security-opt", f"seccomp={FILES / 'seccomp.json'}"
        variables = [f"--env={variable}" for variable in build.variables]
        command = Setup(build, options.shards, has_replica=True).command(port, "/data")
        arguments = command[command.index(build.path) + 1 :]
        policy = "--maxmemory", options.maxmemory, "--maxmemory-policy", options.policy
        run("docker", "create", "--name", name, *limits, *sandbox, *variables, name, "basalt", *arguments, *policy)
        stack.callback(run, "docker", "rm", "--force", "--volumes", name)
        run("docker", "start", name)
        yield name


def snapshots_and_syncs(primary: Server, replica: Connection, done: Counter[str]) -> Iterator[None]:
    """Alternates between BGSAVE and a full sync once the node is full. Yields whenever it has to wait."""
    link = primary.connection
    while link.info("stats")["evicted_keys"] == "0":
        yield
    while True:
        link.ask("BGSAVE")
        while (state := link.info("persistence"))["rdb_bgsave_in_progress"] == "1":
            yield
        if state["rdb_last_bgsave_status"] != "ok":
            raise BenchError("BGSAVE has failed")
        done["snapshots"] += 1
        replica.ask("REPLICAOF", HOST, primary.port)
        while replica.info("replication")["master_link_status"] != "up":
            yield
        done["full syncs"] += 1
        # A promoted replica gets a new history, so that the next sync is a full one too.
        replica.ask("REPLICAOF", "NO", "ONE")
        while link.info("persistence")["rdb_bgsave_in_progress"] == "1":
            yield
        yield


@contextmanager
def in_docker(build: Program, options: Namespace) -> Iterator[tuple[Server, State]]:
    if not shutil.which("docker") or subprocess.run(["docker", "info"], capture_output=True, check=False).returncode:
        raise MissingError("no Docker engine answers `docker info`")
    port = free_port()
    with started(build, port, options) as name:

        def answers() -> bool:
            with closing(Connection(port)) as link:
                return link.ask("PING") == ["PONG"]

        def state() -> dict[str, int]:
            return dict(json.loads(run("docker", "inspect", name))[0]["State"])

        with suppress(TimeoutError):
            until("the container answers", answers)
        if not state()["Running"]:
            raise BenchError(f"the container has ended. Its log:\n{run('docker', 'logs', name)}")
        yield Server(Setup(build), state()["Pid"], port), state


@contextmanager
def in_control_group(build: Program, options: Namespace) -> Iterator[tuple[Server, State]]:
    policy = "--maxmemory", options.maxmemory, "--maxmemory-policy", options.policy
    with confined(build, options.limit, options.shards, *policy) as cache:
        yield cache.server, lambda: {"Running": cache.is_running(), "OOMKilled": cache.kills()}


def container(build: Program, options: Namespace) -> list[Row]:
    """whether a container survives shifting value sizes, BGSAVE and full syncs"""
    done: Counter[str] = Counter()
    peak, info, problem = 0, {}, ""
    engine = in_control_group if options.cgroup else in_docker
    with engine(build, options) as (server, state), node(build, 1) as replica:
        work = snapshots_and_syncs(server, replica.connection, done)
        end, next_poll = time.monotonic() + options.seconds, 0.0
        try:
            with closing(server.connection), closing(churn(server.connection, server.port, options.readers)) as load:
                for _ in load:
                    if (now := time.monotonic()) < next_poll:
                        continue
                    next_poll = now + POLL_SECONDS
                    next(work)
                    peak, info = server.status_bytes("VmHWM"), server.connection.info()
                    if now >= end + (0 if done["full syncs"] else GRACE_SECONDS):
                        break
        except (OSError, ReplyError, IndexError) as error:
            problem = f"The load has stopped: {error!r}\n"
            # The engine needs a moment to notice that the process has ended.
            time.sleep(1)
        final = state()
    print(problem, end="")
    row = {
        "maxmemory, MiB": f"{int(info.get('maxmemory', 0)) / MIB:.0f}",
        "driver": info.get("io_driver", ""),
        "snapshots": str(done["snapshots"]),
        "full syncs": f"{done['full syncs']} of {info.get('sync_full', 0)} begun",
        "VmHWM, MiB": f"{peak / MIB:.0f}",
        "last VmRSS, MiB": f"{int(info.get('used_memory_rss', 0)) / MIB:.0f}",
        "closed clients": info.get("evicted_clients", ""),
        "killed": "for lack of memory" if final["OOMKilled"] else "no" if final["Running"] else "has ended",
        "goal": verdict(bool(final["Running"] and done["full syncs"] and not problem)),
    }
    return print_table(f"{options.seconds:g} s in a container of {options.limit}", [row])
