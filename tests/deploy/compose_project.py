"""Runs Docker and Compose for test_containers.py and its parts."""

import json
import os
import re
import shlex
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import chdir, contextmanager
from pathlib import Path
from typing import Any

from group_writers import WAIT_SECONDS

ROOT = Path(__file__).resolve().parents[2]
# Starts the names of all containers, networks and volumes, so that others on this engine are left alone.
PREFIX = f"basalt-test-{os.getpid()}"
MINIMAL_IMAGE = "basalt-test:minimal"
COMPATIBLE_IMAGE = "basalt-test:redis-compatible"
# The engine passes the name of a stopped container on to this DNS server. None listens there, so no query leaves.
NO_DNS = "127.0.0.1"
MEMORY_BYTES = 256 << 20
CPUS = 0.75


def attempt(*words: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
    return subprocess.run(words, input=stdin, text=True, capture_output=True, timeout=3 * WAIT_SECONDS, check=False)


def run(*words: str, stdin: str = "") -> str:
    result = attempt(*words, stdin=stdin)
    assert result.returncode == 0, f"{shlex.join(words)}: {result.stdout}{result.stderr}"
    return result.stdout


def inspect(container: str) -> Any:
    return json.loads(run("docker", "inspect", container))[0]


def address(container: str) -> str:
    networks = inspect(container)["NetworkSettings"]["Networks"].values()
    for network in networks:
        if network["IPAddress"]:
            return str(network["IPAddress"])
    raise ConnectionError(f"{container} has no address")


class Project:
    """A compose file in the current directory. `override` adds to each of its services."""

    def __init__(self, file: str) -> None:
        self.name = PREFIX
        self.network = f"{PREFIX}_default"
        program = shlex.split(os.environ.get("COMPOSE", "docker compose"))
        self.program = [*program, "-p", self.name, "-f", file]
        self.definition = json.loads(run(*self.program, "config", "--format", "json"))
        self.services: list[str] = sorted(self.definition["services"])
        self.program += ["-f", "override.json"]
        self.override()

    def override(self, **settings: object) -> None:
        services = {service: {"dns": [NO_DNS], **settings} for service in self.services}
        Path("override.json").write_text(json.dumps({"services": services}))

    def compose(self, *words: str) -> str:
        return run(*self.program, *words)

    def up(self, *words: str) -> None:
        """Starts services, and waits for their health checks only, as an operator would."""
        self.compose("up", "--detach", "--wait", *words)

    def stop(self, *services: str) -> None:
        self.compose("stop", *services)
        for service in services:
            assert self.inspect(service)["State"]["ExitCode"] == 0, f"{service} has not ended in order"

    def down(self) -> None:
        """Keeps the named volumes. `down` alone would also leave the anonymous ones behind."""
        self.compose("rm", "--stop", "--force", "--volumes")
        self.compose("down")

    def container(self, service: str) -> str:
        return f"{self.name}-{service}-1"

    def inspect(self, service: str) -> Any:
        return inspect(self.container(service))

    def address(self, service: str) -> str:
        return address(self.container(service))

    @contextmanager
    def disconnected(self, service: str) -> Iterator[None]:
        aliases = self.inspect(service)["NetworkSettings"]["Networks"][self.network]["Aliases"]
        run("docker", "network", "disconnect", self.network, self.container(service))
        yield
        options = [f"--alias={alias}" for alias in aliases]
        run("docker", "network", "connect", *options, self.network, self.container(service))

    def take_free_address(self) -> None:
        """Starts a stranger in the network. It has no password, so protected mode refuses the services."""
        run("docker", "run", "--detach", f"--name={self.name}-stranger", f"--network={self.network}", MINIMAL_IMAGE)

    def remove(self) -> None:
        for leftover in run("docker", "ps", "--all", "--quiet", f"--filter=name=^{self.name}-").split():
            # A container may be removing itself.
            attempt("docker", "rm", "--force", "--volumes", leftover)
        self.compose("down", "--volumes")


@contextmanager
def copy_of(folder: Path) -> Iterator[None]:
    """Works in a temporary copy of the folder."""
    with tempfile.TemporaryDirectory(prefix="basalt-compose-") as work, chdir(work):
        shutil.copytree(folder, ".", dirs_exist_ok=True, ignore=shutil.ignore_patterns("secrets", ".env"))
        yield


@contextmanager
def opened(file: str) -> Iterator[Project]:
    """Removes the project at the end. After a failure, the logs of its containers are kept."""
    project = Project(file)
    try:
        yield project
    except BaseException:
        log = Path(tempfile.gettempdir(), f"{PREFIX}.log")
        log.write_text(project.compose("logs", "--no-color", "--timestamps"))
        print(f"The containers' logs are in {log}")
        raise
    finally:
        project.remove()


@contextmanager
def shipped(name: str, seccomp: str) -> Iterator[Project]:
    """A topology of deploy/container with limits on CPUs and memory, under the `default` seccomp profile or `ours`."""
    with copy_of(ROOT / "deploy/container"):
        run("./make-secrets.sh")
        settings = f"BASALT_CPUS={CPUS}\nBASALT_MEMORY={MEMORY_BYTES}\n"
        if attempt("docker", "run", "--rm", "--ulimit=memlock=-1", MINIMAL_IMAGE, "--version").returncode:
            settings += f"BASALT_MEMLOCK={8 << 20}\n"
        Path(".env").write_text(settings)
        if seccomp == "default":
            base = Path("base.yaml")
            base.write_text(base.read_text().replace(", seccomp=seccomp.json", ""))
        with opened(f"{name}.yaml") as project:
            project.override(image=MINIMAL_IMAGE)
            yield project
            lines = project.compose("logs", "--no-color").splitlines()
            denied = [line for line in lines if re.search(r"\(os error (1|38)\)", line) and "io_uring" not in line]
            assert not denied, f"a system call is denied: {denied[0]}"
            for service in project.services:
                limits = project.inspect(service)["HostConfig"]
                assert (limits["NanoCpus"], limits["Memory"]) == (CPUS * 1e9, MEMORY_BYTES), service
                assert any("seccomp" in option for option in limits["SecurityOpt"]) == (seccomp == "ours"), service


def secret(name: str) -> str:
    return Path("secrets", name).read_text()
