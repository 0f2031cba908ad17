// The page during and after a split.

import { after, before, test } from "node:test";
import { card, openPage, readsWell, shows } from "./support/browser.js";
import { Cluster } from "./support/cluster.js";
import { until } from "./support/wait.js";

const cluster = new Cluster();
before(async () => {
  await cluster.startControls(1, { options: ["--failure-timeout", "60s"] });
  await cluster.startData(3);
  await cluster.setPolicy({ enabled: false });
  await until(async () => (await cluster.ask("GET", "status")).moving.migrations === 0);
});
after(() => cluster.stop());

test("the page shows a split and the new shard, but not the id of a cancelled split", async (t) => {
  const page = await openPage(t, `${cluster.url()}/ui/`);
  await shows(page, card("d1"), /alive/);
  // A frozen node keeps the split from finishing.
  cluster.signal("d3", "SIGSTOP");
  const gap = (await cluster.ask("POST", "shards/0/split", {})).split.into;
  await cluster.ask("DELETE", "shards/0/split");
  const { into } = (await cluster.ask("POST", "shards/0/split", {})).split;
  await shows(page, "#splits", new RegExp(`shard 0 is splitting off shard ${into} .*an operator requested it waiting for .*d3`));
  await readsWell(page, "splits");
  cluster.signal("d3", "SIGCONT");
  await until(() => page.locator("#splits").isHidden());

  // The first page learns of the shard from its watch, and the second from the map.
  for (const open of [() => page, () => openPage(t, `${cluster.url()}/ui/`)]) {
    const current = await open();
    await shows(current, card("d1"), new RegExp(`${gap - 1} ${into}\\b`));
    await current.locator("#search").fill(`shard ${gap}`);
    await shows(current, ".result", /^0 /);
    await current.locator("#search").fill(`shard ${into}`);
    await current.keyboard.press("Enter");
    await shows(current, "dialog", /It was split off from shard 0/);
  }
});
