// The page's formats, without a browser.

import assert from "node:assert/strict";
import { test } from "node:test";
import { bytes, shortener } from "../../src/ui/format.js";

test("sizes read as in the command line", () => {
  assert.deepEqual([0, 1023, 1024, 1_048_575, 1.5 * 2 ** 30].map(bytes), ["0 B", "1023 B", "1.0 KiB", "1023.9 KiB", "1.5 GiB"]);
});

test("names are cut where they don't differ, or not at all", () => {
  const cut = (...names) => names.map(shortener(names, 16));
  assert.deepEqual(cut("d1", "vector-node-production-1", "vector-node-production-2"), ["d1", "vector-n…ction-1", "vector-n…ction-2"]);
  assert.deepEqual(cut("ip-10-0-1-23.ec2.internal", "ip-10-0-1-24.ec2.internal"), ["ip-10-0-1-23…nal", "ip-10-0-1-24…nal"]);
  const alike = ["vector-node-production-1.eu.example.com", "vector-node-production-2.eu.example.com"];
  assert.deepEqual(cut(...alike), alike);
});
