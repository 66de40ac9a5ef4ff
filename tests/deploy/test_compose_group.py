#!/usr/bin/env python3
"""test_compose_group.py BINARY: runs deploy/container/group.yaml on a real engine, and restarts it under two writers.

One writer uses the Sentinel port and one the primary port. Each step fails if an acknowledged write is missing.

Needs a local Docker Engine whose containers this machine can reach, Compose 2.20 or newer, and the ports 7379 to 7381.
COMPOSE names the Compose command, by default `docker compose`. Nothing is pulled or compiled: the image is imported
from BINARY, and the writers' containers mount this machine's Python. See deploy/container/README.md for BASALT_MEMLOCK.
"""

import json
import os
import re
import shlex
import shutil
import subprocess
import sys
import tarfile
import tempfile
from functools import partial
from pathlib import Path

sys.dont_write_bytecode = True
from group_writers import WAIT_SECONDS, Connection, ErrorReply, Writer, wait

HERE = Path(__file__).resolve().parent
FILES = HERE.parents[1] / "deploy/container"
# Names the Compose project and the image, so that a group that already runs here is left alone.
PROJECT = f"basalt-test-{os.getpid()}"
MEMBERS = ["node-1", "node-2", "node-3"]


def run(*words):
    result = subprocess.run(words, input="", text=True, capture_output=True, timeout=2 * WAIT_SECONDS, check=False)
    assert result.returncode == 0, f"{shlex.join(words)}: {result.stderr}"
    return result.stdout


def compose(*words):
    program = shlex.split(os.environ.get("COMPOSE", "docker compose"))
    return run(*program, "-p", PROJECT, "-f", "group.yaml", "-f", "override.json", *words)


def prepare(binary):
    """Fills the current directory, and imports an image with the files and settings of the Dockerfile's last stage."""

    def set_owner(entry):
        entry.uid = entry.gid = 10001 if entry.name == "./data" else 0
        return entry

    shutil.copytree(FILES, ".", dirs_exist_ok=True, ignore=shutil.ignore_patterns("secrets", ".env"))
    run("./make-secrets.sh")
    run("./rootfs.sh", binary, "image")
    os.mkdir("image/data")
    with tarfile.open("image.tar", "w") as archive:
        archive.add("image", ".", filter=set_owner)
    stage = Path("Dockerfile").read_text().split("FROM scratch")[1]
    settings = re.findall(r"^(?:USER|VOLUME|WORKDIR|EXPOSE|HEALTHCHECK|ENTRYPOINT) .*", stage, re.MULTILINE)
    # The engine passes the name of a stopped member on to this DNS server. None listens there, so no query leaves.
    override = {"image": PROJECT, "dns": ["127.0.0.1"]}
    Path("override.json").write_text(json.dumps({"services": dict.fromkeys(MEMBERS, override)}))
    run("docker", "import", *(f"--change={setting}" for setting in settings), "image.tar", PROJECT)


def python_container(name):
    """The command that runs this machine's Python in the group's network."""
    folders = {"/usr", "/lib", "/lib64", sys.prefix, sys.base_prefix, str(HERE)}
    mounts = [f"--volume={folder}:{folder}:ro" for folder in sorted(folders) if os.path.exists(folder)]
    return [
        *["docker", "run", "--rm", "--interactive", f"--name={PROJECT}-{name}", f"--network={PROJECT}_default"],
        *["--dns=127.0.0.1", "--dns-option=timeout:1", "--dns-option=attempts:1"],
        *["--no-healthcheck", "--entrypoint=", "--user=0", "--env=REDISCLI_AUTH", *mounts, PROJECT],
    ]


def password():
    return Path("secrets/node-password").read_text()


def container(member):
    return f"{PROJECT}-{member}-1"


def inspect(member):
    return json.loads(run("docker", "inspect", container(member)))[0]


def address(member):
    [network] = inspect(member)["NetworkSettings"]["Networks"].values()
    assert network["IPAddress"], f"{member} does not run"
    return network["IPAddress"]


def connect(member):
    return Connection(address(member), 6379, password())


def status(member):
    return connect(member).info("group")


def primary():
    for member in MEMBERS:
        if status(member)["group_role"] == "primary":
            return member
    raise ConnectionError("no member is the primary")


def up(*words):
    """Starts members, and waits for their health checks only, as an operator would."""
    compose("up", "--detach", "--wait", *words)


def stop(*members):
    compose("stop", *members)
    for member in members:
        assert inspect(member)["State"]["ExitCode"] == 0, f"{member} has not ended in order"


def start_one_by_one():
    """A first start, in which the other members' names do not resolve yet"""
    for member in MEMBERS[:2]:
        compose("up", "--detach", member)
        wait(f"{member} has found itself", lambda member=member: status(member)["group_address"] == f"{member}:6379")
        wait(f"{member} is checked", lambda member=member: inspect(member)["State"]["Health"]["Log"])
        assert status(member)["group_state"] == "forming"
        assert inspect(member)["State"]["Health"]["Status"] != "healthy"
    up()
    for port in [7379, 7380, 7381]:
        assert Connection("127.0.0.1", port, password()).call("ROLE")[0] == "master"


def read_only_config():
    """The configuration is read-only"""
    for member in MEMBERS:
        details = inspect(member)
        assert details["HostConfig"]["ReadonlyRootfs"]
        assert [mount["Destination"] for mount in details["Mounts"] if mount["RW"]] == ["/data"]
        try:
            connect(member).call("CONFIG", "REWRITE")
        except ErrorReply:
            continue
        raise AssertionError(f"{member} has rewritten its configuration")


def rolling_restart():
    """A rolling restart, as in deploy/container/README.md"""
    for member in MEMBERS:
        up("--force-recreate", member)


def restart_primaries():
    """The primary is stopped and started, three times"""
    for _ in range(3):
        old = primary()
        stop(old)
        up(old)
        assert primary() != old


def change_address():
    """The primary is recreated with a new address"""
    member = primary()
    old = address(member)
    compose("rm", "--stop", "--force", member)
    # This container takes the free address. It has no password, so protected mode refuses the members.
    run("docker", "run", "--detach", f"--name={PROJECT}-squatter", f"--network={PROJECT}_default", PROJECT)
    up(member)
    assert address(member) != old


def kill_primary():
    """The primary is killed, and started after the failover"""
    old = primary()
    compose("kill", old)
    other = next(member for member in MEMBERS if member != old)
    wait("another member is the primary", lambda: status(other)["group_primary"] not in ["", f"{old}:6379"])
    up(old)


def lose_volume():
    """The primary is killed, and recreated with an empty volume"""
    member = primary()
    compose("kill", member)
    compose("rm", "--force", member)
    run("docker", "volume", "rm", f"{PROJECT}_{member}")
    up(member)


def stop_all():
    """All three are stopped and started"""
    stop(*MEMBERS)
    up()


def swap_addresses():
    """All three are removed, and recreated one by one with each other's addresses"""
    before = {member: address(member) for member in MEMBERS}
    first, *others = sorted(MEMBERS, key=lambda member: [int(part) for part in before[member].split(".")])
    stop(*MEMBERS)
    compose("rm", "--force")
    for member in [*others, first]:
        compose("up", "--detach", member)
        wait(f"{member} answers", partial(status, member))
    up()
    assert any(address(member) == before[other] for member in MEMBERS for other in MEMBERS if other != member)


def kill_all():
    """All three are killed and started"""
    compose("kill")
    up()


STEPS = [
    read_only_config,
    rolling_restart,
    restart_primaries,
    change_address,
    kill_primary,
    lose_volume,
    stop_all,
    swap_addresses,
    kill_all,
]


def verify(writers):
    wait("all members vote", lambda: all(status(member)["group_voters_up"] == "3" for member in MEMBERS))
    leader = primary()
    print(f"  primary {leader}, epoch {status(leader)['group_epoch']}")
    for writer in writers:
        writer.verify(partial(connect, leader), [partial(connect, member) for member in MEMBERS if member != leader])
    assert not any(inspect(member)["RestartCount"] for member in MEMBERS), "a member has crashed"


def test():
    print(start_one_by_one.__doc__, flush=True)
    start_one_by_one()
    print("  I/O drivers:", *(connect(member).info("server")["io_driver"] for member in MEMBERS))
    writers = [
        Writer(python_container("sentinel"), "sentinel", [f"{member}:26379" for member in MEMBERS], password()),
        Writer(python_container("primary"), "primary", ["group:7379"], password()),
    ]
    verify(writers)
    for step in STEPS:
        print(step.__doc__, flush=True)
        step()
        verify(writers)
    for writer in writers:
        writer.stop()


def clean_up(log):
    log.write_text(compose("logs", "--no-color"))
    for leftover in run("docker", "ps", "--all", "--quiet", f"--filter=name=^{PROJECT}-").split():
        # A writer's container may be removing itself.
        subprocess.run(["docker", "rm", "--force", "--volumes", leftover], capture_output=True, check=False)
    compose("down", "--volumes")
    run("docker", "rmi", "--force", PROJECT)


def main():
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    binary, work = os.path.abspath(sys.argv[1]), tempfile.mkdtemp(prefix="basalt-compose-")
    log = Path(f"{work}.log")
    print(f"The logs of the members' last containers go to {log}")
    os.chdir(work)
    prepare(binary)
    try:
        test()
    finally:
        clean_up(log)
        shutil.rmtree(work)
    print("passed")


if __name__ == "__main__":
    main()
