"""Records the metrics of real nodes on a simulated clock, and lets promtool run the shipped rules on them."""

import json
import re
import subprocess
from pathlib import Path

RULES = sorted((Path(__file__).resolve().parents[2] / "deploy/monitoring").glob("alerts*.yml"))
# Command durations depend on the machine's load. node-alerts.yml tests their rule.
METRICS = {word for path in RULES for word in re.findall(r"\w+", path.read_text()) if not word.endswith("_bucket")}
REFUSALS = ("redis_errors_total", "redis_commands_rejected_calls_total")
SCRAPE_SECONDS = 30

Scrape = dict[str, float]


def parse(instance: str, text: str) -> Scrape:
    """Returns the series that the rules use. An empty text stands for a failed scrape."""
    lines = re.findall(r"^(\w+)(?:\{(.*)\})? (\S+)$", f"up {int(bool(text))}\n{text}", re.MULTILINE)
    target = f'job="basalt",instance="{instance}"'
    return {f"{name}{{{target},{labels}}}": float(value) for name, labels, value in lines if name in METRICS}


class History:
    def __init__(self) -> None:
        self.scrapes: list[Scrape] = []
        self.checks: list[object] = []
        self.checked_seconds = 0

    def add(self, scrape: Scrape) -> None:
        self.scrapes.append(scrape)

    def extend(self, first: Scrape, second: Scrape, minutes: int) -> None:
        """Makes a state last. Refusals that were counted between its two scrapes keep recurring."""
        count = minutes * 60 // SCRAPE_SECONDS
        rises = {name: value - first.get(name, 0) for name, value in second.items() if name.startswith(REFUSALS)}
        for left in reversed(range(count)):
            self.add(second | {name: second[name] - rise * left / count for name, rise in rises.items()})

    def expect(self, procedure: str, alerts: tuple[str, ...]) -> None:
        """Demands that exactly these alerts have fired since the last call."""
        now = (len(self.scrapes) - 1) * SCRAPE_SECONDS
        fired = f'max_over_time(ALERTS{{alertstate="firing"}}[{now - self.checked_seconds}s])'
        self.checks.append({
            "expr": f"max by (alertname) ({fired}) # {procedure}",
            "eval_time": f"{now}s",
            "exp_samples": [{"labels": f'{{alertname="{alert}"}}', "value": 1} for alert in alerts],
        })
        self.checked_seconds = now

    def passes(self, file: Path) -> bool:
        series = [
            {"series": name, "values": " ".join(str(scrape.get(name, "stale")) for scrape in self.scrapes)}
            for name in sorted(set().union(*self.scrapes))
        ]
        test = {"interval": f"{SCRAPE_SECONDS}s", "input_series": series, "promql_expr_test": self.checks}
        file.write_text(json.dumps({"rule_files": [str(path) for path in RULES], "tests": [test]}))
        return subprocess.run(["promtool", "test", "rules", file], check=False).returncode == 0
