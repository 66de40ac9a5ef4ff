"""Starts the clients' programs and HAProxy, and records what they report. README.md describes the protocol."""

import os
import re
import signal
import subprocess
import sys
import threading
import time
from contextlib import suppress
from pathlib import Path
from typing import IO

from group_writers import wait

from .cells import CLIENTS, Cell
from .deployment import PASSWORD
from .feeder import Feeder
from .hosts import run

SOURCES = Path(__file__).parents[1]
BUILT = SOURCES.parents[1] / os.environ.get("CARGO_TARGET_DIR", "target") / "clients"
JVM = ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-XX:-UsePerfData", "-Xms256m"]
# Every event starts a new JVM, so start-up time matters.
JVM.append("-Xverify:none")
# A name begins with the part that build.sh installs.
COMMANDS = {
    "java": [*JVM, "-cp", f"{BUILT}/java/classes:{SOURCES}/java:{BUILT}/java/lib/*", "load.Load"],
    "go": [f"{BUILT}/go/load"],
    "node": ["node", f"{SOURCES}/node/load.js"],
    "node.sentinel": ["node", f"{SOURCES}/node/load.js"],
    "python": [sys.executable, "-B", f"{SOURCES}/python/load.py"],
    "python.celery": [sys.executable, "-B", f"{SOURCES}/python/celery_load.py"],
    "php": ["php", f"{SOURCES}/php/load.php"],
    "ruby": ["ruby", f"{SOURCES}/ruby/load.rb"],
    "ruby.sidekiq": ["ruby", f"{SOURCES}/ruby/sidekiq_load.rb"],
}
# The time that an invalidation may take.
STALE_SECONDS = 1.0
# HAProxy uses every server until it logs this. Two of its backends look for the primary, and each has two replicas.
REPLICA_DOWN = re.compile(r"Server roles?/\w is DOWN")
CHECKED_REPLICAS = 4


def build(cells: list[Cell]) -> None:
    parts = {CLIENTS[cell.client].language for cell in cells}
    parts |= {"haproxy" for cell in cells if cell.needs_haproxy}
    subprocess.run([SOURCES / "build.sh", "network", *sorted(parts)], stdout=sys.stderr, check=True)


def command_line_clients() -> list[str]:
    peers = [Path(os.environ[name]) for name in ("REDIS8_SERVER", "VALKEY_SERVER") if name in os.environ]
    return ["redis-cli", *(str(server.with_name(server.name.replace("server", "cli"))) for server in peers)]


def trust(authority: Path, needs_java: bool) -> dict[str, str]:
    """Returns the variables that make each language trust the authority."""
    store = authority.with_suffix(".p12")
    if needs_java and not store.exists():
        run("keytool", "-importcert", "-noprompt", "-file", authority, "-keystore", store, "-storepass", PASSWORD)
    return {
        "SSL_CERT_FILE": str(authority),
        "NODE_EXTRA_CA_CERTS": str(authority),
        "JDK_JAVA_OPTIONS": f'"-Djavax.net.ssl.trustStore={store}" -Djavax.net.ssl.trustStorePassword={PASSWORD}',
    }


class Programs:
    def __init__(self, folder: Path, settings: dict[str, str], feeder: Feeder) -> None:
        self.folder = folder
        self.feeder = feeder
        libraries = {"NODE_PATH": f"{BUILT}/node/node_modules", "PYTHONPATH": f"{BUILT}/python/lib"}
        self.environment = os.environ | libraries | settings
        self.processes: list[subprocess.Popen[bytes]] = []

    def start(self, cells: list[Cell]) -> None:
        if any(cell.needs_haproxy for cell in cells):
            self.spawn("haproxy", ["haproxy", "-db", "-f", f"{SOURCES}/haproxy.cfg"], [])
            log = self.folder / "haproxy.log"
            wait("HAProxy has checked", lambda: len(set(REPLICA_DOWN.findall(log.read_text()))) >= CHECKED_REPLICAS)
        for program, command in COMMANDS.items():
            if own := [cell for cell in cells if cell.program == program]:
                self.spawn(program, command + [cell.name for cell in own], own)

    def spawn(self, name: str, command: list[str], cells: list[Cell]) -> None:
        with open(self.folder / f"{name}.log", "ab") as log:
            pipe = subprocess.PIPE
            process = subprocess.Popen(
                command, cwd=self.folder, env=self.environment, stdin=pipe, stdout=pipe, stderr=log, process_group=0
            )
        self.processes.append(process)
        threading.Thread(target=self.collect, args=(name, process.stdout, cells), daemon=True).start()

    def collect(self, program: str, output: IO[bytes], cells: list[Cell]) -> None:
        by_name = {cell.name: cell for cell in cells}
        with output, open(self.folder / f"{program}.reports", "a") as log:
            for data in output:
                line = data.decode(errors="replace")
                log.write(f"{time.time():.3f} {line}")
                match line.strip().split(" ", 2):
                    case [name, "ok", value] if name in by_name:
                        self.record_success(by_name[name], int(value))
                    case [name, "error", text] if name in by_name:
                        by_name[name].errors.append((time.monotonic(), text))
        if self.processes:
            for cell in cells:
                cell.errors.append((time.monotonic(), f"the program has ended, see {program}.log"))

    def record_success(self, cell: Cell, value: int) -> None:
        now = time.monotonic()
        if cell.work == "cache" and value < self.feeder.version_at(now - STALE_SECONDS):
            cell.errors.append((now, "stale cache"))
        else:
            cell.successes.append(now)
            cell.values.append(value)

    def has_crashed(self) -> bool:
        return any(process.poll() is not None for process in self.processes)

    def set_pace(self, milliseconds: int) -> None:
        for process in self.processes:
            assert process.stdin
            with suppress(BrokenPipeError):
                os.write(process.stdin.fileno(), b"%d\n" % milliseconds)

    def stop(self) -> None:
        processes = self.processes
        self.processes = []
        # HAProxy started first, and must outlive its clients.
        for process in reversed(processes):
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()
