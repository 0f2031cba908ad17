// Requests to the control node that served the page. URLs are relative, so that a proxy may add a path prefix.

const BASE = new URL("../v1/", import.meta.url);
/** One proxy may serve several clusters. Each gets only its own token. */
const TOKEN_KEY = `token ${BASE.pathname}`;
/** Well above the 3 s that a control node waits for a leader. */
const TIMEOUT_MS = 10_000;

/** A response with an error status. */
export class Refusal extends Error {
  /** @param {number} status @param {{code?: string, detail?: string}} problem Empty if a proxy sent the response. */
  constructor(status, problem) {
    super(problem.detail ?? `HTTP status ${status}`);
    this.status = status;
    this.code = problem.code;
  }
}

/** A browser that blocks site data throws here. A token then lasts until the page is reloaded. */
function storage() {
  try {
    return sessionStorage;
  } catch {
    return null;
  }
}

/** Without TLS the page neither holds nor sends a token. */
export const hasTls = BASE.protocol === "https:";

// An older build of the page may have stored one.
if (!hasTls) storage()?.removeItem(TOKEN_KEY);
let token = storage()?.getItem(TOKEN_KEY) ?? null;

export const hasToken = () => token !== null;

/** @param {string | null} value */
export function setToken(value) {
  token = hasTls ? value : null;
  if (token === null) storage()?.removeItem(TOKEN_KEY);
  else storage()?.setItem(TOKEN_KEY, token);
}

/** @typedef {Record<string, string | number>} Query */

/** Sends a GET, and leaves the body unread. @param {string} path @param {Query} query @param {AbortSignal} signal */
export async function open(path, query, signal) {
  const url = new URL(path, BASE);
  for (const [name, value] of Object.entries(query)) url.searchParams.set(name, String(value));
  const response = await fetch(url, { signal, cache: "no-store", headers: token ? { Authorization: `Bearer ${token}` } : {} });
  if (!response.ok) throw new Refusal(response.status, await response.json().catch(() => ({})));
  return response;
}

/** @param {string} path @param {Query} query @param {AbortSignal} signal @returns {Promise<any>} */
export async function get(path, query, signal, timeoutMs = TIMEOUT_MS) {
  const response = await open(path, query, AbortSignal.any([signal, AbortSignal.timeout(timeoutMs)]));
  return response.json();
}

/** Describes why a request failed. @param {unknown} error */
export function failure(error) {
  if (error instanceof Refusal) return error.message;
  if (error instanceof SyntaxError) return "the response is not JSON";
  return error instanceof DOMException ? "the request timed out" : "the connection failed";
}

/** @param {number} ms */
export const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));
