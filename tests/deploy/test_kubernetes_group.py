#!/usr/bin/env python3
"""test_kubernetes_group.py BINARY: runs the pods of deploy/kubernetes/quorum-group.yaml and updates them under writers.

Needs root, runc, iproute2 and PyYAML. engine.py says what stands in for Kubernetes; the Services are not part of it.
"""

import os
import shutil
import sys
import tempfile
from functools import partial
from pathlib import Path

sys.dont_write_bytecode = True
import engine
from group_writers import Connection, Writer, wait


def password():
    return Path("secrets/node-password").read_text()


def connect(pod):
    return Connection(pod.address, 6379, password())


def status(pod):
    return connect(pod).info("group")


def primary(pods):
    [pod] = [pod for pod in pods if status(pod)["group_role"] == "primary"]
    return pod


def start(*pods):
    for pod in pods:
        pod.start()
    for pod in pods:
        wait(f"{pod.name} is ready", pod.is_ready)
        assert status(pod)["group_caught_up"] == "1", f"{pod.name} is ready before it has caught up"


def first_start(pods):
    """A first start, in which one pod is early"""
    early, *others = pods
    early.start()
    wait(f"{early.name} is alive", lambda: early.execute(early.probes[0]).returncode == 0)
    assert not early.is_ready(), "ready without a group"
    start(*others)


def rolling_update(pods):
    """A rolling update, which waits for the probes only"""
    for pod in reversed(pods):
        pod.stop()
        start(pod)


def lose_volume(pods):
    """The primary is killed, and restarted at once with an empty volume"""
    pod = primary(pods)
    pod.kill()
    pod.empty_volume()
    start(pod)


def stop_all(pods):
    """All pods are stopped one after the other, and started"""
    for pod in pods:
        pod.stop()
    start(*pods)


def verify(pods, writers):
    wait("all members vote", lambda: all(status(pod)["group_voters_up"] == "3" for pod in pods))
    leader = primary(pods)
    for writer in writers:
        writer.verify(partial(connect, leader), [partial(connect, pod) for pod in pods if pod is not leader])


def main():
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    if "BASALT_UNSHARED" not in os.environ:
        words = ["unshare", "--net", "--mount", sys.executable, *sys.argv]
        os.execvpe("unshare", words, {**os.environ, "BASALT_UNSHARED": "1"})
    binary, work = os.path.abspath(sys.argv[1]), tempfile.mkdtemp(prefix="basalt-kubernetes-")
    print(f"After a failure, the logs stay in {work}")
    os.chdir(work)
    engine.prepare(binary)
    pods = list(engine.kubernetes("quorum-group"))
    writers = [
        Writer([], route, [f"{pod.names[-1]}:{port}" for pod in pods], password())
        for route, port in [("sentinel", 26379), ("primary", 7379)]
    ]
    try:
        for step in [first_start, rolling_update, lose_volume, stop_all]:
            print(step.__doc__, flush=True)
            step(pods)
            verify(pods, writers)
    finally:
        for pod in list(engine.running):
            pod.kill()
        for writer in writers:
            writer.stop()
    shutil.rmtree(work)
    print("passed")


if __name__ == "__main__":
    main()
