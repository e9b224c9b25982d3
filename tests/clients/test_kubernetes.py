"""The nodes of ops/kubernetes, started as that says, in network namespaces, which come back with other addresses.

Each namespace has a file of hosts in place of the cluster's name server, which tells of a new address late.
"""

import os
import pathlib
import re
import shutil
import signal

import pytest

from network import ip
from nodes import ROOT, Cluster, Node

MANIFEST = (ROOT / "ops/kubernetes/ringfort.yaml").read_text()
KEYS = range(300)
SECRETS = {"cluster-secret": "S", "password": "P"}


def environment(name):
    """The variables of the container, as Kubernetes fills them in for the pod of this name."""
    known = {"POD_NAME": name, "POD_NAMESPACE": "default"}
    for variable, value, key in re.findall(
        r"- name: (RINGFORT_\w+)\n +(?:value: (.*)|valueFrom: .*?key: ([\w-]+)}})", MANIFEST
    ):
        known[variable] = re.sub(r"\$\((\w+)\)", lambda found: known[found[1]], value) or SECRETS[key]
    return known


class Pod(Node):
    """A pod: its name and its data stay, its address changes."""

    def __init__(self, cluster, network, number):
        self.network, self.number, self.host_name = network, number, f"ringfort-{number}"
        self.variables = {**environment(self.host_name), "RINGFORT_BIND": "0.0.0.0"}
        self.namespace = network.names[number]
        prefix = ("ip", "netns", "exec", self.namespace)
        super().__init__(cluster.directory / str(number), network.host(number), 6379, prefix, (), SECRETS["password"])

    def command(self, executable):
        given = [f"{name}={value}" for name, value in self.variables.items()]
        return ["env", *given, f"RINGFORT_DATA_DIR={self.data}", executable, "server"]

    def move(self):
        """Gets another address."""
        last = int(self.address[0].rsplit(".", 1)[1])
        self.address = f"10.213.8.{last + 10}", 6379
        ip("-netns", self.namespace, "address", "flush", "dev", "eth")
        ip("-netns", self.namespace, "address", "add", f"{self.address[0]}/24", "dev", "eth")


class Names:
    """What each namespace knows of the pods' names."""

    def __init__(self, pods):
        self.pods = pods
        self.files = [pathlib.Path("/etc/netns") / pod.namespace / "hosts" for pod in pods]
        for file in self.files:
            file.parent.mkdir(parents=True)
        self.tell()

    def tell(self):
        """Tells all pods the present addresses."""
        lines = [f"{pod.address[0]} {name}\n" for pod in self.pods for name in self.names(pod)]
        for file in self.files:
            # In place: what is mounted over /etc/hosts is this file, not its path.
            file.write_text("".join(lines))

    def names(self, pod):
        return f"{pod.host_name}.ringfort-nodes", f"{pod.host_name}.ringfort-nodes.default.svc"

    def close(self):
        for file in self.files:
            shutil.rmtree(file.parent)
        if not os.listdir("/etc/netns"):
            os.rmdir("/etc/netns")


@pytest.fixture
def pods(network):
    with Cluster(0, password=SECRETS["password"]) as cluster:
        cluster.nodes = [Pod(cluster, network, number) for number in range(3)]
        names = Names(cluster.nodes)
        try:
            for pod in cluster.nodes:
                pod.run(cluster.executable)
            cluster.until_settled(3)
            yield cluster, names
        finally:
            cluster.close()
            names.close()


def write(pod, value):
    with pod.connect() as client:
        assert client.pipeline([("SET", f"key:{key}", value) for key in KEYS]) == ["OK"] * len(KEYS)


def read(pod):
    with pod.connect() as client:
        return set(client.pipeline([("GET", f"key:{key}") for key in KEYS]))


def come_back(cluster, names, *pods):
    """Starts pods at new addresses, of which the others hear only when all of these run."""
    for pod in pods:
        pod.move()
        pod.run(cluster.executable)
    for pod in pods:
        cluster.until(f"{pod.host_name} listens", lambda pod=pod: pod.connect())
    names.tell()


def test_pods_found_a_cluster_together_and_keep_its_keys_when_their_addresses_change(pods):
    cluster, names = pods
    assert len({pod.status()["cluster"] for pod in cluster.nodes}) == 1
    with cluster.nodes[0].connect() as client:
        assert client("CONFIG", "GET", "maxmemory-policy")[1] == b"allkeys-lru"
        assert client("CONFIG", "GET", "maxmemory")[1] != b"0"
    write(cluster.nodes[0], "first")
    for pod in cluster.nodes:
        # What the manifest has Kubernetes run before it stops a pod.
        cluster.operate(pod, "rebalance")
        pod.signal(signal.SIGTERM)
        assert pod.wait() == 0
        come_back(cluster, names, pod)
        cluster.until(f"{pod.host_name} serves", lambda pod=pod: read(pod) == {b"first"})
    cluster.until_settled(3)

    write(cluster.nodes[1], "second")
    with cluster.nodes[0].connect() as client:
        assert client("SAVE") == "OK"
    for pod in cluster.nodes:
        pod.signal(signal.SIGKILL)
    for pod in cluster.nodes:
        pod.wait()
    come_back(cluster, names, *cluster.nodes)
    cluster.until_settled(3)
    assert read(cluster.nodes[2]) == {b"second"}
