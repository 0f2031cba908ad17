// A cluster of real processes on loopback.

import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { closeSync, mkdtempSync, openSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { freeAddress } from "./ports.js";
import { LIMIT_MS, until } from "./wait.js";

const BIN = process.env.RUVECTOR_CLUSTER_BIN;
/** Without the caller's RUVECTOR_CLUSTER_ variables, which may name a real cluster. */
const ENV = { PATH: `${BIN}:${process.env.PATH}` };

for (const signal of ["SIGINT", "SIGTERM", "SIGHUP"]) process.once(signal, () => process.exit(130));

export class Cluster {
  dir = mkdtempSync(join(tmpdir(), "ruvector-ui."));
  addresses = {};
  controls = [];
  #commands = new Map();
  #running = new Map();

  constructor() {
    process.once("exit", () => this.stop());
  }

  get seeds() {
    return this.controls.map((id) => this.addresses[id]).join(",");
  }

  async startControls(count, { shards = 16, secure = false, options = [] } = {}) {
    this.scheme = secure ? "https" : "http";
    this.controls = Array.from({ length: count }, (_, index) => `n${index + 1}`);
    for (const id of this.controls) this.addresses[id] = await freeAddress();
    if (secure) this.shell(`ruvector-cluster security init --out sec --url ${this.seeds}`);
    for (const id of this.controls) {
      this.start(id, [
        "ruvector-cluster", "server", "--node-id", id, "--data-dir", id, "--listen", this.addresses[id], "--seeds", this.seeds,
        "--num-shards", shards, "--gossip", "off", "--election-timeout", "1s", "--raft-heartbeat", "200ms",
        ...(secure ? ["--security-dir", "sec/control"] : []), ...options,
      ]);
    }
    for (const id of this.controls) await until(async () => (await fetch(`http://${this.addresses[id]}/readyz`)).ok);
  }

  /** Starts d1, d2 and so on, and waits until the cluster is at rest. */
  async startData(count, optionsOf = () => []) {
    const ids = Array.from({ length: count }, (_, index) => `d${index + 1}`);
    for (const id of ids) this.addresses[id] = await freeAddress();
    ids.forEach((id, index) => this.start(id, [
      "vector-node", "--node-id", id, "--data-dir", id, "--listen", this.addresses[id], "--coordinators", this.seeds,
      "--dimensions", 3, "--gossip", "off", ...optionsOf(index),
    ]));
    await until(async () => {
      const health = await this.ask("GET", "health");
      assert(health.healthy_nodes === count && health.shards.active === health.shards.total, JSON.stringify(health));
      // A node that starts late gets its copies by rebalancing.
      const { nodes } = await this.ask("GET", "nodes");
      return nodes.every(({ shards }) => shards.length >= (2 * health.shards.total) / count);
    });
  }

  /** Starts nginx with default settings, and returns the URL at which it serves n1. */
  async startProxy(prefix = "/a/b") {
    const address = await freeAddress();
    const folders = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map((name) => `${name}_temp_path nginx;`).join(" ");
    writeFileSync(join(this.dir, "nginx.conf"), `daemon off; master_process off; pid nginx.pid; events {}
      http { access_log off; ${folders} server { listen ${address}; location ${prefix}/ { proxy_pass ${this.url("n1")}/; } } }`);
    this.start("nginx", ["nginx", "-p", this.dir, "-c", "nginx.conf", "-e", "stderr"]);
    await until(async () => (await fetch(`http://${address}${prefix}/livez`)).ok);
    return `http://${address}${prefix}`;
  }

  start(id, command = this.#commands.get(id)) {
    const log = openSync(join(this.dir, `${id}.log`), "a");
    this.#commands.set(id, command);
    this.#running.set(id, spawn(command[0], command.slice(1).map(String), { cwd: this.dir, env: ENV, stdio: ["ignore", log, log] }));
    closeSync(log);
  }

  signal(id, name) {
    this.#running.get(id).kill(name);
  }

  async kill(id) {
    const child = this.#running.get(id);
    this.#running.delete(id);
    if (child.kill("SIGKILL")) await once(child, "exit");
  }

  stop() {
    for (const child of this.#running.values()) child.kill("SIGKILL");
    this.#running.clear();
    rmSync(this.dir, { recursive: true, force: true, maxRetries: 10 });
  }

  url(id = this.controls.find((control) => this.#running.has(control))) {
    return `${this.scheme}://${this.addresses[id]}`;
  }

  /** Runs a line as an operator of this cluster would. */
  shell(line) {
    const where = this.scheme === "https" ? { RUVECTOR_CLUSTER_ACCESS: "sec/admin.json" } : { RUVECTOR_CLUSTER_URL: this.seeds };
    return execFileSync("sh", ["-c", line], { cwd: this.dir, env: { ...ENV, ...where }, encoding: "utf8", stdio: "pipe", timeout: LIMIT_MS });
  }

  /** Runs a line in a shell that knows nothing of this cluster but `environment`. */
  paste(line, environment = {}) {
    assert.match(line, / --url /, "it would go to the default address");
    const env = { ...ENV, HOME: this.dir, ...environment };
    return execFileSync("sh", ["-c", line], { cwd: this.dir, env, encoding: "utf8", stdio: "pipe", timeout: LIMIT_MS });
  }

  /** A request under /v1/. It is repeated while the cluster is busy or has no leader. */
  async ask(method, path, body) {
    const headers = method === "GET" || path.endsWith("/heartbeat") ? {} : { "Idempotency-Key": randomUUID() };
    const answer = await until(async () => {
      const answer = await fetch(`${this.url()}/v1/${path}`, { method, headers, body: JSON.stringify(body) });
      if (answer.status >= 429) throw new Error(await answer.text());
      return answer;
    });
    if (!answer.ok) throw new Error(`${method} ${path}: ${answer.status} ${await answer.text()}`);
    return answer.json();
  }

  async setPolicy(changes) {
    await this.ask("PUT", "rebalance/policy", { ...(await this.ask("GET", "rebalance/policy")), ...changes });
  }

  async write(count) {
    const points = Array.from({ length: count }, (_, n) => ({ id: `v${n}`, vector: [n, 1, 2] }));
    const request = { method: "POST", headers: { "Content-Type": "application/json" }, body: JSON.stringify({ points }) };
    await until(async () => {
      const answer = await fetch(`${this.url("d1")}/v1/vectors`, request);
      assert(answer.ok, await answer.text());
    });
  }
}
