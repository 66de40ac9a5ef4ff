"""deploy/container/group.yaml on a real engine, restarted and cut off under two writers. A part of test_containers.py.

One writer uses the Sentinel port and one the primary port. Each step fails if an acknowledged write is missing.
The writers' containers mount this machine's Python.
"""

import os
import sys
from functools import partial
from pathlib import Path

from compose_project import MINIMAL_IMAGE, NO_DNS, run, secret, shipped
from group_writers import Connection, ErrorReply, Writer, wait

MEMBERS = ["node-1", "node-2", "node-3"]


def python_container(group, name):
    """The command that runs this machine's Python in the group's network."""
    folders = {"/usr", "/lib", "/lib64", sys.prefix, sys.base_prefix, str(Path(__file__).resolve().parent)}
    mounts = [f"--volume={folder}:{folder}:ro" for folder in sorted(folders) if os.path.exists(folder)]
    return [
        *["docker", "run", "--rm", "--interactive", f"--name={group.name}-{name}", f"--network={group.network}"],
        *[f"--dns={NO_DNS}", "--dns-option=timeout:1", "--dns-option=attempts:1"],
        *["--no-healthcheck", "--entrypoint=", "--user=0", "--env=REDISCLI_AUTH", *mounts, MINIMAL_IMAGE],
    ]


def password():
    return secret("node-password")


def connect(group, member):
    return Connection(group.address(member), 6379, password())


def status(group, member):
    return connect(group, member).info("group")


def primary(group, members=MEMBERS):
    for member in members:
        if status(group, member)["group_role"] == "primary":
            return member
    raise ConnectionError("no member is the primary")


def wait_for_successor(group, old):
    other = next(member for member in MEMBERS if member != old)
    wait("another member is the primary", lambda: status(group, other)["group_primary"] not in ["", f"{old}:6379"])


def start_one_by_one(group):
    """A first start, in which the other members' names do not resolve yet"""
    for member in MEMBERS[:2]:
        group.compose("up", "--detach", member)
        own = f"{member}:6379"
        wait(f"{member} has found itself", lambda member=member, own=own: status(group, member)["group_address"] == own)
        wait(f"{member} is checked", lambda member=member: group.inspect(member)["State"]["Health"]["Log"])
        assert status(group, member)["group_state"] == "forming"
        assert group.inspect(member)["State"]["Health"]["Status"] != "healthy"
    group.up()
    for port in [7379, 7380, 7381]:
        assert Connection("127.0.0.1", port, password()).call("ROLE")[0] == "master"


def read_only_config(group):
    """The configuration is read-only"""
    for member in MEMBERS:
        details = group.inspect(member)
        assert details["HostConfig"]["ReadonlyRootfs"]
        assert [mount["Destination"] for mount in details["Mounts"] if mount["RW"]] == ["/data"]
        try:
            connect(group, member).call("CONFIG", "REWRITE")
        except ErrorReply:
            continue
        raise AssertionError(f"{member} has rewritten its configuration")


def rolling_restart(group):
    """A rolling restart, as in deploy/container/README.md"""
    for member in MEMBERS:
        group.up("--force-recreate", member)


def restart_primaries(group):
    """The primary is stopped and started, three times"""
    for _ in range(3):
        old = primary(group)
        group.stop(old)
        group.up(old)
        assert primary(group) != old


def change_address(group):
    """The primary is recreated with a new address"""
    member = primary(group)
    old = group.address(member)
    group.compose("rm", "--stop", "--force", member)
    group.take_free_address()
    group.up(member)
    assert group.address(member) != old


def kill_primary(group):
    """The primary is killed, and started after the failover"""
    old = primary(group)
    group.compose("kill", old)
    wait_for_successor(group, old)
    group.up(old)


def disconnect_primary(group):
    """The primary is disconnected from the network, and connected after the failover"""
    old = primary(group)
    with group.disconnected(old):
        wait_for_successor(group, old)


def lose_volume(group):
    """The primary is killed, and recreated with an empty volume"""
    member = primary(group)
    group.compose("kill", member)
    group.compose("rm", "--force", member)
    run("docker", "volume", "rm", f"{group.name}_{member}")
    group.up(member)


def stop_all(group):
    """All three are stopped and started"""
    group.stop(*MEMBERS)
    group.up()


def swap_addresses(group):
    """All three are removed, and recreated one by one with each other's addresses"""
    before = {member: group.address(member) for member in MEMBERS}
    first, *others = sorted(MEMBERS, key=lambda member: [int(part) for part in before[member].split(".")])
    group.stop(*MEMBERS)
    group.compose("rm", "--force")
    for member in [*others, first]:
        group.compose("up", "--detach", member)
        wait(f"{member} answers", partial(status, group, member))
    group.up()
    assert any(group.address(member) == before[other] for member in MEMBERS for other in MEMBERS if other != member)


def kill_all(group):
    """All three are killed and started"""
    group.compose("kill")
    group.up()


STEPS = [
    read_only_config,
    rolling_restart,
    restart_primaries,
    change_address,
    kill_primary,
    disconnect_primary,
    lose_volume,
    stop_all,
    swap_addresses,
    kill_all,
]


def verify(group, writers):
    wait("all members vote", lambda: all(status(group, member)["group_voters_up"] == "3" for member in MEMBERS))
    leader = primary(group)
    print(f"  primary {leader}, epoch {status(group, leader)['group_epoch']}")
    replicas = [partial(connect, group, member) for member in MEMBERS if member != leader]
    for writer in writers:
        writer.verify(partial(connect, group, leader), replicas)
    assert not any(group.inspect(member)["RestartCount"] for member in MEMBERS), "a member has crashed"


def test(seccomp):
    with shipped("group", seccomp) as group:
        print(f"  {start_one_by_one.__doc__}", flush=True)
        start_one_by_one(group)
        print("  I/O drivers:", *(connect(group, member).info("server")["io_driver"] for member in MEMBERS))
        routes = {"sentinel": [f"{member}:26379" for member in MEMBERS], "primary": ["group:7379"]}
        writers = [Writer(python_container(group, route), route, routes[route], password()) for route in routes]
        verify(group, writers)
        for step in STEPS:
            print(f"  {step.__doc__}", flush=True)
            step(group)
            verify(group, writers)
        for writer in writers:
            writer.stop()
