// The table of collections. The watch keeps their records current, and a poll adds their vectors, health and last backup.

/** @import {Model} from "./model.js" */
/** @import {CollectionRecord} from "./types.js" */
import { h } from "./dom.js";
import { ago, count, number, time, UNKNOWN } from "./format.js";
import { byName } from "./model.js";
import { badge, heading, table } from "./parts.js";

const WORST_FIRST = /** @type {const} */ (["unavailable", "unassigned", "degraded"]);
const ROW_ORDER = ["unavailable", "creating", "degraded", UNKNOWN, "healthy", "dropped"];

/** @param {CollectionRecord} record */
function rules({ placement }) {
  const kinds = /** @type {const} */ (["require", "exclude"]);
  return kinds.flatMap((kind) => Object.entries(placement[kind] ?? {}).map(([label, values]) => `${kind} ${label}=${values.join(",")}`));
}

/** The leader's last assessment, unless the collection has changed its state since. @param {Model} model @param {CollectionRecord} record */
function polledHealth(model, record) {
  const polled = model.polled.get(record.id);
  return polled?.state === record.state ? polled.health : null;
}

/** The watch shows a down node before the next poll does. @param {Model} model @param {CollectionRecord} record @param {number[]} shards */
function status(model, record, shards) {
  if (record.state !== "active") return record.state;
  const polled = polledHealth(model, record)?.status ?? UNKNOWN;
  const seen = new Set([polled, ...shards.map((id) => model.shardState(id))]);
  if (seen.has("unavailable") || seen.has("unassigned")) return "unavailable";
  return seen.has("degraded") ? "degraded" : polled;
}

/** @param {Model} model @param {CollectionRecord} record @param {string} current */
function health(model, record, current) {
  if (record.state !== "active") return null;
  const tone = current === "unavailable" ? "bad" : current === "degraded" ? "warn" : "idle";
  return [
    current === UNKNOWN ? UNKNOWN : badge(tone, model.live ? current : `was ${current}`),
    polledHealth(model, record)?.reasons.map(({ detail }) => h("div", "muted small", detail)),
  ];
}

/** An active collection shows the state of its worst shards. @param {Model} model @param {CollectionRecord} record @param {number[]} shards */
function state(model, record, shards) {
  if (record.state === "dropped") {
    return [badge("idle", "dropped"),
      h("div", "muted small", record.purge_at ? `purged at ${time(record.purge_at, model.now)}` : "no deadline")];
  }
  if (model.polled.get(record.id)?.error) return badge("bad", `${record.state}, with an error`);
  if (record.state !== "active") return badge("note", record.state);
  const byState = Map.groupBy(shards, (id) => model.shardState(id));
  const worst = WORST_FIRST.find((name) => byState.has(name));
  if (worst) return badge(worst === "degraded" ? "warn" : "bad", `${count(byState.get(worst)?.length ?? 0, "shard")} ${worst}`);
  return badge("idle", model.live ? "active" : "was active");
}

/** @param {Model} model */
export function collectionsView(model) {
  if (!model.hasCollections) return null;
  const shardsOf = Map.groupBy(model.collectionOf.keys(), (shard) => model.collectionOf.get(shard));
  const records = [...model.collections.values()].filter(({ id }) => id !== 0);
  // The map has no record of `default` until it gets an alias or a rule. It has no shards if no data node holds it.
  const polledDefault = model.polled.get(0);
  if (polledDefault?.shards) {
    records.push(model.collections.get(0) ?? polledDefault);
    shardsOf.set(0, Object.keys(model.shards).map(Number).filter((shard) => !model.collectionOf.has(shard)));
  }
  const rows = records.map((record) => ({ record, current: status(model, record, shardsOf.get(record.id) ?? []) }));
  rows.sort((a, b) => ROW_ORDER.indexOf(a.current) - ROW_ORDER.indexOf(b.current) || byName(a.record.name, b.record.name));
  return [
    heading("Collections", count(records.length, "collection")),
    h("div", { class: "panel scroll", tabindex: 0, role: "group", "aria-label": "All collections" },
      table(["Name", "Aliases", "State", "Shards", "Factor", "Rules", "Vectors", "Health", "Last backup", "Error"], rows.map(({ record, current }) => {
        const shards = shardsOf.get(record.id) ?? [];
        const { vectors, error, last_backup_at } = model.polled.get(record.id) ?? {};
        return [
          record.id,
          [h("b", "", record.name), h("span", "muted", ` @${record.id}`),
            record.partition_separator && h("div", "muted small", `partitioned by “${record.partition_separator}”`)],
          record.aliases.join(", "),
          state(model, record, shards),
          number(shards.length),
          number(record.replication_factor),
          rules(record).join("; "),
          vectors == null ? UNKNOWN : number(vectors),
          health(model, record, current),
          last_backup_at ? ago(last_backup_at, model.now) : model.polled.has(record.id) ? "none" : UNKNOWN,
          error,
        ];
      }))),
  ];
}
