"""Millpond in the test cluster, as its administrator sees it."""

import hashlib
import json
import random
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import images
from cluster import Host, start_cluster
from control_plane import eventually
from manifests import CHART, EXAMPLES, Object, parse
from sidecars import Sidecars
from store import Store

ZONES = {"host-1": "a", "host-2": "a", "host-3": "b"}
SHARDS, SHARD_BYTES = 24, 1 << 20


class Deployment:
    """A Kubernetes cluster with zones and disks, and a store with a dataset. Millpond is not installed yet."""

    def __init__(self, cleanup: ExitStack, directory: Path) -> None:
        [chart], [values] = (parse((CHART / name).read_text()) for name in ["Chart.yaml", "values.yaml"])
        sidecars = [values["csi"]["sidecars"][name] for name in ["provisioner", "resizer", "registrar"]]
        self.cleanup = cleanup
        self.images = images.build(directory / "images", chart["appVersion"], sidecars)
        self.api, hosts = start_cluster(cleanup, directory, self.images)
        self.hosts = {host.name: host for host in hosts}
        Sidecars(cleanup, self.api, self.hosts)
        self.store = Store(cleanup, directory / "store")
        self.checksum = self.upload_data_set(directory / "data-set")

        default = {"storageclass.kubernetes.io/is-default-class": "true"}
        disks = {"provisioner": "kubernetes.io/no-provisioner", "volumeBindingMode": "WaitForFirstConsumer"}
        disks_class = {"metadata": {"name": "standard", "annotations": default}, **disks}
        self.api.call("POST", "/apis/storage.k8s.io/v1/storageclasses", disks_class)
        for host, zone in ZONES.items():
            self.kubectl("label", "node", host, f"topology.kubernetes.io/zone={zone}")
            self.add_disk(host, "small", "standard", "1Gi")
            self.add_disk(host, "large", "standard", "100Gi")

    def upload_data_set(self, directory: Path) -> str:
        """Returns the checksum of all shards in order."""
        directory.mkdir()
        whole = hashlib.sha256()
        for number in range(SHARDS):
            shard = random.Random(number).randbytes(SHARD_BYTES)
            (directory / f"{number:02}.tar").write_bytes(shard)
            whole.update(shard)
        self.store.fs("cp", "--recursive", directory.as_uri(), "s3://data/datasets")
        return whole.hexdigest()

    def add_host(self) -> Host:
        """Starts one more host, as an autoscaler does."""
        host = Host(self.cleanup, self.api, len(self.hosts) + 1, self.images)
        self.hosts[host.name] = host
        self.kubectl("wait", "--for=create", f"node/{host.name}", "--timeout=3m")
        return host

    def add_disk(self, host: str, name: str, storage_class: str, size: str) -> None:
        self.hosts[host].path(f"/mnt/{name}").mkdir()
        [volume] = parse((EXAMPLES / "local-volume.yaml").read_text().replace("worker-1", host))
        volume["metadata"]["name"] = f"{host}-{name}"
        volume["spec"].update(
            storageClassName=storage_class, capacity={"storage": size}, local={"path": f"/mnt/{name}"}
        )
        self.api.call("POST", "/api/v1/persistentvolumes", volume)

    def store_keys(self, secret: str, prefix: str = "") -> None:
        """Creates a Secret with the store's keys."""
        keys = {key: self.store.options[key] for key in ["access_key_id", "secret_access_key"]}
        data = {f"{prefix}{key}".upper() if prefix else key: value for key, value in keys.items()}
        self.api.call("POST", "/api/v1/namespaces/millpond/secrets", {"metadata": {"name": secret}, "stringData": data})

    def kubectl(self, *words: object) -> str:
        return self.api.run("kubectl", "--namespace=millpond", *words)

    def shell(self, pod: str, script: str, namespace: str = "default") -> str:
        return self.api.run("kubectl", "exec", "-n", namespace, pod, "--", "bash", "-euo", "pipefail", "-c", script)

    def millpond(self, *words: object) -> str:
        return self.kubectl("exec", "millpond-coordinator-0", "--", "millpond", *words)

    def listing(self, subject: str) -> Any:
        """Returns the answer of `millpond SUBJECT ls`, once the coordinators give one."""
        command = ["kubectl", "exec", "-n", "millpond", "millpond-coordinator-0", "--", "millpond", subject, "ls"]
        return json.loads(eventually(f"{subject} ls", lambda: self.api.attempt(*command, "--json").stdout))

    def node_states(self) -> dict[str, str]:
        return {node["node"]: node["state"] for node in self.listing("node")}

    def pods(self, component: str) -> list[Object]:
        return self.api.items(f"/api/v1/namespaces/millpond/pods?labelSelector=app.kubernetes.io/component={component}")

    def pod_on(self, host: str, component: str) -> str:
        [name] = [pod["metadata"]["name"] for pod in self.pods(component) if pod["spec"]["nodeName"] == host]
        return str(name)

    def wait_for_pods(self, *names: str) -> None:
        for name in names:
            self.api.run("kubectl", "wait", "--for=create", "--for=condition=Ready", f"pod/{name}", "--timeout=5m")

    def wait_until_whole(self, nodes: int = 3) -> None:
        """Waits until all pods are of the latest revision and ready, and the cluster agrees."""
        for name in ["sts/millpond-coordinator", "sts/millpond-cache-node", "ds/millpond-csi-node"]:
            self.kubectl("rollout", "status", name, "--timeout=10m")
        self.kubectl("rollout", "status", "deployment/millpond-csi-controller", "--timeout=10m")
        whole = ["follower", "follower", "leader"]
        eventually("a whole group", lambda: sorted(row["state"] for row in self.listing("coordinators")) == whole)
        eventually("all nodes serve", lambda: list(self.node_states().values()).count("active") == nodes)

    def load(self) -> int:
        """Makes each block's owner cache it. Returns the number of reads of the store that this took."""
        self.store.take_reads()
        self.millpond("load", "/datasets", "--wait")
        return self.store.take_reads()

    def verify(self) -> None:
        """Reads the dataset with a client that has cached nothing."""
        script = f"millpond fs cat /datasets/{{00..{SHARDS - 1}}}.tar | sha256sum"
        assert self.shell("deployment/millpond-csi-controller", script, "millpond").split()[0] == self.checksum

    def describe(self) -> str:
        """Returns the pods, the warnings and the latest log lines, for the report of a failure."""
        commands = [
            "get pods,pvc --all-namespaces --output=wide",
            "get events --all-namespaces --field-selector=type=Warning --sort-by=lastTimestamp",
            "logs -n millpond -l app.kubernetes.io/name=millpond --all-containers --prefix --ignore-errors --tail=8",
            "logs reader --tail=8",
        ]
        return "\n".join(self.api.attempt("kubectl", *command.split()).stdout for command in commands)


def helm_upgrade(site: Deployment, *flags: str) -> None:
    site.api.run("helm", "upgrade", "millpond", CHART, "--namespace=millpond", "--reset-then-reuse-values", *flags)


def start_reader(site: Deployment) -> None:
    site.api.run("kubectl", "delete", "pod/reader", "--ignore-not-found")
    site.api.run("kubectl", "apply", "--filename=reader.yaml")
    site.wait_for_pods("reader")
    assert_reader_goes_on(site)


def assert_reader_goes_on(site: Deployment) -> None:
    """Waits for two more passes of the reader, and checks all that it has made."""

    def checksums() -> list[str]:
        log = site.api.send("GET", "/api/v1/namespaces/default/pods/reader/log").decode()
        assert set(log.splitlines()) <= {f"{site.checksum}  -"}
        return log.splitlines()

    before = len(checksums())
    eventually("the reader goes on", lambda: len(checksums()) >= before + 2)
