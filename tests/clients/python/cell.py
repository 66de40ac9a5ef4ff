"""The runner's protocol, for the Python programs. ../README.md describes the arguments and the output."""

import itertools
import os
import sys
import threading
import time
from collections.abc import Callable

USER = os.environ.get("LOAD_USER")
PASSWORD = os.environ["LOAD_PASSWORD"]
PREFIX = os.environ["LOAD_PREFIX"]

# One round of a cell's work. It returns the value to report, or None.
Step = Callable[[int], object]


def addresses(route: str) -> list[tuple[str, int]]:
    pairs = (address.split(":") for address in os.environ[f"LOAD_{route.upper()}"].split(","))
    return [(host, int(port)) for host, port in pairs]


class Cell:
    pace_seconds = 0.2

    def __init__(self, name: str) -> None:
        self.name = name
        self.client, self.route, self.work = name.split("/")
        self.key = PREFIX + name

    def report(self, value: object, outcome: str = "ok") -> None:
        if value is not None:
            os.write(1, f"{self.name} {outcome} {value}".replace("\n", " ").encode() + b"\n")

    def run(self, prepare: Callable[["Cell"], Step]) -> None:
        step = None
        for number in itertools.count():
            try:
                step = step or prepare(self)
                self.report(step(number))
            except Exception as error:  # noqa: BLE001 - the runner judges every error
                self.report(f"{type(error).__name__}: {error}", "error")
            # A consumer must be faster than the runner, which fills its queue.
            time.sleep(Cell.pace_seconds / (4 if self.work == "pop" else 1))


def run_cells(prepare: Callable[[Cell], Step]) -> None:
    for name in sys.argv[1:]:
        threading.Thread(target=Cell(name).run, args=[prepare], daemon=True).start()
    for line in sys.stdin:
        Cell.pace_seconds = int(line) / 1000
