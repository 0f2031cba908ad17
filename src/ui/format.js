// Numbers, times and commands as text.

export const UNKNOWN = "–";
const integers = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });

/** @param {number} n */
export const number = (n) => integers.format(n);

/** @param {number} n @param {string} one */
export const count = (n, one, many = `${one}s`) => `${number(n)} ${n === 1 ? one : many}`;

/** As the command line prints it: in powers of 1,024, rounded down. @param {number | null | undefined} n */
export function bytes(n) {
  if (n == null) return UNKNOWN;
  const units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
  let unit = 0;
  for (; n >= 1024 && unit < units.length - 1; unit++) n /= 1024;
  return unit === 0 ? `${n} B` : `${(Math.floor(10 * n) / 10).toFixed(1)} ${units[unit]}`;
}

/**
 * Returns a function that cuts any of `names` to `max` characters. It cuts in the middle, or else nearer to either end if names
 * would look the same. If no cut tells all of them apart, they stay whole.
 * @param {string[]} names @param {number} max @returns {(name: string) => string}
 */
export function shortener(names, max) {
  const distinct = new Set(names).size;
  for (const head of [Math.floor(max / 2), 3, max - 4]) {
    /** @param {string} name */
    const shorten = (name) => (name.length <= max ? name : `${name.slice(0, head)}…${name.slice(head + 1 - max)}`);
    if (new Set(names.map(shorten)).size === distinct) return shorten;
  }
  return (name) => name;
}

/** Microseconds of work per second. @param {number} us */
export const work = (us) => `${us < 9_950 ? (us / 1_000).toFixed(1) : number(us / 1_000)} ms/s`;

/**
 * Whether a load is too light to matter, however uneven it is. The limits are those of src/engine/placement/hotspots.rs.
 * @param {number} requestsPerS @param {number | null | undefined} timeUs Microseconds of work per second, if they are measured.
 */
export const isLight = (requestsPerS, timeUs) => (timeUs == null ? requestsPerS < 50 : timeUs < 100_000);

/** @param {number} ms */
export function duration(ms) {
  const seconds = Math.max(0, Math.round(ms / 1000));
  const minutes = Math.round(seconds / 60);
  if (seconds < 100) return `${seconds} s`;
  if (minutes < 60) return `${minutes} min`;
  if (minutes < 48 * 60) return `${Math.floor(minutes / 60)} h ${minutes % 60} min`;
  return count(Math.round(minutes / (24 * 60)), "day");
}

/** @param {number | null} ms */
export const timeLeft = (ms) => (ms == null ? "time left unknown" : `about ${duration(Math.max(ms, 1000))} left`);

/** @param {string} at @param {number} now */
export const ago = (at, now) => `${duration(now - Date.parse(at))} ago`;

/** In UTC, as in the logs; with the date unless it is today. @param {string} at @param {number} now */
export function time(at, now) {
  const day = at.slice(0, 10);
  return `${new Date(now).toISOString().startsWith(day) ? "" : `${day} `}${at.slice(11, 19)} UTC`;
}

/** @param {string} code */
export const words = (code) => code.replaceAll("_", " ");

/** One word for a POSIX shell. @param {string} word */
export const quote = (word) => (/^[\w.,:/-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`);

/** An id may begin with a dash. @param {string} verb With its options. @param {string} id */
export const nodeCommand = (verb, id) => `ruvector-cluster nodes ${verb} ${id.startsWith("-") ? "-- " : ""}${quote(id)}`;

/** @param {string} name @param {string} value */
export const option = (name, value) => `--${name}${value.startsWith("-") ? "=" : " "}${quote(value)}`;
