"""Runs the cells of redis-py, GLIDE for Python, redis-cli and memtier_benchmark."""

import os
import subprocess
import sys
import threading
from collections.abc import Callable
from functools import cache, partial
from typing import Any

import redis
from cell import PASSWORD, PREFIX, USER, Cell, Step, addresses, run_cells
from redis.cache import CacheConfig
from redis.cluster import ClusterNode, LoadBalancingStrategy

PREFIXES = os.environ["LOAD_PREFIXES"].split(",")
TIMEOUTS = os.environ["LOAD_TIMEOUTS"] == "yes"
# It must be below the socket's timeout, which is 5 seconds by default.
BLOCK_SECONDS = 1 if TIMEOUTS else 4
LEASE_SECONDS = 600


class LockedSentinel(redis.Sentinel):  # type: ignore[misc]
    """Threads that reorder the list of Sentinels at the same time overwrite its entries with one another."""

    lookup = threading.Lock()

    def discover_master(self, service_name: str) -> Any:
        with self.lookup:
            return super().discover_master(service_name)


def connect(route: str, **extra: object) -> Any:
    transport: dict[str, Any] = {"ssl": True} if os.environ.get("LOAD_TLS") == "yes" else {}
    if TIMEOUTS:
        transport |= {"socket_timeout": 2, "socket_connect_timeout": 2}
    options: dict[str, Any] = {"username": USER, "password": PASSWORD, "decode_responses": True, **transport, **extra}
    if route == "sentinel":
        if TIMEOUTS:
            transport["socket_timeout"] = 0.5
        sentinel = LockedSentinel if TIMEOUTS else redis.Sentinel
        return sentinel(addresses(route), sentinel_kwargs=transport).master_for("cache", **options)
    if route == "cluster":
        return redis.RedisCluster(startup_nodes=[ClusterNode(*address) for address in addresses(route)], **options)
    if route == "haproxy":
        # Unlike the constructor, this makes a client that repeats no command.
        scheme = "rediss" if options.pop("ssl", False) else "redis"
        return redis.from_url(f"{scheme}://{os.environ['LOAD_HAPROXY']}", **options)
    return redis.Redis(*addresses(route)[0], **options)


connect_once = cache(connect)
connecting = threading.Lock()


def lock(client: Any, cell: Cell, number: int) -> int:
    with client.lock(f"{cell.key}.{number}", timeout=LEASE_SECONDS, blocking=False):
        return number


def append(push: Callable[[str, int], object], cell: Cell, number: int) -> int:
    for prefix in PREFIXES:
        push(prefix + cell.name, number)
    return number


def append_in_pipeline(client: Any, cell: Cell, number: int) -> int:
    with client.pipeline() as pipeline:
        append(pipeline.rpush, cell, number)
        pipeline.execute()
    return number


def read_constants(client: Any, number: int) -> int:
    if not all(client.get(prefix + "constant") for prefix in PREFIXES):
        raise LookupError("nil for a key that exists")
    return number


def read_cached(client: Any, number: int) -> object:
    if TIMEOUTS and number % 5 == 0:
        # A cache hit sends nothing, so only an uncached command notices a frozen primary.
        client.ttl(PREFIX + "version")
    return client.get(PREFIX + "version")


def subscribe(client: Any, cell: Cell) -> tuple[Any, Callable[..., Any]]:
    """Returns the subscription, and its method that receives a message."""
    # The events spare the last node.
    host, port = addresses(cell.route)[-1]
    subscription = client.pubsub(host=host, port=port) if cell.work == "remote-subscribe" else client.pubsub()
    if cell.work != "ssubscribe":
        subscription.subscribe(PREFIX + "news")
        return subscription, subscription.get_message
    subscription.ssubscribe(PREFIX + "shard-news")
    return subscription, subscription.get_sharded_message


def listen_until_silence(receive: Callable[..., Any], cell: Cell) -> None:
    while message := receive(timeout=2):
        if message["type"].endswith("message"):
            cell.report(message["data"])


def listen_anew(client: Any, cell: Cell, _number: int) -> None:
    subscription, receive = subscribe(client, cell)
    with subscription:
        listen_until_silence(receive, cell)


def prepare_redis_py(cell: Cell) -> Step:
    with connecting:
        client = connect_once(cell.route)
    match cell.work:
        case "counter":
            return lambda _: client.incr(cell.key)
        case "lock":
            return partial(lock, client, cell)
        case "pop":
            return lambda _: (client.blpop([cell.key], BLOCK_SECONDS) or [None])[-1]
        case "publish":
            return lambda _: client.publish(cell.key, "hello")
        case "spublish":
            return lambda _: client.spublish(cell.key, "hello")
        case "subscribe" | "ssubscribe" if TIMEOUTS:
            return partial(listen_anew, client, cell)
        case "subscribe" | "ssubscribe" | "remote-subscribe":
            _, receive = subscribe(client, cell)
            return lambda _: listen_until_silence(receive, cell)
        case "cache":
            caching = connect(cell.route, protocol=3, cache_config=CacheConfig())
            return partial(read_cached, caching)
        case "append":
            return partial(append, client.rpush, cell)
        case "pipeline":
            return partial(append_in_pipeline, connect(cell.route), cell)
        case "replica-read":
            reader = connect(cell.route, load_balancing_strategy=LoadBalancingStrategy.ROUND_ROBIN_REPLICAS)
            return partial(read_constants, reader)
    raise ValueError(cell.name)


def prepare_glide(cell: Cell) -> Step:
    import glide_sync

    nodes = [glide_sync.NodeAddress(*address) for address in addresses(cell.route)]
    login = glide_sync.ServerCredentials(PASSWORD)
    configuration = glide_sync.GlideClusterClientConfiguration(nodes, credentials=login)
    client = glide_sync.GlideClusterClient.create(configuration)
    return partial(append, lambda key, number: client.rpush(key, [str(number)]), cell)


def prepare_cli(cell: Cell) -> Step:
    """Uses each program in turn. It also uses each primary port in turn, as a load balancer would."""
    programs = os.environ["LOAD_CLIS"].split(",")
    nodes = addresses(cell.route)[-1:] if cell.route == "cluster" else addresses(cell.route)

    def push(key: str, number: int) -> None:
        host, port = nodes[number % len(nodes)]
        line = f"--no-auth-warning -a {PASSWORD} -c -h {host} -p {port} RPUSH {key} {number}"
        program = programs[number % len(programs)]
        done = subprocess.run([program, *line.split()], capture_output=True, text=True, check=False)
        if not done.stdout.strip().isdigit():
            raise RuntimeError(done.stdout + done.stderr)

    return partial(append, push, cell)


def prepare_memtier(cell: Cell) -> Step:
    """Deletes the benchmark's keys in each round, and succeeds if it had written some again."""
    client = connect(cell.route)
    host, port = addresses(cell.route)[-1]
    mode = "--cluster-mode -c 1" if cell.route == "cluster" else "-c 4 --pipeline 4"
    # Without --reconnect-on-error, it exits when any connection closes.
    load = "--reconnect-on-error -t 1 --rate-limiting 50 --test-time 3600 --ratio 1:1 --key-maximum 100"
    subprocess.Popen(f"memtier_benchmark -s {host} -p {port} -a {PASSWORD} {mode} {load}".split(), stdout=sys.stderr)
    keys = [f"memtier-{number}" for number in range(1, 101)]
    if cell.route == "cluster":
        # The events hit the slots around that of PREFIX.
        keys = [key for key in keys if abs(client.keyslot(key) - client.keyslot(PREFIX)) <= 2000]
    return lambda _: client.delete(*keys) or None


CLIENTS = {
    "redis-py": prepare_redis_py,
    "glide-py": prepare_glide,
    "redis-cli": prepare_cli,
    "memtier": prepare_memtier,
}

if __name__ == "__main__":
    run_cells(lambda cell: CLIENTS[cell.client](cell))
