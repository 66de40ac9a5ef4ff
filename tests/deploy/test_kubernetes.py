#!/usr/bin/env python3
"""test_kubernetes.py BINARY [SCENARIO]...: runs the Helm chart and the manifests on a real Kubernetes.

Needs root, containerd, runc, iproute2, iptables, openssl, and on PATH these packages of conda-forge:
kubernetes-server, kubernetes-client, kubernetes-helm, etcd, coredns and cni-plugins.
Two scenarios run at a time, each in a namespace that enforces the restricted Pod Security Standard.
"""

import base64
import http.client
import itertools
import json
import os
import shutil
import sys
import tempfile
import threading
import time
import traceback
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from pathlib import Path

sys.dont_write_bytecode = True
import kube
from group_writers import Connection, ErrorReply
from kube import run, wait

DEPLOY = Path(__file__).resolve().parents[2] / "deploy"
CHART = str(DEPLOY / "helm/basalt")
IMAGE = "basalt:0.6.0"
# Below the shipped values, so that all pods fit on one machine.
REQUESTS = {"cpu": "10m", "memory": "64Mi"}
# Longer than minReadySeconds, and shorter than the liveness probe's patience.
HOLD_SECONDS = 45
# One in each third of the slots.
KEYS = ["a", "b", "c"]
MODES = ["cluster", "group-cluster", "group", "single"]
ODD_PASSWORD = "--a \"b\" \\n $(POD) #'é"


def fails(reason, action, *arguments, **options):
    try:
        action(*arguments, **options)
    except RuntimeError as error:
        assert reason in str(error), error
    else:
        raise AssertionError(f"expected: {reason}")


class Namespace:
    def __init__(self, name):
        self.name = name
        run("kubectl", "create", "namespace", name)
        run("kubectl", "label", "namespace", name, "pod-security.kubernetes.io/enforce=restricted")
        wait("the service account exists", lambda: self.get("serviceaccount/default"))

    def say(self, text):
        print(f"{time.strftime('%T')} {self.name}: {text}", flush=True)

    def kubectl(self, line, *words, stdin=""):
        return run("kubectl", "-n", self.name, *line.split(), *words, stdin=stdin)

    def get(self, what):
        return json.loads(self.kubectl(f"get {what} -o json"))

    def secret(self, name, key):
        return base64.b64decode(self.get(f"secret/{name}")["data"][key]).decode()

    def helm(self, line, **values):
        values = json.dumps({"resources": {"requests": REQUESTS}, **values})
        return run("helm", "-n", self.name, *line.split(), "basalt", CHART, "--timeout=15m", "-f", "-", stdin=values)

    def uninstall(self, volumes):
        run("helm", "-n", self.name, "uninstall", "basalt")
        wait("nothing is left", lambda: not self.get("all,pdb,networkpolicy")["items"])
        # An ephemeral volume is deleted after its pod.
        wait(f"{volumes} volumes are left", lambda: len(self.get("pvc")["items"]) == volumes)
        self.say(f"uninstalled; {volumes} volumes stay")

    def apply(self, manifest, change=lambda spec: None):
        text = self.kubectl(f"create --dry-run=client -o json -f {DEPLOY}/kubernetes/{manifest}")
        items = json.loads("[" + text.replace("\n}\n{", "\n},\n{") + "]")
        for spec in (item["spec"] for item in items if item["kind"] == "StatefulSet"):
            spec["template"]["spec"]["containers"][0]["resources"]["requests"] = REQUESTS
            change(spec)
        self.kubectl("apply -f -", stdin=json.dumps({"apiVersion": "v1", "kind": "List", "items": items}))

    def make_secrets(self):
        run("sh", "-ec", f"mkdir {self.name}; cd {self.name}; {DEPLOY}/container/make-secrets.sh")
        self.kubectl(f"create secret generic basalt --from-file={self.name}/secrets")
        return self.secret("basalt", "node-password")


class Pods:
    """The pods of a StatefulSet."""

    def __init__(self, space, name, password, port=6379):
        self.space, self.name, self.password, self.port = space, name, password, port
        spec = space.get(f"statefulset/{name}")["spec"]
        self.names = [f"{name}-{index}" for index in range(spec["replicas"])]
        self.selector = ",".join(map("=".join, spec["selector"]["matchLabels"].items()))

    def connect(self, pod):
        return Connection(f"{pod}.{self.name}.{self.space.name}.svc", self.port, self.password)

    def uids(self):
        pods = [pod["metadata"] for pod in self.space.get(f"pods -l {self.selector}")["items"]]
        return {pod["uid"] for pod in pods if "deletionTimestamp" not in pod}

    def wait_until_settled(self):
        def is_settled():
            status = (statefulset := self.space.get(f"statefulset/{self.name}"))["status"]
            is_current = status.get("observedGeneration") == statefulset["metadata"]["generation"]
            return is_current and status.get("updatedReplicas") == status["availableReplicas"] == len(self.names)

        wait(f"{self.name} is rolled out", is_settled)

    def is_ready(self, pod):
        return self.space.get(f"pod/{pod}")["status"]["containerStatuses"][0]["ready"]

    def signal(self, pod, signal):
        container = self.space.get(f"pod/{pod}")["status"]["containerStatuses"][0]["containerID"]
        run("ctr", "-n", "k8s.io", "tasks", "kill", "--signal", signal, container.split("/")[-1])

    def replicas(self):
        return [pod for pod in self.names if self.connect(pod).info("replication").get("role") == "slave"]

    def restart(self):
        self.space.kubectl(f"rollout restart statefulset/{self.name}")

    def hold(self, pod, state, before):
        time.sleep(HOLD_SECONDS)
        assert self.uids() == before, f"the update has ended a pod while {pod} was {state}"
        last = self.names[-1]
        eviction = json.dumps({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": last}})
        path = f"/api/v1/namespaces/{self.space.name}/pods/{last}/eviction"
        fails("disruption budget", self.space.kubectl, f"create --raw {path} -f -", stdin=eviction)
        self.space.say(f"the update and an eviction wait while {pod} is {state}")

    def update_with_a_fault(self, update):
        """An update starts with the last pod. It must wait for an earlier one that is unsynchronised or down."""
        before, is_node = self.uids(), self.port == 6379
        pod = self.replicas()[0] if is_node else self.names[0]
        assert pod != self.names[-1]
        if is_node:
            self.connect(pod).call("CONFIG", "SET", "masterauth", "")
            self.connect(pod).call("CLIENT", "KILL", "TYPE", "master")
        else:
            self.signal(pod, "SIGSTOP")
        wait(f"{pod} is unready", lambda: not self.is_ready(pod))
        update()
        if is_node:
            self.hold(pod, "not synchronised", before)
            self.signal(pod, "SIGSTOP")
        self.hold(pod, "down", before)
        self.signal(pod, "SIGCONT")
        if is_node:
            self.connect(pod).call("CONFIG", "SET", "masterauth", self.password)
        self.wait_until_settled()
        assert not self.uids() & before

    def delete(self, *pods):
        before = self.uids()
        self.space.kubectl("delete pod", *pods)
        wait("the pods exist again", lambda: len(self.uids() - before) == len(pods))
        self.wait_until_settled()

    def lose_volume(self, pod):
        self.space.kubectl(f"delete pvc data-{pod} --wait=false")
        self.space.kubectl(f"delete pod {pod}")


class Client:
    """Appends numbers to lists, each number once, and remembers which were acknowledged."""

    def __init__(self, connect):
        self.connect, self.connections, self.numbers = connect, {}, itertools.count()
        self.acknowledged = {key: set() for key in KEYS}

    def call(self, command, key, *words):
        connection = self.connections.pop(key, None) or self.connect(None)
        try:
            reply = connection.call(command, key, *words)
        except ErrorReply as error:
            if not str(error).startswith("MOVED"):
                raise
            connection = self.connect(str(error).split()[2].split(":")[0])
            reply = connection.call(command, key, *words)
        self.connections[key] = connection
        return reply

    def write(self, stop, errors):
        keys = itertools.cycle(KEYS)
        while not stop.wait(0.02):
            key, number = next(keys), str(next(self.numbers))
            try:
                self.call("RPUSH", key, number)
                self.acknowledged[key].add(number)
            except ErrorReply as error:
                errors[str(error).split()[0]] += 1
            except OSError:
                pass

    @contextmanager
    def writing(self, space, what, has_elections=False):
        stop, errors, before = threading.Event(), Counter(), sum(map(len, self.acknowledged.values()))
        writer = threading.Thread(target=self.write, args=(stop, errors))
        writer.start()
        try:
            yield
        finally:
            stop.set()
            writer.join()
        assert sum(map(len, self.acknowledged.values())) > before and all(self.acknowledged.values())
        # A cluster of groups answers CLUSTERDOWN where a plain group answers NOQUORUM.
        assert has_elections or not errors["CLUSTERDOWN"], errors
        self.verify(space, f"{what} under a writer (error replies: {dict(errors) or 'none'})")

    def verify(self, space, what):
        self.connections.clear()
        for key, numbers in self.acknowledged.items():
            assert not numbers - set(self.call("LRANGE", key, "0", "-1")), f"{what}: writes are lost"
        space.say(f"{what}: all {sum(map(len, self.acknowledged.values()))} acknowledged writes are there")


def client_of(pods, service):
    return Client(lambda host: Connection(host or f"{service}.{pods.space.name}.svc", 6379, pods.password))


def assert_config(pods, name, value):
    assert all(pods.connect(pod).call("CONFIG", "GET", name) == [name, value] for pod in pods.names)


def scrape(pods):
    """Does what the ServiceMonitor asks of Prometheus."""
    spec = pods.space.get("servicemonitor/basalt")["spec"]
    [endpoint] = spec["endpoints"]
    services = pods.space.get(f"service -l app={spec['selector']['matchLabels']['app']}")["items"]
    ports = [(service, port) for service in services for port in service["spec"]["ports"]]
    [(service, port)] = [(service, port["port"]) for service, port in ports if port["name"] == endpoint["port"]]
    login = ":".join(pods.space.secret(**endpoint["basicAuth"][part]) for part in ["username", "password"])
    connection = http.client.HTTPConnection(f"{service['metadata']['name']}.{pods.space.name}.svc", port, timeout=30)
    connection.request("GET", endpoint["path"], headers={"Authorization": b"Basic " + base64.b64encode(login.encode())})
    assert b"redis_up 1" in connection.getresponse().read()


def chart(space):
    """Needs no pods."""
    for mode in MODES:
        run("helm", "lint", "--strict", CHART, "--set", f"mode={mode},metrics.serviceMonitor.enabled=true")
    os.mkdir("rendered")
    run(str(DEPLOY / "helm/render.sh"), "rendered")
    for path in Path("rendered").iterdir():
        assert path.read_text() == (DEPLOY / "kubernetes" / path.name).read_text(), "run deploy/helm/render.sh"
        space.kubectl(f"apply --dry-run=server --warnings-as-errors -f {path}")
    for reason, values in [
        ("/mode", {"mode": "sentinel"}),
        ("persistance", {"persistance": {}}),
        ("needs persistence", {"mode": "cluster", "persistence": {"enabled": False}}),
        ("needs persistence", {"mode": "group-cluster", "persistence": {"enabled": False}}),
        ("not both", {"auth": {"password": "a", "existingSecret": "b"}}),
        ("Set that limit", {"resources": {"limits": None}}),
        ("/tier/size", {"tier": {"size": "40gb"}}),
        ("needs a maxmemory", {"tier": {"enabled": True}, "maxmemory": 0}),
        ("needs tier.volume", {"tier": {"enabled": True, "storageClass": "ssd"}}),
    ]:
        fails(reason, space.helm, "install", **values)
    assert "maxmemory 4000000000\n" in space.helm("template", maxmemory=4_000_000_000)
    assert "$(REDISCLI_AUTH)" not in space.helm("template", auth={"existingSecret": "own"})
    for tier, texts in [
        ({"size": "10Gi"}, ["tier-size 9152mb\n", "sizeLimit: 10Gi"]),
        ({"size": "10G", "volume": "ephemeral", "storageClass": "ssd"}, ["tier-size 8518mb\n", 'ClassName: "ssd"']),
        ({"collections": True}, ["tier-collections yes\n"]),
    ]:
        manifest = space.helm("template", tier={"enabled": True, **tier})
        assert all(text in manifest for text in texts), manifest
    space.say("linted; the manifests match the chart; bad values are refused")


def single(space):
    space.kubectl("create secret generic own", f"--from-literal=password={ODD_PASSWORD}")
    values = {"auth": {"existingSecret": "own"}, "metrics": {"serviceMonitor": {"enabled": True}}}
    space.helm("install --wait", **values)
    pods = Pods(space, "basalt", ODD_PASSWORD)
    client = client_of(pods, "basalt-primary")
    assert pods.connect("basalt-0").info("memory")["maxmemory"] == str(3 << 29)
    scrape(pods)
    with client.writing(space, "a bad configuration and its correction"):
        wait("a write succeeds", lambda: all(client.acknowledged.values()))
        space.helm("upgrade", **values, config="no-such-directive 1")
        wait("the pod fails", lambda: "no-such-directive" in space.kubectl("logs basalt-0"))
        space.helm("upgrade --wait", **values, config="\ufeffmaxmemory-policy allkeys-lfu\r\ntimeout 900\r\n")
        pods.wait_until_settled()
        wait("the Service leads to the pod", lambda: client.connect(None))
    assert_config(pods, "timeout", "900")
    fails("cannot be changed", space.helm, "upgrade", mode="group")
    fails("cannot be changed", space.helm, "upgrade", persistence={"enabled": False})
    space.uninstall(volumes=1)
    space.helm("install --wait", mode="group", persistence={"enabled": False}, metrics={"enabled": False})
    pods = Pods(space, "basalt", space.secret("basalt-auth", "node-password"))
    pods.wait_until_settled()
    assert len(pods.replicas()) == 2
    space.say("a group without volumes has formed")
    space.uninstall(volumes=1)


def group(space):
    values = {"mode": "group", "metrics": {"serviceMonitor": {"enabled": True}}}
    space.helm("install --wait", **values)
    pods = Pods(space, "basalt", space.secret("basalt-auth", "node-password"))
    pods.wait_until_settled()
    scrape(pods)
    sentinel = Connection(f"basalt-sentinel.{space.name}.svc", 26379, pods.password)
    wait("the Sentinel port names a primary", lambda: sentinel.call("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "group"))
    before, secret = pods.uids(), space.get("secret/basalt-auth")["data"]
    space.helm("upgrade --wait", **values)
    assert (pods.uids(), space.get("secret/basalt-auth")["data"]) == (before, secret)
    fails("cannot be changed", space.helm, "upgrade", **values, group={"members": 5})
    space.say("installed; an upgrade without changes keeps the pods and the password")

    client, values["config"] = client_of(pods, "basalt-primary"), "timeout 900"
    with client.writing(space, "upgraded"):
        pods.update_with_a_fault(lambda: space.helm("upgrade", **values))
    assert_config(pods, "timeout", "900")
    pods.delete(*pods.names)
    client.verify(space, "all pods deleted at once")
    with client.writing(space, "a volume lost"):
        pods.lose_volume("basalt-0")
        wait("it has rejoined", lambda: pods.is_ready("basalt-0"))
        pods.wait_until_settled()
    with client.writing(space, "a bad configuration rolled back"):
        space.helm("upgrade", **{**values, "config": "no-such-directive 1"})
        wait("the last pod fails", lambda: "no-such-directive" in space.kubectl("logs basalt-2"))
        run("helm", "-n", space.name, "rollback", "basalt")
        pods.delete("basalt-2")
    with client.writing(space, "the password changed"):
        [primary] = set(pods.names) - set(pods.replicas())
        pods.connect(primary).call("ACL", "SETUSER", "default", f">{ODD_PASSWORD}")
        pods.password = ODD_PASSWORD
        space.helm("upgrade", **values, auth={"password": ODD_PASSWORD})
        pods.wait_until_settled()
    space.uninstall(volumes=3)


def cluster(space):
    space.helm("install --wait --wait-for-jobs", mode="cluster")
    pods = Pods(space, "basalt", space.secret("basalt-auth", "node-password"))
    pods.wait_until_settled()
    assert len(pods.replicas()) == 3
    fails("would remove 3 pods", space.helm, "upgrade", mode="cluster", cluster={"replicasPerPrimary": 0})
    space.say("installed with three primaries and three replicas")
    client = client_of(pods, "basalt")
    with client.writing(space, "upgraded"):
        # The pull policy changes the Job too, which then runs against the formed cluster.
        values = {"mode": "cluster", "config": "timeout 900", "image": {"pullPolicy": "Never"}}
        pods.update_with_a_fault(lambda: space.helm("upgrade", **values))
    assert_config(pods, "timeout", "900")
    [job] = space.get("jobs")["items"]
    space.kubectl(f"wait --for=condition=Complete job/{job['metadata']['name']}")
    assert "CLUSTER" not in space.kubectl(f"logs job/{job['metadata']['name']}")
    pods.delete(*pods.names)
    assert len(pods.replicas()) == 3
    client.verify(space, "all pods deleted at once")

    lost = pods.replicas()[0]
    old = pods.connect(lost).call("CLUSTER", "MYID")
    pods.lose_volume(lost)
    wait("it is a new node", lambda: pods.connect(lost).call("CLUSTER", "MYID") != old)
    for pod in set(pods.names) - {lost}:
        pods.connect(pod).call("CLUSTER", "FORGET", old)
    space.kubectl("exec basalt-0 -- basalt create-cluster", *(f"{pod}.basalt" for pod in pods.names))
    assert lost in pods.replicas()
    client.verify(space, "a volume lost, and the node added again")
    space.uninstall(volumes=6)


def groups(space: Namespace) -> None:
    """A cluster of groups grows from one group to two, and shrinks again."""
    values = {"mode": "group-cluster", "metrics": {"serviceMonitor": {"enabled": True}}}
    # On a busy machine a primary would lose its lease, and answer CLUSTERDOWN.
    values["config"] = "group-timeout 5000"
    one, two = ({**values, "groupCluster": {"groups": count}} for count in [1, 2])
    space.helm("install --wait --wait-for-jobs", **one)
    first = Pods(space, "basalt-g0", space.secret("basalt-auth", "node-password"))
    scrape(first)
    fails("cannot be changed", space.helm, "upgrade", mode="group")
    fails("cannot be changed", space.helm, "upgrade", **one, group={"members": 5})
    client, before = client_of(first, "basalt-g0"), first.uids()
    with client.writing(space, "a group added"):
        space.helm("upgrade --wait --wait-for-jobs", **two)
    assert first.uids() == before
    assert ",slots=8192," in first.connect("basalt-g0-0").info("cluster")["cluster_group1"]
    assert [budget["status"]["expectedPods"] for budget in space.get("pdb")["items"]] == [3, 3]

    second = Pods(space, "basalt-g1", first.password)
    before = second.uids()
    fails("would drop the group g1", space.helm, "upgrade", **one)
    run("helm", "-n", space.name, "rollback", "basalt", "--wait", "--wait-for-jobs")
    assert second.uids() == before
    client.verify(space, "a lower count is refused, and a rollback keeps the group")
    with client.writing(space, "both groups upgraded", has_elections=True):
        one["config"] = two["config"] = f"{values['config']}\ntimeout 900"
        space.helm("upgrade", **two)
        for pods in [first, second]:
            pods.wait_until_settled()
            assert_config(pods, "timeout", "900")
    with client.writing(space, "a group removed"):
        space.kubectl("exec basalt-g0-0 -- basalt remove-group g1 basalt-g0")
        space.kubectl("delete statefulset,service,pdb,pvc -l app=basalt,group=g1")
        space.helm("upgrade --wait --wait-for-jobs", **one)
    space.kubectl("delete statefulset,service,pdb -l app=basalt")
    space.uninstall(volumes=3)


def reinstall(mode, space):
    """A new release finds the data on the volumes of an uninstalled one, although all addresses have changed."""
    names = ["basalt-g0", "basalt-g1"] if mode == "group-cluster" else ["basalt"]
    service = names[0] if mode.endswith("cluster") else "basalt-primary"
    values = {"mode": mode, "groupCluster": {"groups": 2}, "metrics": {"serviceMonitor": {"enabled": True}}}

    def install(**more):
        space.helm("install --wait --wait-for-jobs", **values, **more)
        sets = [Pods(space, name, space.secret("basalt-auth", "node-password")) for name in names]
        for pods in sets:
            pods.wait_until_settled()
        return sets

    def wait_for_lists(client, command, *words):
        wait(f"{command} succeeds", lambda: [client.call(command, key, *words) for key in KEYS])

    # Other scenarios test the first installation at its usual pace.
    old = install(minReadySeconds=0)
    client = client_of(old[0], service)
    wait_for_lists(client, "LLEN")
    with client.writing(space, "installed", has_elections=True):
        wait("writes succeed", lambda: all(client.acknowledged.values()))
    if mode == "group-cluster":
        before = [pods.uids() for pods in old]
        run("helm", "-n", space.name, "uninstall", "basalt")
        assert [pods.uids() for pods in install(minReadySeconds=0)] == before
        client.verify(space, "a new release has adopted the running groups")
        space.kubectl("delete statefulset,service,pdb -l app=basalt")
    volumes = sum(len(pods.names) for pods in old)
    space.uninstall(volumes)

    new = install()
    assert (new[0].password == old[0].password) == mode.startswith("group")
    client.connect = client_of(new[0], service).connect
    wait_for_lists(client, "RPUSH", "reinstalled")
    client.verify(space, "reinstalled")
    assert all(len(pods.replicas()) == {"single": 0, "cluster": 3}.get(mode, 2) for pods in new)
    scrape(new[0])


def tiered(space):
    """A group holds three times its maxmemory, on both kinds of scratch volume."""
    data = {f"value:{number}": os.urandom(32 << 10).hex() for number in range(1536)}
    values = {"mode": "group", "maxmemory": "32mb", "tier": {"enabled": True, "size": "1Gi"}}
    space.helm("install --wait", **values)
    pods = Pods(space, "basalt", space.secret("basalt-auth", "node-password"))
    pods.wait_until_settled()
    client = client_of(pods, "basalt-primary")

    def verify(what):
        for connection in map(pods.connect, pods.names):
            assert all(connection.call("GET", key) == value for key, value in data.items())
            memory = connection.info("memory")
            assert int(memory["tier_values"]) > len(data) / 2 and memory["tier_failing"] == "0", memory
        space.say(f"{what}: every pod has all values, most of them cold")

    for key, value in data.items():
        wait(f"{key} is written", partial(client.call, "SET", key, value))
    wait("all keys are copied", lambda: {pods.connect(pod).call("DBSIZE") for pod in pods.names} == {str(len(data))})
    verify("on an emptyDir")
    # A new container finds the file of the killed one.
    pod = pods.replicas()[0]
    run_id = pods.connect(pod).info("server")["run_id"]
    pods.signal(pod, "SIGKILL")
    wait(f"{pod} has restarted", lambda: pods.connect(pod).info("server")["run_id"] != run_id)
    wait(f"{pod} has caught up", lambda: pods.connect(pod).info("group").get("group_caught_up") == "1")
    verify("after a kill")
    values["tier"] |= {"volume": "ephemeral", "storageClass": "ssd", "collections": True}
    with client.writing(space, "upgraded"):
        space.helm("upgrade", **values)
        pods.wait_until_settled()
    assert_config(pods, "tier-collections", "yes")
    assert all(space.get(f"pvc/{pod}-tier")["spec"]["volumeName"].startswith("ssd-") for pod in pods.names)
    verify("on an ephemeral volume")
    space.uninstall(volumes=3)


def sentinels(space):
    password = space.make_secrets()
    space.apply("group.yaml")
    nodes = Pods(space, "basalt", password)
    watchers = Pods(space, "basalt-sentinel", space.secret("basalt", "sentinel-password"), 26379)

    def connect(_):
        sentinel = Connection(f"basalt-sentinel.{space.name}.svc", 26379, watchers.password)
        return Connection(sentinel.call("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "group")[0], 6379, password)

    watchers.wait_until_settled()
    nodes.wait_until_settled()
    client = Client(connect)
    with client.writing(space, "both sets updated"):
        watchers.update_with_a_fault(watchers.restart)
        nodes.update_with_a_fault(nodes.restart)
    # Once with the first pod as a replica, and once with it as the primary.
    for is_first in [False, True]:
        for pod in nodes.names:
            priority = "1" if (pod == "basalt-0") == is_first else "0"
            nodes.connect(pod).call("CONFIG", "SET", "replica-priority", priority)
        if ("basalt-0" in nodes.replicas()) == is_first:
            watchers.connect(watchers.names[0]).call("SENTINEL", "FAILOVER", "group")
            wait("the roles have changed", lambda is_first=is_first: len(replicas := nodes.replicas()) == 2
                 and ("basalt-0" in replicas) != is_first and all(map(nodes.is_ready, nodes.names)))
        time.sleep(HOLD_SECONDS)
        space.kubectl("delete pods --all")
        wait("the pods exist again", lambda: len(nodes.uids()) == len(watchers.uids()) == 3)
        watchers.wait_until_settled()
        nodes.wait_until_settled()
        client.verify(space, f"all pods deleted at once, the first being {'the primary' if is_first else 'a replica'}")


def parallel(space):
    """Shows the fault of podManagementPolicy Parallel, and the way from there to the manifest."""
    password = space.make_secrets()
    space.apply("quorum-group.yaml", lambda spec: spec.update(podManagementPolicy="Parallel"))
    pods = Pods(space, "basalt-group", password)
    pods.wait_until_settled()
    before = pods.uids()
    pods.signal(pods.names[0], "SIGSTOP")
    wait("the first pod is unready", lambda: not pods.is_ready(pods.names[0]))
    pods.restart()
    time.sleep(HOLD_SECONDS)
    assert pods.uids() != before
    space.say("with Parallel, an update ends a pod while another is down")
    pods.signal(pods.names[0], "SIGCONT")
    pods.wait_until_settled()
    with client_of(pods, "basalt-group-primary").writing(space, "the policy changed"):
        fails("Forbidden", space.apply, "quorum-group.yaml")
        space.kubectl("delete statefulset basalt-group --cascade=orphan")
        space.apply("quorum-group.yaml")
        pods.wait_until_settled()


SCENARIOS = {each.__name__: each for each in [cluster, groups, sentinels, group, tiered, single, parallel, chart]}
SCENARIOS |= {f"reinstall-{mode}": partial(reinstall, mode) for mode in MODES}


def passes(name):
    space = Namespace(name)
    try:
        SCENARIOS[name](space)
    except Exception:  # noqa: BLE001 (the other scenarios continue)
        space.say(f"FAILED\n{traceback.format_exc()}{space.kubectl('get pods')}")
        shutil.copytree("logs/pods", f"pods-after-{name}", ignore_dangling_symlinks=True)
        return False
    finally:
        run("kubectl", "delete", "namespace", name, "--wait=false")
    return True


def define_service_monitors():
    """Stands in for the Prometheus Operator's definition, and accepts any fields."""
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    run("kubectl", "apply", "-f", "-", stdin=json.dumps({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "servicemonitors.monitoring.coreos.com"},
        "spec": {"group": "monitoring.coreos.com", "scope": "Namespaced",
                 "names": {"kind": "ServiceMonitor", "plural": "servicemonitors"},
                 "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}]},
    }))


def main():
    if len(sys.argv) < 2 or not SCENARIOS.keys() >= set(sys.argv[2:]):
        sys.exit(f"{__doc__}Scenarios: {' '.join(SCENARIOS)}")
    kube.enter_namespaces()
    binary, work = os.path.abspath(sys.argv[1]), tempfile.mkdtemp(prefix="basalt-kubernetes-")
    print(f"After a failure, the logs stay in {work}", flush=True)
    os.chdir(work)
    try:
        kube.start(binary, IMAGE)
        define_service_monitors()
        with ThreadPoolExecutor(2) as pool:
            results = list(pool.map(passes, sys.argv[2:] or SCENARIOS))
    finally:
        kube.stop()
    if not all(results):
        sys.exit("failed")
    shutil.rmtree(work)
    print("passed")


if __name__ == "__main__":
    main()
