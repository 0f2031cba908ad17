// Ports for test clusters: pairs (p, p + 1000) below the ephemeral range, each held by a lock file until the process ends.
// The same folder, ranges and rotation as verify/local/src/ports.rs, so that Rust's tests may run beside these.

import { spawnSync } from "node:child_process";
import { appendFileSync, closeSync, mkdirSync, openSync, statSync } from "node:fs";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";

const FIRST = 10_000;
const PAIRS = 11_000;

function nextPair(folder) {
  const counter = join(folder, "counter");
  appendFileSync(counter, ".");
  return statSync(counter).size % PAIRS;
}

function isFree(port) {
  return new Promise((resolve) => {
    const server = createServer().once("error", () => resolve(false));
    server.listen(port, "127.0.0.1", () => server.close(() => resolve(true)));
  });
}

export async function freeAddress() {
  const folder = join(tmpdir(), `ruvector-cluster-ports-${process.getuid()}`);
  mkdirSync(folder, { recursive: true });
  for (let tries = 0; tries < PAIRS; tries++) {
    const place = nextPair(folder);
    const port = FIRST + Math.floor(place / 1_000) * 2_000 + (place % 1_000);
    const file = openSync(join(folder, String(port)), "w");
    // Node.js has no flock. The lock belongs to the open file, so it outlives the child that takes it.
    const locked = spawnSync("flock", ["--nonblock", "3"], { stdio: ["ignore", "ignore", "inherit", file] }).status === 0;
    if (locked && (await isFree(port)) && (await isFree(port + 1_000))) return `127.0.0.1:${port}`;
    closeSync(file);
  }
  throw new Error(`no free pair of ports in ${folder}`);
}
