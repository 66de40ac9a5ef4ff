#!/usr/bin/env python3
"""topologies.py BINARY [kubernetes/NAME]...: starts the topologies of deploy/kubernetes, and kills, stops and restarts their primaries.

Needs root, runc, iproute2, redis-cli and PyYAML. engine.py says what stands in for Kubernetes.
"""

import base64
import http.client
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import yaml

sys.dont_write_bytecode = True
import engine

KEYS = [f"key-{number}" for number in range(100)]
WAIT_SECONDS = 90


def secret(name):
    return Path("secrets", name).read_text()


def ask(container, commands, *options, log_in=True):
    port, password = ("26379", "sentinel-password") if container.is_sentinel else ("6379", "node-password")
    env = {**os.environ, "REDISCLI_AUTH": secret(password)} if log_in else None
    words = ["redis-cli", "-c", "-h", container.address, "-p", port, *options]
    output = subprocess.run(words, input=commands, env=env, text=True, capture_output=True, timeout=WAIT_SECONDS).stdout
    return re.sub(r"-> Redirected.*\n", "", output).strip()


def info(node, field):
    return "".join(re.findall(rf"^{field}:(.*)", ask(node, "info"), re.M))


def wait(what, condition):
    deadline = time.monotonic() + WAIT_SECONDS
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting until {what}"
        time.sleep(0.3)


class Topology:
    def __init__(self, containers):
        self.jobs = [each for each in containers if each.is_job]
        self.servers = [each for each in containers if not each.is_job]
        self.nodes = [each for each in self.servers if not each.is_sentinel]
        self.sentinels = [each for each in self.servers if each.is_sentinel]
        self.shards = 3 if self.jobs else 1

    def primaries(self):
        return [node for node in self.nodes if node in engine.running and info(node, "role") == "master"]

    def start(self, driver):
        for server in self.servers:
            server.start()
        for server in self.servers:
            wait(f"{server.name} asks for a password", lambda: "NOAUTH" in ask(server, "ping", log_in=False))
        assert not (self.jobs and self.nodes[0].is_ready()), "ready without slots"
        # Twice, because they run again at every `up`.
        for job in self.jobs * 2:
            job.start()
            assert job.process.wait(WAIT_SECONDS) == 0, f"{job.name} has failed"
            job.kill()
        self.settle()
        assert {info(node, "io_driver") for node in self.nodes} == {driver}
        ask(self.primaries()[0], "".join(f"set {key} {key}\n" for key in KEYS) + "set counter 0\n")
        self.verify(f"started, with {driver}")

    def settle(self):
        def sees(sentinel, kind):
            instances = json.loads(ask(sentinel, f"sentinel {kind}s group", "--json"))
            return [(each["flags"], each.get("master-link-status", "ok")) for each in instances] == [(kind, "ok")] * 2

        for server in self.servers:
            wait(f"{server.name} is ready", server.is_ready)
        wait(f"there are {self.shards} primaries", lambda: len(self.primaries()) == self.shards)
        for sentinel in self.sentinels:
            wait(f"{sentinel.name} sees all others", lambda: sees(sentinel, "slave") and sees(sentinel, "sentinel"))
        for node in self.nodes if self.jobs else []:
            wait(f"{node.name} sees all others", lambda: len(re.findall(r"slave .* connected", ask(node, "cluster nodes"))) == self.shards)

    def verify(self, step):
        self.settle()
        copies = (len(KEYS) + 1) * len(self.nodes) // self.shards
        wait("the replicas have all keys", lambda: sum(int(ask(node, "dbsize")) for node in self.nodes) == copies)
        for node in self.nodes:
            assert ask(node, "".join(f"get {key}\n" for key in KEYS)).split() == KEYS, f"keys are missing at {node.name}"
        print(f"  {step}; primary: {', '.join(node.name for node in self.primaries())}", flush=True)

    def fail_over(self):
        old = self.primaries()[0]
        old.kill()
        wait("a replica has taken over", lambda: len(self.primaries()) == self.shards)
        old.start()
        self.verify(f"{old.name} killed, restarted after the failover")
        assert old not in self.primaries()

    def lose_volume(self):
        [old] = self.primaries()
        old.kill()
        old.empty_volume()
        old.start()
        self.verify(f"{old.name} killed, restarted at once with an empty volume")
        assert old not in self.primaries()

    def reuse_address(self, dns_is_stale=False):
        [old] = self.primaries()
        replica = next(node for node in self.nodes if node is not old)
        replica.kill()
        old.kill()
        names = replica.names
        replica.names = names + old.names if dns_is_stale else names
        replica.start(old.address)
        wait("a replica has taken over", self.primaries)
        replica.names = names
        old.start()
        self.verify(f"{old.name} killed, {replica.name} restarted at its address")

    def reuse_address_with_stale_dns(self):
        self.reuse_address(dns_is_stale=True)

    def hand_over(self):
        old = next(node for node in self.primaries() if ask(node, "keys counter"))
        words = ["redis-cli", "-h", old.address, "-e", "-r", "-1", "-i", "0.001", "incr", "counter"]
        env = {**os.environ, "REDISCLI_AUTH": secret("node-password")}
        with ThreadPoolExecutor() as pool:
            writer = pool.submit(subprocess.run, words, env=env, text=True, capture_output=True, timeout=WAIT_SECONDS)
            wait("the writer writes", lambda: int(ask(old, "get counter")) > 100)
            old.stop()
            assert len(self.primaries()) == self.shards, "it has ended without a successor"
        acknowledged = int(re.findall(r"^\d+$", writer.result().stdout, re.M)[-1])
        old.start()
        self.verify(f"{old.name} stopped under a writer ({acknowledged} writes)")
        assert old not in self.primaries() and int(ask(old, "get counter")) >= acknowledged

    def restart_all(self):
        for node in self.primaries():
            ask(node, "waitaof 1 0 0")
        addresses = [server.address for server in self.servers]
        for server in reversed(self.servers):
            server.kill()
        for server, address in zip(self.servers, addresses[1:] + addresses[:1]):
            server.start(address)
        self.verify("all killed, restarted with each other's addresses")

    def scrape(self):
        [endpoint] = yaml.safe_load((engine.DEPLOY / "kubernetes/service-monitor.yaml").read_text())["spec"]["endpoints"]
        login = ":".join(secret(endpoint["basicAuth"][part]["key"]) for part in ["username", "password"])
        for headers, status in [({}, 401), ({"Authorization": b"Basic " + base64.b64encode(login.encode())}, 200)]:
            connection = http.client.HTTPConnection(self.nodes[0].address, 9121, timeout=WAIT_SECONDS)
            connection.request("GET", endpoint["path"], headers=headers)
            response = connection.getresponse()
            assert response.status == status and (b"redis_up 1" in response.read()) == (status == 200)
        assert "command" not in ask(self.nodes[0], "acl log").split(), "the user for metrics lacks a command"
        print("  scraped as the ServiceMonitor says")


STEPS = {
    "kubernetes/group": [Topology.scrape, Topology.fail_over, Topology.lose_volume, Topology.reuse_address_with_stale_dns,
                         Topology.hand_over, Topology.restart_all],
    "kubernetes/cluster": [Topology.scrape, Topology.fail_over, Topology.hand_over, Topology.restart_all],
}


def main():
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    if "BASALT_UNSHARED" not in os.environ:
        os.execvpe("unshare", ["unshare", "--net", "--mount", sys.executable, *sys.argv], {**os.environ, "BASALT_UNSHARED": "1"})
    binary, work = os.path.abspath(sys.argv[1]), tempfile.mkdtemp(prefix="basalt-topologies-")
    print(f"After a failure, the logs stay in {work}")
    os.chdir(work)
    engine.prepare(binary)
    for title in sys.argv[2:] or STEPS:
        print(title, flush=True)
        try:
            topology = Topology(list(engine.kubernetes(title.removeprefix("kubernetes/"))))
            topology.start("epoll")
            for step in STEPS[title]:
                step(topology)
        finally:
            for container in list(engine.running):
                container.kill()
    shutil.rmtree(work)
    print("passed")


main()
