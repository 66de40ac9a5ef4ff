#!/usr/bin/env python3
"""Operates a group of three under writers, and fails if an acknowledged write is lost. Gaps are only reported.

    restart    A rolling restart by the manual, with 1 GB of data and 10 MB/s of writes.
    absence    A replica, and then the primary, is away for 30 s under 5 MB/s of writes. Fails after a full sync.
    overload   Bulk loads, slow commands and large values. Fails after a series of failovers.

With --container, each member runs in Docker with a memory limit. With --released, the members begin with that binary,
so that the restart is an upgrade. Further options go to the members.
"""

import argparse
import contextlib
import itertools
import os
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "server"))
from test_client_mix import OK, Connection, array, container

VALUE_BYTES = 1000
BATCH = 100
BYTES_PER_SECOND = 10_000_000
WAIT_SECONDS = 300
ABSENCE_SECONDS = 30
ABSENCE_BYTES_PER_SECOND = 5_000_000
SPIN = "local t = tonumber(redis.call('TIME')[1]) + ARGV[1] repeat until tonumber(redis.call('TIME')[1]) >= t return 1"
# A connection that is closed fails an assertion in `Connection.call`.
REFUSALS = (OSError, AssertionError, ValueError)


def wait(what, holds):
    deadline = time.monotonic() + WAIT_SECONDS
    while time.monotonic() < deadline:
        with contextlib.suppress(*REFUSALS):
            if result := holds():
                return result
        time.sleep(0.05)
    sys.exit(f"gave up waiting until {what}")


class Group:
    def __init__(self, arguments, options, stack):
        with contextlib.ExitStack() as probes:
            self.ports = [probes.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for _ in "abc"]
        self.arguments, self.options, self.processes = arguments, options, {}
        self.folders = {port: stack.enter_context(tempfile.TemporaryDirectory()) for port in self.ports}
        self.cleanups = {port: stack.enter_context(contextlib.ExitStack()) for port in self.ports}
        self.is_over, self.threads = threading.Event(), []

    def start(self, port, binary):
        command, folder = [binary], self.folders[port]
        if self.arguments.container:
            limit = f"{self.arguments.megabytes * 3 // 2 + 100}m"
            limits = [f"--memory={limit}", f"--memory-swap={limit}"]
            command = [*self.cleanups[port].enter_context(container(binary, folder, limits)), "--maxmemory", "75%"]
        command += ["--port", str(port), "--bind", "127.0.0.1", "--dir", folder, "--group-sentinel-port", "0"]
        command += ["--group", "g", *(f"127.0.0.1:{member}" for member in self.ports), *self.options]
        self.processes[port] = subprocess.Popen(command, stdout=sys.stderr)
        self.cleanups[port].callback(self.processes[port].wait)
        self.cleanups[port].callback(self.processes[port].kill)

    def stop(self, port):
        self.processes[port].terminate()
        assert self.processes[port].wait(WAIT_SECONDS) == 0
        self.cleanups[port].close()

    def send_signal(self, ports, number):
        for port in ports:
            self.processes[port].send_signal(number)

    def total(self, field):
        return sum(Connection(port).info(field) for port in self.ports)

    def passes(self, port, level):
        command = [self.arguments.binary, "--healthcheck", level, "-p", str(port)]
        return subprocess.run(command, capture_output=True, check=False).returncode == 0

    def primary(self):
        return wait("there is a primary", lambda: [port for port in self.ports if self.passes(port, "primary")])[0]

    def keep_calling(self, request, pause):
        """Repeats `request` on a thread, and moves to the next member whenever it fails."""

        def run():
            for port in itertools.takewhile(lambda _: not self.is_over.wait(0.002), itertools.cycle(self.ports)):
                with contextlib.suppress(*REFUSALS):
                    connection = Connection(port)
                    assert connection.call("SET", "probe", 1) == "OK"
                    due = time.monotonic()
                    while not self.is_over.wait(max(0, due - time.monotonic())):
                        request(connection)
                        due = max(due + pause, time.monotonic() - 1)

        self.threads.append(threading.Thread(target=run, daemon=True))
        self.threads[-1].start()


def set_keys(connection, keys, count):
    value = os.urandom(VALUE_BYTES)
    connection.socket.sendall(b"".join(array("SET", key, value) for key in itertools.islice(keys, count)))
    assert all(connection.file.readline() == OK for _ in range(count))


def restart(group, keys, report):
    group.keep_calling(lambda connection: set_keys(connection, keys, BATCH), BATCH * VALUE_BYTES / BYTES_PER_SECOND)
    primary = group.primary()
    first, last = (port for port in group.ports if port != primary)
    # The hardest order: the primary follows directly on a member that has just become ready.
    for port in first, primary, last:
        role = "the primary" if port == group.primary() else "a replica"
        group.stop(port)
        group.start(port, group.arguments.binary)
        wait("the member is ready", lambda port=port: group.passes(port, "ready"))
        report(f"restart of {role}")


def write_until(connection, keys, is_done):
    due = time.monotonic()
    while not is_done():
        set_keys(connection, keys, BATCH)
        due += BATCH * VALUE_BYTES / ABSENCE_BYTES_PER_SECOND
        time.sleep(max(0, due - time.monotonic()))


def return_after_absence(group, keys, primary, away):
    """Resumes a paused member after its absence. Returns the seconds that it takes to catch up."""
    connection, back = Connection(primary), time.monotonic() + ABSENCE_SECONDS
    connection.call("CLIENT", "KILL", "TYPE", "replica")
    write_until(connection, keys, lambda: time.monotonic() >= back)
    group.send_signal([away], signal.SIGCONT)

    def has_caught_up():
        assert time.monotonic() < back + WAIT_SECONDS, "the member does not catch up"
        with contextlib.suppress(*REFUSALS):
            lag = connection.info("master_repl_offset") - Connection(away).info("master_repl_offset")
            return lag < 2 * BATCH * VALUE_BYTES

    write_until(connection, keys, has_caught_up)
    seconds = time.monotonic() - back
    wait("the member is ready", lambda: group.passes(away, "ready"))
    connection.call("GROUP", "VERIFY")
    assert [connection.file.readline() for _ in range(4)][1::2] == [b"result\r\n", b"equal\r\n"]
    return seconds


def absence(group, keys, _report):
    old, syncs = group.primary(), group.total("sync_full")
    others = [port for port in group.ports if port != old]
    group.send_signal(others[:1], signal.SIGSTOP)
    print(f"a replica has caught up in {return_after_absence(group, keys, old, others[0]):.2f} s", flush=True)
    # The primary runs a write that no other member gets.
    connection = Connection(old)
    group.send_signal(others, signal.SIGSTOP)
    connection.socket.sendall(array("CLIENT", "KILL", "TYPE", "replica") + array("SET", "lost", 1))
    time.sleep(0.2)
    group.send_signal([old], signal.SIGSTOP)
    group.send_signal(others, signal.SIGCONT)
    new = wait("there is a new primary", lambda: [port for port in others if group.passes(port, "primary")])[0]
    print(f"the deposed primary has caught up in {return_after_absence(group, keys, new, old):.2f} s")
    assert group.total("sync_full") == syncs and group.total("sync_repair") > 0


def overload(group, keys, report):
    epoch, large = Connection(group.primary()).info("group_epoch"), os.urandom(1 << 20) * 192
    group.keep_calling(lambda connection: set_keys(connection, keys, 50_000), 0)
    group.keep_calling(lambda connection: connection.call("SET", "large", large), 15)
    group.keep_calling(lambda connection: connection.call("KEYS", "*x*y*z"), 1)
    group.keep_calling(lambda connection: connection.call("EVAL", SPIN, 1, "slow", 3), 10)
    group.keep_calling(lambda connection: connection.call("EVAL", SPIN, 1, "slower", 14), 60)
    time.sleep(group.arguments.seconds)
    failovers = Connection(group.primary()).info("group_epoch") - epoch
    report(f"overload with {failovers} failovers")
    assert failovers <= 2, "a series of failovers"


def run(group, scenario):
    for port in group.ports:
        group.start(port, group.arguments.released or group.arguments.binary)
    count, connection = group.arguments.megabytes * 1_000_000 // VALUE_BYTES, Connection(group.primary())
    keys = itertools.cycle(range(count))
    for _ in range(count // 1000):
        set_keys(connection, keys, 1000)
    wait("all members are ready", lambda: all(group.passes(port, "ready") for port in group.ports))
    numbers, acknowledged, times = itertools.count(), [], [time.monotonic()]

    def write(connection):
        number = next(numbers)
        assert connection.call("SADD", "written", number) == "1"
        acknowledged.append(number)
        times.append(time.monotonic())

    def report(step):
        seen = times[:]
        del times[: len(seen) - 1]
        gap = max(after - before for before, after in itertools.pairwise([*seen, time.monotonic()]))
        print(f"{step}: {time.monotonic() - seen[0]:.1f} s, the longest gap {gap * 1000:.0f} ms", flush=True)

    group.keep_calling(write, 0.005)
    scenario(group, keys, report)
    group.is_over.set()
    for thread in group.threads:
        thread.join()
    connection = Connection(group.primary())
    lost = [number for number in acknowledged if connection.call("SISMEMBER", "written", number) != "1"]
    print(f"lost {len(lost)} of {len(acknowledged)} acknowledged writes")
    assert acknowledged and not lost and int(connection.call("DBSIZE")) > count
    assert all(process.poll() is None for process in group.processes.values()), "a member has ended"


def main():
    scenarios = {"restart": restart, "absence": absence, "overload": overload}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=os.path.abspath)
    parser.add_argument("scenario", choices=scenarios)
    parser.add_argument("--released", type=os.path.abspath)
    parser.add_argument("--container", action="store_true")
    parser.add_argument("--megabytes", type=int, default=1000)
    parser.add_argument("--seconds", type=int, default=600)
    arguments, options = parser.parse_known_args()
    with contextlib.ExitStack() as stack:
        run(Group(arguments, options, stack), scenarios[arguments.scenario])


if __name__ == "__main__":
    main()
