// The page of a cluster with TLS and tokens.

import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { openPage, readsWell, shows } from "./support/browser.js";
import { Cluster } from "./support/cluster.js";
import { until } from "./support/wait.js";

const cluster = new Cluster();
before(async () => {
  await cluster.startControls(1, { secure: true });
  await until(() => cluster.shell("ruvector-cluster tokens list"));
});
after(() => cluster.stop());

const createToken = (name, role) => JSON.parse(cluster.shell(`ruvector-cluster tokens create ${name} --role ${role}`)).token;

async function signIn(page, token) {
  await page.locator("#token:focus").fill(token);
  await page.keyboard.press("Enter");
}

test("a missing token, a wrong one and too low a role each get their own message", async (t) => {
  const page = await openPage(t, `${cluster.url()}/ui/`);
  await shows(page, "#sign-in", /needs a token/);
  await signIn(page, "wrong");
  await shows(page, "#sign-in", /does not accept this token/);
  await signIn(page, createToken("joiner", "join"));
  await shows(page, "#sign-in", /role is not sufficient/);
  await readsWell(page, "sign-in");
  assert.equal(await page.evaluate(() => sessionStorage.length), 0);
});

test("a reader's token stays in its tab until it signs out or is revoked", async (t) => {
  const token = createToken("viewer", "reader");
  const page = await openPage(t, `${cluster.url()}/ui/`);
  const urls = [];
  page.on("request", (request) => urls.push(request.url()));
  await Promise.all([page.waitForResponse((answer) => answer.url().includes("/v1/watch") && answer.ok()), signIn(page, ` ${token} `)]);
  await page.reload();
  await shows(page, "#control", /expires in \d+ days/);
  await shows(page, "#events", /viewer.* token:admin/);
  await shows(page, "#nodes", /No data node has registered/);
  assert.deepEqual(await page.context().storageState(), { cookies: [], origins: [] });
  assert(![...urls, await page.content()].some((text) => text.includes(token)));

  await page.getByRole("button", { name: "Sign out" }).click();
  await shows(page, "#sign-in", /needs a token/);
  await signIn(page, token);
  await shows(page, "#events", /viewer/);
  cluster.shell("ruvector-cluster tokens revoke viewer");
  await shows(page, "#sign-in", /no longer valid/);
  assert.doesNotMatch(await page.locator("#cluster").textContent(), /viewer|n1/);
});

test("without TLS the page links to HTTPS, and sends no token, not even a stored one", async (t) => {
  const token = createToken("plain", "reader");
  const sent = [];
  const page = await openPage(t, `http://${cluster.seeds}/ui/#shard=1`, async (page) => {
    page.on("request", (request) => sent.push(request.headers().authorization));
    await page.addInitScript((token) => sessionStorage.setItem("token /v1/", token), token);
  });
  await shows(page, "#sign-in", /needs HTTPS/);
  assert.equal(await page.locator("#token").isVisible(), false);
  assert.equal(await page.locator("#sign-in a").getAttribute("href"), `${cluster.url()}/ui/#shard=1`);
  assert.deepEqual([sent.filter(Boolean), await page.evaluate(() => sessionStorage.length)], [[], 0]);
});

test("a copied command works with each way to name the access file", async (t) => {
  const page = await openPage(t, `${cluster.url()}/ui/`);
  await signIn(page, createToken("copier", "reader"));
  await shows(page, "#control", /--access FILE.*export RUVECTOR_CLUSTER_ACCESS=/);
  const line = await page.locator("#health .command code").first().innerText();
  const [aimed] = /^ruvector-cluster --url \S+/.exec(line);
  assert.throws(() => cluster.paste(`${aimed} members list`), /pass --access/);
  assert.match(cluster.paste(`${aimed} members list --access sec/admin.json`), /n1/);
  assert.match(cluster.paste(`${aimed} members list`, { RUVECTOR_CLUSTER_ACCESS: "sec/admin.json" }), /n1/);
  cluster.shell("mkdir -p .config/ruvector-cluster && cp -p sec/admin.json .config/ruvector-cluster/access.json");
  assert.match(cluster.paste(`${aimed} members list`), /n1/);
});
