"""Clients that write to a group and count the writes it has lost, for the Compose and Kubernetes tests.

Run as `group_writers.py ROUTE HOST:PORT...`, it is one writer. It appends 1, 2, 3 and so on to a list, sends
each number once, and prints the outcome. The password is in REDISCLI_AUTH. It ends when its standard input closes.
ROUTE is `sentinel`, `primary` or `cluster{TAG}`, and is also the key of the list.
"""

import itertools
import os
import select
import socket
import ssl
import subprocess
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable
from typing import Any

WAIT_SECONDS = 90
# A removed container's address does not refuse connections, so a client must give up on it.
CONNECT_SECONDS = 0.5
REPLY_SECONDS = 5
WRITE_INTERVAL_SECONDS = 0.002
RECONNECT_SECONDS = 0.02


class ErrorReply(Exception):
    pass


class Connection:
    def __init__(
        self, host: str, port: int, password: str, tls: ssl.SSLContext | None = None, timeout: float = REPLY_SECONDS
    ) -> None:
        plain = socket.create_connection((host, port), CONNECT_SECONDS)
        plain.settimeout(timeout)
        with tls.wrap_socket(plain, server_hostname=host) if tls else plain as stream:
            self.file = stream.makefile("rwb")
        if password:
            self.call("AUTH", password)

    def call(self, *words: str) -> Any:
        request = "".join(f"${len(word.encode())}\r\n{word}\r\n" for word in words)
        self.file.write(f"*{len(words)}\r\n{request}".encode())
        self.file.flush()
        return self.read()

    def read(self) -> Any:
        line = self.file.readline().decode()
        if not line.endswith("\r\n"):
            raise ConnectionError("closed")
        kind, text = line[0], line[1:-2]
        if kind == "-":
            raise ErrorReply(text)
        if kind in "*$" and text == "-1":
            return None
        if kind == "*":
            return [self.read() for _ in range(int(text))]
        if kind != "$":
            return text
        data = self.file.read(int(text) + 2)
        if len(data) < int(text) + 2:
            raise ConnectionError("closed within a reply")
        return data[:-2].decode()

    def info(self, section: str) -> dict[str, str]:
        return dict(line.split(":", 1) for line in self.call("INFO", section).splitlines() if ":" in line)


def wait(what: str, condition: Callable[[], object]) -> None:
    """Waits until the condition holds. A connection that fails meanwhile counts as "not yet"."""
    deadline, failure = time.monotonic() + WAIT_SECONDS, None
    while time.monotonic() < deadline:
        try:
            if condition():
                return
        except (OSError, ErrorReply) as error:
            failure = error
        time.sleep(0.2)
    raise TimeoutError(f"waiting until {what}") from failure


def connect_to_primary(route: str, address: str) -> Connection:
    host, port = address.split(":")
    password = os.environ["REDISCLI_AUTH"]
    connection = Connection(host, int(port), password)
    if route == "primary":
        return connection
    if route.startswith("cluster"):
        try:
            connection.call("LLEN", route)
        except ErrorReply as error:
            if not str(error).startswith("MOVED"):
                raise
            return connect_to_primary("primary", str(error).split()[2])
        return connection
    primary = connection.call("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "group")
    if primary is None:
        raise ConnectionError("no primary")
    connection = Connection(primary[0], int(primary[1]), password)
    # Sentinel's client protocol requires this check.
    if connection.call("ROLE")[0] != "master":
        raise ConnectionError("not the primary")
    return connection


def write(route: str, addresses: list[str]) -> None:
    numbers, candidates, connection = itertools.count(1), itertools.cycle(addresses), None
    while not select.select([sys.stdin], [], [], WRITE_INTERVAL_SECONDS if connection else RECONNECT_SECONDS)[0]:
        try:
            connection = connection or connect_to_primary(route, next(candidates))
            number = next(numbers)
            connection.call("RPUSH", route, str(number))
            print("acknowledged", number, time.monotonic(), flush=True)
        except ErrorReply as error:
            print("error", str(error).split()[0], flush=True)
            connection = None
        except OSError:
            connection = None


class Writer:
    """A writer's process, and what it has printed."""

    def __init__(self, launcher: list[str], route: str, addresses: list[str], password: str) -> None:
        self.route = route
        self.acknowledged: list[int] = []
        self.errors: Counter[str] = Counter()
        self.longest_pause = 0.0
        self.process = subprocess.Popen(
            [*launcher, sys.executable, os.path.abspath(__file__), route, *addresses],
            env={**os.environ, "REDISCLI_AUTH": password},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        threading.Thread(target=self.collect, daemon=True).start()

    def collect(self) -> None:
        previous = None
        for line in self.process.stdout or []:
            match line.split():
                case ["acknowledged", number, moment]:
                    self.longest_pause = max(self.longest_pause, float(moment) - (previous or float(moment)))
                    previous = float(moment)
                    self.acknowledged.append(int(number))
                case ["error", code]:
                    self.errors[code] += 1

    def wait_for_writes(self) -> None:
        goal = len(self.acknowledged) + 100
        wait(f"writes by the route {self.route} succeed", lambda: len(self.acknowledged) >= goal)

    def verify(self, primary: Callable[[], Connection], replicas: list[Callable[[], Connection]]) -> None:
        """Checks that writes continue, and that every member has each acknowledged write once and in order."""

        def stored(connection: Connection) -> list[int]:
            return [int(number) for number in connection.call("LRANGE", self.route, "0", "-1")]

        self.wait_for_writes()
        acknowledged = set(self.acknowledged)
        numbers = stored(primary())
        lost = sorted(acknowledged.difference(numbers))
        errors = ", ".join(f"{count} {code}" for code, count in self.errors.items()) or "none"
        print(
            f"  {self.route}: {len(acknowledged)} acknowledged so far, {len(lost)} lost; "
            f"longest pause {self.longest_pause:.2f} s; error replies: {errors}",
            flush=True,
        )
        self.longest_pause, self.errors = 0.0, Counter()
        assert not lost, f"lost: {lost[:20]}"
        assert numbers == sorted(set(numbers)), "a write is repeated or out of order"
        wait("the replicas agree", lambda: all(stored(replica())[: len(numbers)] == numbers for replica in replicas))

    def stop(self) -> None:
        if self.process.stdin:
            self.process.stdin.close()
        self.process.wait(WAIT_SECONDS)


if __name__ == "__main__":
    write(sys.argv[1], sys.argv[2:])
