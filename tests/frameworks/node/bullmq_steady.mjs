// BullMQ while nodes die: adds jobs one after the other until standard input ends, and works on them at the same time.
//
// Prints {"added": number} for each job that a replica has too, {"refused": why} for one whose adding failed, and
// {"done": number}. {"error": what} is what BullMQ tells of and gets over by itself.
//
// usage: node bullmq_steady.mjs HOST PORT OTHER_PORT PREFIX MODE
//
// All keys of the queue begin with the prefix. MODE is the replication mode: with `sync`, no WAIT is sent.

import { Queue, Worker } from "bullmq";
import { Redis } from "ioredis";
import { address } from "./steps.js";

const [prefix, mode] = process.argv.slice(5);
const print = (what) => process.stdout.write(JSON.stringify(what) + "\n");
// WAIT is about the writes of its own connection, so the queue is given this one.
const client = new Redis(address);
const queue = new Queue("steady", { connection: client, prefix });
const worker = new Worker("steady", async ({ data }) => print({ done: data.number }), { connection: address, prefix });
for (const each of [queue, worker]) each.on("error", ({ message }) => print({ error: message }));

let adding = true;
process.stdin.on("end", () => { adding = false; }).resume();
for (let number = 0; adding; number += 1) {
  try {
    await queue.add("job", { number });
    if (mode === "sync" || await client.wait(1, 100) >= 1) print({ added: number });
  } catch ({ message }) {
    print({ refused: message });
  }
}
