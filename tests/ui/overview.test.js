// The cluster of docs/dashboard.png, which this file writes into UI_SHOTS.

import { join } from "node:path";
import { after, before, test } from "node:test";
import { card, openPage, shows } from "./support/browser.js";
import { Cluster } from "./support/cluster.js";

const cluster = new Cluster();
before(async () => {
  await cluster.startControls(3, { shards: 6, options: ["--failure-timeout", "10s"] });
  await cluster.startData(6, (index) => ["--zone", `eu-${"abc"[index >> 1]}`]);
  await cluster.setPolicy({ down_grace_ms: 3_600_000 });
  for (const [name, shards] of Object.entries({ orders: 12, users: 6, sessions: 4 })) {
    cluster.shell(`ruvector-cluster collections create ${name} --dimensions 3 --shards ${shards}`);
  }
  await cluster.write(100);
});
after(() => cluster.stop());

test("the remedy for a dead node makes its collections healthy again", async (t) => {
  const page = await openPage(t, `${cluster.url()}/ui/`);
  await cluster.kill("d3");
  await shows(page, "#health", /Vectors 100 .*nodes down d3 .*shards degraded/);
  await shows(page, card("d3"), /down/);
  await shows(page, "#collections", /4 degraded/);
  if (process.env.UI_SHOTS) {
    const { y, height } = await page.locator("#collections").boundingBox();
    const clip = { x: 0, y: 0, width: page.viewportSize().width, height: y + height + 12 };
    await page.screenshot({ path: join(process.env.UI_SHOTS, "dashboard.png"), fullPage: true, clip, caret: "initial" });
  }
  cluster.paste(await page.locator("#health .finding", { hasText: "nodes down" }).locator(".command code").textContent());
  await shows(page, "#collections", /4 healthy/);
});
