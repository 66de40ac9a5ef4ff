"""Tests how ratios and their spreads are computed, and what the lone client requests."""

import unittest
from dataclasses import replace
from itertools import count
from unittest.mock import Mock, patch

from harness.loads import GET
from harness.ratios import CPU, RATE, format_ratio, summarize
from harness.runs import run_one_client
from harness.servers import FIRST_KEY, KEY_PREFIX, encode


class Ratios(unittest.TestCase):
    def test_a_difference_within_the_spread_is_a_tie(self) -> None:
        self.assertEqual(format_ratio([9, 10.5, 11], [10] * 3), "1.05 (0.90-1.10) tie")

    def test_one_outlier_in_five_rounds_makes_no_tie(self) -> None:
        self.assertEqual(format_ratio([6, 7, 8, 9, 30], [10] * 5), "0.80 (0.70-0.90)")

    def test_each_figure_has_its_own_better_peer(self) -> None:
        figures = {"old": (4, 10), "new": (1, 20), "Redis": (2, 10), "Valkey": (3, 40)}
        new = summarize({name: [{CPU: cpu, RATE: rate}] for name, (cpu, rate) in figures.items()}, "old")[1]
        self.assertEqual((new["CPU ratio"], new["rate ratio"], new["CPU to old"]), ("0.50", "0.50", "0.25"))


class Runs(unittest.TestCase):
    def test_one_client_requests_all_keys_of_its_load(self) -> None:
        server = Mock()
        with patch("time.perf_counter", side_effect=count()):
            run_one_client(server, replace(GET, keys=3), 1000)
        sent = {call.args[0] for call in server.connection.socket.sendall.call_args_list}
        self.assertEqual(sent, {encode("get", f"{KEY_PREFIX}{FIRST_KEY + number}") for number in range(3)})


if __name__ == "__main__":
    unittest.main()
