// Memory, disk and load against their limits.

import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { card, openPage, readsWell, shows } from "./support/browser.js";
import { Cluster } from "./support/cluster.js";
import { freeAddress } from "./support/ports.js";

const NODES = 14;
const GIB = 2 ** 30;
const cluster = new Cluster();
const row = (id) => `#resources tr:has(a[href="#node=${id}"])`;

// Node dN uses N of its 20 GiB of memory.
before(async () => {
  await cluster.startControls(1, { options: ["--failure-timeout", "1h", "--heartbeat-interval", "10m"] });
  for (let n = 1; n <= NODES; n++) {
    const { incarnation, revision } = await cluster.ask("PUT", `nodes/d${n}`, { addr: await freeAddress(), store_id: `d${n}` });
    await cluster.ask("POST", `nodes/d${n}/heartbeat`, {
      incarnation, installed_revision: revision, shards: [], memory: { total_bytes: 20 * GIB, available_bytes: (20 - n) * GIB },
    });
  }
});
after(() => cluster.stop());

const openWith = (t, response) => openPage(t, `${cluster.url()}/ui/`, (page) => page.route("**/v1/resources", (route) => route.fulfill(response)));

test("the table has the fullest nodes, and a node's panel has any other", async (t) => {
  let requests = 0;
  const began = Date.now();
  const page = await openPage(t, `${cluster.url()}/ui/`, (page) => page.on("request", (request) => {
    requests += Number(request.url().endsWith("/v1/resources"));
  }));
  await shows(page, "#resources", /Node Memory d14 70% of 20\.0 GiB limit 90% .* d3 15% of 20\.0 GiB limit 90% These 12 of 14 nodes/);
  await page.locator(`${card("d1")} b a`).click();
  await shows(page, "dialog", /Resources Memory 5% of 20\.0 GiB limit 90%/);
  assert(requests <= 1 + (Date.now() - began) / 10_000, `${requests} requests`);
});

test("bars and text show the limit and the planned use", async (t) => {
  const memory = (used, planned) => ({ used: used * GIB, planned: planned * GIB, total: 20 * GIB, limit: 18 * GIB });
  const disk = { used: 30 * GIB, planned: 30 * GIB, total: 100 * GIB, limit: 90 * GIB - 1 };
  const load = { used: 300_000, planned: 200_000, total: 200_000, limit: 250_000 };
  const nodes = [{ id: "d1", memory: memory(19, 15), disk, load }, { id: "d2", memory: memory(8, 12), disk, load: null }];
  const page = await openWith(t, { json: { base_revision: 1, moves: 3, load_is_time: true, nodes } });
  await shows(page, "#resources header", /now, and after 3 moves/);
  await shows(page, row("d1"), /95% of 20\.0 GiB, 75% planned over the limit of 90% 30% of 100\.0 GiB limit 90%/);
  await shows(page, row("d1"), /150% of its share \(200 ms\/s\), 100% planned over the limit of 125%/);
  await shows(page, row("d2"), /40% of 20\.0 GiB, 60% planned limit 90%/);
  const marks = await page.locator(`${row("d1")} .gauge`).first().evaluate((bar) =>
    ["::before", "::after"].map((mark) => Math.round((100 * parseFloat(window.getComputedStyle(bar, mark).left)) / bar.clientWidth)));
  assert.deepEqual(marks, [90, 75]);
  await readsWell(page, "resources");
});

test("a light load is over no limit", async (t) => {
  const load = { used: 270, planned: 270, total: 45, limit: 56 };
  const page = await openWith(t, { json: { base_revision: 1, moves: 0, load_is_time: true, nodes: [{ id: "d1", memory: null, disk: null, load }] } });
  await shows(page, row("d1"), /^d1 light \(0.3 ms\/s\)$/);
});

test("a hotspot is shown only while its load is heavy and requests arrive", async (t) => {
  const heat = { factor: 4, advice: "add a node" };
  const json = { shards: [], nodes: [{ id: "d1", load: 3, time_us_per_s: 270, ...heat }, { id: "d2", load: 3, time_us_per_s: 900_000, ...heat }] };
  let reads = 3;
  const page = await openPage(t, `${cluster.url()}/ui/`, async (page) => {
    await page.route("**/v1/hotspots", (route) => route.fulfill({ json }));
    await page.route("**/v1/nodes?*", async (route) => {
      const list = await cluster.ask("GET", "nodes");
      await route.fulfill({ json: { ...list, nodes: list.nodes.map((node) => ({ ...node, reads_per_s: reads })) } });
    });
  });
  await shows(page, "#load", /d2 4.0 × the mean .*add a node/);
  assert.doesNotMatch(await page.locator("#load").innerText(), /d1\s+4.0/);
  reads = 0.2;
  await shows(page, "#load", /d1 < 1 0/);
  reads = 0;
  await shows(page, "#load", /^Load No node reports reads or writes right now.$/);
});

test("a leader without the route affects only this section", async (t) => {
  const page = await openWith(t, { status: 404, json: { code: "not_found", detail: "there is no such path" } });
  await shows(page, "#resources", /The last request failed: there is no such path/);
  await shows(page, card("d1"), /d1/);
  assert.equal(await page.locator("#banner").innerText(), "");
});
