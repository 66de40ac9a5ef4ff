"""A TCP relay that limits the bandwidth and adds delay. All its connections share one link in each direction."""

import multiprocessing
import select
import socket
import time
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field

from ..programs import forked
from ..servers import HOST

# How far the relay reads ahead of the link. That bridges the times in which it gets no CPU.
QUEUE_SECONDS = 0.02
# The resolution of the delay.
STEP_SECONDS = 0.002


@dataclass(frozen=True)
class Link:
    megabits: float
    round_trip_seconds: float

    @property
    def bytes_per_second(self) -> float:
        return self.megabits * 1e6 / 8


@dataclass(eq=False)
class Flow:
    """One direction of a connection."""

    source: socket.socket
    sink: socket.socket
    is_from_server: bool
    # Each piece with its time of arrival. An empty piece ends the connection.
    pieces: deque[tuple[float, memoryview]] = field(default_factory=deque)

    def deliver(self, now: float) -> None:
        with suppress(BlockingIOError):
            while self.pieces and self.pieces[0][0] <= now:
                due, piece = self.pieces[0]
                if not piece:
                    raise ConnectionError
                if rest := piece[self.sink.send(piece) :]:
                    self.pieces[0] = due, rest
                else:
                    self.pieces.popleft()


class Relay:
    def __init__(self, listener: socket.socket, server_port: int, link: Link) -> None:
        self.listener, self.server_port, self.link = listener, server_port, link
        self.port: int = listener.getsockname()[1]
        self.bytes_from_server = multiprocessing.RawValue("q", 0)
        self.flows: list[Flow] = []
        # When each direction of the link has carried all that was read, by `Flow.is_from_server`.
        self.idle_at = [0.0, 0.0]

    def accept(self) -> None:
        client, server = self.listener.accept()[0], socket.create_connection((HOST, self.server_port))
        for end in client, server:
            end.setblocking(False)
            end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.flows += Flow(client, server, False), Flow(server, client, True)

    def read(self, flow: Flow, now: float) -> None:
        start, rate = max(now, self.idle_at[flow.is_from_server]), self.link.bytes_per_second
        is_stalled = flow.pieces and flow.pieces[0][0] < now - QUEUE_SECONDS
        if is_stalled or (room := int((now + QUEUE_SECONDS - start) * rate)) <= 0:
            return
        with suppress(BlockingIOError):
            piece = flow.source.recv(room)
            end = self.idle_at[flow.is_from_server] = start + len(piece) / rate
            flow.pieces.append((end + self.link.round_trip_seconds / 2, memoryview(piece)))
            self.bytes_from_server.value += len(piece) * flow.is_from_server

    def run(self) -> None:
        while True:
            if select.select([self.listener], [], [], STEP_SECONDS if self.flows else None)[0]:
                self.accept()
            # The connections take turns at being first.
            self.flows = self.flows[2:] + self.flows[:2]
            for flow in self.flows:
                try:
                    flow.deliver(now := time.monotonic())
                    self.read(flow, now)
                except OSError:
                    flow.source.close()
                    flow.sink.close()
            self.flows = [flow for flow in self.flows if flow.source.fileno() >= 0]


@contextmanager
def relayed(server_port: int, link: Link) -> Iterator[Relay]:
    with socket.create_server((HOST, 0)) as listener:
        relay = Relay(listener, server_port, link)
        with forked(relay.run):
            yield relay
