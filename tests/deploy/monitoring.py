#!/usr/bin/env python3
"""A real Prometheus scrapes a primary, a replica, a cluster node and a Sentinel under load, with the files of deploy/monitoring.

    tests/deploy/monitoring.py target/release/basalt [more-dashboards.json ...]

Every query of the dashboards and rules must return data, and alerts must fire when things are broken.
Needs prometheus, promtool, curl, openssl and redis-cli, and the ports from 7470 to 7490 and 17472.
"""
import json
import re
import subprocess
import sys
import tempfile
import time
import urllib.parse
import urllib.request
from pathlib import Path

FILES = Path(__file__).resolve().parents[2] / "deploy/monitoring"
NODES = PRIMARY, REPLICA, CLUSTER, SENTINEL = range(7470, 7474)
PROMETHEUS = "127.0.0.1:7490"
processes = []


def target(port):
    return f"127.0.0.1:{port + 10}"


def run(command, check=True, **more):
    return subprocess.run(command.split(), cwd=work, check=check, capture_output=True, text=True, **more)


def spawn(command, **more):
    processes.append(subprocess.Popen(command.split(), cwd=work, stdout=subprocess.DEVNULL, **more))
    return processes[-1]


def cli(port, command):
    return f"redis-cli -e --no-auth-warning -a secret -p {port} {command}"


def wait_until(what, condition):
    deadline = time.time() + 60
    while not condition():
        assert time.time() < deadline, f"gave up waiting until {what}"
        time.sleep(0.2)


def query(expression):
    with urllib.request.urlopen(f"http://{PROMETHEUS}/api/v1/query?" + urllib.parse.urlencode({"query": expression})) as response:
        return [series for series in json.load(response)["data"]["result"] if series["value"][1] != "NaN"]


def start_node(port, lines, mode=""):
    node_user, sentinel_user = re.findall(r"user prometheus .*", (FILES / "README.md").read_text())
    (work / str(port)).mkdir()
    common = [f"port {port}", f"metrics-port {port + 10}", f"dir {work}/{port}", "bind 127.0.0.1", "requirepass secret", "shards 2", "shards-active 2",
              "metrics-tls yes", f"tls-cert-file {work}/client.crt", f"tls-key-file {work}/client.key", f"tls-ca-cert-file {work}/ca.crt"]
    (work / f"{port}.conf").write_text("\n".join([*common, sentinel_user if mode else node_user, *lines, ""]))
    process = spawn(f"{Path(sys.argv[1]).resolve()} {mode} {port}.conf")
    wait_until(f"{port} answers", lambda: "PONG" in run(cli(port, "ping"), check=False).stdout)
    return process


def start_nodes():
    new = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2"
    run(f"{new} -subj /CN=ca -keyout ca.key -out ca.crt")
    run(f"{new} -subj /CN=node -keyout client.key -out client.crt -CA ca.crt -CAkey ca.key"
        " -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE")
    primary = start_node(PRIMARY, ["maxmemory 1gb", "appendonly yes", "repl-diskless-sync-delay 0"])
    start_node(REPLICA, [f"replicaof 127.0.0.1 {PRIMARY}", "masterauth secret"])
    start_node(CLUSTER, ["cluster-enabled yes", "maxmemory 32mb", "tier-dir .", "tier-size 128mb"])
    run(cli(CLUSTER, "cluster addslotsrange 0 16383"))
    wait_until("the replica follows", lambda: "link_status:up" in run(cli(REPLICA, "info")).stdout)
    wait_until("the cluster serves", lambda: "state:ok" in run(cli(CLUSTER, "cluster info")).stdout)
    run(cli(CLUSTER, ""), input="".join(f"setrange cold:{n} 60000 x\n" for n in range(1000)))
    group = [f"monitor group 127.0.0.1 {PRIMARY} 1", "auth-pass group secret", "down-after-milliseconds group 3000"]
    start_node(SENTINEL, [f"sentinel {line}" for line in group], "--sentinel")
    run(cli(PRIMARY, "no-such-command"), check=False)
    for port, command in [(PRIMARY, "mset a 1 b 2"), (PRIMARY, "get a"), (PRIMARY, "set c 1 ex 9"), (REPLICA, "get b"), (CLUSTER, "incr a")]:
        spawn(cli(port, f"-r -1 -i 0.01 {command}"), stderr=subprocess.DEVNULL)
    return primary


def start_prometheus():
    """The shipped files, with HTTPS, our targets and short times."""
    run(f"promtool check rules {FILES}/alerts.yml")
    config = re.sub(r"#(?=\w)", "", (FILES / "prometheus.yml").read_text()).replace("15s", "2s")
    (work / "prometheus.yml").write_text(re.sub(r"targets: .*", f"targets: {[target(port) for port in NODES]}", config))
    (work / "alerts.yml").write_text(re.sub(r"for: \w+", "for: 0s", (FILES / "alerts.yml").read_text()))
    (work / "basalt-password").write_text("PASSWORD")
    run("promtool check config prometheus.yml")
    spawn(f"prometheus --config.file=prometheus.yml --storage.tsdb.path=tsdb --web.listen-address={PROMETHEUS} --log.level=warn")
    wait_until("Prometheus is ready", lambda: run(f"curl -f http://{PROMETHEUS}/-/ready", check=False).returncode == 0)
    wait_until("all nodes are scraped", lambda: len(query("sum_over_time(redis_up[1m]) >= 3")) == len(NODES))


def check_format():
    for port in NODES:
        text = run(f"curl -f -u prometheus:PASSWORD --cacert ca.crt --cert client.crt --key client.key https://{target(port)}/metrics").stdout
        series = [line.rsplit(" ", 1)[0] for line in text.splitlines() if not line.startswith("#")]
        assert len(series) == len(set(series)), "a series is there twice"
        # Some of redis_exporter's names break the naming conventions. Ours must not.
        remarks = run("promtool check metrics", check=False, input=text).stderr.strip().splitlines()
        assert all(remark.startswith("redis_") for remark in remarks), remarks
        print(f"{port}: {len(series)} series, {len(text)} bytes, {len(remarks)} remarks on redis_exporter's names")


def check_queries(name, expressions):
    empty = [expression for expression in expressions if not query(expression)]
    print(f"{name}: {len(expressions) - len(empty)} of {len(expressions)} queries return data")
    assert expressions and not empty, empty


def panel_queries(path):
    text = re.sub(r"\$__\w*interval", "1m", path.read_text()).replace("$instance", ".+")
    return [json.loads(quoted) for quoted in re.findall(r'"expr": *("(?:[^"\\]|\\.)+")', text)]


def check_alerts(primary):
    def firing():
        return {series["metric"]["alertname"].removeprefix("Basalt") for series in query('ALERTS{alertstate="firing"}')}

    expected = {"Down", "ScrapeIncomplete", "MemoryNearlyFull", "ReplicaDisconnected", "SentinelPrimaryDown", "SentinelNoQuorum", "ClusterDown"}
    assert not expected & firing(), firing()
    run(cli(SENTINEL, "sentinel set group quorum 2"))
    run(cli(REPLICA, "acl setuser prometheus -slowlog"))
    run(cli(CLUSTER, "cluster delslots 0"))
    run(cli(CLUSTER, "config set maxmemory 1"))
    primary.kill()
    wait_until(f"these fire: {expected}", lambda: expected | {"CertificateExpires"} <= firing())
    print("firing:", *sorted(firing()))


with tempfile.TemporaryDirectory() as folder:
    work = Path(folder)
    try:
        primary = start_nodes()
        run(cli(REPLICA, "set refused 1"), check=False)
        start_prometheus()
        run(cli(CLUSTER, ""), input="".join(f"get cold:{n}\n" for n in range(100)))
        wait_until("reads of the tier are scraped", lambda: query("rate(basalt_tier_reads_total[1m]) > 0"))
        check_format()
        check_queries("alerts.yml without thresholds", re.findall(r"expr: (.*) (?:==|<|>) \S+\n", (FILES / "alerts.yml").read_text()))
        for dashboard in [FILES / "dashboard.json", *map(Path, sys.argv[2:])]:
            check_queries(dashboard.name, panel_queries(dashboard))
        check_alerts(primary)
    finally:
        for process in reversed(processes):
            process.kill()
            process.wait()
