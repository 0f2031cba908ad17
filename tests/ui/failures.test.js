// One cluster of 3 control nodes and 12 data nodes, which loses more with each test.

import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { card, fits, openPage, readsWell, shows } from "./support/browser.js";
import { Cluster } from "./support/cluster.js";
import { until } from "./support/wait.js";

const cluster = new Cluster();
before(async () => {
  await cluster.startControls(3, { shards: 16, options: ["--failure-timeout", "10s"] });
  await cluster.startData(12, (index) => ["--zone", `eu-${"abc"[index >> 2]}`, "--rack", `r${(index >> 1) + 1}`]);
  await cluster.setPolicy({ down_grace_ms: 3_600_000 });
  // Some shards lose two copies below, and are to stay degraded, not refuse writes.
  await cluster.ask("PATCH", "settings", { min_in_sync: 1 });
});
after(() => cluster.stop());

test("a healthy cluster shows its leader, its load, and each copy by zone and rack", async (t) => {
  const page = await openPage(t, `${cluster.url()}/ui/`);
  let writing = true;
  const writer = (async () => {
    while (writing) await Promise.all([cluster.write(100), sleep(500)]);
  })();
  t.after(() => {
    writing = false;
    return writer;
  });
  await shows(page, "#load", /busiest nodes .*Writes\/s d\d+ 0 [1-9]/);
  await shows(page, "#health", /^Healthy .*12 of 12 alive/);
  await shows(page, "#control", /3 of 3 responding · 1 may fail.* leader /);
  await shows(page, "#nodes", /Zone eu-a.*Rack r1 d1 .*Rack r2 d3 .*Zone eu-c.*d9 .*d10 .*disk \d+% full/);
  await until(async () => {
    const { shards } = await cluster.ask("GET", "map");
    const expected = shards.flatMap((shard, id) => [`${shard.primary} primary ${id}`, ...shard.replicas.map((node) => `${node} replica ${id}`)]);
    const cells = await page.locator("article .cell").evaluateAll((all) =>
      all.map((cell) => `${cell.closest("article").ariaLabel} ${cell.classList[1]} ${cell.textContent}`));
    assert.deepEqual(cells.sort(), expected.sort());
  });
  await fits(page, "healthy");
});

test("two dead nodes and the remedy are on the first screen", async (t) => {
  const page = await openPage(t, `${cluster.url()}/ui/`);
  await shows(page, card("d3"), /alive/);
  await Promise.all([cluster.kill("d3"), cluster.kill("d6")]);
  await shows(page, "#health", /nodes down d3 d6 .*ruvector-cluster /);
  for (const id of ["d3", "d6"]) await shows(page, card(id), /down/);
  await shows(page, "#events", /node down/);
  await until(async () => {
    const degraded = new Set(await page.locator("article .cell.degraded").allInnerTexts());
    assert.equal(degraded.size, (await cluster.ask("GET", "health")).shards.degraded);
  });
  await readsWell(page, "two-dead");
  await page.setViewportSize({ width: 390, height: 844 });
  await until(async () => {
    const { y, height } = await page.locator("#health .finding", { hasText: "nodes down" }).boundingBox();
    return y + height < 844;
  });
  await page.locator("#health").getByRole("link", { name: "d3" }).first().click();
  await shows(page, "dialog", /Node d3 .*down.*nodes drain --wait d3/);
  await fits(page, "node");
  for (const line of await page.locator("dialog code").allTextContents()) cluster.shell(`${line} --help`);
});

test("a starting node shows its progress", async (t) => {
  const page = await openPage(t, `${cluster.url()}/ui/`);
  const { store_id } = await cluster.ask("GET", "nodes/d6");
  const report = () => cluster.ask("POST", "nodes/d6/starting", { store_id, start_id: 1, copies_opened: 1, copies_total: 4, bytes_processed: 2048 });
  // A report counts for 30 s, which loading the page must not use up.
  await shows(page, card("d6"), /down/);
  await report();
  await shows(page, card("d6"), /starting.*1 of 4 copies open · 2.* processed/);
  await report();
  await shows(page, "#health", /nodes starting d6 /);
  await fits(page, "starting");
});

test("the leader is killed, then the quorum is lost, then both come back", async (t) => {
  const leader = await until(async () => (await cluster.ask("GET", "health")).leader ?? false);
  const [survivor, third] = cluster.controls.filter((id) => id !== leader);
  const orphan = await openPage(t, `${cluster.url(leader)}/ui/`);
  const page = await openPage(t, `${cluster.url(survivor)}/ui/`);
  for (const each of [orphan, page]) await shows(each, card("d1"), /d1 alive/);

  // A loaded machine may have had an election meanwhile.
  await until(async () => (await cluster.ask("GET", "health")).leader === leader || cluster.ask("POST", "leader/transfer", { to: leader }));
  await cluster.kill(leader);
  await shows(orphan, "#banner", new RegExp(`${leader} is not responding.* since .*UTC \\(.* ago\\)`));
  await shows(orphan, "#node-count", /^last known: /);
  await shows(orphan, card("d3"), /down/);
  assert.equal(await orphan.locator("#banner").getByRole("link", { name: survivor }).getAttribute("href"), `${cluster.url(survivor)}/ui/`);
  await fits(orphan, "disconnected");
  await shows(page, "#control", new RegExp(`2 of 3 responding · none may fail.*${leader} not responding`));
  await shows(page, "#health", /control nodes gone/);

  await cluster.kill(third);
  await shows(page, "#banner", /No leader is reachable.*may be outdated.*last confirmed it at .* ago/);
  await page.reload();
  await shows(page, "#banner", /No leader is reachable.*last change is from .* ago/);
  await shows(page, "#health", /^Unavailable .*no leader.*ruvector-cluster /);
  await shows(page, "#events", /node down/);
  await shows(page, card("d3"), /down/);
  await shows(page, "#node-count", /^last known: \d+ alive · \d+ down$/);
  await fits(page, "no-leader");
  await page.locator("article .cell").first().click();
  await shows(page, "dialog", /may be out of date.*Shard \d+ .*Copies/);

  for (const id of [leader, third, "d3"]) cluster.start(id);
  for (const each of [orphan, page]) {
    await shows(each, card("d3"), /d3 alive/);
    await shows(each, "#banner", /^$/);
  }
});
