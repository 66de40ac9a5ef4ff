#!/usr/bin/env python3
"""A cluster of six, each node in a network namespace, through partitions and a change of all addresses.

    sudo tests/cluster/partitions.py target/release/basalt

Checks the contracts of deploy/cluster/README.md and reports the times. Needs iproute2 and redis-cli; leaves the host's network alone.
"""
import os
import socket
import subprocess
import sys
import tempfile
import threading
import time

NODES = range(1, 7)
KEYS = ["b", "c", "a"]  # one in each third of the slots
subnet = "10.9.0"


def sh(command):
    return subprocess.run(command, shell=True, check=True, stdout=subprocess.PIPE, text=True).stdout


def cli(node, command):
    done = subprocess.run(["redis-cli", "-h", f"{subnet}.{node}", *command.split()], capture_output=True, text=True)
    return done.stdout


def wait_until(what, condition):
    deadline = time.time() + 60
    while not condition():
        assert time.time() < deadline, f"gave up waiting until {what}"
        time.sleep(0.02)


def wait_until_healthy():
    wait_until("all nodes serve", lambda: all("state:ok" in cli(n, "cluster info") and "fail" not in cli(n, "cluster nodes") for n in NODES))
    wait_until("three replicas follow", lambda: sum("link_status:up" in cli(n, "info replication") for n in NODES) == 3)


def owner(key):
    return next(n for n in NODES if cli(n, f"exists {key}").strip().isdigit())


def start(binary):
    with open("hosts", "w") as hosts:
        hosts.writelines(f"{subnet}.{n} node{n}\n" for n in NODES)
    sh(f"ip addr add {subnet}.254/24 dev bridge0")
    for n in NODES:
        sh(f"ip -n n{n} addr flush dev eth0 && ip -n n{n} addr add {subnet}.{n}/24 dev eth0 && mkdir -p {n}")
    options = "--cluster-enabled yes --cluster-node-timeout 2000 --protected-mode no --repl-diskless-sync-delay 0 --logfile log"
    servers = [subprocess.Popen(f"ip netns exec n{n} {binary} {options} --dir {n} --cluster-announce-hostname node{n}".split()) for n in NODES]
    wait_until("all nodes answer", lambda: all("PONG" in cli(n, "ping") for n in NODES))
    return servers


def cut(groups):
    """Packets between groups vanish, as they go to a link address that nobody has. The writers still reach everybody."""
    for group in groups:
        lines = "".join(f"neigh replace {subnet}.{n} lladdr 02:00:00:00:00:ff dev eth0\n" for n in NODES if n not in group)
        for n in group:
            subprocess.run(["ip", "-n", f"n{n}", "-batch", "-"], input=lines, text=True, check=True)
    return time.time()


class Writers:
    """Append unique values to every key at every node, and note which node has acknowledged what, and when."""

    def __init__(self):
        self.acknowledged, self.stop = [], threading.Event()
        self.threads = [threading.Thread(target=self.write, args=(n,), daemon=True) for n in NODES]
        for thread in self.threads:
            thread.start()

    def write(self, node):
        stream = socket.create_connection((f"{subnet}.{node}", 6379)).makefile("rwb", 0)
        while not self.stop.wait(0.01):
            for key in KEYS:
                value = f"{node}-{time.time_ns()}"
                stream.write(f"RPUSH {key} {value}\r\n".encode())
                if stream.readline().startswith(b":"):
                    self.acknowledged.append((node, key, value, time.time()))

    def times(self, nodes, keys=KEYS):
        return [at for node, key, _, at in list(self.acknowledged) if node in nodes and key in keys]

    def heal(self):
        """Ends the partition and the writing; the acknowledged writes that are gone."""
        for n in NODES:
            sh(f"ip -n n{n} neigh flush dev eth0 nud permanent")
        wait_until_healthy()
        self.stop.set()
        for thread in self.threads:
            thread.join()
        values = [value for key in KEYS for value in cli(owner(key), f"lrange {key} 0 -1").split()]
        kept = set(values)
        assert len(kept) == len(values), "a write was doubled"
        return [write for write in self.acknowledged if write[2] not in kept]


def minority():
    writers, alone = Writers(), owner(KEYS[0])
    others = [n for n in NODES if n != alone]
    began = cut([[alone], others])
    wait_until("the majority has another primary", lambda: writers.times(others, KEYS[:1]))
    wait_until("the minority refuses", lambda: "CLUSTERDOWN" in cli(alone, f"persist {KEYS[0]}"))
    healed = time.time()
    lost = writers.heal()
    last, first = max(writers.times([alone])), min(writers.times(others, KEYS[:1]))
    assert all(node == alone for node, *_ in lost), "the majority has lost a write"
    assert last < healed, "the old primary took writes when it came back"
    print(f"a primary alone: its last write after {last - began:.2f} s, its successor's first after {first - began:.2f} s; {len(lost)} lost, all its own")


def no_majority():
    writers, primaries = Writers(), [owner(key) for key in KEYS]
    replicas = [n for n in NODES if n not in primaries]
    began = cut([primaries[:1], primaries[1:2], primaries[2:] + replicas])
    wait_until("all refuse", lambda: all("state:fail" in cli(n, "cluster info") for n in NODES))
    last = max(writers.times(NODES))
    assert not writers.times(replicas), "a replica was elected without a majority"
    lost = writers.heal()
    assert all(owner(key) != node for node, key, *_ in lost), "a write was lost without a failover"
    print(f"no majority: the last write after {last - began:.2f} s, nobody elected; {len(lost)} lost")


def main(binary):
    global subnet
    sh("mount -t tmpfs none /run && touch hosts && mount --bind hosts /etc/hosts && ip link add bridge0 up type bridge")
    for n in NODES:
        sh(f"ip netns add n{n} && ip link add v{n} up master bridge0 type veth peer eth0 netns n{n} && ip -n n{n} link set eth0 up")
    servers = start(binary)
    sh(f"redis-cli --cluster create {' '.join(f'{subnet}.{n}:6379' for n in NODES)} --cluster-replicas 1 --cluster-yes")
    wait_until_healthy()
    minority()
    no_majority()
    for server in servers:
        server.kill()
        server.wait()
    subnet, began = "10.9.1", time.time()
    start(binary)
    wait_until("all know the new addresses", lambda: all("10.9.0." not in cli(n, "cluster nodes") for n in NODES))
    wait_until_healthy()
    print(f"all addresses changed: whole again after {time.time() - began:.2f} s")


if os.getpid() == 1:
    main(sys.argv[1])
else:
    with tempfile.TemporaryDirectory() as folder:
        inside = ["unshare", "--net", "--mount-proc", "--pid", "--kill-child", sys.executable, *map(os.path.abspath, sys.argv)]
        sys.exit(subprocess.run(inside, cwd=folder).returncode)
