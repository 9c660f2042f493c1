// Runs node-redlock calls from standard input, one request and one reply per line. The arguments are the nodes, each
// HOST:PORT.
//
// A request is `NUMBER THREAD lock METHOD NAME ARGUMENT...`, with times in milliseconds. Its reply is `NUMBER ok VALUE` or
// `NUMBER error TEXT`. Requests run concurrently; the owner of a lock is its thread.

import readline from "node:readline";
import { createRequire } from "node:module";

// The package has no entry point that Node can import as an ES module.
const require = createRequire(import.meta.url);
const { Redis } = require("ioredis");
const { default: Redlock, ExecutionError, ResourceLockedError } = require("redlock");

const nodes = process.argv.slice(2).map((address) => {
  const [host, port] = address.split(":");
  const node = new Redis({ host, port: Number(port), maxRetriesPerRequest: 1 });
  node.on("error", () => {});
  return node;
});
const redlock = new Redlock(nodes, { retryDelay: 20, retryJitter: 10 });
redlock.on("error", () => {});
const locks = new Map();

const perform = async (thread, method, name, times) => {
  const key = `${thread} ${name}`;
  if (method === "acquire") {
    // LIFETIME WAIT, with a WAIT of 0 for one attempt.
    const [lifetime, wait] = times;
    try {
      locks.set(key, await redlock.acquire([name], lifetime, { retryCount: Math.floor(wait / 20) }));
      return true;
    } catch (error) {
      if (error instanceof ExecutionError || error instanceof ResourceLockedError) {
        return false;
      }
      throw error;
    }
  }
  const lock = locks.get(key);
  if (lock === undefined) {
    throw new Error("this thread has no such lock");
  }
  switch (method) {
    case "extend":
      locks.set(key, await lock.extend(times[0]));
      return true;
    case "release":
      await lock.release();
      return true;
    case "value":
      return lock.value;
    default:
      throw new Error(`no method: ${method}`);
  }
};

const lines = readline.createInterface({ input: process.stdin });
console.log("ready");
for await (const line of lines) {
  const [number, thread, , method, name, ...times] = line.split(" ");
  perform(thread, method, name, times.map(Number)).then(
    (value) => console.log(`${number} ok ${value}`),
    (error) => console.log(`${number} error ${error.name}: ${error.message}`.replaceAll("\n", " ")),
  );
}
process.exit(0);
