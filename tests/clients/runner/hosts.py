"""Hosts on a private network. Each is a network namespace on a bridge, where the runner and the clients live."""

import os
import subprocess
import sys
from functools import cache
from pathlib import Path

CLIENT_HOST = "10.0.0.100"
HOSTS = [f"10.0.0.{number}" for number in range(1, 13)]
UNUSED_MAC_ADDRESS = "02:00:00:00:00:01"


def run(*words: str | Path, folder: Path | None = None) -> str:
    done = subprocess.run(words, cwd=folder, capture_output=True, text=True, check=False)
    if done.returncode != 0:
        raise RuntimeError(f"{' '.join(map(str, words))} failed: {done.stdout[-2000:]}{done.stderr}")
    return done.stdout


def isolate(*arguments: str) -> None:
    """Restarts the runner in namespaces of its own, so that it needs no free port and no process outlives it."""
    user = [] if os.geteuid() == 0 else ["--map-root-user"]
    unshare = ["unshare", *user, "--net", "--pid", "--mount-proc", "--kill-child"]
    os.execvp("unshare", [*unshare, sys.executable, "-B", "-m", "runner", *arguments])


def configure(launcher: list[str], *lines: str) -> None:
    subprocess.run([*launcher, "ip", "-batch", "-"], input="\n".join(lines), text=True, check=True)


def create_bridge() -> None:
    # Without an address of its own, a bridge changes it as ports are added.
    bridge = "link add lan up address 02:00:00:00:00:02 type bridge"
    configure([], "link set lo up", bridge, f"address add {CLIENT_HOST}/24 dev lan")


@cache
def on(host: str) -> list[str]:
    """Returns the words that run a command on the host, which the first call creates."""
    holder = subprocess.Popen(["unshare", "--net", "sh", "-c", "echo; exec sleep infinity"], stdout=subprocess.PIPE)
    assert holder.stdout
    holder.stdout.readline()
    launcher = ["nsenter", "--net", "--target", str(holder.pid)]
    configure([], f"link add port{holder.pid} up master lan type veth peer name eth0 netns {holder.pid}")
    configure(launcher, "link set lo up", "link set eth0 up", f"address add {host}/24 dev eth0")
    return launcher


def set_cut(host: str, others: list[str], is_cut: bool) -> None:
    """Starts or stops dropping the packets between the host and the others, without an error for the sender."""
    line = f"neighbour {'replace' if is_cut else 'delete'} {{}} dev eth0 lladdr {UNUSED_MAC_ADDRESS}"
    configure(on(host), *map(line.format, others))
    for other in others:
        configure(on(other), line.format(host))


def make_certificates(folder: Path) -> None:
    """Writes ca.crt, and node.crt with node.key for all hosts."""
    request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
    names = ",".join(f"IP:{host}" for host in [CLIENT_HOST, *HOSTS])
    authority = "-subj /CN=ca -keyout ca.key -out ca.crt -addext keyUsage=keyCertSign"
    node = "-subj /CN=node -CA ca.crt -CAkey ca.key -keyout node.key -out node.crt -addext basicConstraints=CA:FALSE"
    run(*f"{request} {authority}".split(), folder=folder)
    run(*f"{request} {node} -addext subjectAltName={names}".split(), folder=folder)
