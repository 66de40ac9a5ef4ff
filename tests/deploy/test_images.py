"""What the two images do under `docker run`. A part of test_containers.py."""

import json
import re
import tempfile
from contextlib import contextmanager
from pathlib import Path

from compose_project import COMPATIBLE_IMAGE, MINIMAL_IMAGE, NO_DNS, PREFIX, ROOT, address, attempt, inspect, run
from group_writers import Connection, ErrorReply, wait
from images import extract

PROFILE = ROOT / "deploy/container/seccomp.json"
NAME = f"{PREFIX}-run"


@contextmanager
def started(*words):
    run("docker", "run", "--detach", f"--name={NAME}", f"--dns={NO_DNS}", *words)
    try:
        wait("the server is ready", lambda: attempt("docker", "exec", NAME, "basalt", "--healthcheck").returncode == 0)
        yield
    except BaseException:
        print(log())
        raise
    finally:
        run("docker", "rm", "--force", "--volumes", NAME)


def log():
    result = attempt("docker", "logs", NAME)
    return result.stdout + result.stderr


def connect(password=""):
    return Connection(address(NAME), 6379, password)


def inside(script):
    return run("docker", "exec", NAME, "sh", "-ec", script).strip()


def once(*words):
    return attempt("docker", "run", "--rm", "--network=none", *words)


def stops_in_order():
    run("docker", "stop", NAME)
    assert inspect(NAME)["State"]["ExitCode"] == 0


def minimal_image_is_protected():
    """The minimal image refuses other hosts without a password"""
    with started("--memory=256m", MINIMAL_IMAGE):
        try:
            reply = connect().call("PING")
        except ErrorReply as error:
            reply = str(error)
        assert reply.startswith("DENIED"), reply
        wait("it is healthy", lambda: inspect(NAME)["State"]["Health"]["Status"] == "healthy")
        stops_in_order()


def notices():
    """Both images hold the licence notices"""
    for image, libraries in [(MINIMAL_IMAGE, ["libc6", "libgcc-s1"]), (COMPATIBLE_IMAGE, [])]:
        with tempfile.TemporaryDirectory() as work:
            extract(image, "/usr/share/doc/basalt/THIRD-PARTY-NOTICES", Path(work))
            text = Path(work, "THIRD-PARTY-NOTICES").read_text()
        manifest = (ROOT / "Cargo.toml").read_text().split("[dependencies]")[1].split("[dev-dependencies]")[0]
        components = re.findall(r"^={80}\n(\S+)", text, re.MULTILINE)
        assert set(components) >= {*re.findall(r"^([\w-]+) =", manifest, re.MULTILINE), "Lua", *libraries}
        for holder in ["Lua.org, PUC-Rio", "Microsoft Corporation, Daan Leijen", "Jens Axboe", "Rust Project"]:
            assert holder in text, holder


def seccomp_profiles():
    """The compatible image serves with io_uring under our seccomp profile, and with epoll where that is denied"""
    denying = json.loads(PROFILE.read_text())
    next(rule for rule in denying["syscalls"] if "io_uring_setup" in rule["names"])["action"] = "SCMP_ACT_ERRNO"
    with tempfile.NamedTemporaryFile("w") as file:
        json.dump(denying, file)
        file.flush()
        for profile, driver in [(PROFILE, "io_uring"), (file.name, "epoll")]:
            options = [f"--security-opt=seccomp={profile}", "--tmpfs=/data:mode=700"]
            with started(*options, COMPATIBLE_IMAGE, "--appendonly", "yes", "--shards", "1"):
                assert connect().info("server")["io_driver"] == driver
                assert inside("redis-cli ping | grep PONG && redis-cli save") == "PONG\nOK"
                assert inside("stat -c '%u %a' dump.rdb") == "999 600"
                assert "docker-entrypoint.sh" not in log()
                stops_in_order()


def ownership():
    """The entry point gives the server its own files, and no others"""
    with tempfile.TemporaryDirectory() as data:
        mount = f"--volume={data}:/data"
        with started(mount, "--env=SKIP_DROP_PRIVS=1", COMPATIBLE_IMAGE, "--appendonly", "yes"):
            assert inside("redis-cli set key value && redis-cli save && stat -c %u dump.rdb") == "OK\nOK\n0"
            inside("umask 077 && echo 'appendonly yes' >redis.conf && touch other && ln -s other link.rdb")
        refused = once(mount, "--env=SKIP_FIX_PERMS=1", COMPATIBLE_IMAGE)
        assert refused.returncode == 1 and "Permission denied" in refused.stdout + refused.stderr, refused
        with started(mount, COMPATIBLE_IMAGE, "/data/redis.conf"):
            assert connect().call("GET", "key") == "value"
            assert inside("stat -c %u /proc/1 . dump.rdb appendonlydir other").split() == ["999"] * 4 + ["0"]
            stops_in_order()
        for words in [["redis-check-rdb", "dump.rdb"], ["redis-check-aof", "appendonlydir/appendonly.aof.manifest"]]:
            assert once(mount, COMPATIBLE_IMAGE, *words).returncode == 0, words
        Path(data, "sentinel.conf").write_text("port 6379\n")
        with started(mount, COMPATIBLE_IMAGE, "basalt", "--sentinel", "/data/sentinel.conf"):
            assert "sentinel myid" in inside("cat sentinel.conf")


def without_a_writable_directory():
    """As Redis does, the server starts where it cannot write"""
    for options in [["--user=1000:1000"], ["--cap-drop=ALL"], ["--read-only", "--tmpfs=/data:ro"]]:
        with started(*options, COMPATIBLE_IMAGE):
            assert connect().call("SET", "key", "value") == "OK"


def names_and_exit_codes():
    """Valkey's names work, and exit codes reach the engine"""
    variables = ["--env=VALKEY_EXTRA_FLAGS=--requirepass secret", "--env=REDISCLI_AUTH=secret"]
    with started(*variables, COMPATIBLE_IMAGE, "valkey-server"):
        assert connect("secret").call("PING") == inside("valkey-cli ping") == "PONG"
        run("docker", "kill", "--signal=INT", NAME)
        assert run("docker", "wait", NAME).strip() == "0"
    assert once(COMPATIBLE_IMAGE, "sh", "-c", "exit 7").returncode == 7
    assert once(COMPATIBLE_IMAGE, "--no-such-directive", "yes").returncode == 1
    assert once(COMPATIBLE_IMAGE, "/no/such/redis.conf").returncode == 1
    assert once(COMPATIBLE_IMAGE, "redis-server", "--version").returncode == 0
    with started(COMPATIBLE_IMAGE, "--protected-mode", "yes"):
        assert inside("redis-cli config get protected-mode").split() == ["protected-mode", "yes"]


STEPS = [
    minimal_image_is_protected,
    notices,
    seccomp_profiles,
    ownership,
    without_a_writable_directory,
    names_and_exit_codes,
]


def test():
    for step in STEPS:
        print(f"  {step.__doc__}", flush=True)
        step()
