// Ranks texts by how often they have a word, on the bare protocol. Value: {"text": "..."}. Query: {"word": "fox", "k": 10}.
const net = require("node:net");
const readline = require("node:readline");
const words = (text) => text.toLowerCase().match(/[\p{L}\p{N}]+/gu) ?? [];

// Opens a connection to the sidecar, and calls `handle` with each request.
function connect(handle) {
  const socket = net.connect(process.env.RUVECTOR_SOCKET);
  readline.createInterface({ input: socket }).on("line", (line) => handle(JSON.parse(line))).on("error", () => {});
  return socket.on("error", () => socket.destroy());
}

function serveIndex() {
  const texts = new Map(); // Each connection has its own index.
  const ops = {
    open: () => ({}),
    stamps: () => ({ rows: [] }), // An index in memory is empty when it opens.
    validate: ({ values }) => (values.every((value) => typeof value?.text === "string") ? {} : { error: "text must be a string" }),
    apply({ put, remove }) {
      for (const key of remove) texts.delete(key);
      for (const { key, value } of put) texts.set(key, words(value.text));
      return {};
    },
    query({ query: { word, k = 10 }, prefix = "" }) {
      const wanted = word.toLowerCase(), rows = [...texts].filter(([key]) => key.startsWith(prefix));
      const hits = rows.map(([key, text]) => ({ key, score: -text.filter((each) => each === wanted).length }));
      return { result: hits.filter((hit) => hit.score < 0).sort((a, b) => a.score - b.score).slice(0, Math.min(k, 1000)) };
    },
  };
  const socket = connect((request) => {
    try {
      socket.write(JSON.stringify(ops[request.op](request)) + "\n");
    } catch (error) {
      socket.write(JSON.stringify({ error: String(error) }) + "\n");
    }
  });
}

const first = connect((request) => request.op === "connect" && serveIndex());
first.on("close", () => process.exit(0)).write('{"protocol":1,"partitions":true}\n');
