// 30 collections on real data nodes, one of which is dead.

import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { card, fits, openPage, readsWell, shows } from "./support/browser.js";
import { Cluster } from "./support/cluster.js";
import { until } from "./support/wait.js";

const LONG_NAME = "customer-support-tickets-of-all-regions-as-embeddings";
const NAMES = [...Array.from({ length: 29 }, (_, n) => `tenant-${n + 1}`), LONG_NAME];
const cluster = new Cluster();

before(async () => {
  await cluster.startControls(1, { shards: 6, options: ["--failure-timeout", "10s"] });
  await cluster.startData(6);
  await cluster.setPolicy({ down_grace_ms: 3_600_000 });
  for (const name of NAMES) cluster.shell(`ruvector-cluster collections create ${name} --dimensions 3 --shards 1`);
  await cluster.ask("POST", "aliases", { changes: [{ alias: "production", to: "tenant-12" }, { alias: "live", to: "tenant-12" }] });
  await cluster.kill("d3");
  await until(async () => (await cluster.ask("GET", "nodes/d3")).status === "down");
});
after(() => cluster.stop());

async function open(t, fragment = "") {
  const page = await openPage(t, `${cluster.url()}/ui/${fragment}`);
  await shows(page, "#collections", /^Collections \d+ degraded · \d+ healthy .*default/);
  return page;
}

test("each collection takes one line, the unhealthy ones come first, and no column is empty", async (t) => {
  const page = await open(t);
  const health = await page.locator("#collections tbody .badge").allInnerTexts();
  assert.equal(health.length, NAMES.length + 1);
  assert(health.lastIndexOf("degraded") < health.indexOf("healthy"), health.join());
  await shows(page, "#collections th", /^Name Health Aliases Shards Copies each Vectors$/);
  for (const width of [390, 1280]) {
    await page.setViewportSize({ width, height: 800 });
    const heights = await page.locator("#collections tbody tr").evaluateAll((rows) => rows.map((row) => row.offsetHeight));
    assert(Math.max(...heights) < 30, heights.join());
    assert(await page.locator("#collections .scroll").evaluate((box) => box.scrollHeight === box.clientHeight));
  }
  await readsWell(page, "tenants");

  await page.locator("#collections tbody a").first().click();
  await shows(page, "dialog", /^Collection .*degraded .*shard \d+ degraded .*d3 \(down\)/);
  await readsWell(page, "collection");
  for (const line of await page.locator("dialog .command code", { hasText: "collections show" }).allTextContents()) cluster.paste(line);
});

test("the search finds collections by name, alias and id", async (t) => {
  const page = await open(t);
  const { id } = await cluster.ask("GET", "collections/tenant-12");
  for (const query of ["tenant-12", "PRODUC", "live", `@${id}`]) {
    await page.locator("#search").fill(query);
    await shows(page, ".result", /^1 collection matches .*: tenant-12\./);
    await shows(page, "#collections", /1 of 31 found/);
    assert.deepEqual(await page.locator(".cell.found").allInnerTexts(), Array(3).fill(String(id)));
    await page.keyboard.press("Enter");
    await shows(page, "dialog", /^Collection tenant-12 .*production/);
    await page.keyboard.press("Escape");
  }
  await page.locator("#search").fill("tenant-1");
  await shows(page, ".result", /^11 collections match/);
  await fits(page, "search");
  await page.keyboard.press("Enter");
  await shows(page, "dialog", /^Collection tenant-1 /);
  await page.keyboard.press("Escape");
  await page.locator("#search").fill("nothing");
  await shows(page, ".result", /^No node or collection matches/);
  await shows(await open(t, "#collection=production"), "dialog", /^Collection tenant-12 /);
});

test("a shard's cell and panel name its collection", async (t) => {
  const page = await open(t);
  const { id } = await cluster.ask("GET", "collections/tenant-12");
  const { primary } = await cluster.ask("GET", `shards/${id}`);
  await shows(page, card(primary), new RegExp(`default \\d+ .*tenant-12 ${id}\\b`));

  const cells = page.locator(`${card(primary)} .cell`);
  await cells.first().focus();
  await page.keyboard.press("ArrowDown");
  assert((await page.locator(".cell:focus").boundingBox()).y > (await cells.first().boundingBox()).y);

  await cells.getByText(String(id), { exact: true }).click();
  await shows(page, "dialog", new RegExp(`^Shard ${id} of tenant-12 `));
  await page.locator("dialog").getByRole("link", { name: "tenant-12" }).click();
  await shows(page, "dialog", /^Collection tenant-12 /);
  await shows(await open(t, "#shard=0"), "dialog", /^Shard 0 of default /);
});
