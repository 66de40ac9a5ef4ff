#!/usr/bin/env python3
"""Records one sample of every stored format: record.py BASALT_BINARY NEW_FOLDER [PART ...]

The parts are data, frames, config, cluster, sentinels, group, proofs, catalog, stamps, amendments, patch, transfer and
modules. The default is all of them. Run it with the first build of a new format version.
The folders of earlier versions never change.
"""

import json
import shutil
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

# The tests replace these ports, and the folder, with their own.
FIRST_PORT = 45101
FOLDER = "/var/lib/basalt"
FUTURE_MS = 4102444800000
LIBRARY = "#!lua name=sample\nredis.register_function('answer', function() return 42 end)"

Reply = None | int | str | list["Reply"]


def encode(*words: object) -> bytes:
    parts = [str(word).encode("latin1") for word in words]
    return b"*%d\r\n" % len(parts) + b"".join(b"$%d\r\n%s\r\n" % (len(part), part) for part in parts)


def wait_until(condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + 30
    while not condition():
        if time.monotonic() > deadline:
            sys.exit("timed out")
        time.sleep(0.05)


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


class Node:
    """A server in a temporary folder, with one connection. It is killed when `stack` closes."""

    def __init__(self, stack: ExitStack, number: int, config: str, *options: str) -> None:
        self.port = FIRST_PORT + number
        self.folder = Path(stack.enter_context(tempfile.TemporaryDirectory())).resolve()
        (self.folder / "users.acl").touch()
        (self.folder / "node.conf").write_text(f"port {self.port}\nbind 127.0.0.1\n{config}\n")
        command = [str(Path(sys.argv[1]).resolve()), "node.conf", *options]
        self.process = stack.enter_context(subprocess.Popen(command, cwd=self.folder, stdout=subprocess.DEVNULL))
        stack.callback(self.process.kill)
        wait_until(lambda: is_listening(self.port))
        self.stream = socket.create_connection(("127.0.0.1", self.port), 30).makefile("rwb")

    def send(self, *words: object) -> None:
        self.stream.write(encode(*words))
        self.stream.flush()

    def read(self) -> Reply:
        line = self.stream.readline().decode("latin1").rstrip()
        kind, rest = line[0], line[1:]
        if kind == "-":
            sys.exit(rest)
        if kind in "$*" and rest == "-1":
            return None
        if kind == "$":
            return self.stream.read(int(rest) + 2)[:-2].decode("latin1")
        if kind == "*":
            return [self.read() for _ in range(int(rest))]
        return int(rest) if kind == ":" else rest

    def call(self, *words: object) -> Reply:
        self.send(*words)
        return self.read()

    def run(self, script: str) -> None:
        for line in script.strip().splitlines():
            self.call(*line.split())

    def wait_for(self, command: str, text: str) -> None:
        wait_until(lambda: text in str(self.call(*command.split())))

    def copy(self, name: str, target: Path) -> None:
        target.write_text((self.folder / name).read_text().replace(str(self.folder), FOLDER))


def write_all_types(node: Node, prefix: str) -> None:
    """Writes every type, in its compact and in its large encoding, with every kind of expiry."""
    many = [f"m{n}" for n in range(600)]
    pairs = " ".join(f"{n}.5 {member}" for n, member in enumerate(many))
    node.run(f"""
        SET {prefix}number -12345 PXAT {FUTURE_MS}
        SET {prefix}compressed {"abc" * 500}
        SETBIT {prefix}bitmap 1000 1
        PFADD {prefix}sparse a b c
        RPUSH {prefix}list a 1 b
        RPUSH {prefix}long-list {" ".join(member * 8 for member in many)}
        SADD {prefix}integers 1 2 70000
        SADD {prefix}set a b
        SADD {prefix}large-set {" ".join(many)}
        SADDEX {prefix}expiring-set PXAT {FUTURE_MS} MEMBERS 2 a b
        HSET {prefix}hash a 1 b 2
        HSET {prefix}large-hash {pairs}
        HSET {prefix}expiring-hash a 1 b 2
        HPEXPIREAT {prefix}expiring-hash {FUTURE_MS} FIELDS 1 a
        ZADD {prefix}zset 1 a 0.1 b -inf c
        ZADD {prefix}large-zset {pairs}
        GEOADD {prefix}places 13.36 38.11 Palermo
        XADD {prefix}stream 1-1 a 1
        XADD {prefix}stream 2-1 a 2
        XADD {prefix}stream 3-1 b 3
        XGROUP CREATE {prefix}stream workers 0
        XREADGROUP GROUP workers alice COUNT 2 STREAMS {prefix}stream >
        XDEL {prefix}stream 3-1
        MULTI
        INCR {prefix}counter
        LPOP {prefix}list
        EXEC
        SELECT 9
        SET {prefix}other-database 1
        SELECT 0
    """)
    # The ID in the future keeps the producer's record from expiring.
    node.run(f"""
        XADD {prefix}producers {FUTURE_MS}-0 a 1
        XCFGSET {prefix}producers IDMP-DURATION 500 IDMP-MAXSIZE 7
        XADD {prefix}producers IDMP producer message * a 2
        COPY {prefix}stream {prefix}released
        XNACK {prefix}released workers FAIL IDS 1 2-1
        JSON.SET {prefix}document $ {{"a":[1,2.5,null]}}
        JSON.ARRAPPEND {prefix}document $.a "text"
        BF.INSERT {prefix}filter CAPACITY 2 ITEMS a b c d e
    """)
    node.call("SET", f"{prefix}\xff\0\r\n", "\xfe\0")
    node.call("EVAL", "return redis.call('INCRBY', KEYS[1], 5)", 1, f"{prefix}counter")


def answers(node: Node, commands: list[str]) -> str:
    """The commands with the node's replies, as JSON with one command per line."""
    return "[\n" + ",\n".join(json.dumps([command, node.call(*command.split())]) for command in commands) + "\n]\n"


def record_data(stack: ExitStack, out: Path) -> None:
    config = "shards 2\nshards-active 2\nappendonly yes\nappendfsync always\naof-timestamp-enabled yes"
    node = Node(stack, 0, f"{config}\nenable-debug-command yes\nrepl-diskless-sync-delay 0")
    write_all_types(node, "base:")
    node.call("FUNCTION", "LOAD", LIBRARY)
    node.call("BGREWRITEAOF")
    node.wait_for("INFO persistence", "aof_rewrite_in_progress:0")

    # A replica gets the first half as frames and the second as commands, as the append-only folder does.
    with socket.create_connection(("127.0.0.1", node.port), 2) as replica:
        replica.sendall(encode("REPLCONF", "capa", "eof", "capa", "psync2", "capa", "basalt-frames"))
        replica.recv(len("+OK\r\n"))
        replica.sendall(encode("PSYNC", "?", -1))
        (out / "sync.frames").write_bytes(receive_until_silent(replica))
        replica.sendall(encode("REPLCONF", "ACK", 0))
        write_all_types(node, "tail:")
        (out / "sync.stream").write_bytes(receive_until_silent(replica))

    node.call("SAVE")
    shutil.copy(node.folder / "dump.rdb", out)
    shutil.copytree(node.folder / "appendonlydir", out / "appendonlydir")
    checks = ["DEBUG DIGEST", "DBSIZE", "FCALL answer 0"]
    for prefix in ("base:", "tail:"):
        checks += [
            f"GET {prefix}counter",
            f"PEXPIRETIME {prefix}number",
            f"HPEXPIRETIME {prefix}expiring-hash FIELDS 2 a b",
            f"SPEXPIRETIME {prefix}expiring-set MEMBERS 2 a b",
            f"XPENDING {prefix}stream workers",
            f"XADD {prefix}producers IDMP producer message * a 2",
            f"XPENDING {prefix}released workers 2-1 + 1",
            f"JSON.GET {prefix}document",
            f"BF.MEXISTS {prefix}filter a e x",
        ]
    (out / "data.json").write_text(answers(node, checks))


def record_frames(stack: ExitStack, out: Path) -> None:
    """Records a framed link: a snapshot with writes beside it, then compressed and uncompressed writes."""
    node = Node(stack, 0, "enable-debug-command yes\nrepl-diskless-sync-delay 0\nrdb-key-save-delay 10000")
    node.call("DEBUG", "POPULATE", 100)
    node.call("SETRANGE", "in pieces", 5 << 20, "end")
    capabilities = "eof", "basalt-frames", "basalt-pieces", "basalt-stream-1"
    with socket.create_connection(("127.0.0.1", node.port), 2) as replica:
        replica.sendall(encode("REPLCONF", *(word for name in capabilities for word in ("capa", name))))
        replica.recv(len("+OK\r\n"))
        replica.sendall(encode("PSYNC", "?", -1))
        node.wait_for("INFO replication", "send_bulk")
        received = b""
        for compression in ("no", "yes", "no"):
            node.call("CONFIG", "SET", "repl-compression", compression)
            for number in range(5):
                node.call("RPUSH", "list", f"element {number} repeats most of the element before it")
            received += receive_until_silent(replica)
            replica.sendall(encode("REPLCONF", "ACK", 0))
    (out / "link.frames").write_bytes(received)
    (out / "link.json").write_text(answers(node, ["DEBUG DIGEST", "DBSIZE", "LLEN list"]))


def receive_until_silent(connection: socket.socket) -> bytes:
    received = b""
    try:
        while piece := connection.recv(1 << 16):
            received += piece
    except TimeoutError:
        pass
    return received


def record_config(stack: ExitStack, out: Path) -> None:
    users = """
        ACL SETUSER shop on >secret ~shop:* %R~prices:* &news db=0 +@all -@dangerous (~queue:* +lpop)
        ACL SETUSER retired off
    """
    node = Node(stack, 1, '# A comment that stays\nslave-read-only no\nrename-command KEYS ""', "--shards", "2")
    settings = {
        "maxmemory": "100mb",
        "maxmemory-policy": "allkeys-lfu",
        "save": "900 1 60 500",
        "notify-keyspace-events": "KEx",
        "masterauth": 'a "b"\\ \n',
        "client-output-buffer-limit": "pubsub 1mb 1000 5",
        "latency-tracking-info-percentiles": "50 99.99",
        "shutdown-on-sigterm": "nosave now",
    }
    node.call("CONFIG", "SET", *(word for pair in settings.items() for word in pair))
    node.run(users + "CONFIG REWRITE")
    node.copy("node.conf", out / "basalt.conf")
    checks = [f"CONFIG GET {name}" for name in [*settings, "replica-read-only", "shards"]]
    (out / "config.json").write_text(answers(node, [*checks, "ACL LIST"]))

    node = Node(stack, 2, "aclfile users.acl")
    node.run(users + "ACL SAVE")
    node.copy("users.acl", out / "users.acl")
    (out / "users.json").write_text(answers(node, ["ACL LIST", "AUTH shop secret"]))


def record_cluster(stack: ExitStack, out: Path) -> None:
    config = "cluster-enabled yes\nrepl-diskless-sync-delay 0\ncluster-announce-hostname node-{}.invalid"
    first, second, replica = (Node(stack, 3 + n, config.format(n)) for n in range(3))
    first.run("CLUSTER SET-CONFIG-EPOCH 1\nCLUSTER ADDSLOTSRANGE 0 99 200 8000")
    second.run("CLUSTER SET-CONFIG-EPOCH 2\nCLUSTER ADDSLOTSRANGE 100 199 8001 16383")
    first_id, second_id = (str(node.call("CLUSTER", "MYID")) for node in (first, second))
    for other in (second, replica):
        first.call("CLUSTER", "MEET", "127.0.0.1", other.port)
    replica.wait_for("CLUSTER NODES", first_id)
    replica.call("CLUSTER", "REPLICATE", first_id)
    first.wait_for("CLUSTER NODES", f"slave {first_id}")
    first.wait_for("CLUSTER INFO", "cluster_state:ok")
    first.run(f"CLUSTER SETSLOT 5 MIGRATING {second_id}\nCLUSTER SETSLOT 150 IMPORTING {second_id}\nCLUSTER SAVECONFIG")
    first.copy("nodes.conf", out / "nodes.conf")


def record_sentinels(stack: ExitStack, out: Path) -> None:
    primary = Node(stack, 6, "repl-diskless-sync-delay 0")
    replica = Node(stack, 7, f"replicaof 127.0.0.1 {primary.port}")
    replica.wait_for("INFO replication", "master_link_status:up")
    config = f"sentinel monitor cache 127.0.0.1 {primary.port} 2\nsentinel parallel-syncs cache 3"
    plain = Node(stack, 8, config, "--sentinel")
    separate = Node(stack, 9, f"{config}\nsentinel state-file sentinel.state", "--sentinel")
    for sentinel in (plain, separate):
        sentinel.wait_for("SENTINEL MASTER cache", "'num-slaves', '1', 'num-other-sentinels', '1'")
    plain.wait_for("SENTINEL REPLICAS cache", "'master-link-status', 'ok'")
    plain.call("SENTINEL", "FAILOVER", "cache")
    for sentinel, name in ((plain, "sentinel"), (separate, "sentinel-with-state")):
        sentinel.wait_for("SENTINEL MASTER cache", f"'port', '{replica.port}'")
        sentinel.run("SENTINEL SET cache down-after-milliseconds 45000\nSENTINEL FLUSHCONFIG")
        sentinel.copy("node.conf", out / f"{name}.conf")
    separate.copy("sentinel.state", out / "sentinel.state")


def record_group(stack: ExitStack, out: Path) -> None:
    """Records the files of three members that were shut down in order, after a hand-over."""
    addresses = " ".join(f"127.0.0.1:{FIRST_PORT + number}" for number in range(3))
    members = [Node(stack, number, f"group cache {addresses}\ngroup-sentinel-port 0") for number in range(3)]
    for member in members:
        member.wait_for("INFO group", "group_voters_up:3")
    old = next(member for member in members if "group_role:primary" in str(member.call("INFO", "group")))
    old.wait_for("INFO group", "group_state:ok")
    old.run("SET key acknowledged\nFAILOVER")
    others = [member for member in members if member is not old]
    for member in others:
        member.wait_for("INFO group", "group_epoch:2")
        member.wait_for("INFO group", "group_voters_up:3")
    for number, member in enumerate(members):
        member.process.terminate()
        member.process.wait(30)
        for name in ("group.state", "dump.rdb"):
            shutil.copy(member.folder / name, out / f"member-{number}.{name}")


def record_proofs(stack: ExitStack, out: Path) -> None:
    """Records the files of three members that were killed, with their checksums and bounds."""
    addresses = " ".join(f"127.0.0.1:{FIRST_PORT + number}" for number in range(3))
    config = f"group cache {addresses}\ngroup-sentinel-port 0\nappendonly yes\nappendfsync always"
    members = [Node(stack, number, config) for number in range(3)]
    for member in members:
        member.wait_for("INFO group", "group_caught_up:1")
        member.wait_for("INFO group", "group_state:ok")
    primary = next(member for member in members if "group_role:primary" in str(member.call("INFO", "group")))
    primary.run("BGREWRITEAOF")
    primary.wait_for("INFO persistence", "aof_rewrites:1")
    primary.run("MULTI\nSET key first\nSET other 1\nEXEC\nSET key acknowledged\nWAITAOF 1 2 0")
    for member in members:
        member.process.kill()
    for number, member in enumerate(members):
        member.process.wait(30)
        shutil.copytree(member.folder / "appendonlydir", out / f"member-{number}" / "appendonlydir")
        for name in ("group.state", "group.bounds"):
            shutil.copy(member.folder / name, out / f"member-{number}")


def record_catalog(stack: ExitStack, out: Path, part: str = "catalog") -> None:
    """Records one member's replicated users, logins and scripts."""
    in_cluster = part != "catalog"
    addresses = " ".join(f"127.0.0.1:{FIRST_PORT + number}" for number in range(3))
    config = f"group cache {addresses}\ngroup-sentinel-port 0\ngroup-replicate-acl yes\nmasterauth link"
    config += "\ncluster-enabled yes" if in_cluster else ""
    members = [Node(stack, number, config) for number in range(3)]
    for member in members:
        member.wait_for("INFO group", "group_redundant:1")
    primary = next(member for member in members if "group_role:primary" in str(member.call("INFO", "group")))
    if in_cluster:
        primary.run("CLUSTER GROUPS CREATE\nACL DELUSER former")
    if part == "amendments":
        primary.run(f"ACL SETUSER large ~{'x' * 4096}\nACL SETUSER leaver on\nACL SETUSER shop >outdated")
        primary.run("ACL DELUSER leaver\nACL SETUSER shop resetpass")
        primary.call("SCRIPT", "LOAD", "return 0")
        time.sleep(2)
    primary.call("SCRIPT", "LOAD", "return 1")
    primary.run("ACL SETUSER shop on >secret +@all")
    time.sleep(2)
    folder = out / part
    folder.mkdir()
    for name in ("state", "users", "logins", "scripts"):
        shutil.copy(members[0].folder / f"group.{name}", folder)


def record_patch(stack: ExitStack, out: Path) -> None:
    """Records an append-only file with a repair, before the next rewrite has ended."""
    old, new = (Node(stack, number, "appendonly yes\nrepl-diskless-sync-delay 0") for number in range(2))
    old.run("MSET kept 1 changed old")
    new.run(f"REPLICAOF 127.0.0.1 {old.port}")
    new.wait_for("INFO replication", "master_link_status:up")
    new.run("REPLICAOF NO ONE\nSET changed new")
    old.run(f"SET discarded 1\nCONFIG SET rdb-key-save-delay 100000000\nREPLICAOF 127.0.0.1 {new.port}")
    old.wait_for("INFO replication", "master_link_status:up")
    new.run("INCR kept\nWAITAOF 0 1 0")
    shutil.copytree(old.folder / "appendonlydir", out / "patch", ignore=shutil.ignore_patterns("temp-*"))


def record_transfer(stack: ExitStack, out: Path) -> None:
    """Records two members each of two groups that were shut down while the slot of `foo` was being copied."""
    primaries, recorded = [], []
    for first, name in (0, "source"), (3, "target"):
        addresses = " ".join(f"127.0.0.1:{FIRST_PORT + first + number}" for number in range(3))
        config = f"group {name} {addresses}\ngroup-sentinel-port 0\ncluster-enabled yes\nenable-debug-command yes"
        members = [Node(stack, first + number, config) for number in range(3)]
        for member in members:
            member.wait_for("INFO group", "group_voters_up:3")
        primaries += [member for member in members if "group_role:primary" in str(member.call("INFO", "group"))]
        recorded += members[:2]
    source, target = primaries
    source.run("CLUSTER GROUPS CREATE\nSET foo stays\nSET bar moved")
    target.run(f"CLUSTER GROUPS JOIN 127.0.0.1:{source.port}")
    source.wait_for("INFO cluster", "name=target")
    source.run("CLUSTER GROUPS MOVE target 0 8191")
    wait_until(lambda: str(source.call("INFO", "cluster")).count("transfer=none") == 2)
    source.run("DEBUG SLOTMIGRATION PREVENT-PAUSE 1\nCLUSTER GROUPS MOVE target 12182 12182")
    source.wait_for("CLUSTER GETSLOTMIGRATIONS", "waiting-to-pause")
    for member in recorded:
        member.send("SHUTDOWN", "SAVE", "NOW")
    for member in recorded:
        member.process.wait(30)
        for name in ("group.state", "group.routes", "dump.rdb"):
            shutil.copy(member.folder / name, out / f"member-{member.port - FIRST_PORT}.{name}")


def record_modules(stack: ExitStack, out: Path) -> None:
    """Records a snapshot with JSON documents and Bloom filters."""
    node = Node(stack, 0, "shards 2\nshards-active 2\nenable-debug-command yes")
    small = {"z": [1, 2.0, -0.1, 2**64 - 1, None, True], " a": {"": "\x01\n"}}
    medium = {"object": {f"k{n}": n for n in range(300)}, "array": [small] * 200}
    for key, document in (("small", small), ("medium", medium), ("large", {**medium, "string": "abc" * 22_000})):
        node.call("JSON.SET", key, "$", json.dumps(document))
    node.run(f"""
        PEXPIREAT small {FUTURE_MS}
        BF.INSERT scaled CAPACITY 2 ERROR 0.001 EXPANSION 3 ITEMS a b c d e f g h i
        BF.INSERT fixed CAPACITY 100 NONSCALING ITEMS a b
        SAVE
    """)
    shutil.copy(node.folder / "dump.rdb", out / "modules.rdb")
    checks = ["DEBUG DIGEST", "PEXPIRETIME small", "JSON.GET small", "JSON.STRLEN large $.string"]
    for key in ("medium", "large"):
        checks += [f"JSON.GET {key} $.array[-1]", f"JSON.OBJLEN {key} $.object"]
    for key in ("scaled", "fixed"):
        checks += [f"BF.MEXISTS {key} a b i x y", f"BF.INFO {key} CAPACITY", f"BF.CARD {key}"]
    (out / "modules.json").write_text(answers(node, checks))


def main() -> None:
    parts = {
        "data": record_data,
        "frames": record_frames,
        "config": record_config,
        "cluster": record_cluster,
        "sentinels": record_sentinels,
        "group": record_group,
        "proofs": record_proofs,
        "catalog": record_catalog,
        "stamps": lambda stack, out: record_catalog(stack, out, "stamps"),
        "amendments": lambda stack, out: record_catalog(stack, out, "amendments"),
        "patch": record_patch,
        "transfer": record_transfer,
        "modules": record_modules,
    }
    if len(sys.argv) < 3 or not set(sys.argv[3:]) <= set(parts):
        sys.exit(__doc__)
    out = Path(sys.argv[2])
    out.mkdir()
    (out / ".gitattributes").write_text("* -text\n")
    for part in sys.argv[3:] or parts:
        with ExitStack() as stack:
            parts[part](stack, out)


if __name__ == "__main__":
    main()
