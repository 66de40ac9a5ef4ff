#!/usr/bin/env python3
"""Real clients work through a group's failovers, and no acknowledged job is lost.

    tests/deploy/test_group_clients.py target/release/basalt [path/to/memtier_benchmark]

redis-py, redis-rb with Sidekiq, and Celery use the Sentinel ports. redis-cli and memtier_benchmark use the primary
ports. The group goes through FAILOVER, SENTINEL FAILOVER, SIGTERM and kill -9, and every client must work again after
each.

Sidekiq and Celery take a job off its queue before they run it, so they lose a job whose reply a closed connection
swallows, with any server. Their jobs therefore queue up during the failovers, and must all run afterwards. A worker of
each also runs throughout on a second queue, and must keep taking jobs.

Needs redis-py, Celery, ruby-redis, Sidekiq and redis-cli, and the ports from 7511 to 7533.
"""

import itertools
import os
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry
from redis.sentinel import Sentinel

PORTS = (7511, 7512, 7513)
SENTINEL_OFFSET, PRIMARY_OFFSET = 10, 20
SENTINELS = [port + SENTINEL_OFFSET for port in PORTS]
PASSWORD = "secret"
FAULTS = ["FAILOVER", "kill -9", "SENTINEL FAILOVER", "SIGTERM", "kill -9"]

# Each library has two queues. Its producer appends the ID of every acknowledged job of `backlog` to NAME.acked, and its
# jobs append their ID to NAME.QUEUE.
SIDEKIQ = f"""
require "sidekiq"
Redis.silence_deprecations = true
SENTINELS = {SENTINELS}.map {{ |port| {{ host: "127.0.0.1", port: port }} }}
OPTIONS = {{ url: "redis://g", password: "{PASSWORD}", role: :master, sentinels: SENTINELS }}
Sidekiq.configure_server {{ |config| config.redis = OPTIONS.dup }}
Sidekiq.configure_client {{ |config| config.redis = OPTIONS.dup }}

class Note
  include Sidekiq::Worker
  def perform(queue, id) = File.write("sidekiq.#{{queue}}", "#{{id}}\\n", mode: "a")
end

if $PROGRAM_NAME == __FILE__
  1.step do |id|
    Note.set(queue: "backlog").perform_async("backlog", id)
    File.write("sidekiq.acked", "#{{id}}\\n", mode: "a")
    Note.set(queue: "live").perform_async("live", id)
    sleep 0.02
  rescue Redis::BaseError => error
    warn error.inspect
    sleep 0.02
  end
end
"""
CELERY = f"""
import itertools, sys, time
from celery import Celery

app = Celery("jobs", broker=";".join(f"sentinel://:{PASSWORD}@127.0.0.1:{{port}}/1" for port in {SENTINELS}))
app.conf.broker_transport_options = {{"master_name": "g"}}

def append(name, id):
    with open(name, "a") as file:
        print(id, file=file)

@app.task(name="note")
def note(queue, id):
    append(f"celery.{{queue}}", id)

if __name__ == "__main__":
    for id in itertools.count():
        try:
            note.apply_async(("backlog", id), queue="backlog")
            append("celery.acked", id)
            note.apply_async(("live", id), queue="live")
        except Exception as error:
            print(repr(error), file=sys.stderr)
        time.sleep(0.02)
"""


def wait_until(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 120
    while True:
        with suppress(redis.RedisError):
            if condition():
                return
        assert time.monotonic() < deadline, f"gave up waiting until {what}"
        time.sleep(0.1)


def connect(port: int) -> redis.Redis:
    return redis.Redis("127.0.0.1", port, password=PASSWORD, socket_timeout=10, retry=Retry(NoBackoff(), 0))


class Scene:
    """The members and the clients, with their files in one folder."""

    def __init__(self, binary: Path, work: Path) -> None:
        self.binary, self.work = binary, work
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.is_over = threading.Event()

    def spawn(self, name: str, command: str) -> subprocess.Popen[bytes]:
        with open(self.work / f"{name}.log", "ab") as log:
            environment = os.environ | {"C_FORCE_ROOT": "1"}
            process = subprocess.Popen(command.split(), cwd=self.work, env=environment, stdout=log, stderr=log)
        self.processes[name] = process
        return process

    def end(self, name: str, how: int = signal.SIGKILL) -> None:
        process = self.processes.pop(name)
        process.send_signal(how)
        process.wait(60)

    def start_member(self, port: int) -> None:
        (self.work / str(port)).mkdir(exist_ok=True)
        members = " ".join(f"127.0.0.1:{member}" for member in PORTS)
        self.spawn(
            str(port),
            f"{self.binary} --bind 127.0.0.1 --port {port} --dir {port} --shards 2 --group g {members} "
            f"--requirepass {PASSWORD} --masterauth {PASSWORD} --repl-diskless-sync-delay 0 "
            f"--group-sentinel-port {port + SENTINEL_OFFSET} --group-primary-port {port + PRIMARY_OFFSET}",
        )

    def settle(self, after_epoch: int = 0) -> tuple[int, int]:
        """Waits until all members follow a primary of a later epoch. Returns its port and its epoch."""
        views: list[dict] = []

        def is_whole() -> bool:
            views[:] = [connect(port).info("group") for port in PORTS]
            return all(
                view["group_state"] == "ok" and view["group_voters_up"] == 3 and view["group_epoch"] > after_epoch
                for view in views
            )

        wait_until("the group is whole", is_whole)
        return int(views[0]["group_primary"].rpartition(":")[2]), views[0]["group_epoch"]

    def cause(self, fault: str) -> None:
        primary, epoch = self.settle()
        if fault == "FAILOVER":
            connect(primary).execute_command("FAILOVER")
        elif fault == "SENTINEL FAILOVER":
            connect(next(port for port in PORTS if port != primary) + SENTINEL_OFFSET).sentinel_failover("g")
        else:
            self.end(str(primary), signal.SIGTERM if fault == "SIGTERM" else signal.SIGKILL)
            self.start_member(primary)
        successor, _ = self.settle(epoch)
        print(f"{fault}: the primary was {primary}, and is {successor}", flush=True)

    def ids(self, name: str) -> set[int]:
        path = self.work / name
        return {int(line) for line in path.read_text().split("\n")[:-1]} if path.exists() else set()

    def await_progress(self, names: list[str]) -> None:
        goals = {name: len(self.ids(name)) + 10 for name in names}
        wait_until(f"these files grow: {names}", lambda: all(len(self.ids(name)) >= goals[name] for name in names))

    def await_backlog(self, library: str) -> None:
        acked = self.ids(f"{library}.acked")
        wait_until(f"{library} has run all its jobs", lambda: acked <= self.ids(f"{library}.backlog"))
        print(
            f"{library}: {len(acked)} jobs acknowledged, 0 lost; {len(self.ids(f'{library}.live'))} more ran meanwhile"
        )

    def produce(self, name: str, push: Callable[[int], object]) -> threading.Thread:
        """Pushes jobs on a thread, and records those for which `push` returns a true value."""

        def run() -> None:
            with open(self.work / f"{name}.acked", "a", buffering=1) as acked:
                for job in itertools.takewhile(lambda _: not self.is_over.wait(0.02), itertools.count()):
                    with suppress(redis.RedisError):
                        if push(job):
                            print(job, file=acked)

        thread = threading.Thread(target=run, daemon=True)
        thread.start()
        return thread

    def start_workers(self, queue: str) -> None:
        self.spawn(f"sidekiq-{queue}", f"sidekiq -r ./jobs.rb -c 2 -q {queue}")
        quiet = "--without-gossip --without-mingle --without-heartbeat"
        self.spawn(
            f"celery-{queue}", f"{sys.executable} -m celery -A jobs worker -P solo -Q {queue} -n {queue} {quiet}"
        )


def push_with_cli(job: int) -> bool:
    """Uses each member in turn, as a load balancer would."""
    port = PORTS[job % len(PORTS)] + PRIMARY_OFFSET
    command = f"redis-cli --no-auth-warning -a {PASSWORD} -p {port} rpush redis-cli {job}"
    return subprocess.run(command.split(), capture_output=True, text=True, check=False).stdout.strip().isdigit()


def await_memtier(client: redis.Redis) -> None:
    wait_until("memtier_benchmark's key is deleted", lambda: client.delete("memtier-1") is not None)
    wait_until("memtier_benchmark writes", lambda: client.exists("memtier-1"))


def check(scene: Scene, memtier: str | None) -> None:
    for port in PORTS:
        scene.start_member(port)
    scene.settle()
    (scene.work / "jobs.rb").write_text(SIDEKIQ)
    (scene.work / "jobs.py").write_text(CELERY)
    scene.spawn("sidekiq", "ruby jobs.rb")
    scene.spawn("celery", f"{sys.executable} jobs.py")
    scene.start_workers("live")
    impatient = {"socket_timeout": 0.5, "retry": Retry(NoBackoff(), 0)}
    sentinel = Sentinel([("127.0.0.1", port) for port in SENTINELS], sentinel_kwargs=impatient, password=PASSWORD)
    client = sentinel.master_for("g", socket_timeout=5)
    threads = [
        scene.produce("redis-py", lambda job: client.rpush("redis-py", job)),
        scene.produce("redis-cli", push_with_cli),
    ]
    growing = ["redis-py.acked", "redis-cli.acked", "sidekiq.acked", "sidekiq.live", "celery.acked", "celery.live"]
    scene.await_progress(growing)
    if memtier:
        load = "-t 1 -c 4 --pipeline 4 --rate-limiting 100 --test-time 3600 --ratio 1:1 --key-maximum 10"
        scene.spawn(
            "memtier",
            f"{memtier} -s 127.0.0.1 -p {PORTS[1] + PRIMARY_OFFSET} -a {PASSWORD} {load} --reconnect-on-error",
        )
        await_memtier(client)
    for fault in FAULTS:
        scene.cause(fault)
        scene.await_progress(growing)
        if memtier:
            await_memtier(client)

    scene.is_over.set()
    for thread in threads:
        thread.join()
    for name in ("sidekiq", "celery", "sidekiq-live", "celery-live"):
        scene.end(name)
    for name in ("redis-py", "redis-cli"):
        acked = scene.ids(f"{name}.acked")
        lost = acked - {int(job) for job in client.lrange(name, 0, -1)}
        print(f"{name}: {len(acked)} jobs acknowledged, {len(lost)} lost")
        assert not lost
    scene.start_workers("backlog")
    for name in ("sidekiq", "celery"):
        scene.await_backlog(name)
    print("memtier_benchmark: carried on after every failover" if memtier else "memtier_benchmark: not given")


def main() -> None:
    if len(sys.argv) not in (2, 3):
        sys.exit(__doc__)
    with tempfile.TemporaryDirectory() as work:
        scene = Scene(Path(sys.argv[1]).resolve(), Path(work))
        try:
            check(scene, str(Path(sys.argv[2]).resolve()) if len(sys.argv) == 3 else None)
        except BaseException:
            for log in sorted(scene.work.glob("*.log")):
                print(f"--- {log.name}", *log.read_text(errors="replace").splitlines()[-15:], sep="\n")
            raise
        finally:
            for name in list(scene.processes):
                scene.end(name)


if __name__ == "__main__":
    main()
