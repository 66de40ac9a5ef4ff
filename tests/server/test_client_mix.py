#!/usr/bin/env python3
"""Runs a seeded mix of clients that write before they read, pause, stall or subscribe, and checks every reply.

The cache is filled to 8 MiB below its maxmemory first, and no key may be evicted. Every client must be served. With
--container, the node runs in Docker with 512 MiB and saves continuously. It may then close clients if it logs each,
and must stay within 95 % of the limit.

SERVER may be redis-server, which shows that the mix asks for nothing that Redis refuses.
"""

import argparse
import contextlib
import io
import os
import random
import re
import socket
import subprocess
import sys
import tarfile
import tempfile
import threading
import time
from pathlib import Path

MIB = 1 << 20
CONTAINER_BYTES = 512 * MIB
TIMEOUT_SECONDS = 60
OK = b"+OK\r\n"


def bulk(word):
    word = word if isinstance(word, bytes) else str(word).encode()
    return b"$%d\r\n%s\r\n" % (len(word), word)


def array(*words):
    return b"*%d\r\n" % len(words) + b"".join(map(bulk, words))


def chunks(unit, count):
    per_chunk = max(1, 256 * 1024 // len(unit))
    chunk = unit * per_chunk
    for done in range(0, count, per_chunk):
        yield chunk if count - done >= per_chunk else unit * (count - done)


class Connection:
    def __init__(self, port):
        self.socket = socket.create_connection(("127.0.0.1", port), TIMEOUT_SECONDS)
        self.file = self.socket.makefile("rb")

    def call(self, *words):
        self.socket.sendall(array(*words))
        line = self.file.readline()
        assert line, "closed"
        return (self.file.read(int(line[1:]) + 2) if line[:1] == b"$" else line[1:])[:-2].decode()

    def info(self, field):
        return int(re.search(rf"^{field}:(\d+)", self.call("INFO"), re.MULTILINE)[1])

    def write(self, unit, count):
        for chunk in chunks(unit, count):
            self.socket.sendall(chunk)

    def expect(self, unit, count):
        for chunk in chunks(unit, count):
            got = self.file.read(len(chunk))
            assert chunk.startswith(got), f"wrong reply: {got[len(os.path.commonprefix([got, chunk])):][:60]!r}"
            if len(got) < len(chunk):
                raise ConnectionError


class Client(threading.Thread):
    """Repeats one request, for `megabytes` of requests or of replies."""

    def __init__(self, port, rng, megabytes, others_are_done):
        super().__init__(daemon=True)
        self.connection, self.port, self.others_are_done = Connection(port), port, others_are_done
        self.id = self.connection.call("CLIENT", "ID")
        self.habit = rng.choice(["reads", "reads", "pauses", "stalls"])
        self.delay, self.pause = rng.uniform(0, 3), rng.uniform(0.2, 2.5)
        value = rng.randbytes(rng.choice([200, 1000, 8000, 100_000, 500_000]))
        key, other, items = (f"{name}:{self.id}:{'k' * 40}" for name in ("key", "other", "items"))
        for command in [("SET", key, value), ("SET", other, value), ("RPUSH", items, value, value, value)]:
            self.connection.call(*command)
        pair, both = array("SET", key, value) + array("GET", key), OK + bulk(value)
        shapes = {
            "SET and GET": (pair, both),
            "GET": (array("GET", key), bulk(value)),
            "SET": (array("SET", key, value), OK),
            "MGET": (array("MGET", key, other), array(value, value)),
            "LRANGE": (array("LRANGE", items, 0, -1), array(value, value, value)),
            "MULTI": (array("MULTI") + pair + array("EXEC"), OK + b"+QUEUED\r\n" * 2 + b"*2\r\n" + both),
            "EVAL": (array("EVAL", "return redis.call('GET', KEYS[1])", 1, key), bulk(value)),
            "SUBSCRIBE": (array("PUBLISH", key, value), array("message", key, value)),
        }
        self.shape = rng.choice(list(shapes))
        self.request, self.reply = shapes[self.shape]
        self.count = max(1, int(megabytes * 1e6 / max(len(self.request), len(self.reply))))
        self.name = f"id={self.id} {self.shape}, {len(value)} B, {megabytes:.1f} MB, {self.habit}"
        self.outcome = "hung"
        if self.shape == "SUBSCRIBE":
            self.connection.write(array("SUBSCRIBE", key), 1)
            self.connection.expect(b"*3\r\n" + bulk("subscribe") + bulk(key) + b":1\r\n", 1)

    def run(self):
        time.sleep(self.delay)
        try:
            writer = Connection(self.port) if self.shape == "SUBSCRIBE" else self.connection
            writer.write(self.request, self.count)
            if self.habit == "stalls":
                self.others_are_done.wait()
            self.connection.expect(self.reply, self.count // 3)
            time.sleep(self.pause if self.habit == "pauses" else 0)
            self.connection.expect(self.reply, self.count - self.count // 3)
            self.outcome = "served"
        except ConnectionError:
            self.outcome = "closed"
        except (AssertionError, TimeoutError) as error:
            self.outcome = str(error)


def docker(*words, **options):
    return subprocess.check_output(["docker", *words], **options).decode().strip()


@contextlib.contextmanager
def container(binary, folder, options):
    """Yields the command that runs the binary in an image of just itself and its libraries."""
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w", dereference=True) as files:
        for path in [binary, *re.findall(r"/\S+", subprocess.check_output(["ldd", binary], text=True))]:
            files.add(path)
    image = docker("import", "-", input=archive.getvalue())
    limits = [f"--memory={CONTAINER_BYTES}", f"--memory-swap={CONTAINER_BYTES}", f"--user={os.getuid()}:{os.getgid()}"]
    limits += options
    name = Path(folder).name
    try:
        yield ["docker", "run", "--name", name, "--network=host", "-v", f"{folder}:{folder}", *limits, image, binary]
    finally:
        docker("rm", "-f", name)
        docker("rmi", image)


def container_peak(name):
    group = Path("/proc", docker("inspect", "-f", "{{.State.Pid}}", name), "root/sys/fs/cgroup")
    files = [group / "memory.peak", group / "memory/memory.max_usage_in_bytes"]
    return next(int(file.read_text()) for file in files if file.exists())


def connect(port):
    for _ in range(300):
        with contextlib.suppress(OSError):
            return Connection(port)
        time.sleep(0.1)
    raise TimeoutError("the server did not start")


def fill(admin, rng):
    while admin.info("used_memory") - admin.info("mem_not_counted_for_evict") < admin.info("maxmemory") - 8 * MIB:
        values = (rng.randbytes(rng.choice([100, 1000, 20_000])) for _ in range(100))
        admin.write(b"".join(array("SET", rng.getrandbits(64), value) for value in values), 1)
        admin.expect(OK, 100)


def run_mix(options, port, folder):
    """Returns the faults."""
    admin, rng, others_are_done = connect(port), random.Random(options.seed), threading.Event()
    admin.call("CONFIG", "SET", "client-output-buffer-limit", "pubsub 1gb 0 0")
    sizes = [options.max_mb ** (number / (options.clients - 1)) for number in range(options.clients)]
    clients = [Client(port, rng, megabytes, others_are_done) for megabytes in sizes]
    fill(admin, rng)
    started = time.monotonic()
    for client in clients:
        client.start()
    while waiting := [client for client in clients if client.is_alive()]:
        if all(client.habit == "stalls" for client in waiting):
            others_are_done.set()
        if options.container:
            admin.call("BGSAVE")
        time.sleep(0.2)
    log, evicted = Path(folder, "log").read_text(), admin.info("evicted_keys")
    faults = [f"{evicted} keys were evicted"] if evicted else []
    for client in clients:
        if options.container and client.outcome == "closed" and f"Evicting client: id={client.id} " in log:
            print(f"closed and logged: {client.name}")
        elif client.outcome != "served":
            faults.append(f"{client.name}: {client.outcome}")
    served, seconds = sum(client.outcome == "served" for client in clients), time.monotonic() - started
    print(f"{served} of {len(clients)} served in {seconds:.0f} s, peak {admin.info('used_memory_peak') // MIB} MiB")
    if options.container:
        peak = container_peak(Path(folder).name) / CONTAINER_BYTES
        print(f"container: peak {peak:.1%}, {admin.info('rdb_saves')} saves")
        faults += ["the peak is above 95 %"] if peak > 0.95 else []
        faults += ["a save was abandoned"] if "abandoned" in log else []
    return faults


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("server", type=os.path.abspath)
    parser.add_argument("--shards")
    parser.add_argument("--maxmemory", default="0")
    parser.add_argument("--container", action="store_true")
    parser.add_argument("--docker-option", action="append", default=[])
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--clients", type=int, default=24)
    parser.add_argument("--max-mb", type=float, default=500)
    options = parser.parse_args()
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as stack:
        command = [options.server]
        if options.container:
            command = stack.enter_context(container(options.server, folder, options.docker_option))
        command += ["--bind", "127.0.0.1", "--port", str(port), "--dir", folder, "--save", "", "--logfile", "log"]
        command += ["--maxmemory", options.maxmemory, "--maxmemory-policy", "allkeys-lru"]
        command += ["--shards", options.shards, "--shards-active", options.shards] if options.shards else []
        stack.callback(stack.enter_context(subprocess.Popen(command, cwd=folder)).kill)
        faults = run_mix(options, port, folder)
    print("\n".join(faults) or "ok")
    return bool(faults)


if __name__ == "__main__":
    sys.exit(main())
