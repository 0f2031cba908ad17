// A node's copies as cells. The fill shows the copy's role, and a mark shows the shard's state, so neither needs colour.

/** @import {Model} from "./model.js" */
/** @import {DataNode} from "./types.js" */
import { h } from "./dom.js";

/** @type {Record<string, string>} */
const ROLES = { primary: "primary", replica: "replica", filling: "receiving data", lost: "down or out of sync" };
const WORST_FIRST = ["unavailable", "unassigned", "degraded", "migrating", "active"];

/** @param {Model} model @param {DataNode} node @param {number} id */
function roleOf(model, node, id) {
  const shard = model.shards[id];
  if (node.status === "down") return "lost";
  if (shard.primary === node.id) return "primary";
  if (shard.in_sync.includes(node.id)) return "replica";
  return shard.learners?.includes(node.id) || model.migrations.get(id)?.to === node.id ? "filling" : "lost";
}

/** The map has no learners, so those from before the watch began come from their migrations. @param {Model} model @param {DataNode} node */
function shardsOf(model, node) {
  const ids = new Set(model.held.get(node.id));
  for (const { to, phase, shard } of model.migrations.values()) {
    if (to === node.id && phase !== "queued" && model.shards[shard]) ids.add(shard);
  }
  return [...ids].sort((a, b) => a - b);
}

/**
 * Shows at most `limit` cells, preferring the worst states. Tab reaches the first, and the arrow keys the others.
 * @param {Model} model @param {DataNode} node @param {number} limit @param {number | null} found A shard to highlight.
 */
export function cellsView(model, node, limit, found = null) {
  const cells = shardsOf(model, node).map((id) => {
    const state = model.shardState(id);
    return { id, state, rank: id === found ? -1 : WORST_FIRST.indexOf(state) };
  });
  if (cells.length > limit) cells.sort((a, b) => a.rank - b.rank);
  const digits = String(model.shards.length - 1).length;
  return h("div", { class: `cells digits-${digits}`, role: "group", "aria-label": `Shards on ${node.id}` },
    cells.slice(0, limit).map(({ id, state }, index) => {
      const role = roleOf(model, node, id);
      const label = `shard ${id}${model.ofCollection(id)}, ${state}; this copy: ${ROLES[role]}`;
      return h("a", {
        key: id, href: `#shard=${id}`, class: `cell ${role} ${state}${id === found ? " found" : ""}`,
        title: label, "aria-label": label, tabindex: index === 0 ? 0 : -1,
      }, String(id));
    }));
}

export function legend() {
  /** @param {string} classes @param {string} text */
  const entry = (classes, text) => h("span", "", h("span", { class: `cell ${classes}`, "aria-hidden": "true" }, "7"), text);
  return h("div", "legend",
    Object.entries(ROLES).map(([role, text]) => entry(role, text)),
    ["migrating", "degraded", "unavailable"].map((state) => entry(`replica ${state}`, `shard ${state}`)));
}

/** Moves the focus within a grid of cells or nodes. @param {KeyboardEvent} event */
export function moveFocus(event) {
  const from = event.target;
  if (!(from instanceof HTMLElement) || !from.parentElement?.matches(".cells, .chips")) return;
  const all = [...from.parentElement.querySelectorAll("a")];
  const at = all.findIndex((link) => link === from);
  const columns = all.filter((link) => link.offsetTop === all[0].offsetTop).length;
  const to = { ArrowLeft: at - 1, ArrowRight: at + 1, ArrowUp: at - columns, ArrowDown: at + columns, Home: 0, End: all.length - 1 }[event.key];
  if (to === undefined) return;
  event.preventDefault();
  all[to]?.focus();
}
