"""Runs Celery's cells. Each job goes to the queues `worker` and `backlog`, which the cells of those names consume."""

import subprocess
import sys
from pathlib import Path

from celery import Celery
from cell import PASSWORD, Cell, Step, addresses, run_cells

app = Celery(broker=";".join(f"sentinel://:{PASSWORD}@{host}:{port}/1" for host, port in addresses("sentinel")))
app.conf.broker_transport_options = {"master_name": "cache"}


def note(queue: str, number: int) -> None:
    Cell(f"celery/sentinel/{queue}").report(number)


task = app.task(note, name="note")


def enqueue(number: int) -> int:
    for queue in ("worker", "backlog"):
        task.apply_async((queue, number), queue=queue)
    return number


def prepare(cell: Cell) -> Step:
    if cell.work == "enqueue":
        return enqueue
    worker = f"-B -m celery -A celery_load worker -P solo -Q {cell.work} -n {cell.work}"
    quiet = "--without-gossip --without-mingle --without-heartbeat"
    subprocess.Popen([sys.executable, *worker.split(), *quiet.split()], cwd=Path(__file__).parent)
    return lambda _: None


if __name__ == "__main__":
    run_cells(prepare)
