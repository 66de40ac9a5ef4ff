"""Runs Kubernetes manifests with runc, in place of a kubelet. For topologies.py.

Each container has its own namespaces, the image's read-only root, a non-root user, no capabilities, and a new address at every start.
A shared hosts file stands in for DNS.
"""

import itertools
import json
import os
import re
import shutil
import subprocess
from pathlib import Path

import yaml

DEPLOY = Path(__file__).resolve().parents[2] / "deploy"
IMAGE = dict(re.findall(r"^(USER|WORKDIR|ENTRYPOINT) (.*)", (DEPLOY / "container/Dockerfile").read_text(), re.M))
NAMESPACE = "test"
RUNC = ["runc", "--root", "/run/runc"]
numbers = itertools.count(2)
running = []


def run(*words, **options):
    return subprocess.run(words, check=True, text=True, stdout=subprocess.PIPE, **options).stdout


def prepare(binary):
    """Fills the current directory, and sets up the network. The caller has a mount and a network namespace of its own."""
    run("sh", "-ec", """mount -t tmpfs none /run; touch hosts; mount --bind hosts /etc/hosts; ip link set lo up
        ip link add bridge0 address 02:00:00:00:00:01 type bridge; ip addr add 10.18.0.1/24 dev bridge0; ip link set bridge0 up""")
    shutil.copytree(DEPLOY / "container", ".", dirs_exist_ok=True, ignore=shutil.ignore_patterns("secrets"))
    run("./rootfs.sh", binary, "image")
    run("./make-secrets.sh")


def publish_names():
    # In place and with a constant length: the file is mounted, and is being read.
    with open("hosts", "r+") as hosts:
        hosts.write("".join(f"{each.address} {' '.join(each.names)}\n" for each in running).ljust(4000, "\n"))


def directory(path, files):
    Path(path).mkdir(parents=True, exist_ok=True)
    for name, text in files.items():
        Path(path, name).write_text(text)
    return Path(path).resolve()


class Container:
    def __init__(self, folder, names, args, user, mounts, volume, seccomp, env=None, probes=(), pre_stop=None):
        self.name, self.names, self.probes, self.pre_stop = names[0], names, probes, pre_stop
        self.bundle = directory(f"{folder}/{self.name}", {})
        self.is_job, self.is_sentinel = "create-cluster" in args, "--sentinel" in args
        self.user, self.args, self.env, self.seccomp = user, args, env or {}, seccomp
        mounts = {**mounts, "/etc/hosts": Path("hosts").resolve()}
        self.mounts = [(target, source, "ro") for target, source in mounts.items()]
        self.mounts += [(volume, self.bundle / "data", "rw")] if volume else []
        self.empty_volume()

    def empty_volume(self):
        shutil.rmtree(self.bundle / "data", ignore_errors=True)
        os.chown(directory(self.bundle / "data", {}), *self.user)

    def specification(self):
        mounts = [{"destination": "/proc", "type": "proc", "source": "proc"}, {"destination": "/dev", "type": "tmpfs", "source": "tmpfs"},
                  {"destination": "/sys", "type": "sysfs", "source": "sysfs", "options": ["ro"]}]
        mounts += [{"destination": to, "type": "bind", "source": str(source), "options": ["bind", mode]} for to, source, mode in self.mounts]
        namespaces = [{"type": kind} for kind in ["pid", "ipc", "uts", "mount"]] + [{"type": "network", "path": f"/run/netns/{self.id}"}]
        env = [f"{name}={value}" for name, value in {"PATH": "/usr/bin:/bin", **self.env}.items()]
        return {
            "ociVersion": "1.0.2", "hostname": self.name, "mounts": mounts,
            "root": {"path": os.path.abspath("image"), "readonly": True},
            "process": {"args": self.args, "env": env, "cwd": IMAGE["WORKDIR"], "user": dict(zip(["uid", "gid"], self.user)),
                        "noNewPrivileges": True, "capabilities": {}},
            "linux": {"namespaces": namespaces, "seccomp": self.seccomp},
        }

    def start(self, address=None):
        number = next(numbers)
        self.id, self.link, self.address = f"basalt-{os.getpid()}-{number}", f"veth{number}", address or f"10.18.0.{number}"
        run("sh", "-ec", f"""ip netns add {self.id}; ip link add {self.link} up master bridge0 type veth peer name eth0 netns {self.id}
            ip -n {self.id} addr add {self.address}/24 dev eth0; ip -n {self.id} link set eth0 up; ip -n {self.id} link set lo up
            ip neigh flush dev bridge0""")
        (self.bundle / "config.json").write_text(json.dumps(self.specification()))
        running.append(self)
        publish_names()
        with open(self.bundle / "log", "a") as log:
            self.process = subprocess.Popen([*RUNC, "run", self.id], cwd=self.bundle, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def execute(self, command):
        return subprocess.run([*RUNC, "exec", self.id, *command], stdin=subprocess.DEVNULL, capture_output=True, text=True)

    def is_ready(self):
        assert self.process.poll() is None, f"{self.name} has ended"
        return all(self.execute(probe).returncode == 0 for probe in self.probes)

    def stop(self):
        if self.pre_stop:
            hook = self.execute(self.pre_stop)
            assert hook.returncode == 0, hook.stderr
        run(*RUNC, "kill", self.id, "TERM")
        assert self.process.wait(60) == 0, f"{self.name} has not ended in order"
        self.kill()

    def kill(self):
        if self.process.poll() is None:
            run(*RUNC, "delete", "--force", self.id)
        self.process.wait(60)
        run("sh", "-ec", f"ip link del {self.link}; ip netns del {self.id}")
        running.remove(self)
        publish_names()


def kubernetes(name):
    documents = list(yaml.safe_load_all((DEPLOY / f"kubernetes/{name}.yaml").read_text()))
    objects = {(each["kind"], each["metadata"]["name"]): each.get("spec") or each["data"] for each in documents}
    objects["Secret", "basalt"] = {path.name: path.read_text() for path in Path("secrets").iterdir()}
    for (kind, title), spec in objects.items():
        if kind == "Job":
            yield pod(f"kubernetes-{name}", [title], spec, objects)
        elif kind == "StatefulSet":
            domain, labels = spec["serviceName"], spec["template"]["metadata"]["labels"]
            assert objects["Service", domain]["publishNotReadyAddresses"]
            assert objects["Service", domain]["selector"] == objects["PodDisruptionBudget", title]["selector"]["matchLabels"] == labels
            for host in (f"{title}-{index}" for index in range(spec["replicas"])):
                yield pod(f"kubernetes-{name}", [host, f"{host}.{domain}", f"{host}.{domain}.{NAMESPACE}.svc"], spec, objects)


def pod(folder, names, workload, objects):
    def expand(text):
        return re.sub(r"\$\((\w+)\)", lambda match: env.get(match[1], match[0]), text)

    spec, env, mounts = workload["template"]["spec"], {}, {}
    [container] = spec["containers"]
    for variable in container["env"]:
        match variable:
            case {"valueFrom": {"fieldRef": {"fieldPath": path}}}:
                value = {"metadata.name": names[0], "metadata.namespace": NAMESPACE, "spec.nodeName": "machine"}[path]
            case {"valueFrom": {"secretKeyRef": {"name": secret, "key": key}}}:
                value = objects["Secret", secret][key]
            case _:
                value = expand(variable["value"])
        env[variable["name"]] = value
    targets = {each["name"]: each["mountPath"] for each in container.get("volumeMounts", [])}
    for volume in spec.get("volumes", []):
        source = ("Secret", volume["secret"]["secretName"]) if "secret" in volume else ("ConfigMap", volume["configMap"]["name"])
        mounts[targets[volume["name"]]] = directory(f"{folder}/{names[0]}/{volume['name']}", objects[source])
    # Stands in for RuntimeDefault, which denies io_uring.
    seccomp = json.loads(Path("seccomp.json").read_text())
    next(rule for rule in seccomp["syscalls"] if "io_uring_setup" in rule["names"])["action"] = "SCMP_ACT_ERRNO"
    args = container.get("command", json.loads(IMAGE["ENTRYPOINT"])) + container.get("args", [])
    return Container(
        folder, names, [expand(word) for word in args], env=env, mounts=mounts, seccomp=seccomp,
        user=[spec["securityContext"][key] for key in ["runAsUser", "runAsGroup"]],
        volume=next((targets[claim["metadata"]["name"]] for claim in workload.get("volumeClaimTemplates", [])), None),
        probes=[probe["exec"]["command"] for key, probe in container.items() if key.endswith("Probe")],
        pre_stop=container["lifecycle"]["preStop"]["exec"]["command"] if "lifecycle" in container else None)
