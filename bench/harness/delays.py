"""Simulates a slower disk and a longer network."""

import fcntl
import os
import select
import shutil
import struct
import subprocess
import tempfile
import time
from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path

from .programs import MissingError, forked

SLOW_SYNC = """
#include <sys/syscall.h>
#include <unistd.h>
int fsync(int fd) { usleep(DELAY_US); return syscall(SYS_fsync, fd); }
int fdatasync(int fd) { usleep(DELAY_US); return syscall(SYS_fdatasync, fd); }
"""
TUN = "/dev/net/tun"
TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x400454CA, 0x1, 0x1000
MAX_PACKET_BYTES = 65535


@contextmanager
def slow_syncs(microseconds: int) -> Iterator[tuple[str, ...]]:
    """Yields a launcher that delays the C library's fsync and fdatasync. A sync through io_uring is not delayed."""
    if not shutil.which("cc"):
        raise MissingError("cc is not on the path")
    with tempfile.TemporaryDirectory(prefix="bench-") as folder:
        library = f"{folder}/slow-sync.so"
        command = ["cc", "-shared", "-fPIC", f"-DDELAY_US={microseconds}", "-o", library, "-xc", "-"]
        subprocess.run(command, input=SLOW_SYNC, text=True, check=True)
        yield "env", f"LD_PRELOAD={library}"


def return_packets(device: int, delay_seconds: float) -> None:
    packets: deque[tuple[float, bytes]] = deque()
    while True:
        timeout = max(0, packets[0][0] - time.monotonic()) if packets else None
        if select.select([device], [], [], timeout)[0]:
            packets.append((time.monotonic() + delay_seconds, os.read(device, MAX_PACKET_BYTES)))
        while packets and packets[0][0] <= time.monotonic():
            os.write(device, packets.popleft()[1])


@contextmanager
def distant_hosts(nets: Sequence[int], round_trip_seconds: float) -> Iterator[None]:
    """Delays the packets within each 127.0.NET.0/24, but not those of clients. Needs a private network namespace.

    The packets pass through a TUN device, because many kernels lack netem. The kernel's work to receive them is
    therefore not part of the servers' CPU time.
    """
    if not os.access(TUN, os.R_OK | os.W_OK):
        raise MissingError(f"{TUN} cannot be opened")
    with open(TUN, "r+b", buffering=0) as device:
        fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", b"delay", IFF_TUN | IFF_NO_PI))
        settings = {"delay/route_localnet": 1, "delay/accept_local": 1, "delay/rp_filter": 0, "all/rp_filter": 0}
        for name, value in settings.items():
            Path("/proc/sys/net/ipv4/conf", name).write_text(str(value))
        commands = [
            f"link set delay up mtu {MAX_PACKET_BYTES}",
            "route add default dev delay table 1",
            *(f"rule add pref 1 iif lo from 127.0.{net}.0/24 to 127.0.{net}.0/24 lookup 1" for net in nets),
            # The rule for local addresses must come after those.
            "rule add pref 2 lookup local",
            "rule del pref 0",
        ]
        subprocess.run(["ip", "-batch", "-"], input="\n".join(commands) + "\n", text=True, check=True)
        with forked(partial(return_packets, device.fileno(), round_trip_seconds / 2)):
            yield
