"""The compose files of drop-in/, which are written for the official "redis" image. A part of test_containers.py.

Each file runs four times on the same volumes, and only its image name changes: with Redis, twice with Basalt, and with
Redis again. Every run must pass its health checks, hold the data of all earlier runs, and match Redis's settings, user
and exit status. The service `redis` is the one that is asked.
"""

import re
from pathlib import Path

from compose_project import COMPATIBLE_IMAGE, copy_of, opened, run
from group_writers import Connection, wait
from images import REDIS_7, REDIS_8

FILES = Path(__file__).resolve().parent / "drop-in"
NAMES = sorted(path.stem for path in FILES.glob("*.yaml"))
PASSWORDS = {"config-file": "secret", "hardened": "secret", "shell": "secret"}
SETTINGS = ["save", "appendonly", "dir", "dbfilename", "maxmemory", "maxmemory-policy", "protected-mode", "bind"]
# A write, the read that checks it, and its output.
DATA = [
    ("set {}:string value", "get {}:string", "value"),
    ("set {}:expiring value exat 4102444800", "expiretime {}:expiring", "4102444800"),
    ("hset {}:hash field value", "hgetall {}:hash", "field value"),
    ("rpush {}:list a b c", "lrange {}:list 0 -1", "a b c"),
    ("sadd {}:set member", "smembers {}:set", "member"),
    ("zadd {}:sorted 1.5 member", "zrange {}:sorted 0 -1 withscores", "member 1.5"),
    ("xadd {}:stream 1-1 field value", "xrange {}:stream - +", "1-1 field value"),
]


def cli(project, password, *commands, service="redis"):
    """The words that redis-cli prints in the container."""
    login = [f"--env=REDISCLI_AUTH={password}"] if password else []
    words = ["docker", "exec", "--interactive", *login, project.container(service), "redis-cli", "-c"]
    return re.sub(r"-> Redirected.*\n", "", run(*words, stdin="\n".join(commands))).split()


def holds(project, password, prefixes, service="redis"):
    reads = [read.format(prefix) for prefix in prefixes for _, read, _ in DATA]
    expected = [word for _ in prefixes for _, _, output in DATA for word in output.split()]
    return cli(project, password, *reads, service=service) == expected


def fail_over(project):
    def primaries():
        sentinels = [Connection(project.address(f"sentinel-{number}"), 26379, "") for number in [1, 2, 3]]
        return {sentinel.call("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster")[0] for sentinel in sentinels}

    assert primaries() == {project.address("redis")}
    project.compose("kill", "redis")
    wait("the Sentinels name the replica", lambda: primaries() == {project.address("replica")})
    assert holds(project, "", ["run-0"], "replica")


def one_run(project, password, number, is_basalt):
    """Returns what must be the same for Redis and Basalt."""
    project.up()
    # From this machine, which is another host to the container.
    wait("the server has loaded its data", lambda: Connection(project.address("redis"), 6379, password).call("PING"))
    server = Connection(project.address("redis"), 6379, password)
    info = server.info("server")
    assert ("basalt_version" in info) == is_basalt
    prefixes = [f"run-{earlier}" for earlier in range(number + 1)]
    cli(project, password, *(write.format(prefixes[-1]) for write, _, _ in DATA))
    assert holds(project, password, prefixes), "data is missing"
    if "replica" in project.services:
        wait("the replica has the data", lambda: holds(project, password, prefixes, "replica"))
    if is_basalt and not password:
        assert "protected" in project.compose("logs", "redis").lower(), "the log does not warn of the open port"

    traits = {name: server.call("CONFIG", "GET", name)[1] for name in SETTINGS}
    status = run("docker", "exec", project.container("redis"), "cat", f"/proc/{info['process_id']}/status")
    traits["process"] = re.findall(r"^(?:Uid|Gid|Umask):.*", status, re.MULTILINE)
    project.compose("stop")
    traits["exit"] = {service: project.inspect(service)["State"]["ExitCode"] for service in project.services}
    project.down()
    return traits


def use_image(file, image):
    file.write_text(re.sub(r"image: \S+", f"image: {image}", (FILES / file).read_text()))


def test(name):
    file, password = Path(f"{name}.yaml"), PASSWORDS.get(name, "")
    redis = REDIS_7 if "redis:7.0" in (FILES / file).read_text() else REDIS_8
    with copy_of(FILES), opened(str(file)) as project:
        expected = None
        for number, image in enumerate([redis, COMPATIBLE_IMAGE, COMPATIBLE_IMAGE, redis]):
            print(f"  {image}", flush=True)
            use_image(file, image)
            traits = one_run(project, password, number, image == COMPATIBLE_IMAGE)
            expected = expected or traits
            assert traits == expected, f"{traits} differs from Redis's {expected}"
        if name == "sentinel":
            print(f"  {COMPATIBLE_IMAGE}, with a failover", flush=True)
            use_image(file, COMPATIBLE_IMAGE)
            project.up()
            fail_over(project)
