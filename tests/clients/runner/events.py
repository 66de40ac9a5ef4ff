"""The events and their goals. Each hits the group that has the clients' keys.

An event yields the moment from which a primary serves again. The runner then watches the clients, and resumes it.
Stopped nodes are restarted after the event, so clients must recover without them.
"""

import itertools
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from signal import SIGCONT, SIGKILL, SIGSTOP, SIGTERM

from group_writers import wait

from .deployment import Deployment, peers_of
from .feeder import Feeder
from .hosts import set_cut
from .soak import FAILOVERS, MAX_GROWTH, PERIOD_SECONDS, Levels, LookAside

# An old primary forwards commands for up to 10 seconds, and clients must also survive the end of that.
HAND_OVER_SECONDS = 12
MINORITY_SECONDS = 4
NO_ERROR = "$"
# Some libraries end a subscription with an error, and expect the application to subscribe again.
RESUBSCRIPTION = r"\S+/s?subscribe: (?!unhandled|uncaught)"
# Of these clients, only a blocked command or a subscription may fail when HAProxy's primary stops.
OUTSIDE_HAPROXY = r"(?!(redis-py|go-redis|lettuce|spring|ioredis|node-redis)/haproxy/(?!pop|subscribe))"
# A replica's fault outlasts every timeout of the group, and of Redis's Sentinels.
REPLICA_FAULT_SECONDS = 5


@dataclass
class Scene:
    servers: Deployment
    feeder: Feeder
    # Speeds the clients up for a moment, so that they have commands in flight.
    hurry: Callable[[], None]
    # The only member that the clients of the route `primary` know.
    dialled: str

    def replace(self, primary: str, action: Callable[[], object]) -> float:
        """Runs an action that ends the primary's role, and returns the moment from which its successor serves."""
        self.hurry()
        began = time.monotonic()
        self.feeder.avoided = primary
        action()
        return self.feeder.await_primary(began, other_than=primary)

    def move_slot(self, action: Callable[[], object]) -> float:
        source = self.feeder.primary()
        self.hurry()
        began = time.monotonic()
        action()
        return self.feeder.await_primary(began, other_than=source)

    def repair(self) -> None:
        for host in self.servers.hosts:
            if host not in self.servers.processes:
                self.servers.start(host)
        self.servers.settle()
        self.feeder.avoided = None


def failover(scene: Scene) -> Iterator[float]:
    primary = scene.feeder.primary()
    if scene.servers.is_cluster:
        yield scene.replace(primary, lambda: scene.servers.ask(peers_of(primary)[0], "CLUSTER FAILOVER"))
    elif scene.servers.has_sentinels:
        yield from sentinel_failover(scene)
    else:
        yield scene.replace(primary, lambda: scene.servers.ask(primary, "FAILOVER"))


def sentinel_failover(scene: Scene) -> Iterator[float]:
    primary = scene.feeder.primary()
    request = partial(scene.servers.ask_sentinel, peers_of(primary)[0], "SENTINEL FAILOVER cache")
    yield scene.replace(primary, request)


def terminate(scene: Scene) -> Iterator[float]:
    primary = scene.feeder.primary()
    yield scene.replace(primary, lambda: scene.servers.stop([primary], SIGTERM))


def rolling_restart(scene: Scene) -> Iterator[float]:
    for replica in peers_of(scene.feeder.primary()):
        scene.servers.stop([replica], SIGTERM)
        scene.repair()
    yield time.monotonic()
    yield from terminate(scene)


def kill(scene: Scene) -> Iterator[float]:
    primary = scene.feeder.primary()
    yield scene.replace(primary, lambda: scene.servers.stop([primary], SIGKILL))


def cut_off(scene: Scene) -> Iterator[float]:
    primary = scene.feeder.primary()
    others = [host for host in scene.servers.hosts if host != primary]
    yield scene.replace(primary, lambda: set_cut(primary, others, True))
    set_cut(primary, others, False)


def lose_majority(scene: Scene) -> Iterator[float]:
    """The old primary returns without its data, so it accepts clients first and then has to follow another member."""
    primary = scene.feeder.primary()
    replica = peers_of(primary)[0]
    scene.servers.stop([replica], SIGTERM)
    scene.servers.stop([primary], SIGKILL)
    scene.servers.start(primary)
    time.sleep(MINORITY_SECONDS)
    scene.servers.start(replica)
    yield scene.feeder.await_primary(time.monotonic())


def freeze(scene: Scene) -> Iterator[float]:
    primary = scene.feeder.primary()
    yield scene.replace(primary, lambda: scene.servers.send(primary, SIGSTOP))
    scene.servers.send(primary, SIGCONT)


def stop_replica(scene: Scene) -> Iterator[float]:
    scene.servers.stop(peers_of(scene.feeder.primary())[:1], SIGTERM)
    yield time.monotonic()


def freeze_replica(scene: Scene) -> Iterator[float]:
    replica = peers_of(scene.feeder.primary())[0]
    scene.servers.send(replica, SIGSTOP)
    yield time.monotonic()
    scene.servers.send(replica, SIGCONT)


def cut_off_replica(scene: Scene) -> Iterator[float]:
    replica = peers_of(scene.feeder.primary())[0]
    others = [host for host in scene.servers.hosts if host != replica]
    set_cut(replica, others, True)
    yield time.monotonic()
    set_cut(replica, others, False)


def load_replica(scene: Scene) -> Iterator[float]:
    servers = scene.servers
    replica = peers_of(scene.feeder.primary())[0]
    servers.ask(replica, "SAVE")
    delay_us = REPLICA_FAULT_SECONDS * 1_000_000 // int(servers.ask(replica, "DBSIZE"))
    servers.stop([replica], SIGTERM)
    began = time.monotonic()
    servers.start(replica, "--key-load-delay", str(delay_us))
    yield began
    wait("the replica has loaded", lambda: servers.ask(replica, "CONFIG SET key-load-delay 0"))


def transfer(scene: Scene) -> Iterator[float]:
    servers = scene.servers
    home = scene.feeder.primary()
    away = next(host for host in servers.hosts if host != home and servers.ask(host, "ROLE")[0] == "master")
    slots = f"{max(servers.slot - 2000, 0)} {max(servers.slot, 2000)}"
    for source, target in ((home, away), (away, home)):
        line = f"CLUSTER MIGRATESLOTS SLOTSRANGE {slots} NODE {servers.ask(target, 'CLUSTER MYID')}"
        yield scene.move_slot(partial(wait, "the transfer starts", partial(servers.ask, source, line)))


def series(scene: Scene) -> Iterator[float]:
    is_cluster = scene.servers.is_cluster
    for step in (failover, kill, transfer if is_cluster else sentinel_failover, terminate, kill):
        for moment in step(scene):
            # The client of a primary port needs its member back.
            if not is_cluster:
                scene.repair()
            yield moment
        scene.repair()


def soak(scene: Scene) -> Iterator[float]:
    """No member restarts, because that would hide a leak."""
    load = LookAside(scene.servers, scene.feeder)
    levels = Levels(scene.servers)
    steps = itertools.cycle([failover, cut_off, sentinel_failover])

    def run(periods: int) -> Iterator[float]:
        load.start()
        for step in itertools.islice(steps, periods):
            end = time.monotonic() + PERIOD_SECONDS
            # The clients of a primary port cannot recover while their member is cut off.
            if step is cut_off and scene.feeder.primary() == scene.dialled:
                yield from failover(scene)
                scene.repair()
            yield from step(scene)
            scene.repair()
            time.sleep(HAND_OVER_SECONDS)
            levels.measure(scene.feeder.primary(), max(end - time.monotonic(), PERIOD_SECONDS / 4))
            load.check()

    warm_up = FAILOVERS // 3
    yield from run(warm_up)
    empty_mib = load.measure_empty()
    yield from run(FAILOVERS - warm_up)
    print(f"{load.checked} values were checked")
    assert load.measure_empty() <= MAX_GROWTH * empty_mib, "memory leaks"
    levels.check()


def add_group(scene: Scene) -> Iterator[float]:
    yield scene.move_slot(scene.servers.prepare_group())


def remove_group(scene: Scene) -> Iterator[float]:
    primary = scene.feeder.primary()
    moment = scene.move_slot(lambda: scene.servers.remove_group(primary))
    scene.servers.stop([*peers_of(primary), primary], SIGTERM)
    yield moment


@dataclass(frozen=True)
class Event:
    cause: Callable[[Scene], Iterator[float]]
    topologies: str = "group cluster"
    # A pattern for the errors that applications may see, as `client/route/work: text`.
    allowed_errors: str = ".*"
    limit_seconds: float = 5
    watch_seconds: float = 3
    needs_timeouts: bool = False
    # Whether the route `primary` dials the primary's own port, instead of a replica's.
    dials_primary: bool = False
    hits_replica: bool = False
    is_default: bool = True


def replica_fault(cause: Callable[[Scene], Iterator[float]], needs_timeouts: bool = False) -> Event:
    return Event(
        cause,
        "group",
        allowed_errors=NO_ERROR,
        watch_seconds=REPLICA_FAULT_SECONDS,
        needs_timeouts=needs_timeouts,
        hits_replica=True,
    )


EVENTS = {
    "failover": Event(failover, allowed_errors=RESUBSCRIPTION, watch_seconds=HAND_OVER_SECONDS),
    "sentinel-failover": Event(
        sentinel_failover, "group", allowed_errors=RESUBSCRIPTION, watch_seconds=HAND_OVER_SECONDS, dials_primary=True
    ),
    "rolling-restart": Event(rolling_restart, allowed_errors=OUTSIDE_HAPROXY),
    "kill": Event(kill),
    "cut-off": Event(cut_off),
    "majority": Event(lose_majority),
    "freeze": Event(freeze, limit_seconds=10, needs_timeouts=True),
    "replica-stop": replica_fault(stop_replica),
    "replica-freeze": replica_fault(freeze_replica, needs_timeouts=True),
    "replica-cut-off": replica_fault(cut_off_replica),
    "replica-load": replica_fault(load_replica),
    "transfer": Event(
        transfer,
        "cluster",
        allowed_errors=r".*(Timeout|timed out)|\S+/ssubscribe: (?!unhandled|uncaught)",
        is_default=False,
    ),
    "series": Event(series, limit_seconds=60, is_default=False),
    "soak": Event(soak, "group", limit_seconds=60, needs_timeouts=True, is_default=False),
    "add-group": Event(add_group, "cluster", allowed_errors=RESUBSCRIPTION),
    "remove-group": Event(remove_group, "cluster"),
}
