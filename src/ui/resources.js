// The resources section: each node's memory, disk and load against its limits, now and after the current plan.

/** @import {Model} from "./model.js" */
/** @import {NodeResources, ResourceUse} from "./types.js" */
import { failure } from "./api.js";
import { h } from "./dom.js";
import { bytes, count, duration, isLight, number, UNKNOWN, work } from "./format.js";
import { byName } from "./model.js";
import { badge, empty, facts, heading, nodeLink, prose, table } from "./parts.js";

/** The table has the fullest nodes. The panel of a node shows any other. */
const ROWS = 12;
/** Figures older than this are shown with their age. */
const FRESH_MS = 15_000;
const KINDS = /** @type {const} */ (["memory", "disk", "load"]);
const NAMES = ["Memory", "Disk", "Load"];

/** A light load may be many times its share, but is no problem. @param {Model} model @param {ResourceUse | null} load */
const hasLightLoad = (model, load) => load && isLight(load.used / 1_000, model.resources?.load_is_time ? load.used : null);

/** The highest ratio of a resource to its limit, now or after the plan. @param {Model} model @param {NodeResources} node */
function pressure(model, { memory, disk, load }) {
  const uses = [memory, disk, hasLightLoad(model, load) ? null : load];
  return Math.max(...uses.map((use) => (use ? Math.max(use.used, use.planned) / (use.limit || 1) : 0)));
}

/** A bar, and the same as text. @param {ResourceUse} use @param {string} whole What 100% is. @param {number} end The value at the bar's end. */
function gauge({ used, planned, total, limit }, whole, end) {
  /** @param {number} value */
  const percent = (value) => `${number(Math.floor((100 * value) / (total || 1)))}%`;
  /** @param {number} value */
  const at = (value) => `${Math.min(100, (100 * value) / (end || 1)).toFixed(1)}%`;
  // The limit is a fraction of the total, rounded down to a whole unit.
  const limitText = `${number((100 * limit) / (total || 1))}%`;
  const isOver = used > 0 && used >= limit;
  const changes = percent(planned) !== percent(used);
  return [
    h("div", {
      key: "gauge", class: `gauge${isOver ? " warn" : ""}${changes ? " changes" : ""}`, "aria-hidden": "true",
      style: `--used: ${at(used)}; --planned: ${at(planned)}; --limit: ${at(limit)}`,
    }),
    h("div", "line spread small",
      h("span", "", `${percent(used)} of ${whole}`, changes && h("b", "", `, ${percent(planned)} planned`)),
      isOver ? badge("warn", `over the limit of ${limitText}`) : h("span", "muted", `limit ${limitText}`)),
  ];
}

/** One entry for each of `NAMES`; null if the leader has no figure. @param {Model} model @param {NodeResources} node */
function gauges(model, { memory, disk, load }) {
  /** @param {number} value */
  const amount = (value) => (model.resources?.load_is_time ? work(value) : `${number(value / 1_000)} requests/s`);
  return [
    memory && gauge(memory, bytes(memory.total), memory.total),
    disk && gauge(disk, bytes(disk.total), disk.total),
    // Load has no maximum, so its bar ends at twice the limit.
    load && (hasLightLoad(model, load) ? h("span", "muted small", `light (${amount(load.used)})`)
      : gauge(load, `its share (${amount(load.total)})`, 2 * load.limit)),
  ];
}

/** The gauges in the panel of a node. @param {Model} model @param {string} id */
export function nodeResources(model, id) {
  const node = model.live && model.resources?.nodes.find((node) => node.id === id);
  if (!node || KINDS.every((kind) => !node[kind])) return null;
  return [h("h3", "", "Resources"), h("div", "gauges", facts(gauges(model, node).map((view, index) => [NAMES[index], view])))];
}

/** @param {Model} model */
export function resourcesView(model) {
  const { resources, resourcesError } = model;
  /** @param {string} text */
  const only = (text) => [heading("Resources", ""), h("div", "panel", empty(prose(text)))];
  if (!model.status?.from_leader) return only("Memory, disk and load are unavailable without a leader.");
  const problem = resourcesError ? `The last request failed: ${failure(resourcesError)}.` : "";
  if (!resources) return only(problem || "Waiting for the leader's figures…");
  const nodes = resources.nodes
    .filter((node) => (model.nodes.get(node.id)?.status ?? "down") !== "down" && KINDS.some((kind) => node[kind]))
    .map((node) => ({ node, pressure: pressure(model, node) }));
  if (nodes.length === 0) return only("No live data node reports memory, disk or load.");
  // A short table keeps the order of the ids, so that its rows don't jump.
  if (nodes.length > ROWS) nodes.sort((a, b) => b.pressure - a.pressure);
  else nodes.sort((a, b) => byName(a.node.id, b.node.id));
  /** Leaves out the resources that no node reports. @template T @param {T[]} cells */
  const reported = (cells) => cells.filter((_, index) => nodes.some(({ node }) => node[KINDS[index]]));
  const ageMs = Date.now() - model.resourcesAt;
  return [
    heading("Resources", [
      resources.moves === 0 ? "no moves planned" : `now, and after ${count(resources.moves, "move")} (▲)`,
      ageMs > FRESH_MS && `, ${duration(ageMs)} ago`,
    ]),
    h("div", "panel",
      table(["Node", ...reported(NAMES)], nodes.slice(0, ROWS).map(({ node }) => [
        node.id, nodeLink(node.id), ...reported(gauges(model, node)).map((view) => view ?? UNKNOWN),
      ])),
      nodes.length > ROWS && h("p", "row muted", `These ${ROWS} of ${number(nodes.length)} nodes are the fullest. Open any other node to see its figures.`),
      problem && h("p", "row muted", prose(problem))),
  ];
}
