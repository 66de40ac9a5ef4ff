"""Builds the images for test_containers.py: stand-ins for those of a registry, and both targets of the Dockerfile.

A stand-in is made once and then kept. `docker rmi` has it made again.
"""

import os
import re
import shutil
import ssl
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from compose_project import COMPATIBLE_IMAGE, MINIMAL_IMAGE, ROOT, attempt, run

DEBIAN = "basalt-stand-in:debian"
RUST = "basalt-stand-in:rust"
REDIS_7 = "basalt-stand-in:redis-7.0"
REDIS_8 = "basalt-stand-in:redis-8.8"
# The Rust stand-in with this machine's settings for cargo.
CONFIGURED_RUST = "basalt-test:rust"
PROXIES = [spelling for name in ["http_proxy", "https_proxy", "no_proxy"] for spelling in [name, name.upper()]]
INSTALL = "apt-get update && DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends"

# What the official image does, as far as the compose files can tell. It is compiled with protected mode off.
REDIS_SCRIPTS = {
    "docker-entrypoint.sh": """
        case $1 in -* | *.conf) set -- redis-server "$@" ;; esac
        umask 077
        [ "$1 $(id -u)" = "redis-server 0" ] || exec "$@"
        chown -R redis .
        exec setpriv --reuid redis --regid redis --clear-groups "$@"
        """,
    "redis-server": 'exec $SERVER "$@" --protected-mode no',
    "redis-sentinel": 'exec $SERVER "$@" --sentinel',
}


def is_missing(image: str) -> bool:
    return attempt("docker", "image", "inspect", image).returncode != 0


def build(tag: str, context: Path, *options: str, buildkit: bool = False) -> None:
    print(f"Building {tag} with {'BuildKit' if buildkit else 'the classic builder'}", flush=True)
    proxies = [f"--build-arg={name}" for name in PROXIES if name in os.environ]
    words = ["docker", "build", "--force-rm", "--network=host", f"--tag={tag}", *proxies, *options, "."]
    env = {**os.environ, "DOCKER_BUILDKIT": str(int(buildkit))}
    result = subprocess.run(words, cwd=context, env=env, text=True, capture_output=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr


@contextmanager
def derived(tag: str, base: str, *steps: str) -> Iterator[Path]:
    """Builds an image from the base, the files that the caller puts into the yielded root, and the steps."""
    with tempfile.TemporaryDirectory(prefix="basalt-image-") as work:
        Path(work, "root").mkdir()
        yield Path(work, "root")
        Path(work, "Dockerfile").write_text("\n".join([f"FROM {base}", "COPY root /", *steps]))
        build(tag, Path(work))


def install(source: str | Path, target: Path) -> None:
    target.parent.mkdir(parents=True, exist_ok=True)
    shutil.copy(source, target)


def make_debian() -> None:
    print(f"Making {DEBIAN} with debootstrap", flush=True)
    script = """debootstrap --variant=minbase bookworm "$1" ${DEBIAN_MIRROR-} >/dev/null
        rm "$1"/var/cache/apt/archives/*.deb
        printf '#!/bin/sh\nexit 101\n' | install /dev/stdin "$1/usr/sbin/policy-rc.d"
        tar -C "$1" -c . | docker import --change "ENV PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin" - "$2" """
    with tempfile.TemporaryDirectory(prefix="basalt-image-") as work:
        subprocess.run(["sh", "-ec", script, "sh", f"{work}/root", DEBIAN], check=True)


def make_rust() -> None:
    steps = f"RUN {INSTALL} gcc libc6-dev git", "ENV PATH=/opt/rust/bin:$PATH CARGO_HOME=/opt/cargo"
    with derived(RUST, DEBIAN, *steps) as root:
        unused = shutil.ignore_patterns("html", "*clippy*", "*rustfmt*", "rustdoc")
        shutil.copytree(run("rustc", "--print", "sysroot").strip(), root / "opt/rust", ignore=unused)


def make_redis_7() -> None:
    steps = [
        f"RUN groupadd -r -g 999 redis && useradd -r -g redis -u 999 redis && {INSTALL} redis-server",
        "RUN install -d -o redis -g redis /data",
        "ENV SERVER=/usr/bin/redis-server",
        "VOLUME /data",
        "WORKDIR /data",
        'ENTRYPOINT ["docker-entrypoint.sh"]',
        'CMD ["redis-server"]',
    ]
    with derived(REDIS_7, DEBIAN, *steps) as root:
        (root / "usr/local/bin").mkdir(parents=True)
        for name, text in REDIS_SCRIPTS.items():
            (root / "usr/local/bin" / name).write_text(f"#!/bin/sh -e\n{text}\n")
            (root / "usr/local/bin" / name).chmod(0o755)


def make_redis_8() -> None:
    server = Path(os.environ["REDIS8_SERVER"])
    assert " v=8.8." in run(str(server), "--version"), "REDIS8_SERVER must name the redis-server of Redis 8.8"
    with derived(REDIS_8, REDIS_7, "ENV SERVER=/opt/redis/bin/redis-server") as root:
        install(server, root / "opt/redis/bin/redis-server")
        # conda-forge's build loads these from beside its own folder.
        for library in re.findall(r"/\S*/\.\./lib/\S*", run("ldd", str(server))):
            install(library, root / "opt/redis/lib" / Path(library).name)


def make_stand_ins() -> None:
    for image, make in [(DEBIAN, make_debian), (RUST, make_rust), (REDIS_7, make_redis_7), (REDIS_8, make_redis_8)]:
        if is_missing(image):
            make()


def configure_rust() -> None:
    """Passes on how this machine's cargo reaches its registry, and its CARGO_PROFILE_ variables."""
    names = sorted(name for name in os.environ if re.match("CARGO_(PROFILE|HTTP|NET)_", name))
    with derived(CONFIGURED_RUST, RUST, *(f'ENV {name}="{os.environ[name]}"' for name in names)) as root:
        settings = Path(os.environ.get("CARGO_HOME", Path.home() / ".cargo"), "config.toml")
        if settings.exists():
            install(settings, root / "opt/cargo/config.toml")
        install(ssl.get_default_verify_paths().cafile, root / "etc/ssl/certs/ca-certificates.crt")


def build_targets(context: Path, setting: str, buildkit: bool) -> None:
    arguments = [f"RUST_IMAGE={CONFIGURED_RUST}", f"DEBIAN_IMAGE={DEBIAN}", setting]
    options = ["--file=deploy/container/Dockerfile", *(f"--build-arg={argument}" for argument in arguments)]
    build(MINIMAL_IMAGE, context, *options, buildkit=buildkit)
    build(COMPATIBLE_IMAGE, context, *options, "--target=redis-compatible", buildkit=buildkit)


@contextmanager
def source_tree() -> Iterator[Path]:
    """A copy of the checkout without build output, and with an empty folder for a binary."""
    with tempfile.TemporaryDirectory(prefix="basalt-image-") as work:
        shutil.copytree(ROOT, work, dirs_exist_ok=True, ignore=shutil.ignore_patterns("target", ".git", "prebuilt"))
        Path(work, "prebuilt").mkdir()
        yield Path(work)


def build_from_source(profile: str) -> None:
    with source_tree() as context:
        build_targets(context, f"PROFILE={profile}", buildkit=False)


def build_from_binary(binary: Path, buildkit: bool) -> None:
    with source_tree() as context:
        install(binary, context / "prebuilt/basalt")
        build_targets(context, "BINARY=prebuilt/basalt", buildkit)


def extract(image: str, path: str, target: Path) -> None:
    container = run("docker", "create", image).strip()
    try:
        run("docker", "cp", f"{container}:{path}", str(target))
    finally:
        run("docker", "rm", "--volumes", container)
