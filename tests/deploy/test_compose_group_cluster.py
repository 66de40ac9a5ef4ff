"""deploy/container/group-cluster.yaml on a real engine, restarted under writers. A part of test_containers.py.

Each group has a writer, which starts from any node and follows MOVED. Each step fails if an acknowledged write is
missing, or if this machine's redis-cli cannot use the cluster by its host names.
"""

from functools import partial

from compose_project import Project, run, shipped
from group_writers import Connection, Writer, wait
from test_compose_group import connect, password, primary, python_container, status

GROUPS = [[f"g{group}-{member}" for member in range(3)] for group in range(3)]
NODES = [member for members in GROUPS for member in members]
# One in each third of the slots.
KEYS = ["cluster{b}", "cluster{c}", "cluster{a}"]


def start(cluster: Project) -> None:
    cluster.compose("up", "--detach")
    assert run("docker", "wait", cluster.container("create")) == "0\n"
    cluster.up(*NODES)


def rolling_restart(cluster: Project) -> None:
    """A rolling restart of all nodes, as in deploy/container/README.md"""
    for node in NODES:
        cluster.up("--force-recreate", node)


def replace_primaries(cluster: Project) -> None:
    """All primaries are killed, and recreated with empty volumes"""
    nodes = [primary(cluster, members) for members in GROUPS]
    cluster.compose("kill", *nodes)
    cluster.compose("rm", "--force", *nodes)
    run("docker", "volume", "rm", *(f"{cluster.name}_{node}" for node in nodes))
    cluster.up(*nodes)


def kill_group(cluster: Project) -> None:
    """A whole group is killed, and the other nodes stay healthy"""
    cluster.compose("kill", *GROUPS[0])
    wait("the group is missed", lambda: connect(cluster, "g1-0").info("cluster")["cluster_groups_down"] == "1")
    for node in GROUPS[1] + GROUPS[2]:
        run("docker", "exec", cluster.container(node), *cluster.definition["services"][node]["healthcheck"]["test"][1:])
    cluster.up(*GROUPS[0])


def swap_addresses(cluster: Project) -> None:
    """All nodes are killed, and recreated with each other's addresses"""
    before = {node: cluster.address(node) for node in NODES}
    first, *others = sorted(NODES, key=lambda node: [int(part) for part in before[node].split(".")])
    cluster.compose("kill")
    cluster.compose("rm", "--force")
    for node in [*others, first]:
        cluster.compose("up", "--detach", node)
    start(cluster)
    assert all(cluster.address(node) != before[node] for node in NODES)


def reader(cluster: Project, node: str) -> Connection:
    connection = connect(cluster, node)
    connection.call("READONLY")
    return connection


def is_settled(cluster: Project) -> bool:
    views = {connect(cluster, node).info("cluster")["cluster_groups_problem"] for node in NODES}
    return views == {""} and all(status(cluster, node)["group_voters_up"] == "3" for node in NODES)


def verify(cluster: Project, writers: list[Writer]) -> None:
    wait("all members vote and see all groups", partial(is_settled, cluster))
    for members, writer in zip(GROUPS, writers, strict=True):
        readers = [partial(reader, cluster, member) for member in members]
        writer.verify(partial(connect, cluster, primary(cluster, members)), readers)
    cli = ["env", f"REDISCLI_AUTH={password()}", *python_container(cluster, "cli"), "redis-cli"]
    report = run(*cli, "--cluster", "check", "cluster:6379")
    assert "All 16384 slots covered" in report and report.count("2 additional replica(s)") == 3, report
    replies = run(*cli, "-c", "-h", "cluster", stdin="".join(f"TYPE {key}\n" for key in KEYS))
    assert replies.splitlines().count("list") == len(KEYS), replies
    assert not any(cluster.inspect(node)["RestartCount"] for node in NODES), "a node has crashed"


def test(seccomp: str) -> None:
    with shipped("group-cluster", seccomp) as cluster:
        print("  A first start, in which the nodes are healthy before the cluster is created", flush=True)
        cluster.up(*NODES)
        start(cluster)
        launchers = {key: python_container(cluster, f"writer-{index}") for index, key in enumerate(KEYS)}
        writers = [Writer(launchers[key], key, ["cluster:6379"], password()) for key in KEYS]
        verify(cluster, writers)
        for step in [rolling_restart, replace_primaries, kill_group, swap_addresses]:
            print(f"  {step.__doc__}", flush=True)
            step(cluster)
            verify(cluster, writers)
        for writer in writers:
            writer.stop()
