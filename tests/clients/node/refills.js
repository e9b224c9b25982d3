// Four ioredis clients read one key, with eight callers each, and fill it when they miss.
//
// usage: node refills.js PORTS GENERATIONS TTL_MS FILL_MS
// Prints the number of fills that replaced so many values, and the longest GET in milliseconds.

import { setTimeout as sleep } from "node:timers/promises";
import Redis from "ioredis";

const ports = process.argv[2].split(",").map(Number);
const [generations, ttl, fillTime] = process.argv.slice(3).map(Number);
const clients = [0, 1, 2, 3].map((number) => new Redis(ports[number % ports.length], "127.0.0.1"));
let [generation, fills, longest] = [0, 0, 0];

async function read(client) {
  while (generation < generations) {
    const [began, replaced] = [performance.now(), generation];
    const value = await client.get("page:hot");
    longest = Math.max(longest, performance.now() - began);
    if (value === null) {
      fills += 1;
      await sleep(fillTime);
      await client.set("page:hot", "value", "PX", ttl);
      generation = Math.max(generation, replaced + 1);
    }
    await sleep(5);
  }
}

await Promise.all(clients.map((client) => client.set("page:hot", "value", "PX", ttl)));
await Promise.all(clients.flatMap((client) => Array.from({ length: 8 }, () => read(client))));
clients.forEach((client) => client.disconnect());
console.log(fills, longest.toFixed(1));
