#!/usr/bin/env python3
"""The manual's routine procedures fire no alert, and the console's banner blames nothing.

    tests/deploy/test_routine_alerts.py BINARY [TOPOLOGY...]

The procedures run on real nodes. For the rules, a load, copy or save lasts 12 minutes, and the state after each
procedure lasts an hour. Two real faults show that alerts do fire here.
Needs promtool, openssl and redis-cli, and the ports from 7600 to 7799 and from 17600 to 17699.
"""

import contextlib
import itertools
import json
import os
import subprocess
import sys
import tempfile
import time
import urllib.request
from pathlib import Path

from alert_history import History, parse

HOST = "127.0.0.1"
PORTS = itertools.count(7600)
LOADING_NOTICE = "Commands are refused while the data loads."
KEYS = 3000
# Microseconds per key, which make a load or a save last 6 seconds.
SLOW = 2000


def run(command, check=True, **more):
    done = subprocess.run(command.split(), capture_output=True, text=True, timeout=120, check=False, **more)
    assert done.returncode == 0 or not check, done
    return done


class Node:
    def __init__(self, port, options):
        self.port = port
        self.address = f"{HOST}:{port}"
        self.options = options
        Path(str(port)).mkdir()
        self.start()

    def start(self, more=""):
        command = (f"./basalt {self.options} --port {self.port} --bind {HOST} --dir {self.port} --shards 1 "
                   f"--metrics-port {self.port + 100} --metrics-console yes {more}")
        with open(f"{self.port}.log", "a") as log:
            self.process = subprocess.Popen(command.split(), stdout=log, stderr=log)

    def stop(self):
        self.process.terminate()
        assert self.process.wait(60) == 0

    def __call__(self, command, check=True):
        return run(f"redis-cli -e -p {self.port} {command}", check).stdout

    def has(self, text):
        return text in self("info everything", check=False)

    def passes(self, level):
        return run(f"./basalt --healthcheck {level} {self.address}", check=False).returncode == 0

    def fill(self):
        commands = "".join(f"set key:{n} {os.urandom(500).hex()}\r\n" for n in range(KEYS))
        # In a cluster, the keys of other nodes are refused.
        run(f"redis-cli -p {self.port} --pipe", check=False, input=commands)
        assert int(self("dbsize")) > 0

    def get(self, path):
        try:
            with urllib.request.urlopen(f"http://{HOST}:{self.port + 100}/{path}", timeout=20) as response:
                return response.read().decode()
        except OSError:
            return ""


class Fleet:
    """The nodes that are scraped, each with an open console."""

    def __init__(self):
        self.nodes = []
        self.history = History()
        self.banners = set()
        self.headlines = set()
        self.is_blamed = False

    def start(self, options="", port=None):
        node = Node(port or next(PORTS), options)
        self.nodes.append(node)
        self.until(lambda: node.passes("alive"))
        return node

    def start_member(self, name, port, ports, options=""):
        addresses = " ".join(f"{HOST}:{port}" for port in ports)
        return self.start(f"--group {name} {addresses} --group-sentinel-port 0 --group-timeout 3000 {options}", port)

    def start_group(self, name, options=""):
        ports = list(itertools.islice(PORTS, 3))
        members = [self.start_member(name, port, ports, options) for port in ports]
        self.wait("redundant", *members)
        return members

    def retire(self, *nodes):
        for node in nodes:
            node.stop()
            self.nodes.remove(node)

    def scrape(self):
        series = {}
        self.headlines.clear()
        for node in self.nodes:
            series |= parse(node.address, node.get("metrics"))
            frame = json.loads(node.get("console.json") or "{}")
            self.banners |= {problem["text"].split(" (")[0] for problem in frame.get("problems", [])}
            lines = filter(None, [frame.get("group"), frame.get("cluster")])
            self.headlines |= {line["text"] + line["problem"] for line in lines if line["alarming"] or line["problem"]}
        # No procedure here makes the members' settings differ.
        self.banners |= {"a member has another setting" for line in self.headlines if "has another" in line}
        return series

    def until(self, condition):
        deadline = time.monotonic() + 90
        while not condition():
            assert time.monotonic() < deadline, f"gave up waiting; the consoles show {self.headlines}"
            time.sleep(0.3)
            self.scrape()

    def wait(self, level, *nodes):
        self.until(lambda: all(node.passes(level) for node in nodes))

    def glance(self):
        """Records a passing state for one scrape."""
        self.history.add(self.scrape())

    def hold(self, minutes=12, client=lambda: None):
        """Records the current state, with the refusals of `client`, as if it lasted for `minutes`."""
        first = self.scrape()
        client()
        # Consoles and Sentinels query once per second.
        time.sleep(1)
        self.history.extend(first, self.scrape(), minutes)

    def hold_while(self, node, text, minutes=12, client=lambda: None):
        """Probes `node` for as long as its INFO has `text`, and records that state as if it lasted for `minutes`."""
        self.until(lambda: node.has(text))
        scrapes = [self.scrape()]
        while True:
            node.passes("alive")
            node.passes("ready")
            client()
            scrape = self.scrape()
            if not node.has(text):
                break
            scrapes.append(scrape)
            time.sleep(0.5)
        assert len(scrapes) > 1, "this machine is too slow to observe the state; raise SLOW"
        self.history.extend(scrapes[0], scrapes[-1], minutes)

    @contextlib.contextmanager
    def procedure(self, name, fires=()):
        self.banners.clear()
        yield
        # A group's headline names absent members while they are away, but must be clean afterwards.
        self.until(lambda: self.scrape() and not self.headlines)
        self.hold(minutes=62)
        self.history.expect(name, fires)
        blames = set() if fires else self.banners - {LOADING_NOTICE}
        self.is_blamed |= bool(blames)
        print(f"  {name}" + (f": FAILED, the banner shows {sorted(blames)}" if blames else ""), flush=True)

    def tool(self, words, meanwhile=None):
        process = subprocess.Popen(["./basalt", *words.split()], stdout=subprocess.DEVNULL)
        try:
            time.sleep(0.2)
            (meanwhile or self.glance)()
            self.until(lambda: process.poll() is not None)
        finally:
            process.kill()
        assert process.wait() == 0, words

    def restart(self, node, level="ready"):
        node.stop()
        self.glance()
        node.start()
        self.wait(level, node)
        self.hold(minutes=1)

    def finish_load(self, node, **how):
        self.hold_while(node, "\nloading:1", **how)
        node("config set key-load-delay 0")
        self.wait("ready", node)

    def restart_slowly(self, node, **how):
        delay = SLOW * KEYS // int(node("dbsize"))
        node.stop()
        node.start(f"--key-load-delay {delay}")
        self.finish_load(node, **how)

    def finish_snapshot(self, node, **how):
        self.hold_while(node, "rdb_bgsave_in_progress:1", **how)
        node("config set rdb-key-save-delay 0")

    def back_up(self, node):
        node(f"config set rdb-key-save-delay {SLOW} repl-diskless-sync-delay 0")
        self.tool(f"backup backup-{node.port} {node.address}", lambda: self.finish_snapshot(node))


def primary_of(nodes):
    return next(node for node in nodes if node.passes("primary"))


def make_certificate():
    run("openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 90 -subj /CN=node "
        "-keyout node.key -out node.crt")


def single(fleet):
    with fleet.procedure("start"):
        make_certificate()
        node = fleet.start(f"--tls-port {next(PORTS)} --tls-cert-file {Path.cwd()}/node.crt "
                           f"--tls-key-file {Path.cwd()}/node.key --tls-auth-clients no")
        fleet.wait("ready", node)
        node.fill()
    with fleet.procedure("back up and restore"):
        fleet.back_up(node)
        node("flushall")
        fleet.tool(f"restore backup-{node.port} {node.address}")
    with fleet.procedure("a long load"):
        fleet.restart_slowly(node)
    with fleet.procedure("fault: an application uses a loading node", fires=("BasaltRefusesWhileLoading",)):
        fleet.restart_slowly(node, client=lambda: node("get key", check=False))
    with fleet.procedure("save and rewrite"):
        node(f"config set rdb-key-save-delay {SLOW}")
        node("bgsave")
        fleet.finish_snapshot(node)
        node("config set appendonly yes")
        fleet.until(lambda: node.has("aof_rewrite_in_progress:0\naof_rewrite_scheduled:0"))
    with fleet.procedure("renew the certificate"):
        make_certificate()
        node(f"config set tls-cert-file {Path.cwd()}/node.crt")
    with fleet.procedure("change the shards"):
        node("config set shards 2")
        fleet.until(lambda: node.has("shard1:"))
    with fleet.procedure("lower maxmemory, and run a full cache"):
        used = int(node("info memory").split("used_memory:")[1].split()[0])
        node(f"config set appendonly no maxmemory-policy allkeys-lru maxmemory {used - KEYS * 300}")
        fleet.hold(client=node.fill)
        assert not node.has("evicted_keys:0")


def replicas(fleet):
    with fleet.procedure("add a replica, with a long copy"):
        first = fleet.start(f"--rdb-key-save-delay {SLOW}")
        fleet.wait("ready", first)
        first.fill()
        follow = f"--replicaof {HOST} {first.port}"
        # This load is longer than the silence that BasaltReplicaLags allows.
        old = fleet.start(f"{follow} --key-load-delay {SLOW * 5 // 2}")
        fleet.finish_snapshot(first, minutes=6)
        fleet.finish_load(old, minutes=6)
    with fleet.procedure("replace a replica, and restart the new one with a long load"):
        second = fleet.start(follow)
        fleet.wait("ready", second)
        fleet.hold()
        fleet.retire(old)
        fleet.glance()
        first("config resetstat")
        fleet.hold(minutes=2)
        fleet.restart_slowly(second)
    with fleet.procedure("fail over by hand"):
        first(f"failover to {HOST} {second.port} timeout 30000")
        fleet.wait("primary", second)
        fleet.wait("ready", first)
    with fleet.procedure("a long load and a failover under a Sentinel"):
        Path("sentinel.conf").write_text(f"sentinel monitor main {HOST} {second.port} 1\n")
        sentinel = fleet.start("--sentinel sentinel.conf")
        fleet.until(lambda: sentinel.has("slaves=1"))
        first.options = f"--replicaof {HOST} {second.port}"
        fleet.restart_slowly(first)
        fleet.until(lambda: "OK" in sentinel("sentinel failover main", check=False))
        fleet.until(lambda: second.has("master_link_status:up") and sentinel.has(f"address={first.address}"))
    with fleet.procedure("fault: a replica dies", fires=("BasaltDown", "BasaltReplicaLost")):
        second.process.kill()


def cluster(fleet):
    with fleet.procedure("create"):
        nodes = [fleet.start("--cluster-enabled yes") for _ in range(6)]
        fleet.tool("create-cluster --replicas 1 " + " ".join(node.address for node in nodes))
        fleet.wait("ready", *nodes)
        node = primary_of(nodes)
        node.fill()
    with fleet.procedure("restart a primary with a long load"):
        fleet.restart_slowly(node)
    with fleet.procedure("fail over"):
        node("cluster failover")
        fleet.wait("primary", node)
        fleet.wait("ready", *nodes)
    with fleet.procedure("move slots"):
        target = primary_of(other for other in nodes if other is not node)
        node(f"cluster migrateslots slotsrange 0 999 node {target('cluster myid')}")
        fleet.glance()
        fleet.until(lambda: "success" in node("cluster getslotmigrations"))


def group(fleet):
    login = "--user member on >old ~* &* +@all --masteruser member --masterauth old --group-replicate-acl yes"
    with fleet.procedure("form"):
        members = fleet.start_group("g", login)
        primary_of(members).fill()
    with fleet.procedure("back up"):
        fleet.back_up(primary_of(members))
    with fleet.procedure("hand over"):
        former = primary_of(members)
        former("failover")
        fleet.until(lambda: former.has("group_role:replica"))
        fleet.wait("redundant", *members)
    with fleet.procedure("a rolling restart"):
        for member in members:
            fleet.restart(member, "redundant")
    with fleet.procedure("a long load"):
        fleet.restart_slowly(primary_of(members))
    with fleet.procedure("add a member with a long copy, and remove another"):
        port = next(PORTS)
        listed = [port, members[0].port, members[1].port]
        new = fleet.start_member("g", port, listed, f"{login} --key-load-delay {SLOW}")
        primary = primary_of(members)
        primary(f"group add {new.address}")
        fleet.finish_load(new)
        old = next(member for member in members if member is not primary)
        fleet.until(lambda: "OK" in primary(f"group remove {old.address}", check=False))
        fleet.until(lambda: old.has("group_state:removed"))
        fleet.hold()
        fleet.retire(old)
    with fleet.procedure("rotate a password"):
        primary("acl setuser member >new")
        fleet.hold()
        for member in fleet.nodes:
            member("config set masterauth new")
        primary("acl setuser member <old")
        new("client kill type master")
        fleet.wait("redundant", *fleet.nodes)


def group_cluster(fleet):
    with fleet.procedure("create"):
        first = fleet.start_group("a", "--cluster-enabled yes")
        fleet.tool("create-cluster " + " ".join(node.address for node in first))
        primary_of(first).fill()
    with fleet.procedure("add a group, and rebalance"):
        second = fleet.start_group("b", "--cluster-enabled yes")
        fleet.hold()
        fleet.tool(f"add-group {second[0].address} {first[0].address}")
        primary_of(first)("flushall")
        fleet.tool(f"rebalance --by-memory {first[0].address}")
    with fleet.procedure("restart a primary with a long load"):
        primary_of(second).fill()
        fleet.restart_slowly(primary_of(second))
    with fleet.procedure("remove a group"):
        fleet.tool(f"remove-group b {first[0].address} --linger 1")
        fleet.hold()
        fleet.retire(*second)


def is_quiet(topology):
    print(topology.__name__, flush=True)
    fleet = Fleet()
    try:
        topology(fleet)
    except Exception:
        print(run("tail -n 15 " + " ".join(f"{node.port}.log" for node in fleet.nodes), input="").stdout)
        raise
    finally:
        for node in fleet.nodes:
            node.process.kill()
            node.process.wait()
    return fleet.history.passes(Path("history.json")) and not fleet.is_blamed


def main():
    topologies = {topology.__name__: topology for topology in [single, replicas, cluster, group, group_cluster]}
    if len(sys.argv) < 2 or not set(sys.argv[2:]) <= set(topologies):
        sys.exit(f"{__doc__}Topologies: {', '.join(topologies)}")
    binary = Path(sys.argv[1]).resolve()
    with tempfile.TemporaryDirectory() as folder:
        os.chdir(folder)
        Path("basalt").symlink_to(binary)
        failed = [name for name in sys.argv[2:] or topologies if not is_quiet(topologies[name])]
    sys.exit(f"FAILED: {', '.join(failed)}" if failed else 0)


if __name__ == "__main__":
    main()
