#!/usr/bin/env python3
"""The files of deploy/keepalived on three machines (network namespaces), each with a node, a Sentinel and keepalived.

    sudo tests/deploy/keepalived.py target/release/basalt

Checks who holds the address and reports the times. Needs keepalived, iproute2 and redis-cli; leaves the host's network alone.
"""
import contextlib
import os
import random
import shutil
import signal
import socket
import subprocess
import sys
import threading
import time
from pathlib import Path

DEPLOY = Path(__file__).resolve().parents[2] / "deploy"
MACHINES = (1, 2, 3)
SUBNET, VIRTUAL = "192.0.2", 100
NODE, SENTINEL = (6379, "PASSWORD-OF-THE-NODES"), (26379, "PASSWORD-OF-THE-SENTINELS")
ADVERTISEMENT_S = 0.25
nodes, sentinels = {}, {}
changes = []  # (time, machine, whether it has the address from then on)


def sh(command):
    subprocess.run(command, shell=True, check=True)


def spawn(machine, command):
    return subprocess.Popen(f"ip netns exec m{machine} {command}".split(), stdout=open(f"{machine}/log", "a"), stderr=subprocess.STDOUT)


def ask(machine, service, command):
    """The raw reply, or an empty string if there is none."""
    port, password = service
    with contextlib.suppress(OSError), socket.create_connection((f"{SUBNET}.{machine}", port), 0.5) as connection:
        connection.sendall(f"AUTH {password}\r\n{command}\r\nQUIT\r\n".encode())
        return connection.makefile().read().removeprefix("+OK\n").removesuffix("+OK\n")
    return ""


def wait_until(what, condition):
    deadline = time.time() + 45
    while not (result := condition()):
        assert time.time() < deadline, f"gave up waiting until {what}"
        time.sleep(0.02)
    return result


def watch_address(machine):
    for line in subprocess.Popen(f"ip -n m{machine} -o monitor address".split(), stdout=subprocess.PIPE, text=True).stdout:
        if f"{SUBNET}.{VIRTUAL}/" in line:
            changes.append((time.time(), machine, not line.startswith("Deleted")))


def holders(history):
    return {machine for machine, held in {machine: held for _, machine, held in history}.items() if held}


def is_primary(machine):
    return "role:master" in ask(machine, NODE, "info replication")


def serves_address(machine):
    return holders(changes) == {machine} and f"/{machine}\n" in ask(VIRTUAL, NODE, "config get dir")


def settle(primary):
    def informed(machine):
        replicas = ask(machine, SENTINEL, "sentinel replicas group")
        group = f"status=ok,address={SUBNET}.{primary}:6379,slaves=2,sentinels=3"
        return group in ask(machine, SENTINEL, "info sentinel") and replicas.count("\nok\n") == 2 and "s_down" not in replicas

    wait_until("both replicas follow", lambda: ask(primary, NODE, "info replication").count("state=online") == 2)
    wait_until("the Sentinels know the group", lambda: all(map(informed, MACHINES)))
    wait_until("the primary has the address", lambda: serves_address(primary))


def adapt(source, target, replacements):
    text = (DEPLOY / source).read_text()
    for old, new in replacements.items():
        assert old in text, f"{source} lacks {old}"
        text = text.replace(old, new)
    Path(target).write_text(text)


def start_node(m):
    nodes[m] = spawn(m, f"basalt {m}/node.conf --dir /run/{m} --shards 1")


def start_machine(m):
    sh(f"mkdir -p {m}/sentinel && ip netns add m{m} && ip link add v{m} type veth peer name eth0 netns m{m} && ip link set v{m} master bridge0 up")
    sh(f"ip -n m{m} addr add {SUBNET}.{m}/24 dev eth0 && ip -n m{m} link set eth0 up && ip -n m{m} link set lo up")
    threading.Thread(target=watch_address, args=(m,), daemon=True).start()
    adapt("sentinel/primary.conf", f"{m}/node.conf", {"bind 127.0.0.1": "bind *" + (f"\nreplicaof {SUBNET}.1 6379" if m > 1 else "")})
    # A shorter failover-timeout lets one failover follow another sooner.
    peers = {"127.0.0.1:26380": f"{SUBNET}.2", "127.0.0.1:26381": f"{SUBNET}.3"}
    adapt("sentinel/sentinel-1.conf", f"{m}/sentinel.conf", {**peers, "bind 127.0.0.1": "bind *", "127.0.0.1": f"{SUBNET}.1", "30000": "5000"})
    adapt("keepalived/basalt.env", f"{m}/basalt.env", {f"HOST={SUBNET}.1": f"HOST={SUBNET}.{m}"})
    paths = {"/usr/share/basalt/keepalived": "/run", "/etc/keepalived": f"/run/{m}", "script_user basalt": "script_user nobody"}
    adapt("keepalived/keepalived.conf", f"{m}/keepalived.conf", paths)
    start_node(m)
    sentinels[m] = spawn(m, f"basalt --sentinel {m}/sentinel.conf --dir /run/{m}/sentinel")
    spawn(m, f"keepalived --dont-fork --log-console --no-syslog --vrrp -f /run/{m}/keepalived.conf -p /run/{m}/pid -r /run/{m}/vrrp.pid")


def failover(name, old, cause, repair=lambda machine: None):
    """Returns the new primary. The address must move exactly once, also counting the old primary's return."""
    time.sleep(random.random())  # Any moment between two checks.
    seen, began = len(changes), time.time()
    cause(old)
    new, = wait_until("a replica is promoted", lambda: [m for m in MACHINES if m != old and is_primary(m)])
    promoted = time.time()
    wait_until("the address follows", lambda: serves_address(new))
    served = time.time()
    assert ask(VIRTUAL, NODE, "incr failovers").startswith(":")
    repair(old)
    settle(new)
    assert sorted(change[1:] for change in changes[seen:]) == sorted([(old, False), (new, True)]), changes[seen:]
    print(f"{name}, {old} to {new}: promoted after {promoted - began:.2f} s, reached at the address {served - promoted:.2f} s later", flush=True)
    return new


def hand_over(machine):
    wait_until("a Sentinel begins the failover", lambda: ask(machine, SENTINEL, "sentinel failover group") == "+OK\n")


def crash(machine):
    """Without REPLICAOF, the Sentinels cannot correct the node when it returns."""
    assert ask(machine, NODE, "acl setuser default -slaveof -replicaof") == ask(machine, NODE, "config rewrite") == "+OK\n"
    nodes[machine].kill()
    nodes[machine].wait()


def restart_as_primary(machine):
    """The node claims the role during several checks, before the Sentinels correct it."""
    start_node(machine)
    wait_until("the old primary is back", lambda: is_primary(machine))
    time.sleep(4)
    assert spawn(machine, f"/run/check-primary /run/{machine}/basalt.env").wait() == 1
    assert is_primary(machine)
    assert ask(machine, NODE, "acl setuser default +@all") == "+OK\n"


def scenarios():
    settle(1)
    primary = failover("planned", 1, hand_over)
    assert ask(1, NODE, "config set replica-priority 1") == "+OK\n"
    wait_until("the priority is known", lambda: "priority\n$1\n1\n" in ask(primary, SENTINEL, "sentinel replicas group"))
    assert failover("planned, back", primary, hand_over) == 1
    primary = failover("kill -9", 1, crash, restart_as_primary)
    # The link stays up, so keepalived learns of the cut only from the check.
    primary = failover("cut off", primary, lambda m: sh(f"ip link set v{m} nomaster"), lambda m: sh(f"ip link set v{m} master bridge0"))
    seen = len(changes)
    sentinels[primary].send_signal(signal.SIGSTOP)
    time.sleep(4)
    assert len(changes) == seen, "one silent Sentinel moved the address"
    doubled = max((changes[i][0] - changes[i - 1][0] for i in range(1, seen) if len(holders(changes[:i])) > 1), default=0)
    print(f"longest time at two machines: {doubled:.2f} s")
    assert doubled <= ADVERTISEMENT_S


def main():
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    if os.getpid() != 1:  # All processes, links and files end with these namespaces.
        os.execvp("unshare", ["unshare", "--net", "--pid", "--mount-proc", "--kill-child", sys.executable, *sys.argv])
    sh("mount -t tmpfs -o mode=755 tmpfs /run")
    shutil.copy(sys.argv[1], "/run/basalt")
    shutil.copy(DEPLOY / "keepalived/check-primary", "/run")
    os.chdir("/run")
    os.environ["PATH"] = "/run:" + os.environ["PATH"]
    sh(f"ip link add bridge0 address 02:00:00:00:00:01 type bridge && ip addr add {SUBNET}.254/24 dev bridge0 && ip link set bridge0 up")
    try:
        for machine in MACHINES:
            start_machine(machine)
        scenarios()
    except Exception:
        sh("tail -n 20 ?/log")
        raise


main()
