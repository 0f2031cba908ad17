const { randomUUID } = require('node:crypto');
const { readFileSync } = require('node:fs');
const { setTimeout: sleep } = require('node:timers/promises');

// CLOCK_BOOTTIME, in steps of 10 ms. performance.now() stops during a suspend, and Date.now() can jump back.
const nowMs = () => parseFloat(readFileSync('/proc/uptime', 'utf8')) * 1000;
let grants = new Map(), validUntilMs = 0;

// Returns the shard's token, or null without a grant. 0 is a valid token.
exports.token = (shard, { write = false } = {}) => {
  const grant = grants.get(shard);
  return grant && nowMs() < validUntilMs && (grant.write || !write) ? grant.token : null;
};

exports.poll = async (sidecar, runTask, stored = () => undefined) => {
  const run = randomUUID(), lastTasks = new Map(); // By shard. `error` is undefined while the task runs.
  for (;;) {
    try {
      const finished = Object.fromEntries([...lastTasks.values()].map(({ id, error }) => [id, error]));
      const body = JSON.stringify({ run, finished, stored: await stored() }); // Omits what is undefined.
      const sentMs = nowMs();
      const response = await fetch(`http://${sidecar}/v1/sync`, { method: 'POST', body, signal: AbortSignal.timeout(2000) });
      if (!response.ok) throw new Error(await response.text());
      const reply = await response.json();
      grants = new Map(reply.grants.map((grant) => [grant.shard, grant]));
      validUntilMs = sentMs + reply.valid_ms - 10; // Allows for the clock's step.
      for (const task of reply.tasks) {
        const last = lastTasks.get(task.shard);
        if (last && (last.id === task.id || last.error === undefined)) continue;
        lastTasks.set(task.shard, task);
        Promise.resolve(task).then(runTask).then(
          () => { task.error = null; },
          (error) => { task.error = String(error).slice(0, 256).toWellFormed(); }, // The sidecar refuses invalid Unicode.
        );
      }
    } catch (error) {
      console.error(`cannot poll the sidecar: ${error.cause ?? error}`);
      await sleep(200);
    }
  }
};
