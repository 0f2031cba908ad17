// The control nodes: their roles, their lag, and how many failures the quorum tolerates.

/** @import {Model} from "./model.js" */
/** @import {ControlNode, Status} from "./types.js" */
import { hasTls, hasToken } from "./api.js";
import { h } from "./dom.js";
import { count, duration, option, UNKNOWN } from "./format.js";
import { byName } from "./model.js";
import { badge, command, heading, prose, table } from "./parts.js";

/** The same threshold as the health reason `certificate_ends`, for a certificate without `warn_at`. */
const CERTIFICATE_WARNING_MS = 14 * 86_400_000;

/** @param {ControlNode} node */
const address = (node) => node.client_url.replace(/^https?:\/\//, "");

/** A link to this page on another control node. The scheme is never copied from the response. @param {ControlNode} node @param {string} text */
export function dashboardLink(node, text) {
  const scheme = hasToken() || node.client_url.startsWith("https:") ? "https" : "http";
  return h("a", { href: `${scheme}://${address(node)}/ui/` }, text);
}

/** The `--url` by which the command line reaches this cluster from the browser's machine. @param {Status} status */
export function urlOption(status) {
  const advertised = status.control_nodes.map(address).sort();
  const own = `${location.hostname}:${location.port || (hasTls ? 443 : 80)}`;
  // A tunnel or a proxy may be the only way to the cluster. The command line can't use one that adds a path prefix.
  const isDetour = !advertised.includes(own) && location.pathname.startsWith("/ui/");
  // Nor can it use a proxy with its own certificate. It skips such an address, and those of other clusters, by checking the CA.
  if (hasToken()) return option("url", [...advertised, ...(isDetour ? [own] : [])].map((one) => `https://${one}`).join(","));
  return option("url", (isDetour && !hasTls) || advertised.length === 0 ? own : advertised.join(","));
}

const accessView = () => h("div", "row",
  h("p", "muted", prose("The commands on this page need an access file. Add `--access FILE`, save it as "
    + "`~/.config/ruvector-cluster/access.json`, or set it in the environment:")),
  command("export RUVECTOR_CLUSTER_ACCESS=admin.json"));

/** @param {ControlNode} node @param {Status} status */
function state(node, status) {
  const isPlanned = status.health.reasons.some(({ code, nodes }) => code === "control_nodes_in_maintenance" && nodes?.includes(node.id));
  if (!node.answers && isPlanned) return badge("warn", "in maintenance");
  if (!node.answers) return badge("bad", "not responding");
  if (!status.from_leader) return badge("warn", "has no leader");
  if (node.leads) return badge("good", "leader");
  if (node.role === "voter") return badge("idle", "follower");
  return badge("idle", node.learner_only === false ? "spare" : node.role);
}

/** The certificate that expires first, preferring those that need a warning. @param {ControlNode} node @param {number} now */
function certificates(node, now) {
  const byExpiry = [...node.certificates].sort((a, b) => Date.parse(a.expires_at) - Date.parse(b.expires_at));
  const ending = byExpiry.find(({ expires_at, warn_at }) =>
    now > (warn_at ? Date.parse(warn_at) : Date.parse(expires_at) - CERTIFICATE_WARNING_MS));
  const first = ending ?? byExpiry[0];
  if (!first) return node.answers ? "none" : UNKNOWN;
  const leftMs = Date.parse(first.expires_at) - now;
  if (leftMs <= 0) return badge("bad", `${first.kind} has expired`);
  const text = `${first.kind} expires in ${duration(leftMs)}`;
  return ending ? badge("warn", text) : text;
}

/** @param {Model} model @param {Status} status */
export function controlView(model, status) {
  const nodes = [...status.control_nodes].sort((a, b) => byName(a.id, b.id));
  const tolerated = status.from_leader ? `${status.health.failures_tolerated || "none"} may fail` : "no leader";
  const known = model.failures.has("status") ? "last known: " : "";
  const hasZones = nodes.some((node) => node.zone);
  const columns = ["Node", "State", ...(hasZones ? ["Zone"] : []), "Address", "Lag", "Version", "Certificates"];
  return [
    heading("Control nodes", `${known}${nodes.filter((node) => node.answers).length} of ${nodes.length} responding · ${tolerated}`),
    h("div", "panel", table(columns, nodes.map((node) => [
      node.id,
      h("b", "", node.id),
      state(node, status),
      ...(hasZones ? [node.zone ?? UNKNOWN] : []),
      dashboardLink(node, address(node)),
      node.lag_entries == null ? UNKNOWN : count(node.lag_entries, "entry", "entries"),
      node.version ?? UNKNOWN,
      certificates(node, model.now),
    ])), hasToken() && accessView()),
  ];
}
