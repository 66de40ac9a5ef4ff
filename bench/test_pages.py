"""Tests how the summary, the headline, the plot and the captions follow from the tables."""

import io
import re
import tempfile
import unittest
from argparse import Namespace
from contextlib import redirect_stdout
from dataclasses import replace
from pathlib import Path
from unittest.mock import patch

import report
from harness.captions import Origin
from harness.pages import ROOT, Pages, Table, read_tables, split
from harness.programs import BenchError, Kind, MissingError, Program
from harness.summary import LOSS, MIXED, TIE, TOPICS, WIN, Figure, Judgement, Topic, matching
from harness.tables import Row, parse_table

HIGH, LEVEL, LOW = "1.20 (1.10-1.30)", "1.05 (0.90-1.10) tie", "0.97 (0.96-0.98)"
RATIO = re.compile(r"[\d.]+ \([\d.]+-[\d.]+\)( tie)?")
SCREEN_LINES = 45


def judge(*loads: tuple[str, str]) -> Judgement:
    return Topic("", "").judge([{"load": "", "rate ratio": rate, "CPU ratio": cpu} for rate, cpu in loads])


def judge_seconds(basalt: str, redis: str, valkey: str) -> Judgement:
    topic = Topic("", "", (Figure("time", "Basalt", peers=("Redis", "Valkey")),))
    return topic.judge([{"case": "", "Basalt": basalt, "Redis": redis, "Valkey": valkey}])


class Verdicts(unittest.TestCase):
    def test_a_higher_rate_wins_and_a_higher_cost_loses(self) -> None:
        self.assertEqual(judge((HIGH, LOW)), Judgement(WIN, better="rate 1.20, CPU 0.97"))
        self.assertEqual(judge((LOW, HIGH)), Judgement(LOSS, worse="rate 0.97, CPU 1.20"))

    def test_a_tie_in_the_main_figure_is_no_win(self) -> None:
        self.assertEqual(judge((LEVEL, LOW)), Judgement(TIE, better="CPU 0.97", tied="rate"))

    def test_a_win_needs_most_rows(self) -> None:
        self.assertEqual(judge((HIGH, ""), (LEVEL, "")).group, TIE)
        self.assertEqual(judge((HIGH, ""), (HIGH, ""), (LEVEL, "")).group, WIN)

    def test_wins_do_not_hide_a_loss(self) -> None:
        loads = (HIGH, ""), ("2.00 (1.90-2.10)", ""), (LEVEL, ""), (LOW, "")
        self.assertEqual(judge(*loads), Judgement(MIXED, "rate 1.20-2.00", "rate 0.97", "rate"))

    def test_amounts_tie_within_a_tenth_of_the_better_peer(self) -> None:
        self.assertEqual(judge_seconds("11", "10", "50"), Judgement(TIE, tied="time"))
        self.assertEqual(judge_seconds("12", "50", "10"), Judgement(LOSS, worse="time 1.20"))

    def test_a_failed_run_loses(self) -> None:
        self.assertEqual(judge_seconds("9", "failed", "over 120"), Judgement(WIN, "time (the peers fail a run)"))
        self.assertEqual(judge_seconds("failed", "9", "failed"), Judgement(LOSS, worse="time (Basalt fails a run)"))
        self.assertEqual(judge_seconds("0.0", "9", "9"), Judgement(WIN, "time 0.00"))


class OnCopy(unittest.TestCase):
    """Works on a copy of the real pages."""

    def setUp(self) -> None:
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.folder = Path(folder.name)
        self.pages = Pages(self.folder)

    def tables(self) -> dict[str, Table]:
        return read_tables(self.pages.figures.read_text())

    def verdicts(self) -> tuple[list[Row], list[Row]]:
        """Returns the rows of the summary and of the headline."""
        summary = split(self.pages.figures.read_text(), "summary")[1]
        headline = split(self.pages.front.read_text(), "headline")[1]
        return parse_table(summary), parse_table(headline)


class Publishing(OnCopy):
    def test_the_summary_fits_the_first_screen(self) -> None:
        screen = "\n".join(self.pages.figures.read_text().splitlines()[:SCREEN_LINES])
        self.assertEqual(len(parse_table(screen)), len(TOPICS))

    def test_losses_come_before_the_mixed_loads(self) -> None:
        for rows in self.verdicts():
            groups = [row["verdict"].strip("*") for row in rows]
            self.assertEqual(groups, sorted(groups, key=[WIN, TIE, LOSS, MIXED].index))

    def test_the_headline_quotes_absolute_figures(self) -> None:
        table = self.tables()["throughput"]
        self.pages.publish({"throughput": replace(table, rows=[row | {"thousand/s": "1234"} for row in table.rows])})
        self.assertIn("1,234,000 requests/s", self.pages.front.read_text())

    def test_every_verdict_can_flip(self) -> None:
        original = self.tables()
        for cell in HIGH, LEVEL, LOW, "1.00":
            tables = {
                name: replace(it, rows=[{key: RATIO.sub(cell, old) for key, old in row.items()} for row in it.rows])
                for name, it in original.items()
            }
            self.pages.publish(tables)
            summary, headline = self.verdicts()
            self.assertEqual(len(summary), len(TOPICS))
            self.assertEqual(*([row["verdict"] for row in rows].count("**loss**") for rows in (summary, headline)))

    def test_the_committed_pages_agree_with_their_tables(self) -> None:
        self.pages.publish({})
        for file in self.pages.front, self.pages.figures, self.pages.plot:
            committed = ROOT / file.relative_to(self.folder)
            self.assertTrue(file.read_text() == committed.read_text(), f"{committed}: run bench/report.py --refresh")

    def test_the_summary_judges_every_ratio(self) -> None:
        judged, tables = set(), self.tables()
        for topic in TOPICS:
            for row in matching(tables[topic.section].rows, topic.rows):
                judged |= {(topic.section, str(row), figure.column) for figure in topic.figures}
        for name, table in tables.items():
            for row in table.rows:
                is_control = row.get("other clients") in ("50 hot readers", "warm edits")
                for column, cell in row.items():
                    if cell and not is_control and re.search(r"\bratio\b| / ", column):
                        self.assertTrue((name, str(row), column) in judged, f"no topic has '{column}' of {row}")

    def test_a_new_loss_reaches_the_summary_the_headline_and_the_plot(self) -> None:
        table = self.tables()["connections"]
        rows = [row | {"rate ratio": "0.12 (0.11-0.13)", "CPU ratio": HIGH} for row in table.rows]
        self.pages.publish({"connections": replace(table, rows=rows)})
        for verdicts in self.verdicts():
            [row] = [row for row in verdicts if "New connections" in row["load"]]
            self.assertEqual((row["verdict"], row["worse in"]), ("**loss**", "rate 0.12, CPU 1.20"))
        self.assertIn(">0.12 loss<", self.pages.plot.read_text())

    def test_a_table_without_its_figures_changes_no_page(self) -> None:
        before = self.tables()
        with self.assertRaises(BenchError):
            self.pages.publish({"always": replace(before["always"], rows=[{"load": "renamed"}])})
        self.assertEqual(self.tables(), before)

    def test_each_table_keeps_its_origin_until_it_is_renewed(self) -> None:
        expected = self.tables()
        for name, table in expected.items():
            origin = Origin("64 CPUs (new), Linux 9.9", dict.fromkeys(table.caption.origin.versions, "99.0.0"))
            expected[name] = replace(table, caption=replace(table.caption, origin=origin))
            self.pages.publish({name: expected[name]})
            self.assertEqual(self.tables(), expected)
        page = self.pages.figures.read_text()
        self.assertEqual((page.count("Measured on"), page.count("†")), (1, 0))

    def test_another_version_of_a_peer_is_stated(self) -> None:
        table = self.tables()["memory"]
        origin = replace(table.caption.origin, versions=table.caption.origin.versions | {"Redis": "99.0.0"})
        self.pages.publish({"memory": replace(table, caption=replace(table.caption, origin=origin))})
        page = self.pages.figures.read_text()
        self.assertIn(origin.sentence(), split(page, "memory")[1])
        self.assertIn("(#memory-per-key) †", page)


def program(kind: Kind) -> Program:
    """Its version is unknown, so a renewed table has an origin of its own."""
    return Program(kind.value, kind, "true")


class SlowSections(OnCopy):
    """Passes rows from the sections that need much time or rare programs to the pages, without measuring."""

    def renew(self, name: str) -> list[Row]:
        before = self.tables()[name].rows
        arguments = Namespace(is_comparison=False, quick=False, rounds=None)
        with patch("report.isolate_network"), redirect_stdout(io.StringIO()):
            report.renew(name, [program(Kind.BASALT)], arguments, self.pages)
        rows = self.tables()[name].rows
        self.assertEqual(list(rows[0]), list(before[0]), "the headings have changed")
        return rows

    def test_tier_data(self) -> None:
        rows = [
            {"step": "fio's read", "seconds": "6.00", "MB/s": "833"},
            {"step": "load", "seconds": "9.00", "MB/s": "556", "VmHWM, MiB": "570", "bytes per cold key": "30 (33)"},
            {"step": "failover", "seconds": "0.30", "VmHWM, MiB": "500", "values": "verified"},
        ]
        with patch("report.data", return_value=rows):
            self.assertEqual([row["bytes per cold key"] for row in self.renew("tier-data")], ["", "33", ""])

    def test_tier_full(self) -> None:
        common = {"miss ratio": "0.300", "VmHWM, MiB": "80", "refused writes": "0"}
        rows = [
            {"server": "Basalt"} | common | {"miss ratio": "0.150", "live": "75.0%", "written per spilled": ""},
            {"server": "extstore"} | common | {"live": "0.0%", "evicted from RAM": "9"},
            {"server": "Basalt, RAM only"} | common,
        ]
        with (
            patch("report.full", return_value=rows),
            patch("report.require_memcached", return_value=program(Kind.MEMCACHED)),
        ):
            self.renew("tier-full")
        [row] = [row for row in self.verdicts()[0] if "A full tier" in row["load"]]
        self.assertEqual(row["verdict"], "**win**")

    def test_compression(self) -> None:
        with (
            patch("harness.cache.compression.capacity", return_value=[{"plain": "100", "compressed": "270"}]),
            patch("harness.cache.compression.hot_reads", return_value=[{"off": "3.00", "on": "3.10"}]),
        ):
            self.assertEqual([row["keys held"] for row in self.renew("compression")], ["100", "270"])

    def test_module_waits(self) -> None:
        actions = "idle", "DEL", "UNLINK", "BGSAVE", "Basalt replica", "Redis replica", "migration"
        with (
            patch("modules.find_redis", return_value=program(Kind.REDIS)),
            patch("modules.waits", return_value=[{"value": "string"} | dict.fromkeys(actions, "1.0 (2.0)")]),
        ):
            self.assertEqual(self.renew("module-waits")[0]["sync to Redis"], "1.0 (2.0)")

    def test_a_missing_program_changes_no_page(self) -> None:
        before = self.pages.figures.read_text()
        with patch("report.require_memcached", side_effect=MissingError), self.assertRaises(SystemExit) as ended:
            self.renew("tier-full")
        self.assertEqual((ended.exception.code, self.pages.figures.read_text()), (report.MISSING, before))


if __name__ == "__main__":
    unittest.main()
