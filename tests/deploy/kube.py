"""A Kubernetes of one machine, from the real programs, in namespaces of its own. For test_kubernetes.py.

It has no route to the outside and cannot change the machine's kernel settings. All its processes end with the test.
"""

import hashlib
import json
import os
import re
import secrets
import shutil
import subprocess
import sys
import tarfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from group_writers import ErrorReply

ADDRESS = "10.19.0.1"
PODS, SERVICES = "10.20.0.0/16", "10.21.0.0/16"
MACHINE = "machine"
SOCKET = "/run/containerd/containerd.sock"
# Per storage class. A volume is used only once.
VOLUMES = 60
KERNEL_SETTINGS = "vm/overcommit_memory vm/panic_on_oom kernel/panic kernel/panic_on_oops"
KERNEL_SETTINGS += " kernel/keys/root_maxkeys kernel/keys/root_maxbytes"
# Six pods that start in order take up to nine minutes.
WAIT_SECONDS = 900
PROGRAMS = "etcd kube-apiserver kube-controller-manager kube-scheduler kubelet kube-proxy kubectl helm coredns cnitool"
PROGRAMS += " containerd ctr runc ip iptables openssl"
daemons: list[subprocess.Popen[bytes]] = []


def run(*words: str, stdin: str = "") -> str:
    result = subprocess.run(words, input=stdin, text=True, capture_output=True, check=False)
    if result.returncode:
        raise RuntimeError(f"{' '.join(words)}: {result.stdout}{result.stderr}")
    return result.stdout


def wait(what: str, condition: Callable[[], object]) -> None:
    """Waits until the condition holds. A command or connection that fails meanwhile counts as "not yet"."""
    deadline, failure = time.monotonic() + WAIT_SECONDS, None
    while time.monotonic() < deadline:
        try:
            if condition():
                return
        except (OSError, RuntimeError, ErrorReply) as error:
            failure = error
        time.sleep(2)
    raise TimeoutError(f"waiting until {what}") from failure


def enter_namespaces() -> None:
    """Starts this script again in new namespaces, unless it runs in them. A shell is PID 1, and reaps orphans."""
    if missing := [program for program in PROGRAMS.split() if not shutil.which(program)]:
        sys.exit(f"Not on PATH: {' '.join(missing)}")
    if "BASALT_UNSHARED" not in os.environ:
        unshare = ["unshare", "--net", "--mount", "--uts", "--pid", "--kill-child", "--mount-proc"]
        words = [*unshare, "sh", "-c", '"$@"; exit $?', "sh", sys.executable, *sys.argv]
        env = {name: value for name, value in os.environ.items() if not name.lower().endswith("_proxy")}
        os.execvpe("unshare", words, {**env, "BASALT_UNSHARED": "1"})


def write(name: str, content: Any) -> str:
    Path(name).parent.mkdir(parents=True, exist_ok=True)
    Path(name).write_text(content if isinstance(content, str) else json.dumps(content))
    return os.path.abspath(name)


def spawn(line: str) -> None:
    words = line.split()
    with open(f"{words[0]}.log", "w") as log:
        daemons.append(subprocess.Popen(words, stdin=subprocess.DEVNULL, stdout=log, stderr=log))


def isolate() -> None:
    write("resolv.conf", f"nameserver {ADDRESS}\nsearch cluster.local\noptions ndots:5\n")
    os.mkdir("logs")
    script = f"""hostname {MACHINE}; mount --bind resolv.conf /etc/resolv.conf; mount --bind logs /var/log
        mount -t tmpfs none /run; mount -t tmpfs none /var/lib; mount --make-shared /var/lib; mount --make-shared /run
        mount --bind -o ro /proc/sys/vm /proc/sys/vm; mount --bind -o ro /proc/sys/kernel /proc/sys/kernel
        ip link set lo up; ip link add host0 up type bridge; ip addr add {ADDRESS}/24 dev host0
        ip route add {SERVICES} dev host0"""
    run("sh", "-ec", script)
    # The kubelet insists on changing these settings, which belong to the whole machine. It gets private copies.
    for setting in KERNEL_SETTINGS.split():
        run("mount", "--bind", write(f"settings/{setting}", "0\n"), f"/proc/sys/{setting}")


def import_image(name: str, program: str, entrypoint: list[str]) -> None:
    """Makes an image of a program and its libraries, as deploy/container/Dockerfile does."""
    with tarfile.open("layer.tar", "w", dereference=True) as layer:
        layer.add(program, entrypoint[0])
        for library in re.findall(r"/\S+", run("ldd", program)):
            layer.add(library)
    digest = hashlib.sha256(Path("layer.tar").read_bytes()).hexdigest()
    config = {"Entrypoint": entrypoint, "User": "10001:10001", "Env": ["PATH=/usr/bin"]}
    architecture = {"x86_64": "amd64", "aarch64": "arm64"}[os.uname().machine]
    rootfs = {"type": "layers", "diff_ids": [f"sha256:{digest}"]}
    write("image.json", {"os": "linux", "architecture": architecture, "config": config, "rootfs": rootfs})
    write("manifest.json", [{"Config": "image.json", "RepoTags": [name], "Layers": ["layer.tar"]}])
    run("tar", "--remove-files", "-cf", "image.tar", "manifest.json", "image.json", "layer.tar")
    run("ctr", "-n", "k8s.io", "images", "import", "image.tar")
    os.remove("image.tar")


def start_runtime(binary: str, image: str) -> None:
    plugins = Path(shutil.which("cnitool") or "").parents[1] / "lib/cni"
    ipam = {"type": "host-local", "subnet": PODS, "routes": [{"dst": "10.0.0.0/8"}]}
    write("cni/pods.conflist", {"cniVersion": "0.4.0", "name": "pods", "plugins": [{"type": "ptp", "ipam": ipam}]})
    config = f"""version = 2
        disabled_plugins = ["io.containerd.internal.v1.opt"]
        [plugins."io.containerd.grpc.v1.cri"]
        sandbox_image = "pause:1"
        restrict_oom_score_adj = true
        cni = {{bin_dir = "{plugins}", conf_dir = "{os.path.abspath("cni")}"}}"""
    spawn(f"containerd --config {write('containerd.toml', config)}")
    wait("containerd answers", lambda: run("ctr", "version"))
    import_image("pause:1", shutil.which("sleep") or "", ["/usr/bin/sleep", "infinity"])
    import_image(image, binary, ["/usr/bin/basalt"])


def start_control_plane() -> str:
    token = secrets.token_hex()
    write("tokens.csv", f"{token},admin,admin,system:masters\n")
    run("openssl", "genrsa", "-out", "accounts.key", "2048")
    server = {"server": f"https://{ADDRESS}:6443", "insecure-skip-tls-verify": True}
    os.environ["KUBECONFIG"] = config = write("kubeconfig", {
        "apiVersion": "v1", "kind": "Config", "current-context": "test",
        "clusters": [{"name": "test", "cluster": server}], "users": [{"name": "test", "user": {"token": token}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
    })
    os.chmod(config, 0o600)
    os.environ["KUBECACHEDIR"] = os.path.abspath("cache")
    spawn("etcd --data-dir /var/lib/etcd")
    spawn(f"""kube-apiserver --etcd-servers http://127.0.0.1:2379 --cert-dir certificates --token-auth-file tokens.csv
        --advertise-address {ADDRESS} --service-cluster-ip-range {SERVICES} --service-account-issuer https://test
        --service-account-key-file accounts.key --service-account-signing-key-file accounts.key
        --kubelet-preferred-address-types InternalIP""")
    wait("the API server is ready", lambda: run("kubectl", "get", "--raw", "/readyz"))
    common = f"--kubeconfig {config} --leader-elect=false --secure-port 0"
    spawn(f"kube-controller-manager {common} --flex-volume-plugin-dir /var/lib/plugins")
    spawn(f"kube-scheduler {common}")
    return config


def start_machine(kubeconfig: str) -> None:
    config = write("kubelet.json", {
        "apiVersion": "kubelet.config.k8s.io/v1beta1", "kind": "KubeletConfiguration",
        "containerRuntimeEndpoint": f"unix://{SOCKET}", "clusterDNS": [ADDRESS], "clusterDomain": "cluster.local",
        "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
        "authorization": {"mode": "AlwaysAllow"}, "resolvConf": "", "volumePluginDir": "/var/lib/plugins",
        # The kubelet manages its containers, and nothing else of the machine.
        "featureGates": {"KubeletInUserNamespace": True}, "cgroupsPerQOS": False, "enforceNodeAllocatable": [],
        "failSwapOn": False, "oomScoreAdj": 0, "localStorageCapacityIsolation": False,
        "evictionHard": {"memory.available": "0%"}, "imageGCHighThresholdPercent": 100,
    })
    spawn(f"kubelet --config {config} --kubeconfig {kubeconfig} --node-ip {ADDRESS}")
    zone = f".:53 {{\nbind {ADDRESS}\nkubernetes cluster.local {{\nkubeconfig {kubeconfig} test\n}}\ncache 30\n}}\n"
    spawn(f"coredns -conf {write('Corefile', zone)}")
    wait("the machine is ready", lambda: run("kubectl", "wait", "--for=condition=Ready", f"node/{MACHINE}"))
    spawn(f"kube-proxy --kubeconfig {kubeconfig} --oom-score-adj 0 --conntrack-max-per-core 0"
          " --conntrack-tcp-timeout-established 0 --conntrack-tcp-timeout-close-wait 0")


def add_volumes(storage_class: str, folder: str) -> None:
    here = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}
    volumes = []
    for name in (f"{storage_class or 'volume'}-{number}" for number in range(VOLUMES)):
        os.makedirs(f"{folder}/{name}")
        volumes.append({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name}, "spec": {
            "capacity": {"storage": "8Gi"}, "accessModes": ["ReadWriteOnce"], "local": {"path": f"{folder}/{name}"},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [here]}}, "storageClassName": storage_class,
        }})
    run("kubectl", "create", "-f", "-", stdin=json.dumps({"apiVersion": "v1", "kind": "List", "items": volumes}))


def start(binary: str, image: str) -> None:
    """Starts everything, with its files and logs in the current directory. Call enter_namespaces first."""
    isolate()
    start_runtime(binary, image)
    start_machine(start_control_plane())
    add_volumes("", "/var/lib")
    # On the disk, whereas /var/lib is a tmpfs.
    add_volumes("ssd", os.path.abspath("volumes"))


def stop() -> None:
    """Deletes the containers, whose control groups would outlast the namespaces."""
    # First the kubelet, which would start them again.
    for daemon in reversed(daemons):
        daemon.kill()
        daemon.wait()
    runc = ["runc", "--root", "/run/containerd/runc/k8s.io"]
    for container in run(*runc, "list", "--quiet").split():
        subprocess.run([*runc, "delete", "--force", container], check=False, capture_output=True)
