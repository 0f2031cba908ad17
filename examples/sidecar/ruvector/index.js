// Shards Ruvector (docs/start/ruvector.md). Usage: node index.js DIMENSIONS [METRIC]. Those configure the collection `default`.
// Config: {"dimensions": 3, "metric": "cosine"}. Value: {"vector": [...], "metadata": ...}. Query: {"vector": [...], "k": 10}.
const { createHash } = require("node:crypto");
const net = require("node:net");
const readline = require("node:readline");
const { VectorDB, isNative } = require("ruvector");

const DEFAULT_CONFIG = { dimensions: Number(process.argv[2]), metric: process.argv[3] };
if (!isNative()) throw new Error("ruvector has no native module for this platform");
if (!(DEFAULT_CONFIG.dimensions > 0)) throw new Error("usage: node index.js DIMENSIONS [METRIC]");

// Bad input must never reach the native code, since a crash there ends the indexes of all collections.
function checkVector(vector, { dimensions }) {
  const fits = (number) => typeof number === "number" && Math.abs(number) < 1e15; // Distances must fit a float32.
  if (!Array.isArray(vector) || vector.length !== dimensions || !vector.every(fits)) {
    throw new Error(`vector must have ${dimensions} numbers between -1e15 and 1e15`);
  }
}

// One copy of a shard. Each method handles the sidecar's request of that name.
// Ruvector's graph keeps deleted vectors, and searches miss a vector that it has dozens of times. So each distinct vector is
// inserted once, under its hash, and never deleted. The rows that have it now are listed beside the graph.
class Index {
  open({ dir, config }) {
    this.config = config ?? DEFAULT_CONFIG;
    const { dimensions, metric = "euclidean" } = this.config;
    if (!["euclidean", "cosine"].includes(metric)) throw new Error("metric must be euclidean or cosine");
    // Ruvector reserves memory for `maxElements`, but grows beyond it.
    this.db = new VectorDB({ dimensions, metric, storagePath: `memory://${dir}`, hnsw: { maxElements: 1000 } });
    this.rowsByVector = new Map(); // A vector's hash -> the metadata of its rows, by key.
    this.vectorByKey = new Map();
  }

  // Ruvector can't list its ids. So each index starts empty, and the sidecar sends all rows.
  stamps() {
    return { rows: [] };
  }

  validate({ config, values }) {
    for (const value of values) checkVector(value?.vector, config ?? DEFAULT_CONFIG);
  }

  async apply({ put, remove }) {
    for (const key of [...remove, ...put.map((row) => row.key)]) {
      this.rowsByVector.get(this.vectorByKey.get(key))?.delete(key);
      this.vectorByKey.delete(key);
    }
    const added = [];
    for (const { key, value } of put) {
      const vector = Float32Array.from(value.vector);
      let id = createHash("sha256").update(vector).digest("base64");
      if (this.config.metric === "cosine" && !this.rowsByVector.has(id)) {
        // This metric can't tell multiples and nearly equal vectors apart, so they count as one.
        await this.db.insertBatch(added.splice(0));
        const [nearest] = await this.db.search({ vector, k: 1 });
        if (nearest?.score < 1e-6) id = nearest.id;
      }
      if (!this.rowsByVector.has(id)) {
        this.rowsByVector.set(id, new Map());
        added.push({ id, vector });
      }
      this.rowsByVector.get(id).set(key, value.metadata);
      this.vectorByKey.set(key, id);
    }
    await this.db.insertBatch(added);
  }

  async query({ query: { vector, k = 10, ...unknown } }) {
    checkVector(vector, this.config);
    if (!Number.isInteger(k) || k < 1 || k > 10000) throw new Error("k must be from 1 to 10000");
    if (Object.keys(unknown).length > 0) throw new Error("a query has only vector and k");
    // Vectors without rows count toward Ruvector's k.
    for (let wanted = k; ; wanted *= 4) {
      const result = [];
      for (const { id, score } of await this.db.search({ vector, k: wanted })) {
        for (const [key, metadata] of this.rowsByVector.get(id)) {
          if (result.push({ key, score, metadata }) === k) return { result };
        }
      }
      if (wanted >= this.rowsByVector.size) return { result };
    }
  }
}

// Opens a connection to the sidecar, and calls `handle` with each request.
function connect(handle) {
  const socket = net.connect(process.env.RUVECTOR_SOCKET);
  readline.createInterface({ input: socket }).on("line", (line) => handle(JSON.parse(line))).on("error", () => {});
  return socket.on("error", () => socket.destroy());
}

function serveIndex() {
  const index = new Index();
  const socket = connect(async (request) => {
    try {
      socket.write(JSON.stringify((await index[request.op](request)) ?? {}) + "\n");
    } catch (error) {
      socket.write(JSON.stringify({ error: error.message }) + "\n");
    }
  });
}

const first = connect((request) => request.op === "connect" && serveIndex());
first.on("close", () => process.exit(0)).write('{"protocol":1}\n');
