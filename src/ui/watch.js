// Keeps the map current: reads it once, then follows the watch. The page's own control node serves both, without the leader.
// It streams with fetch, since EventSource can't send a token.

/** @import {Model} from "./model.js" */
import { get, open, Refusal, sleep } from "./api.js";

/** Three bookmarks, which come every 5 s. */
const IDLE_TIMEOUT_MS = 15_000;
const RETRY_MS = 2_000;
/** The map of 100,000 shards is about 1 MB compressed, and the link may be slow. */
const MAP_TIMEOUT_MS = 60_000;

/** Runs until `signal` aborts. @param {Model} model @param {AbortSignal} signal @param {() => void} changed */
export async function watch(model, signal, changed) {
  while (!signal.aborted) {
    try {
      if (model.revision === null) {
        model.setMap(await get("map", { consistency: "stale" }, signal, MAP_TIMEOUT_MS));
        changed();
      }
      await stream(model, signal, changed);
    } catch (error) {
      if (signal.aborted) return;
      const compacted = error instanceof Refusal && error.status === 410;
      if (!compacted) model.failures.set("map", error);
      // A control node that was unreachable may come back restored from a backup, or as another cluster.
      if (compacted || model.failures.has("status")) model.revision = null;
    }
    await sleep(RETRY_MS);
  }
}

/** @param {Model} model @param {AbortSignal} signal @param {() => void} changed */
async function stream(model, signal, changed) {
  const end = new AbortController();
  let timer = setTimeout(() => end.abort(), IDLE_TIMEOUT_MS);
  try {
    const response = await open("watch", { from: model.revision ?? 0 }, AbortSignal.any([signal, end.signal]));
    model.failures.delete("map");
    model.isWatchLeaderless = response.headers.has("X-No-Leader");
    changed();
    for await (const line of lines(response)) {
      if (model.revision === null) return;
      if (line === "event: no_leader") {
        model.isWatchLeaderless = true;
        changed();
      }
      if (!line.startsWith("data:")) continue;
      clearTimeout(timer);
      timer = setTimeout(() => end.abort(), IDLE_TIMEOUT_MS);
      const { revision, changes } = JSON.parse(line.slice("data:".length));
      for (const change of changes ?? []) model.apply(change);
      model.revision = revision;
      if (changes) changed();
    }
  } finally {
    clearTimeout(timer);
    end.abort();
  }
}

/** @param {Response} response */
async function* lines(response) {
  if (!response.body) return;
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (let chunk = await reader.read(); !chunk.done; chunk = await reader.read()) {
    const parts = chunk.value.split("\n");
    parts[0] = rest + parts[0];
    rest = parts.pop() ?? "";
    yield* parts;
  }
}
