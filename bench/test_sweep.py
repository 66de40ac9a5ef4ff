#!/usr/bin/env python3
"""Tests how bench/sweep.py reads and scales specifications, and names keys. It needs PyYAML, and starts no server."""

import re
import tempfile
import unittest
from binascii import crc_hqx
from collections import Counter
from pathlib import Path

from harness.programs import BenchError
from harness.sweep.round_trips import pipelines
from harness.sweep.specification import MAX_CONNECTIONS, PRELOAD_REQUESTS_PER_KEY, Specification, read
from harness.sweep.suite import select

EXAMPLE = """\
dbconfig:
  configuration-parameters: {save: '""', latency-tracking: yes}
  init_commands:
  - SET greeting "grüß dich"
  preload_tool:
    tool: memtier_benchmark
    arguments: --ratio 1:0 --key-pattern P:P --key-maximum 1000000 -n allkeys -d 10
clientconfig:
  tool: memtier_benchmark
  arguments: >
    --command "GET __key__" --command-ratio 70 --command="DEL __key__" --command-ratio=30
    --key-maximum 2000000 --test-time 60
"""


class Specifications(unittest.TestCase):
    def setUp(self) -> None:
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.folder = Path(folder.name)

    def read(self, text: str, encoding: str = "utf-8") -> Specification:
        path = self.folder / "load.yml"
        path.write_bytes(text.encode(encoding))
        return read(path).scaled(1000)

    def test_scaling_keeps_the_misses_and_the_mix(self) -> None:
        scaled = self.read(EXAMPLE)
        self.assertEqual((scaled.preload.requests, len(scaled.client.keys)), (1000, 2000))
        self.assertEqual(scaled.client.commands, (("GET __key__", 7), ("DEL __key__", 3)))
        self.assertEqual(scaled.client.connections, MAX_CONNECTIONS)
        self.assertEqual(scaled.directives, {"latency-tracking": "yes"})
        self.assertEqual(scaled.init_commands, [["SET", "greeting", "grüß dich"]])

    def test_large_and_long_preloads_are_limited(self) -> None:
        self.assertEqual(self.read(EXAMPLE.replace("-d 10", "-d 3980")).preload.requests, 100)
        long = self.read(EXAMPLE.replace("allkeys", "9000000"))
        self.assertEqual(long.preload.requests, 1000 * PRELOAD_REQUESTS_PER_KEY)

    def test_the_calls_of_a_script_are_not_requests(self) -> None:
        client = self.read(EXAMPLE.replace("DEL __key__", "EVALSHA 0 1 __key__")).client
        self.assertEqual(client.served(Counter(cmdstat_evalsha=30, cmdstat_get=500)), 100)
        client = self.read(EXAMPLE.replace("DEL __key__", "EVAL redis.call('time') 0")).client
        self.assertEqual(client.served(Counter(cmdstat_eval=1, cmdstat_time=1, cmdstat_get=7)), 8)

    def test_byte_order_marks_and_crlf_change_nothing(self) -> None:
        for encoding in "utf-8", "utf-8-sig", "utf-16":
            self.assertEqual(self.read(EXAMPLE.replace("\n", "\r\n"), encoding), self.read(EXAMPLE))

    def test_a_specification_cannot_choose_an_address_or_a_file(self) -> None:
        for option in "-s x", "-hx", "--server=x", "--serv x", "-p 1", "-S x", "--uri x", "--statsd-host x", "-o x":
            for place in "-d 10", "--test-time 60":
                with self.subTest(option), self.assertRaisesRegex(BenchError, "unsupported arguments"):
                    self.read(EXAMPLE.replace(place, option))
        for directive in "bind", "replicaof", "dir", "loadmodule":
            with self.assertRaisesRegex(BenchError, f"unsupported directive {directive}"):
                self.read(EXAMPLE.replace("latency-tracking", directive))

    def test_a_malformed_file_gets_a_reason(self) -> None:
        for old, new, reason in [
            (EXAMPLE, "", "the file must be a mapping"),
            (EXAMPLE, "clientconfig: 1", "clientconfig must be a mapping"),
            ("  init", "\tinit", "not valid YAML: line 3"),
            ("arguments: >", "argument: >", "clientconfig.arguments must be a string"),
            ('"GET', "GET", "no closing quotation"),
            ("GET __key__", "", "empty command"),
            ("1:0", "0:0", "empty command"),
            ("2000000", "many", "--key-maximum must be an integer"),
            ("-d 10", "--key-minimum 1000001", "exceeds --key-maximum"),
        ]:
            with self.subTest(reason), self.assertRaisesRegex(BenchError, reason):
                self.read(EXAMPLE.replace(old, new))
        with self.assertRaisesRegex(BenchError, "not valid YAML"):
            self.read(EXAMPLE, "latin-1")

    def test_selection(self) -> None:
        with self.assertRaisesRegex(BenchError, "has no .yml file"):
            select(self.folder, [], None)
        for number in range(20):
            (self.folder / f"{number}.yml").touch()
        self.assertLess(set(select(self.folder, [], 3)), set(select(self.folder, [], 4)))
        self.assertEqual([path.stem for path in select(self.folder, [re.compile("7$")], 5)], ["17", "7"])


class Commands(unittest.TestCase):
    def test_two_keys_cover_every_pair_of_four_shards(self) -> None:
        words = b"".join(pipelines("COPY @a @n")).split()
        shards = [crc_hqx(word, 0) % 16384 // 4096 for word in words]
        self.assertEqual(len(set(zip(shards[4::7], shards[6::7], strict=True))), 16)


if __name__ == "__main__":
    unittest.main()
