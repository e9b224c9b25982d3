"""Nodes that return at other addresses, and nodes that a loopback address would make unreachable."""

from nodes import Cluster, Node, free_port

KEYS = [f"key:{number}" for number in range(200)]
SMALL = ("--shards", "16", "--lease-ms", "2000")


def restart(cluster, port, hosts, joins):
    """Kills all nodes. Starts the first ones at these hosts, each with the hosts in its entry of `joins`."""
    for node in cluster.running():
        node.kill()
    for node, host, join in zip(cluster.nodes, hosts, joins, strict=False):
        node.address = host, port
        node.run(cluster.executable, "--join", ",".join(f"{seed}:{port}" for seed in join))
    nodes = cluster.running()

    def have_moved():
        assert all(node.is_running() for node in nodes), cluster.picture()
        alive = [{known["address"] for known in node.status()["nodes"] if known["state"] == "alive"} for node in nodes]
        return alive == [{node.name for node in nodes}] * len(nodes)

    def has_keys():
        with nodes[0].connect(timeout=15) as client:
            return client("EXISTS", *KEYS) == len(KEYS)

    cluster.until("the nodes know each other's addresses", have_moved)
    cluster.until("all keys are served", has_keys)


def save(cluster):
    cluster.until_settled(3)
    with cluster.nodes[0].connect() as client:
        assert client("SAVE") == "OK"


def test_nodes_that_all_return_at_other_addresses_find_each_other():
    port, guard = free_port()
    first, second, third = ([f"127.0.{net}.{host}" for host in (1, 2, 3)] for net in (1, 2, 3))
    with guard, Cluster(3, lambda number: (first[number], port, ()), SMALL) as cluster:
        with cluster.nodes[0].connect() as client:
            assert client.pipeline([("SET", key, 1) for key in KEYS]) == ["OK"] * len(KEYS)
        ids = {node["id"] for node in cluster.nodes[0].status()["nodes"]}
        # New addresses, of which all nodes are told only one. Then each node takes the address of another.
        for hosts, joins in [(second, [second[:1]] * 3), (second[1:] + second[:1], [second] * 3)]:
            save(cluster)
            restart(cluster, port, hosts, joins)
        assert {node["id"] for node in cluster.nodes[0].status()["nodes"]} == ids

        # A majority is enough. With three copies, it has a snapshot of every shard.
        with cluster.nodes[0].connect() as client:
            assert client("CONFIG", "SET", "replicas", 2) == "OK"
        save(cluster)
        restart(cluster, port, third[:2], [third] * 2)


class Plain(Node):
    """A node in a network namespace that gets no `--bind` unless a test gives one."""

    def __init__(self, cluster, network, number, port=6379):
        host, _, prefix = network.place(number)
        arguments = (*SMALL, *network.arguments)
        super().__init__(cluster.directory / str(len(cluster.nodes)), host, port, prefix, arguments, network.password)
        cluster.nodes.append(self)

    def command(self, executable):
        place = ["--port", str(self.address[1]), "--data-dir", str(self.data)]
        return [executable, "server", *place, "--requirepass", self.password]


def assert_refused(cluster, node, reason, *arguments):
    node.log.unlink(missing_ok=True)
    node.run(cluster.executable, *arguments)
    assert node.wait() == 1 and reason in node.logged() and "--bind" in node.logged(), node.logged()


def test_a_node_that_only_its_own_machine_reaches_is_refused(network):
    with Cluster(1, network.place, (*SMALL, *network.arguments), password=network.password) as cluster:
        [founder] = cluster.nodes
        join, reason = ("--join", founder.name), f"which the node at {founder.name} on another machine cannot reach"
        other = Plain(cluster, network, 1)
        for arguments in [
            (),
            ("--announce-host", network.host(1)),
            ("--bind", "0.0.0.0", "--announce-host", "localhost"),
            ("--bind", "0.0.0.0", "--announce-host", "127.0.0.1"),
        ]:
            assert_refused(cluster, other, reason, *join, *arguments)
        assert len(founder.status()["nodes"]) == 1

        other.run(cluster.executable, *join, "--bind", network.host(1))
        cluster.until_settled(2)
        # The founder would reach this node, but the other member would not.
        assert_refused(cluster, Plain(cluster, network, 0, 6400), f"which the node at {other.name}", *join)

        other.kill()
        assert_refused(cluster, other, reason)
        assert {node["address"] for node in founder.status()["nodes"]} == {founder.name, other.name}


def test_a_node_on_another_machine_is_refused_while_a_member_announces_a_loopback_address(network):
    with Cluster(1, network.place, (*SMALL, *network.arguments), password=network.password) as cluster:
        [founder] = cluster.nodes
        Plain(cluster, network, 0, 6400).run(cluster.executable, "--join", founder.name)
        cluster.until_settled(2, via=founder)
        arguments = ("--join", founder.name, "--bind", network.host(1))
        assert_refused(cluster, Plain(cluster, network, 1), "its member 127.0.0.1:6400 announces", *arguments)
        assert len(founder.status()["nodes"]) == 2
