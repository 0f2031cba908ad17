// The dashboard. follow.js and watch.js fill the model, each section is a function of the model, and dom.js draws the difference.
// The page only reads. It sends no request while it is hidden.

/** @import {Refusal} from "./api.js" */
import { hasToken, setToken } from "./api.js";
import { moveFocus } from "./cells.js";
import { collectionsView } from "./collections.js";
import { controlView, urlOption } from "./control.js";
import { drawDetail, listenToDetail } from "./detail.js";
import { draw, element, input } from "./dom.js";
import { eventsView } from "./events.js";
import { Follower } from "./follow.js";
import { bannerView, healthView, sourceView } from "./health.js";
import { loadView } from "./load.js";
import { Model } from "./model.js";
import { movingView, splitsView } from "./moving.js";
import { nodeCount, nodesView, search, searchTarget } from "./nodes.js";
import { aimCommands, copy } from "./parts.js";
import { resourcesView } from "./resources.js";
import { signIn } from "./sign-in.js";

/** The gap between redraws is ten times the duration of the last one, within these bounds. */
const MIN_GAP_MS = 250;
const MAX_GAP_MS = 2_000;

let model = new Model();
let following = new AbortController();
let timer = 0;
let nextDrawAt = 0;
const searchBox = input("search");
const signingIn = () => !element("sign-in").hidden;

function redraw() {
  clearTimeout(timer);
  timer = 0;
  const began = performance.now();
  const { status } = model;
  // The title of a hidden tab would keep saying "healthy".
  const state = !document.hidden && (model.failures.has("status") ? "disconnected" : status?.health.status);
  document.title = state ? `${state} · ruvector-cluster` : "ruvector-cluster";
  if (document.hidden) return;
  element("cluster").hidden = !status;
  element("cluster").classList.toggle("stale", !model.live);
  element("cluster").classList.toggle("disconnected", model.failures.has("status"));
  element("sign-out").hidden = !hasToken();
  if (status) aimCommands(urlOption(status));
  draw("source", sourceView(model));
  draw("banner", !signingIn() && bannerView(model));
  draw("health", status && healthView(model, status));
  draw("control", status && controlView(model, status));
  const found = search(model, searchBox.value.trim());
  draw("node-count", nodeCount(model));
  draw("nodes", nodesView(model, found));
  element("collections").hidden = !model.hasCollections;
  draw("collections", collectionsView(model, found.collections, element("collections").querySelector("th")?.clientWidth ?? innerWidth / 4));
  draw("moving", status && movingView(model, status));
  element("splits").hidden = model.splitting.length === 0;
  draw("splits", splitsView(model));
  draw("resources", resourcesView(model));
  draw("load", loadView(model));
  draw("events", eventsView(model));
  drawDetail(model, redraw);
  nextDrawAt = performance.now() + Math.min(MAX_GAP_MS, Math.max(MIN_GAP_MS, 10 * (performance.now() - began)));
}

function changed() {
  timer ||= setTimeout(redraw, nextDrawAt - performance.now());
}

/** @param {Refusal} refusal */
function refused(refusal) {
  const hadAccess = model.status !== null;
  following.abort();
  model = new Model();
  // The panel has to close before the form can take the focus.
  redraw();
  signIn(refusal, hadAccess).then(follow);
  redraw();
}

function follow() {
  following.abort();
  following = new AbortController();
  if (!document.hidden && !signingIn()) {
    new Follower(model, following.signal, { changed, refused, eventKind: () => input("event-kind").value }).run();
  }
  redraw();
}

document.addEventListener("visibilitychange", follow);
addEventListener("resize", changed);
document.addEventListener("click", ({ target }) => {
  if (target instanceof HTMLElement && target.matches(".copy")) copy(target);
});
document.addEventListener("keydown", (event) => {
  if (event.altKey || event.ctrlKey || event.metaKey) return;
  if (event.key !== "/" || event.target instanceof HTMLInputElement) return moveFocus(event);
  event.preventDefault();
  searchBox.focus();
});
searchBox.addEventListener("input", redraw);
searchBox.addEventListener("keydown", (event) => {
  const target = event.key === "Enter" && searchTarget(model, searchBox.value.trim());
  if (!target) return;
  event.preventDefault();
  location.hash = target;
});
element("sign-out").addEventListener("click", () => {
  setToken(null);
  model = new Model();
  follow();
});
listenToDetail(redraw);
follow();
