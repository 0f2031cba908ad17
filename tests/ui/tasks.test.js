// What an operator does with the page of a working cluster.

import assert from "node:assert/strict";
import { readdirSync } from "node:fs";
import { after, before, test } from "node:test";
import { card, CSP, openPage, PLAIN_HOST, readsWell, shows, SOURCE } from "./support/browser.js";
import { Cluster } from "./support/cluster.js";
import { until } from "./support/wait.js";

const MARKUP = "<img src=x onerror=alert('x')>";
const cluster = new Cluster();
const home = () => `${cluster.url()}/ui/`;
before(async () => {
  await cluster.startControls(1, { options: ["--failure-timeout", "60s"] });
  await cluster.startData(4);
  await cluster.setPolicy({ enabled: false });
  await until(async () => (await cluster.ask("GET", "status")).moving.migrations === 0);
  await cluster.write(500);
});
after(() => cluster.stop());

test("the binary serves each file of the page under the CSP", { skip: Boolean(process.env.UI_FROM_DISK) }, async () => {
  for (const name of readdirSync(SOURCE)) {
    const answer = await fetch(home() + name);
    assert.deepEqual([name, answer.status, answer.headers.get("Content-Security-Policy")], [name, 200, CSP]);
  }
});

test("the keyboard alone finds out why shard 7 is not on a node", async (t) => {
  const page = await openPage(t, home());
  await shows(page, card("d1"), /alive/);
  const { node } = (await cluster.ask("GET", "shards/7/explain")).nodes.find(({ may_take }) => may_take);
  await page.keyboard.type("/7");
  assert.equal(await page.locator(".cell.found").count(), 3);
  await page.keyboard.press("Enter");
  await shows(page, "dialog", /Shard 7 has 3 of 3 copies/);
  await until(async () => {
    await page.keyboard.press("Tab");
    return page.evaluate(() => document.activeElement.id === "why-not");
  });
  await page.keyboard.type(node);
  await shows(page, ".others", new RegExp(`^${node} eligible for a copy .*share.* migrations start 7 --from d. --to ${node}`));
  await readsWell(page, "explain");
  for (const line of await page.locator(".command code").allTextContents()) cluster.shell(`${line} --help`);
  await page.keyboard.press("Escape");
  await page.locator("#search:focus").fill("");

  for (const key of ["Tab", "Tab", "ArrowRight", "Enter"]) await page.keyboard.press(key);
  const second = await page.locator(`${card("d1")} .cell`).nth(1).innerText();
  await shows(page, "dialog", new RegExp(`Shard ${second} has`));
  await page.keyboard.press("Escape");
  await shows(page, ".cell:focus", new RegExp(`^${second}$`));
});

test("the page shows the vectors of the cluster, a node and a shard", async (t) => {
  const page = await openPage(t, home());
  await shows(page, "#health", /Vectors 500 /);
  await until(async () => {
    const { nodes } = await cluster.ask("GET", "nodes");
    return nodes.reduce((sum, node) => sum + node.vectors, 0) === 3 * 500;
  });
  await shows(page, card("d1"), new RegExp(` ${(await cluster.ask("GET", "nodes/d1")).vectors} vectors`));
  await page.goto(`${home()}#shard=7`);
  await shows(page, "dialog", new RegExp(`· ${(await cluster.ask("GET", "shards/7")).vectors} vector`));
});

test("a link to a shard or node that does not exist says so", async (t) => {
  const page = await openPage(t, `${home()}#shard=999`);
  await shows(page, "dialog", /The request failed: .*999/);
  await page.goto(`${home()}#node=%`);
  await shows(page, "dialog", /no such data node/);
});

test("behind nginx on plain HTTP, a copied remedy mends its finding", async (t) => {
  const proxy = (await cluster.startProxy()).replace("127.0.0.1", PLAIN_HOST);
  const page = await openPage(t, `${proxy}/`);
  assert.equal(page.url(), `${proxy}/ui/`);
  assert.equal(await page.evaluate(() => isSecureContext), false);
  await shows(page, card("d1"), /alive/);
  // Only the watch changes cells.
  const [replica] = (await cluster.ask("GET", "shards/3")).replicas;
  await cluster.ask("POST", "migrations", { shard: 3, to: replica });
  await shows(page, `${card(replica)} .cell.primary`, /\b3\b/);

  await cluster.ask("POST", "rebalance/pause");
  const finding = page.locator(".finding", { hasText: "rebalancing paused" });
  await finding.getByRole("button").click();
  await page.locator("#search").press("Control+V");
  const line = await page.locator("#search").inputValue();
  assert.equal(line, `ruvector-cluster --url ${cluster.seeds} rebalance resume`);
  cluster.paste(line);
  await finding.waitFor({ state: "detached" });
});

test("behind a proxy without a path prefix, commands go through the proxy", async (t) => {
  await cluster.kill("nginx");
  const proxy = await cluster.startProxy("");
  const page = await openPage(t, `${proxy}/ui/#shard=7`);
  const line = await page.locator("dialog code", { hasText: "shards explain" }).innerText();
  assert.equal(line, `ruvector-cluster --url ${new URL(proxy).host} shards explain 7`);
  assert.match(cluster.paste(line), /Shard 7 has/);
});

test("a change of the policy shows who made it, and keeps focus, selection and scrolling", async (t) => {
  const page = await openPage(t, home());
  await shows(page, card("d2"), /disk/);
  await shows(page, "#events", /d2 joined/);
  await page.locator(`${card("d2")} b a`).focus();
  const cell = await page.getByText("d2 joined").elementHandle();
  await cell.evaluate((cell) => {
    getSelection().selectAllChildren(cell);
    scrollTo(0, 40);
  });
  const state = () => page.evaluate(() => [document.activeElement.textContent, String(getSelection()).slice(0, 9), scrollY > 0]);
  await cluster.setPolicy({ max_migrations: 7 });
  await shows(page, "#events tbody tr:has-text('max_migrations')", /16.*7.* client from 127\.0\.0\.1/);
  assert.deepEqual(await state(), ["d2", "d2 joined", true]);
});

test("a hidden page sends nothing, and catches up even if its revision is compacted", async (t) => {
  const page = await openPage(t, home(), (page) => page.clock.install());
  await shows(page, card("d1"), /disk/);
  const setHidden = (value) => page.evaluate((value) => {
    Object.defineProperty(document, "hidden", { value, configurable: true });
    document.dispatchEvent(new Event("visibilitychange"));
  }, value);
  await setHidden(true);
  const requests = await page.evaluateHandle(() => {
    const [urls, send] = [[], fetch];
    window.fetch = (url, options) => (urls.push(url.pathname), send(url, options));
    return urls;
  });
  await page.clock.runFor(120_000);
  assert.deepEqual(await requests.jsonValue(), []);

  const [replica] = (await cluster.ask("GET", "shards/5")).replicas;
  await cluster.ask("POST", "migrations", { shard: 5, to: replica });
  await page.route(/v1\/watch/, (route) => route.continue({ url: `${cluster.url()}/v1/watch?from=0` }), { times: 1 });
  await setHidden(false);
  await shows(page, `${card(replica)} .cell.primary`, /\b5\b/);
  assert((await requests.jsonValue()).includes("/v1/map"));
});

test("a drain from begin to end", async (t) => {
  const page = await openPage(t, home());
  await shows(page, card("d4"), /copies · [\d.]+ [KM]iB/);
  await cluster.setPolicy({ max_bytes_per_s: 1 });
  await cluster.ask("POST", "nodes/d4/drain");
  await shows(page, "#moving", /d4 drain.* \d+ of \d+ copies moved · .*B to go · .*(left|stalled)/);
  await shows(page, "#moving", /The next transfer, of shard \d+, waits: .*transfers are limited to 1 B\/s/);
  await readsWell(page, "drain");
  assert.equal(await page.getByText("safe to stop").count(), 0);
  await cluster.setPolicy({ max_bytes_per_s: 0 });
  await shows(page, card("d4"), /drained, safe to stop 0 copies/);

  assert.doesNotMatch(await page.locator("#events").innerText(), /migration done/);
  await page.getByLabel("Kinds of events").selectOption("All events");
  await shows(page, "#events", /migration done/);

  await cluster.kill("d4");
  cluster.paste(await page.locator("#moving code", { hasText: "remove" }).innerText());
  await page.locator(card("d4")).waitFor({ state: "detached" });
});

for (const remedy of ["nodes undrain d1", "rebalance resume"]) {
  test(`a drained node is not offered for removal while the remedy of a problem is ${remedy}`, async (t) => {
    const status = await cluster.ask("GET", "status");
    status.health.reasons = [{ code: "shards_degraded", status: "degraded", detail: "", advice: "", remedy: `ruvector-cluster ${remedy}` }];
    const listed = await cluster.ask("GET", "nodes");
    listed.nodes.find(({ id }) => id === "d1").intent = "drained";
    const page = await openPage(t, home(), async (page) => {
      await page.route(/v1\/status/, (route) => route.fulfill({ json: status }));
      await page.route(/v1\/nodes(\?|$)/, (route) => route.fulfill({ json: listed }));
    });
    await shows(page, "#moving", /nodes undrain d1/);
    assert.equal(await page.locator("#moving code", { hasText: "remove" }).count(), 0);
  });
}

test("a migration shows its bytes and the time left", async (t) => {
  // Real copies of this size are done between two polls.
  const migration = { id: 9, shard: 1, kind: "move", from: "d1", to: "d2", phase: "copying", reason: "requested", bytes_done: 25e7, bytes_total: 1e9, eta_ms: 180_000 };
  const status = { ...(await cluster.ask("GET", "status")), moving: { migrations: 1, bytes_left: 75e7, eta_ms: 180_000 } };
  const page = await openPage(t, home(), async (page) => {
    await page.route(/v1\/status/, (route) => route.fulfill({ json: status }));
    await page.route(/v1\/migrations/, (route) => route.fulfill({ json: { migrations: [migration] } }));
  });
  await shows(page, "#moving", /1 active · 715\.2 MiB to go.*shard 1 move from d1 to d2 copying .*238\.4 MiB of 953\.6 MiB · about 3 min left/);
});

test("markup in a zone, rack or label stays text, and no node can have it as its name", async (t) => {
  await assert.rejects(cluster.ask("PUT", `nodes/${encodeURIComponent(MARKUP)}`, { addr: cluster.addresses.d4, store_id: "s" }), /: 400 /);
  await cluster.ask("PATCH", "nodes/d1", { zone: MARKUP, rack: MARKUP, labels: { [MARKUP]: MARKUP } });
  const page = await openPage(t, `${home()}#node=d1`);
  await shows(page, "#nodes", /Zone <img src=x .*Rack <img src=x /);
  await shows(page, "dialog", /Labels <img src=x .*>=<img src=x /);
  await shows(page, "#events", /<img src=x /);
  assert.equal(await page.locator("main img, dialog img").count(), 0);
});

test("markup in a node's name stays text, and is one word in a command", async (t) => {
  const page = await openPage(t, home(), (page) => page.route(/v1\/(?!watch)/, async (route) => {
    const response = await route.fetch({ url: route.request().url().replace(encodeURIComponent(MARKUP), "d2") });
    await route.fulfill({ status: response.status(), body: (await response.text()).replace(/\b(d2|n1)\b/g, MARKUP) });
  }));
  await page.locator(`${card(MARKUP)} .cell`).first().click();
  await page.locator("dialog").getByRole("link", { name: MARKUP }).click();
  await shows(page, "dialog", /^Node <img src=x /);
  const line = await page.locator("dialog code", { hasText: "drain --wait" }).innerText();
  assert.equal(cluster.shell(`printf '%s|' ${line}`), `ruvector-cluster|--url|${cluster.seeds}|nodes|drain|--wait|${MARKUP}|`);
  assert.equal(await page.locator("main img, dialog img, #source img").count(), 0);
});
