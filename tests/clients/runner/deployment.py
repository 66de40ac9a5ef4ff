"""The servers under test: groups, or ordinary nodes with Sentinels or a cluster bus. Knows nothing about clients."""

import binascii
import itertools
import re
import signal
import ssl
import subprocess
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import cached_property, partial
from pathlib import Path
from typing import Any

from group_writers import REPLY_SECONDS, WAIT_SECONDS, Connection, wait

from .hosts import HOSTS, make_certificates, on, run

PORT = 6379
PRIMARY_PORT = 6380
SENTINEL_PORT = 26379
PASSWORD = "secret"
SLOTS = 16384
MANUAL_PAGE = Path(__file__).parents[3] / "deploy/manual/clients.md"
GROUPS = {name: HOSTS[3 * index : 3 * index + 3] for index, name in enumerate(["cache", "second", "third", "added"])}


def tag_of(slot: int) -> str:
    return next(f"{{{n}}}" for n in itertools.count() if binascii.crc_hqx(b"%d" % n, 0) % SLOTS == slot)


def group_of(host: str) -> str:
    return next(name for name, members in GROUPS.items() if host in members)


def peers_of(host: str) -> list[str]:
    return [member for member in GROUPS[group_of(host)] if member != host]


def address(host: str) -> str:
    return f"{host}:{PORT}"


@dataclass
class Deployment:
    binary: Path
    folder: Path
    is_cluster: bool
    is_ordinary: bool
    is_secure: bool
    directives: list[str]
    hosts: list[str] = field(default_factory=list)
    processes: dict[str, list[subprocess.Popen[bytes]]] = field(default_factory=dict)

    @property
    def has_sentinels(self) -> bool:
        return self.is_ordinary and not self.is_cluster

    @property
    def slot(self) -> int:
        """The slot of the clients' keys. It is the first that the tools move to a new group."""
        return 0 if self.is_ordinary else SLOTS - 1

    @cached_property
    def tag(self) -> str:
        return tag_of(self.slot)

    @cached_property
    def tls(self) -> ssl.SSLContext | None:
        return ssl.create_default_context(cafile=self.folder / "ca.crt") if self.is_secure else None

    def connect(self, host: str, timeout: float = REPLY_SECONDS) -> Connection:
        return Connection(host, PORT, PASSWORD, self.tls, timeout)

    def ask(self, host: str, line: str) -> Any:
        return self.connect(host).call(*line.split())

    def ask_sentinel(self, host: str, line: str) -> Any:
        return Connection(host, SENTINEL_PORT, "" if self.is_ordinary else PASSWORD, self.tls).call(*line.split())

    def tool(self, program: Path | str, line: str) -> str:
        tls = ["--tls", "--cacert", str(self.folder / "ca.crt")] if self.is_secure else []
        return run("env", f"REDISCLI_AUTH={PASSWORD}", program, *line.split(), *tls)

    def cluster_tool(self, line: str) -> None:
        self.tool("redis-cli", f"--cluster {line} --cluster-yes")

    def create(self) -> None:
        if self.is_secure:
            make_certificates(self.folder)
        for name in list(GROUPS)[: 3 if self.is_cluster else 1]:
            self.start_group(name)
        if self.is_cluster and self.is_ordinary:
            self.cluster_tool("create " + " ".join(map(address, self.hosts[::3])))
            for primary in self.hosts[::3]:
                self.attach_replicas(primary)
        elif self.is_cluster:
            self.tool(self.binary, "create-cluster " + " ".join(map(address, self.hosts)))
        self.settle()

    def start_group(self, name: str) -> None:
        for host in GROUPS[name]:
            (self.folder / host).mkdir()
            (self.folder / host / "node.conf").write_text("\n".join(self.node_lines(host)))
            if self.has_sentinels:
                (self.folder / host / "sentinel.conf").write_text("\n".join(self.sentinel_lines()))
            self.start(host)
        self.hosts = self.hosts + GROUPS[name]

    def attach_replicas(self, primary: str) -> None:
        replicate = f"CLUSTER REPLICATE {self.ask(primary, 'CLUSTER MYID')}"
        for host in peers_of(primary):
            self.ask(host, f"CLUSTER MEET {primary} {PORT}")
            wait(f"{host} replicates", partial(self.ask, host, replicate))

    def listening_lines(self, port: int) -> list[str]:
        if not self.is_secure:
            return [f"port {port}"]
        files = ["tls-cert-file ../node.crt", "tls-key-file ../node.key", "tls-ca-cert-file ../ca.crt"]
        return ["port 0", f"tls-port {port}", "tls-replication yes", "tls-cluster yes", "tls-auth-clients no", *files]

    def node_lines(self, host: str) -> list[str]:
        members = GROUPS[group_of(host)]
        lines = [*self.listening_lines(PORT), f"requirepass {PASSWORD}", f"masterauth {PASSWORD}"]
        users = re.findall(r"user (?:app|haproxy) on .*", MANUAL_PAGE.read_text())
        lines += [user.replace("PASSWORD", PASSWORD) for user in users]
        lines.append("repl-diskless-sync-delay 0")
        if self.is_cluster:
            lines.append("cluster-enabled yes")
        if not self.is_ordinary:
            group = f"group {group_of(host)} {' '.join(map(address, members))}"
            lines += ["shards 2", group, f"group-primary-port {PRIMARY_PORT}"]
        elif self.is_cluster:
            # CLUSTER SLOTS omits a replica until it has received something, such as a ping.
            lines += ["cluster-node-timeout 3000", "cluster-allow-replica-migration no", "repl-ping-replica-period 1"]
        elif host != members[0]:
            lines.append(f"replicaof {members[0]} {PORT}")
        return lines + self.directives

    def sentinel_lines(self) -> list[str]:
        return [
            *self.listening_lines(SENTINEL_PORT),
            "protected-mode no",
            f"sentinel monitor cache {HOSTS[0]} {PORT} 2",
            f"sentinel auth-pass cache {PASSWORD}",
            "sentinel down-after-milliseconds cache 2000",
            "sentinel failover-timeout cache 5000",
        ]

    def start(self, host: str, *options: str) -> None:
        programs = [["node.conf", *options]]
        if self.has_sentinels:
            programs.append(["sentinel.conf", "--sentinel"])
        with open(self.folder / f"{host}.log", "ab") as log:
            self.processes[host] = [
                subprocess.Popen([*on(host), self.binary, *arguments], cwd=self.folder / host, stdout=log, stderr=log)
                for arguments in programs
            ]
        wait(f"{host} answers", lambda: self.ask(host, "INFO server"))

    def send(self, host: str, how: signal.Signals) -> None:
        for process in self.processes[host]:
            process.send_signal(how)

    def stop(self, hosts: list[str], how: signal.Signals) -> None:
        for host in hosts:
            self.send(host, how)
        for host in hosts:
            for process in self.processes.pop(host):
                process.wait(WAIT_SECONDS)

    def settle(self) -> None:
        """Waits until every node is up and knows that the others are, so that any one of them may fail."""
        for host in self.hosts:
            wait(f"{host} is settled", partial(self.is_settled, host))

    def is_settled(self, host: str) -> bool:
        node = self.connect(host)
        replication = node.info("replication")
        if replication.get("master_link_status") != "up" and replication["connected_slaves"] != "2":
            return False
        if self.is_cluster:
            nodes = node.call("CLUSTER", "NODES")
            is_complete = nodes.count("slave") >= self.count_slot_owners(node) * 2 and "fail" not in nodes
            if not is_complete or "cluster_state:ok" not in node.call("CLUSTER", "INFO"):
                return False
        if self.has_sentinels:
            replicas = self.ask_sentinel(host, "SENTINEL REPLICAS cache")
            linked = sum("slave" in fields and "ok" in fields for fields in replicas)
            return linked == 2 and "OK 3" in self.ask_sentinel(host, "SENTINEL CKQUORUM cache")
        return self.is_ordinary or {("group_state", "ok"), ("group_voters_up", "3")} <= node.info("group").items()

    @staticmethod
    def count_slot_owners(node: Connection) -> int:
        return len({owner[0] for _, _, owner, *_ in node.call("CLUSTER", "SLOTS")})

    def prepare_group(self) -> Callable[[], object]:
        """Starts an empty group, and returns the call that gives it its share of the slots."""
        seed = self.hosts[0]
        self.start_group("added")
        new = GROUPS["added"][0]
        if not self.is_ordinary:
            return partial(self.tool, self.binary, f"add-group {address(new)} {address(seed)}")
        self.ask(new, f"CLUSTER MEET {seed} {PORT}")
        self.attach_replicas(new)
        wait("all know the new nodes", lambda: all(self.ask(h, "CLUSTER NODES").count("slave") == 8 for h in HOSTS))
        self.settle()
        return partial(self.cluster_tool, f"rebalance {address(seed)} --cluster-use-empty-masters")

    def remove_group(self, primary: str) -> None:
        """Drains the primary's group and takes it out of the cluster. Its members keep running."""
        members = [*peers_of(primary), primary]
        remaining = [host for host in self.hosts if host not in members]
        seed = address(remaining[0])
        if self.is_ordinary:
            self.cluster_tool(f"rebalance {seed} --cluster-weight {self.ask(primary, 'CLUSTER MYID')}=0")
            for host in members:
                self.cluster_tool(f"del-node {seed} {self.ask(host, 'CLUSTER MYID')}")
        else:
            self.tool(self.binary, f"remove-group {group_of(primary)} {seed}")
        self.hosts = remaining

    def owner(self, key: str) -> str:
        """Returns the primary that has the key. The deployment must be settled."""
        if not self.is_cluster:
            return next(host for host in self.hosts if self.ask(host, "ROLE")[0] == "master")
        slot = int(self.ask(self.hosts[0], f"CLUSTER KEYSLOT {key}"))
        ranges = self.ask(self.hosts[0], "CLUSTER SLOTS")
        return next(str(owner[0]) for first, last, owner, *_ in ranges if int(first) <= slot <= int(last))
