"""The topologies of deploy/container on a real engine, except for the group. A part of test_containers.py.

After every step, all containers must be healthy, the roles complete, and every node must hold the keys written so far.
"""

import os
import re
import signal
import time

from compose_project import MEMORY_BYTES, attempt, run, secret, shipped
from group_writers import WAIT_SECONDS, Connection, ErrorReply, wait

KEYS_PER_STEP = 30


class Topology:
    def __init__(self, project):
        self.project = project
        self.nodes = [name for name in project.services if not name.startswith(("sentinel", "create"))]
        self.sentinels = [name for name in project.services if name.startswith("sentinel")]
        self.is_cluster = "create" in project.services
        self.shards = 3 if self.is_cluster else 1
        self.keys = []

    def connect(self, name):
        if name in self.sentinels:
            return Connection(self.project.address(name), 26379, secret("sentinel-password"))
        return Connection(self.project.address(name), 6379, secret("node-password"))

    def primaries(self, without=None):
        return [node for node in self.nodes if node != without and self.connect(node).call("ROLE")[0] == "master"]

    def call_for_keys(self, keys, command):
        """Sends each key's command to the primary that has the key, and returns the replies."""
        connections, replies = [self.connect(node) for node in self.primaries()], []
        for key in keys:
            for connection in connections:
                try:
                    replies.append(connection.call(*command(key)))
                    break
                except ErrorReply as error:
                    if not str(error).startswith("MOVED"):
                        raise
        return replies

    def is_ready(self, name):
        check = self.project.definition["services"][name]["healthcheck"]["test"][1:]
        return attempt("docker", "exec", self.project.container(name), *check).returncode == 0

    def sees_all(self, name):
        if self.is_cluster:
            table = self.connect(name).call("CLUSTER", "NODES")
            return len(re.findall(r"slave .* connected", table)) == self.shards and "fail" not in table
        [primary] = self.primaries()
        sentinel = self.connect(name)
        for kind in ["slave", "sentinel"]:
            others = [dict(zip(each[::2], each[1::2])) for each in sentinel.call("SENTINEL", f"{kind}s", "group")]
            if [(each["flags"], each.get("master-link-status", "ok")) for each in others] != [(kind, "ok")] * 2:
                return False
        return sentinel.call("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "group")[0] == primary

    def verify(self):
        wait(f"there are {self.shards} primaries", lambda: len(self.primaries()) == self.shards)
        for name in self.nodes + self.sentinels:
            wait(f"{name} is ready", lambda name=name: self.is_ready(name))
        for name in self.nodes if self.is_cluster else self.sentinels:
            wait(f"{name} sees all others", lambda name=name: self.sees_all(name))
        assert self.call_for_keys(self.keys, lambda key: ["GET", key]) == self.keys, "keys are missing"
        new = [f"key-{len(self.keys) + number}" for number in range(KEYS_PER_STEP)]
        wait("writes succeed", lambda: self.call_for_keys(new, lambda key: ["SET", key, key]) == ["OK"] * len(new))
        self.keys += new
        copies = len(self.keys) * len(self.nodes) // self.shards
        wait("all have the keys", lambda: sum(int(self.connect(node).call("DBSIZE")) for node in self.nodes) == copies)
        assert not any(self.project.inspect(name)["RestartCount"] for name in self.nodes + self.sentinels)
        print(f"    {len(self.keys)} keys; primary: {', '.join(self.primaries())}", flush=True)

    def start(self):
        self.project.compose("up", "--detach")
        if self.is_cluster:
            assert run("docker", "wait", self.project.container("create")).strip() == "0"

    def interrupt_creation(self):
        """Kills the job when the first slots are assigned. The engine then starts it again."""
        *early, last = self.nodes
        self.project.compose("up", "--detach", "create", *early)
        job = self.project.inspect("create")["State"]["Pid"]
        # The job waits for the last node. It is held until this test watches.
        os.kill(job, signal.SIGSTOP)
        self.project.compose("up", "--detach", last)
        wait("all nodes answer", lambda: len(self.primaries()) == len(self.nodes))
        first, deadline = self.connect(early[0]), time.monotonic() + WAIT_SECONDS
        os.kill(job, signal.SIGCONT)
        while "cluster_slots_assigned:0" in first.call("CLUSTER", "INFO"):
            assert time.monotonic() < deadline, "no slots are assigned"
        os.kill(job, signal.SIGKILL)
        print(f"  The job is killed with {len(self.primaries())} primaries", flush=True)
        wait("the job has succeeded", lambda: self.project.inspect("create")["State"]["Status"] == "exited")
        details = self.project.inspect("create")
        assert (details["State"]["ExitCode"], details["RestartCount"]) == (0, 1)
        assert len(self.primaries()) == self.shards, "the job has ended without replicas"

    def wait_for_failover(self, old):
        wait("a replica has taken over", lambda: len(self.primaries(without=old)) == self.shards)

    def wait_for_lost_link(self, source):
        for node in self.nodes:
            if node != source and self.connect(node).info("replication").get("master_host") == source:
                wait(f"{node} is not ready", lambda node=node: not self.is_ready(node))

    def kill_each(self):
        """Each node is killed and started"""
        for node in self.nodes:
            self.project.compose("kill", node)
            self.wait_for_lost_link(node)
            self.project.up(node)
            self.verify()

    def kill_cache(self):
        """The cache is killed, and starts empty"""
        self.project.compose("kill")
        self.project.up()
        assert self.connect("node").call("DBSIZE") == "0"
        self.keys = []

    def fill_cache(self):
        """The cache takes twice its container's memory"""
        node, value = self.connect("node"), "x" * (1 << 18)
        for number in range(2 * MEMORY_BYTES // len(value)):
            assert node.call("SET", f"large-{number}", value) == "OK"
        assert int(node.info("stats")["evicted_keys"]) > 0
        node.call("FLUSHALL")
        self.keys = []

    def disconnect_each(self):
        """Each node is disconnected from the network and connected, and a replica misses a write meanwhile"""
        [primary] = self.primaries()
        for node in self.nodes:
            with self.project.disconnected(node):
                if node != primary:
                    self.keys.append(f"missed-by-{node}")
                    self.connect(primary).call("SET", self.keys[-1], self.keys[-1])
            self.verify()

    def move_primary(self):
        """The primary is disconnected, and connected after another container has taken its address"""
        [primary] = self.primaries()
        old = self.project.address(primary)
        with self.project.disconnected(primary):
            self.project.take_free_address()
        assert self.project.address(primary) != old

    def kill_primary(self):
        """A primary is killed, and started after the failover"""
        old = self.primaries()[0]
        self.project.compose("kill", old)
        self.wait_for_failover(old)
        self.project.compose("start", old)
        wait(f"{old} is a replica", lambda: old not in self.primaries())

    def disconnect_primary(self):
        """A primary is disconnected from the network, and connected after the failover"""
        old = self.primaries()[0]
        with self.project.disconnected(old):
            self.wait_for_failover(old)
        wait(f"{old} is a replica", lambda: old not in self.primaries())

    def lose_volume(self):
        """The primary is killed, and recreated at once with an empty volume"""
        [old] = self.primaries()
        self.project.compose("kill", old)
        self.project.compose("rm", "--force", old)
        run("docker", "volume", "rm", f"{self.project.name}_{old}")
        self.project.up(old)
        assert old not in self.primaries()

    def stop_primary(self):
        """A primary is stopped, and has handed over when it ends"""
        old = self.primaries()[0]
        self.project.stop(old)
        assert len(self.primaries(without=old)) == self.shards
        self.project.compose("start", old)

    def swap_addresses(self):
        """All are killed, and started one by one in the order that gives them each other's addresses"""
        servers = self.nodes + self.sentinels
        before = {name: self.project.address(name) for name in servers}
        first, *others = sorted(servers, key=lambda name: [int(part) for part in before[name].split(".")])
        self.project.compose("kill")
        for name in [*others, first]:
            run("docker", "start", self.project.container(name))
        assert any(self.project.address(name) != before[name] for name in servers)

    def down_and_up(self):
        """All are removed and created again"""
        self.project.down()
        self.start()


FIXED_ROLES = [Topology.kill_each, Topology.disconnect_each, Topology.down_and_up, Topology.move_primary]
FAILOVERS = [Topology.kill_primary, Topology.disconnect_primary]
STEPS = {
    "single": FIXED_ROLES,
    "cache": [Topology.fill_cache, Topology.disconnect_each, Topology.kill_cache],
    "replicas": FIXED_ROLES,
    "tree": FIXED_ROLES,
    "sentinel": [*FAILOVERS, Topology.lose_volume, Topology.swap_addresses, Topology.down_and_up],
    "cluster": [*FAILOVERS, Topology.stop_primary, Topology.swap_addresses, Topology.down_and_up],
}


def test(name, seccomp):
    with shipped(name, seccomp) as project:
        topology = Topology(project)
        if topology.is_cluster:
            topology.interrupt_creation()
        else:
            topology.start()
        topology.verify()
        drivers = [topology.connect(node).info("server")["io_driver"] for node in topology.nodes]
        print("  I/O drivers:", *drivers)
        for node in topology.nodes:
            assert topology.connect(node).info("memory")["maxmemory"] == str(MEMORY_BYTES * 3 // 4)
        for step in STEPS[name]:
            print(f"  {step.__doc__}", flush=True)
            step(topology)
            topology.verify()
