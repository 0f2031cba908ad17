// Many data nodes, which this file plays through the real API. Times are reported and not asserted; sizes and requests are asserted.

import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { card, fits, openPage, shows } from "./support/browser.js";
import { Cluster } from "./support/cluster.js";
import { freeAddress } from "./support/ports.js";
import { until } from "./support/wait.js";

const [NODES, SHARDS] = process.env.UI_FULL_SIZE ? [1_000, 100_000] : [200, 2_000];
const cluster = new Cluster();

async function forEachNode(action) {
  let next = 0;
  await Promise.all(Array.from({ length: 50 }, async () => {
    while (next < NODES) await action(`d${next + 1}`, next++);
  }));
}

/** Reports the in-sync set of each shard that the node founds. */
async function openShards(id) {
  const { incarnation, assignments } = await cluster.ask("GET", `nodes/${id}/assignments`);
  const reports = assignments.filter(({ role, founding }) => role === "primary" && founding).map(({ shard, epoch, in_sync_version, copies }) => ({
    shard, epoch, in_sync_set: { if_version: in_sync_version, members: copies.map(({ node, incarnation }) => ({ node, incarnation })) },
  }));
  if (reports.length > 0) await cluster.ask("POST", `nodes/${id}/reports`, { incarnation, reports });
}

before(async () => {
  await cluster.startControls(1, { shards: SHARDS, options: ["--failure-timeout", "1h", "--heartbeat-interval", "10m"] });
  // Nobody connects to these addresses.
  const [, port] = (await freeAddress()).split(":");
  await forEachNode((id, index) => cluster.ask("PUT", `nodes/${id}`, {
    addr: `127.1.${index >> 8}.${index % 256}:${port}`, store_id: id,
    zone: `eu-${"abcde"[Math.floor((5 * index) / NODES)]}`, rack: `r${Math.floor(index / 20) + 1}`,
  }));
  // The first placement waits for the nodes' lists of copies.
  await forEachNode((id) => cluster.ask("POST", `nodes/${id}/heartbeat`, { incarnation: 1, installed_revision: 0, shards: [] }));
  await until(async () => (await cluster.ask("GET", `shards/${SHARDS - 1}`)).primary !== null);
  await until(async () => {
    await forEachNode(openShards);
    return (await cluster.ask("GET", "health")).shards.unassigned === 0;
  });
});
after(() => cluster.stop());

test(`${NODES} nodes and ${SHARDS} shards stay usable`, async (t) => {
  const timed = async (name, action) => {
    const began = performance.now();
    await action();
    t.diagnostic(`${name}: ${Math.round(performance.now() - began)} ms`);
  };
  const paths = [];
  const began = Date.now();
  const page = await openPage(t, `${cluster.url()}/ui/`, (page) => page.on("request", (request) => paths.push(new URL(request.url()).pathname)));
  await page.waitForFunction((count) => document.querySelectorAll(".many .chip").length === count, NODES);
  t.diagnostic(`all nodes drawn: ${await page.evaluate(() => Math.round(performance.now()))} ms`);

  await cluster.ask("POST", "nodes/d42/maintenance", { duration_ms: 1_800_000 });
  await cluster.ask("POST", "nodes/d177/drain");
  await timed("a drained node is on top", () => shows(page, `.troubled ${card("d177")}`, /drain/));
  await shows(page, `.troubled ${card("d42")}`, /maintenance/);
  await shows(page, ".migration", /shard \d+ /);
  const cost = await page.evaluate(() => {
    const began = performance.now();
    for (let n = 0; n < 10; n++) document.querySelector("#search").dispatchEvent(new Event("input"));
    const redrawMs = Math.round((performance.now() - began) / 10);
    return { redrawMs, elements: document.querySelectorAll("*").length, heapMB: Math.round(performance.memory.usedJSHeapSize / 1e6) };
  });
  t.diagnostic(JSON.stringify(cost));
  assert(cost.elements < NODES + 2_000);
  await fits(page, "large");

  await timed("search for a node", async () => {
    await page.locator("#search").fill("d199");
    await shows(page, "#nodes", /^1 node matches.*d199/);
  });
  await page.locator("#search").fill(`shard ${SHARDS - 1}`);
  await timed("explain", async () => {
    await page.keyboard.press("Enter");
    await shows(page, "dialog", /more nodes: type a name/);
  });
  await page.getByLabel("Why not on").fill("d6");
  await shows(page, ".others", /^d6 (not )?eligible/);

  const requests = (path) => paths.filter((asked) => asked === `/v1/${path}`).length;
  const seconds = (Date.now() - began) / 1_000;
  t.diagnostic(`in ${seconds} s: ${["map", "nodes", "status"].map((path) => `${requests(path)} × ${path}`).join(", ")}`);
  assert(requests("map") <= 1 + seconds / 15 && requests("nodes") <= 2 + seconds / 12 && requests("status") <= 1 + seconds / 2);
});
