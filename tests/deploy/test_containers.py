#!/usr/bin/env python3
"""Builds both images with a real engine and without a registry, and runs them under Docker Compose.

Needs root, a local Docker Engine whose containers this machine can reach, Compose 2.20 or newer, Python 3.15,
debootstrap, redis-cli, Rust from rustup, the ports 6379 and 7379 to 7381 of 127.0.0.1, and the subnet 172.30.33.0/24.

  COMPOSE         the Compose command, by default `docker compose`
  REDIS8_SERVER   the redis-server of Redis 8.8, as for tests/peers.sh
  DEBIAN_MIRROR   the mirror for debootstrap and apt, by default Debian's own

The builds use this machine's network, proxy variables, certificate authorities and settings for cargo.
The images basalt-stand-in and basalt-test are kept.
"""

import argparse
import fnmatch
import signal
import sys
import tempfile
import traceback
from functools import partial
from pathlib import Path

sys.dont_write_bytecode = True
import images
import test_compose_group
import test_compose_group_cluster
import test_compose_topologies
import test_drop_in
import test_images
from compose_project import MINIMAL_IMAGE


def all_tests():
    tests = {"images": test_images.test}
    tests |= {f"drop-in/{name}": partial(test_drop_in.test, name) for name in test_drop_in.NAMES}
    for seccomp in ["default", "ours"]:
        for name in test_compose_topologies.STEPS:
            tests[f"topology/{name}/{seccomp}"] = partial(test_compose_topologies.test, name, seccomp)
        tests[f"topology/group/{seccomp}"] = partial(test_compose_group.test, seccomp)
        tests[f"topology/group-cluster/{seccomp}"] = partial(test_compose_group_cluster.test, seccomp)
    return tests


def build(options):
    images.make_stand_ins()
    images.configure_rust()
    if options.binary:
        images.build_from_binary(options.binary, buildkit=False)
    else:
        images.build_from_source(options.profile)
    if options.buildkit:
        # The two builders share no cache, and one compilation is enough.
        with tempfile.TemporaryDirectory() as work:
            images.extract(MINIMAL_IMAGE, "/usr/bin/basalt", Path(work))
            images.build_from_binary(Path(work, "basalt"), buildkit=True)


def main():
    # So that the containers are removed then too.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    tests = all_tests()
    parser = argparse.ArgumentParser(
        description=__doc__, epilog="tests:\n  " + "\n  ".join(tests), formatter_class=argparse.RawTextHelpFormatter
    )
    source = parser.add_mutually_exclusive_group()
    source.add_argument("--profile", default="dist", help="the cargo profile to compile with, by default dist")
    source.add_argument("--binary", type=Path, help="put this binary into the images instead of compiling")
    source.add_argument("--no-build", action="store_true", help="test the images of the last run")
    parser.add_argument("--buildkit", action="store_true", help="build again with BuildKit, and test those images")
    parser.add_argument("patterns", nargs="*", default=["*"], help="the tests to run, such as 'drop-in/*'")
    options = parser.parse_args()
    for pattern in options.patterns:
        if not fnmatch.filter(tests, pattern):
            parser.error(f"no test matches {pattern}")
    if not options.no_build:
        build(options)

    chosen = [name for name in tests if any(fnmatch.fnmatch(name, pattern) for pattern in options.patterns)]
    failed = []
    for name in chosen:
        print(name, flush=True)
        try:
            tests[name]()
        except Exception:  # noqa: BLE001 # The other tests still run.
            traceback.print_exc()
            failed.append(name)
    print(f"{len(chosen) - len(failed)} of {len(chosen)} passed")
    sys.exit(f"failed: {' '.join(failed)}" if failed else 0)


if __name__ == "__main__":
    main()
