// ioredis and node-redis as applications that read from replicas. tests/clients/roles.py describes the protocol.

import { createInterface } from "node:readline";

import { Cluster, Redis } from "ioredis";
import { createCluster, createSentinel } from "redis";

const [name, given] = process.argv.slice(2);
const { ports, keys } = JSON.parse(given);
const nodes = ports.map((port) => ({ host: "127.0.0.1", port }));
// Errors also reach the commands, which report them.
const quiet = (client) => client.on("error", () => {});

// Each returns a client that reads from replicas, and a function that returns a client for each primary.
const connect = {
  async "ioredis cluster"() {
    const client = quiet(new Cluster(nodes, { scaleReads: "slave", slotsRefreshTimeout: 10_000 }));
    await client.ping();
    return [client, async () => client.nodes("master")];
  },
  async "ioredis sentinel"() {
    const as = (role) => quiet(new Redis({ sentinels: nodes, name: "mymaster", role }));
    const master = as("master");
    return [as("slave"), async () => [master]];
  },
  async "node-redis cluster"() {
    const client = quiet(createCluster({ rootNodes: nodes.map((socket) => ({ socket })), useReplicas: true }));
    await client.connect();
    return [client, () => Promise.all(client.masters.map((master) => client.nodeClient(master)))];
  },
  async "node-redis sentinel"() {
    const client = quiet(createSentinel({ sentinelRootNodes: nodes, name: "mymaster", replicaPoolSize: 1 }));
    await client.connect();
    return [client, async () => [client]];
  },
};

const [client, primaries] = await connect[name]();
const onPrimaries = async (run) => Promise.all((await primaries()).map(run));
const operations = {
  read: () => Promise.all(keys.map((key) => client.get(key))),
  list: async () => (await onPrimaries((primary) => primary.keys("*"))).flat(),
  flush: () => onPrimaries((primary) => (primary.flushall ? primary.flushall() : primary.flushAll())),
};

for await (const line of createInterface({ input: process.stdin })) {
  const reply = await operations[line]().catch((error) => ({ error: String(error) }));
  console.log(JSON.stringify(reply));
}
process.exit();
