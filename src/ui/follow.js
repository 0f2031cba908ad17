// Polls what the watch does not carry: health, the shards' statuses, unreplicated node fields, progress and events.
// The leader serves these, so a larger cluster is polled less often. Each poll has at most one request in flight.

/** @import {Model} from "./model.js" */
/** @import {Status} from "./types.js" */
import { get, Refusal, sleep } from "./api.js";
import { watch } from "./watch.js";

const TICK_MS = 200;
const MIN_PERIOD_MS = 2_000;
/** Rows of draining, starting or suspect nodes that one round reads between two full lists. */
const SINGLE_ROWS = 8;
const MIGRATIONS = 200;
const SPLITS = 200;
const EVENTS = 50;
/** The pause after a request that runs the planner, as a multiple of its duration. */
const PLAN_REST = 20;
/** The statuses of 100,000 shards are read at most every 5 s. */
const SHARDS_PER_MS = 20;

/** @typedef {{changed: () => void, refused: (refusal: Refusal) => void, eventKind: () => string}} Page */

/** Keeps a model current until `signal` aborts. */
export class Follower {
  #eventsRevision = -1;
  #eventKind = "";
  #round = 0;
  #planMs = 0;
  #explainMs = 0;
  /** What the model had when the statuses were last requested. @type {{revision?: number | null, statusAt?: number}} */
  #statusesRead = {};

  /** @param {Model} model @param {AbortSignal} signal @param {Page} page */
  constructor(model, signal, page) {
    this.model = model;
    this.signal = signal;
    this.page = page;
  }

  /** The node list grows with the copies. The period is 2 s up to 10,000 copies and 33 nodes, and 60 s from 300,000 or 1,000. */
  get #listPeriodMs() {
    const copies = this.model.shardCount * (this.model.status?.replication_factor ?? 1);
    return Math.min(60_000, Math.max(MIN_PERIOD_MS, copies / 5, this.model.nodes.size * 60));
  }

  async run() {
    const { model, page } = this;
    /** @param {number} ageMs */
    const regularly = (ageMs) => ageMs >= Math.min(4_000, this.#listPeriodMs);
    this.#poll("status", regularly, () => this.#status());
    while (!model.status?.cluster_id) {
      await sleep(TICK_MS / 4);
      if (this.signal.aborted) return;
    }
    watch(model, this.signal, page.changed);
    this.#poll("nodes", () => model.revision !== null && Date.now() - model.nodesAt >= this.#listPeriodMs, () => this.#nodes());
    this.#poll("drains", (ageMs) => regularly(ageMs) && this.#listPeriodMs > MIN_PERIOD_MS, () => this.#singleRows());
    this.#poll("migrations", (ageMs) => regularly(ageMs) && (model.migrations.size > 0 || model.status?.moving.migrations !== 0),
      () => this.#migrations());
    const hasSplits = () => model.status?.health.reasons.some(({ code }) => code === "shards_splitting") === true;
    this.#poll("splits", (ageMs) => regularly(ageMs) && (model.splitting.length > 0 || hasSplits()), () => this.#splits());
    this.#poll("shards", (ageMs) => this.#areStatusesDue(ageMs), () => this.#statuses());
    const hasNext = () => model.nextTransfer !== null || model.status?.moving.next_shard !== undefined;
    this.#poll("next transfer", (ageMs) => hasNext() && ageMs >= Math.max(this.#listPeriodMs, PLAN_REST * this.#explainMs),
      () => this.#nextTransfer());
    this.#poll("collections", (ageMs) => model.hasCollections && ageMs >= this.#listPeriodMs, () => this.#collections());
    this.#poll("hotspots", (ageMs) => ageMs >= Math.max(10_000, this.#listPeriodMs), () => this.#hotspots());
    this.#poll("resources", (ageMs) => model.live && ageMs >= Math.max(10_000, this.#listPeriodMs, PLAN_REST * this.#planMs),
      () => this.#resources());
    this.#poll("events",
      () => model.status?.revision !== this.#eventsRevision || page.eventKind() !== this.#eventKind,
      () => this.#events());
  }

  /** @param {string} name @param {(ageMs: number) => boolean} isDue @param {() => Promise<void>} read */
  async #poll(name, isDue, read) {
    const { failures } = this.model;
    for (let last = -Infinity; !this.signal.aborted; await sleep(TICK_MS)) {
      const ageMs = performance.now() - last;
      // While the control node is unreachable, only the status is polled.
      if (name !== "status" && failures.has("status")) continue;
      if (failures.has(name) ? ageMs < MIN_PERIOD_MS : !isDue(ageMs)) continue;
      try {
        await read();
        failures.delete(name);
      } catch (error) {
        if (this.signal.aborted) return;
        if (error instanceof Refusal && [401, 403].includes(error.status)) return this.page.refused(error);
        failures.set(name, error);
      }
      last = performance.now();
      this.page.changed();
    }
  }

  /** @param {string} path @param {import("./api.js").Query} query */
  #get(path, query = {}) {
    return get(path, { ...query, ...this.model.consistency }, this.signal);
  }

  async #status() {
    /** @type {Status} */
    const status = await get("status", {}, this.signal);
    const old = this.model.status;
    const wentBack = old?.from_leader && status.from_leader && status.revision < old.revision;
    if (old?.cluster_id !== status.cluster_id || wentBack) this.model.revision = null;
    if (status.from_leader !== old?.from_leader) this.model.nodesAt = 0;
    this.model.setStatus(status);
  }

  async #nodes() {
    let cursor = null;
    do {
      const list = await this.#get("nodes", cursor ? { cursor } : {});
      for (const row of list.nodes) this.model.refreshNode(row);
      cursor = list.next_cursor;
    } while (cursor);
    this.model.nodesAt = Date.now();
  }

  async #singleRows() {
    const nodes = [...this.model.nodes.values()].filter((node) => node.intent === "draining" || node.starting || node.status === "suspect");
    const first = (this.#round++ % Math.max(1, Math.ceil(nodes.length / SINGLE_ROWS))) * SINGLE_ROWS;
    for (const { id } of nodes.slice(first, first + SINGLE_ROWS)) {
      this.model.refreshNode(await this.#get(`nodes/${encodeURIComponent(id)}`));
    }
  }

  async #statuses() {
    const { revision, statusAt } = this.model;
    const { consistency } = this.model.consistency;
    this.model.setStatuses(await this.#get("statuses"), consistency);
    this.#statusesRead = { revision, statusAt };
  }

  /** A change of the map may change a status. So may a heartbeat, which the page learns of only by polling. @param {number} ageMs */
  #areStatusesDue(ageMs) {
    const { revision, statusAt, shardCount } = this.model;
    const mayHaveChanged = revision !== this.#statusesRead.revision || statusAt !== this.#statusesRead.statusAt;
    return mayHaveChanged && ageMs >= shardCount / SHARDS_PER_MS;
  }

  /** Each request runs the planner, so a failed one is not retried early. The page then gives no cause. */
  async #nextTransfer() {
    const shard = this.model.status?.moving.next_shard;
    const began = performance.now();
    this.model.nextTransfer = shard === undefined ? null : await this.#get(`shards/${shard}/explain`).catch(() => null);
    this.#explainMs = performance.now() - began;
  }

  async #migrations() {
    /** @type {{migrations: import("./types.js").Migration[]}} */
    const { migrations } = await this.#get("migrations", { active: "true", limit: MIGRATIONS });
    this.model.migrations = new Map(migrations.map((migration) => [migration.shard, migration]));
  }

  async #splits() {
    this.model.splitting = (await this.#get("shards", { splitting: "true", limit: SPLITS, ...this.model.allShards })).shards;
  }

  async #collections() {
    /** @type {{collections: import("./types.js").Collection[]}} */
    const { collections } = await this.#get("collections", { dropped: "true" });
    this.model.polled = new Map(collections.map((collection) => [collection.id, collection]));
  }

  async #hotspots() {
    this.model.hotspots = this.model.live ? await get("hotspots", {}, this.signal) : { shards: [], nodes: [] };
  }

  /** Each request runs the planner, so a failed one is not retried early. */
  async #resources() {
    const began = performance.now();
    try {
      this.model.resources = await get("resources", {}, this.signal);
      this.model.resourcesAt = Date.now();
      this.model.resourcesError = null;
    } catch (error) {
      // The poll of the status notices a refused token.
      if (!this.signal.aborted) this.model.resourcesError = error;
    }
    this.#planMs = performance.now() - began;
  }

  async #events() {
    const revision = this.model.status?.revision ?? -1;
    const kind = this.page.eventKind();
    const list = await this.#get("events", { order: "newest", limit: EVENTS, ...(kind && { kind }) });
    this.model.events = list.events;
    this.#eventsRevision = revision;
    this.#eventKind = kind;
  }
}
