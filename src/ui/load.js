// The load section: the busiest nodes, and the hotspots that the leader reports.

/** @import {Model} from "./model.js" */
/** @import {DataNode, Heat} from "./types.js" */
import { h } from "./dom.js";
import { duration, number, work } from "./format.js";
import { badge, bar, command, empty, heading, nodeLink, prose, shardLink, table } from "./parts.js";

const BUSIEST = 8;
const HOTTEST = 2;
/** Figures older than this are shown with their age. */
const FRESH_MS = 10_000;

/** @param {DataNode} node */
const rate = (node) => (node.reads_per_s ?? 0) + (node.writes_per_s ?? 0);

/** @param {import("./dom.js").View} link @param {Heat} heat */
function hotspot(link, { load, time_us_per_s: time, factor, advice }) {
  return h("div", { key: link.attributes.href, class: "row" },
    h("div", "line", link, badge("note", `${factor.toFixed(1)} × the mean`), h("span", "muted", `${number(load)}/s on average`, time != null && `, ${work(time)} of work`)),
    h("p", "muted small", prose(advice)));
}

/** @param {Model} model */
export function loadView(model) {
  if (!model.status?.from_leader) return [heading("Load", ""), h("div", "panel", empty("Load figures are unavailable without a leader."))];
  const busy = model.sortedNodes().filter((node) => node.status !== "down" && rate(node) >= 0.5).sort((a, b) => rate(b) - rate(a));
  const { shards } = model.hotspots;
  const nodes = model.hotspots.nodes.filter(({ id }) => model.nodes.get(id)?.status !== "down");
  const ageMs = Date.now() - model.nodesAt;
  return [
    heading("Load", busy.length > 0 && `busiest nodes${model.nodesAt && ageMs > FRESH_MS ? `, ${duration(ageMs)} ago` : ""}`),
    h("div", "pair",
      h("div", "panel", busy.length === 0 ? empty("No node reports reads or writes right now.")
        : table(["Node", "Load", "Reads/s", "Writes/s"], busy.slice(0, BUSIEST).map((node) => [
          node.id, nodeLink(node.id), bar(rate(node), rate(busy[0]), `Load of ${node.id}`),
          number(node.reads_per_s ?? 0), number(node.writes_per_s ?? 0),
        ]))),
      shards.length + nodes.length > 0 && h("div", "panel",
        shards.slice(0, HOTTEST).map((shard) => hotspot(shardLink(shard.id), shard)),
        nodes.slice(0, HOTTEST).map((node) => hotspot(nodeLink(node.id), node)),
        h("div", "row", command("ruvector-cluster hotspots")))),
  ];
}
