"""The tables of bench/README.md: the loads that each one measures, and the columns that it shows.

A layout turns a section's rows into the table on the page. A comparison of builds uses no layout, so it can measure
every load and prints every column.
"""

import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from .ratios import CPU, P50, RATE
from .tables import Row

RATE_RATIO, CPU_RATIO, P50_RATIO, P99_RATIO = "rate ratio", "CPU ratio", "p50 ratio", "p99 ratio"
RATE_AND_CPU = RATE, RATE_RATIO, CPU, CPU_RATIO
PEAK_MEMORY = "peak memory, MiB"
# A heading to keep, or a heading with its replacement.
Column = str | tuple[str, str]


def columns(rows: Sequence[Row], *chosen: Column) -> list[Row]:
    """Returns the chosen columns. Some rows may lack a column, but not all."""
    names = dict((column, column) if isinstance(column, str) else column for column in chosen)
    if unknown := [name for name in names if rows and not any(name in row for row in rows)]:
        raise KeyError(unknown)
    return [{new: row.get(old, "") for old, new in names.items()} for row in rows]


def select(*chosen: Column) -> Callable[[list[Row]], list[Row]]:
    return lambda rows: columns(rows, *chosen)


def transpose(rows: Sequence[Row], corner: str) -> list[Row]:
    """Turns the first column into the headings."""
    first, *figures = rows[0]
    return [{corner: figure} | {row[first]: row[figure] for row in rows} for figure in figures]


def unpipelined(rows: list[Row]) -> list[Row]:
    """Names each row's pace instead of its pipeline. At a set rate all servers are equally fast, which is no tie."""
    table = columns(rows, "load", *RATE_AND_CPU, P50, P50_RATIO, P99_RATIO)
    for row in table:
        name, _, pace = row["load"].partition(", pipeline 1")
        row["load"] = name + (pace or ", peak")
        if "%" in pace:
            row[RATE_RATIO] = ""
    return table


def large_values(rows: list[Row]) -> list[Row]:
    rows = [row | {"load": row["load"].removesuffix(", pipeline 1")} for row in rows]
    return columns(rows, "load", *RATE_AND_CPU, P50_RATIO, P99_RATIO)


def connections(rows: list[Row]) -> list[Row]:
    rows = [row | {"load": row["load"].removesuffix(", pipeline 1, peak")} for row in rows]
    return columns(rows, "load", *RATE_AND_CPU)


def memory(rows: list[Row]) -> list[Row]:
    string = "string, beyond the data", "string, without its 84 bytes of data"
    small_hash = "small hash, in all", "hash of 5 fields, with its data"
    return transpose(columns(rows, "server", string, small_hash), "resident bytes per key")


def visits(rows: list[Row]) -> list[Row]:
    table: dict[str, Row] = {}
    for row in rows:
        if "extrapolated" not in row["server"]:
            shards = row["server"].partition(", ")[2]
            table.setdefault(row["load"], {"CPU µs per request": row["load"]})[shards] = row[CPU]
    return list(table.values())


def apply(rows: list[Row]) -> list[Row]:
    two = {row["stream"]: row[RATE_RATIO] for row in rows if row["replica"].endswith("2 shards")}
    one = [row | {"two": two[row["stream"]]} for row in rows if row["replica"].endswith("1 shard")]
    return columns(one, "stream", RATE, RATE_RATIO, ("two", "two shards: rate ratio"))


def slow_link(rows: list[Row]) -> list[Row]:
    table: dict[str, Row] = {}
    for row in rows:
        cells = table.setdefault(row["values"], {"values": row["values"]})
        if "MB/s" in row:
            cells[f"{row['server']}: MB/s"] = row["MB/s"]
        else:
            cells["CPU: compressing / plain"] = row["CPU: yes / no"]
    return list(table.values())


def catch_up(rows: list[Row]) -> list[Row]:
    table: dict[str, Row] = {}
    for row in rows:
        if "returning node" in row:
            server, role = row["returning node"].split(maxsplit=1)
            case = f"partition of a {role.replace('member', 'group member')}"
        else:
            server, case = row["server"], row["case"]
        table.setdefault(case, {"seconds to catch up": case})[server] = row["seconds"]
    return list(table.values())


def groups(rows: list[Row]) -> list[Row]:
    return transpose(columns(rows, "servers", RATE, CPU), rows[0]["load"])


def cluster_growth(rows: list[Row]) -> list[Row]:
    def beside(ours: Row, valkey: Row) -> Row:
        table_row = {"groups": ours["shards"], "writes/s per group": ours["writes/s"]}
        for figure in "seconds", "CPU seconds", "longest wait, ms", "lost writes":
            table_row |= {figure: ours[figure], f"Valkey: {figure}": valkey[figure]}
        return table_row

    basalt, valkey = ([row for row in rows if row["server"] == name] for name in ("Basalt", "Valkey"))
    return [beside(*pair) for pair in zip(basalt, valkey, strict=True)]


def evicting(rows: list[Row]) -> list[Row]:
    table: dict[str, Row] = {}
    for row in rows:
        server, policy, *shards = row["server"].split(", ")
        if shards == ["2 shards"]:
            table[policy]["two shards: CPU ratio"] = row[CPU_RATIO]
        elif server == "Basalt":
            table[policy] = {"policy": policy, CPU: row[CPU], CPU_RATIO: row[CPU_RATIO]}
    return list(table.values())


def peaks(rows: list[Row]) -> list[Row]:
    def load(row: Row) -> str:
        if "killed" in row:
            return f"a control group, through {row['snapshots']} saves and {row['full syncs'].split()[0]} full syncs"
        if "shards" in row:
            return f"strings on {row['shards']} shard{'s' * (row['shards'] != '1')}"
        return f"all types (highest: {row['type with the highest peak']})"

    rows = [row | {"load": load(row)} for row in rows]
    return columns(rows, "load", "maxmemory", ("VmHWM, MiB", PEAK_MEMORY), "killed")


def tier_data(rows: list[Row]) -> list[Row]:
    table = columns(rows, "step", "seconds", "MB/s", ("VmHWM, MiB", PEAK_MEMORY), "bytes per cold key")
    for row in table:
        row["step"] = row["step"].replace("fio's", "the disk alone:").replace("of half", "of half of the slots")
        # The figure in brackets is the whole growth of `used_memory`.
        row["bytes per cold key"] = row["bytes per cold key"].partition("(")[2].removesuffix(")")
    return table


def tier_reads(rows: list[Row]) -> list[Row]:
    extstore = {row["load"]: row[CPU] for row in rows if row["server"] == "memcached"}
    disk = [row | {"load": f"the disk alone: {row['load']}"} for row in rows if row["server"] == "fio"]
    ours = [row | {"extstore: CPU µs": extstore[row["load"]]} for row in rows if row["server"] == "Basalt"]
    return columns(disk + ours, "load", RATE, "rate ratio to extstore", CPU, "extstore: CPU µs", ("cold", "from disk"))


def tier_latency(rows: list[Row]) -> list[Row]:
    loaded = [row | {"load": row["load"].removeprefix("hot GETs beside ")} for row in rows if "beside" in row["load"]]
    return columns(loaded, ("load", "other clients"), "p99 ms", "p99: loaded / idle node")


def tier_full(rows: list[Row]) -> list[Row]:
    shares = ("live", "share of the file in use"), ("written per spilled", "bytes written per byte moved to disk")
    table = columns(rows, "server", "miss ratio", ("VmHWM, MiB", PEAK_MEMORY), "refused writes", *shares)
    return transpose(table, "figure")


def module_commands(rows: list[Row]) -> list[Row]:
    ours = [row for row in rows if row["server"].startswith("Basalt")]
    return columns(ours, "load", RATE, CPU, "CPU ratio to Redis")


def module_memory(rows: list[Row]) -> list[Row]:
    rows = [row | {"server": row["server"].partition(",")[0]} for row in rows]
    return transpose(columns(rows, "server", ("RSS bytes", "JSON document")), "resident bytes per key")


def module_waits(rows: list[Row]) -> list[Row]:
    syncs = ("Basalt replica", "sync to Basalt"), ("Redis replica", "sync to Redis")
    return columns(rows, "value", ("idle", "idle node"), "DEL", "UNLINK", "BGSAVE", *syncs, "migration")


@dataclass(frozen=True)
class Layout:
    arrange: Callable[[list[Row]], list[Row]] = list
    # A pattern for the loads that are not measured, because another table has them or they repeat another row's result.
    # Never omit a load that a peer wins.
    omitted: str = ""

    def loads(self) -> list[re.Pattern[str]]:
        """Returns the equivalent of `--only`."""
        return [re.compile(f"^(?!.*({self.omitted}))")] if self.omitted else []


SECOND_CPU_COLUMNS = (
    ("one shard: thousand/s", RATE),
    ("one shard: rate ratio", RATE_RATIO),
    "rate: two shards / one",
    "rate: two shards / two processes",
    "default: active shards",
    "rate: default / better fixed count",
)
LAYOUTS = {
    "throughput": Layout(),
    "loads": Layout(),
    "unpipelined": Layout(unpipelined, omitted="1 SET to 10 GETs"),
    "many-keys": Layout(select("load", "active shards", *RATE_AND_CPU), omitted="peak|one client"),
    "large-values": Layout(large_values),
    "connections": Layout(connections),
    "always": Layout(unpipelined),
    "latency": Layout(),
    "memory": Layout(memory),
    "second-cpu": Layout(select("load", *SECOND_CPU_COLUMNS), omitted="MGET"),
    "two-threads": Layout(select("load", *RATE_AND_CPU), omitted="MGET"),
    "serial": Layout(select("load", "stage", "ceiling, million/s", "shards to reach it")),
    "visits": Layout(visits),
    "replica": Layout(unpipelined),
    "apply": Layout(apply),
    "slow-link": Layout(slow_link),
    "catch-up": Layout(catch_up),
    "failover": Layout(),
    "quorum": Layout(unpipelined),
    "groups": Layout(groups),
    "cluster-growth": Layout(cluster_growth),
    "evicting": Layout(evicting),
    "peaks": Layout(peaks),
    "compression": Layout(),
    "tier-data": Layout(tier_data),
    "tier-reads": Layout(tier_reads),
    "tier-latency": Layout(tier_latency),
    "tier-full": Layout(tier_full),
    "module-commands": Layout(module_commands),
    "module-memory": Layout(module_memory),
    "module-waits": Layout(module_waits),
}
