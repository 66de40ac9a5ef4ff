"""Clusters with three nodes per shard, of Basalt's groups and of Valkey, and a client that follows MOVED."""

import subprocess
import time
from contextlib import ExitStack

from .hosts import PORT, Servers, ask, group, info, servers
from .programs import BenchError, Program, ReplyError
from .servers import Connection, until

SLOTS = 16384
VALKEY_NET = 20
POLL_SECONDS = 0.01


class Router:
    """Asks `seed` for a key whose node it does not know, or whose node has failed."""

    def __init__(self, seed: str) -> None:
        self.seed = seed
        self.owners: dict[str, str] = {}
        self.links: dict[str, Connection] = {}

    def ask(self, command: str, key: str, *words: object) -> str:
        host = self.owners.pop(key, self.seed)
        while True:
            link = self.links.pop(host, None) or Connection(PORT, host)
            try:
                reply = link.ask(command, key, *words)[0]
            except ReplyError as error:
                if not str(error).startswith("-MOVED"):
                    raise
                self.links[host], host = link, str(error).split()[2].partition(":")[0]
            else:
                self.links[host], self.owners[key] = link, host
                return reply

    def accepts(self, command: str, key: str) -> bool:
        return bool(self.ask(command, key))

    def close(self) -> None:
        for link in self.links.values():
            link.close()


def run_tool(program: Program, *words: str) -> None:
    done = subprocess.run([program.path, *words], capture_output=True, text=True, check=False)
    if done.returncode != 0:
        raise BenchError(f"{words[0]} has failed: {done.stdout}{done.stderr}")


class Cluster:
    """`grow` gives the last shard its share of the slots, and `shrink` takes them back."""

    shards: list[Servers]

    def key_count(self) -> int:
        return sum(int(ask(shard.primary(), "DBSIZE")) for shard in self.shards)

    def cpu_seconds(self) -> float:
        return sum(shard.cpu_seconds() for shard in self.shards)


class GroupCluster(Cluster):
    def __init__(self, stack: ExitStack, program: Program, count: int, spares: int = 0) -> None:
        self.program = program
        usage = subprocess.run([program.path, "remove-group", "--help"], capture_output=True, text=True, check=False)
        self.no_linger = ["--linger", "0"] if "--linger" in usage.stdout else []
        nets = range(1, count + spares + 1)
        self.shards = [stack.enter_context(group(program, net, "--cluster-enabled", "yes")) for net in nets]
        run_tool(program, "create-cluster", *(f"{host}:{PORT}" for shard in self.shards[:count] for host in shard.hosts))

    def contact(self) -> str:
        return f"{self.shards[0].hosts[0]}:{PORT}"

    def grow(self) -> None:
        run_tool(self.program, "add-group", f"{self.shards[-1].hosts[0]}:{PORT}", self.contact())

    def shrink(self) -> None:
        name = info(self.shards[-1].hosts[0])["group_name"]
        run_tool(self.program, "remove-group", *self.no_linger, name, self.contact())


class ValkeyCluster(Cluster):
    """The spare shard is always a member, and all migrations of a change run at once."""

    def __init__(self, stack: ExitStack, program: Program, count: int) -> None:
        self.shards = [stack.enter_context(servers(program, VALKEY_NET + index, 3)) for index in range(count + 1)]
        self.primaries = [shard.hosts[0] for shard in self.shards]
        options = [
            "--cluster-enabled",
            "yes",
            "--cluster-allow-replica-migration",
            "no",
            "--repl-diskless-sync-delay",
            "0",
        ]
        for shard in self.shards:
            for host in shard.hosts:
                shard.start(host, *options)
                ask(host, "CLUSTER", "MEET", self.primaries[0], PORT)
        # The last slots of each shard move.
        self.moving = []
        for index, primary in enumerate(self.primaries[:count]):
            end = SLOTS * (index + 1) // count
            ask(primary, "CLUSTER", "ADDSLOTSRANGE", SLOTS * index // count, end - 1)
            self.moving.append((primary, end - SLOTS // (count + 1) // count, end - 1))
        for shard in self.shards:
            for host in shard.hosts[1:]:
                self.replicate(host, shard.hosts[0])
        until("the cluster is up", lambda: all("state:ok" in ask(host, "CLUSTER", "INFO") for host in self.primaries))

    @staticmethod
    def replicate(host: str, primary: str) -> None:
        until("the nodes have met", lambda: ask(host, "CLUSTER", "REPLICATE", ask(primary, "CLUSTER", "MYID")) == "OK")
        until("the replica is in sync", lambda: info(host)["master_link_status"] == "up")

    def migrate(self, moves: list[tuple[str, str, int, int]]) -> None:
        for source, target, first, last in moves:
            ask(source, "CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", first, last, "NODE", ask(target, "CLUSTER", "MYID"))

        def are_gone() -> bool:
            time.sleep(POLL_SECONDS)
            return all(ask(source, "CLUSTER", "COUNTKEYSINSLOT", last) == "0" for source, _, _, last in moves)

        until("the sources have deleted their keys", are_gone)

    def grow(self) -> None:
        self.migrate([(primary, self.primaries[-1], first, last) for primary, first, last in self.moving])

    def shrink(self) -> None:
        self.migrate([(self.primaries[-1], primary, first, last) for primary, first, last in self.moving])
