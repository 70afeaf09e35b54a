// Formats numbers and times. A figure that is `null` is unknown, and never shown as zero.

const compact = new Intl.NumberFormat("en", { maximumFractionDigits: 1, notation: "compact" });
const whole = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const names = new Intl.ListFormat("en");
const clock = new Intl.DateTimeFormat("en-GB", { hour: "2-digit", minute: "2-digit", second: "2-digit" });
const hour = new Intl.DateTimeFormat("en-GB", { hour: "2-digit", minute: "2-digit" });
const day = new Intl.DateTimeFormat("en-GB", { day: "numeric", month: "short" });
const date = new Intl.DateTimeFormat("en-GB", { day: "numeric", month: "short", year: "numeric" });

export const SECOND = 1e3;
export const MINUTE = 60e3;
export const HOUR = 3600e3;
export const DAY = 86400e3;
export const UNKNOWN = "unknown";

const known = (format) => (value) => (value == null || Number.isNaN(value) ? UNKNOWN : format(value));
/** A record can have any timestamp, also one that is no date. */
const time = (format) => known((ms) => (Number.isNaN(new Date(ms).getTime()) ? String(ms) : format(ms)));

/** `12,345`. */
export const count = known((n) => whole.format(n));
/** `12.3K`. */
export const few = known((n) => compact.format(n));
/** `a, b, and c`. */
export const list = (items) => names.format(items.map(String));
export const plural = (n, one, many = `${one}s`) => `${count(n)} ${n === 1 ? one : many}`;
export const encode = encodeURIComponent;
/** `Read committed` from `read_committed`. */
export const capital = (text) => text.charAt(0).toUpperCase() + text.slice(1).replaceAll("_", " ");

/** A share of 1: `12 %`, `0.4 %`. */
export const percent = known((share) =>
  share > 0 && share < 0.0005 ? "<0.1 %" : `${(100 * share).toFixed(share > 0 && share < 0.0995 ? 1 : 0)} %`,
);

/** Milliseconds, in two units if both matter: `5 min 36 s`, `3 h`. */
export const duration = known((ms) => {
  if (ms < 0.95 * SECOND) return `${Math.round(ms)} ms`;
  if (ms < 9.95 * SECOND) return `${(ms / SECOND).toFixed(1)} s`;
  if (ms < MINUTE) return `${Math.round(ms / SECOND)} s`;
  if (ms < HOUR) return inTwo(ms, MINUTE, SECOND, "min", "s");
  if (ms < DAY) return inTwo(ms, HOUR, MINUTE, "h", "min");
  const days = Math.round(ms / DAY);
  return days > 800 ? plural(Math.round(days / 365), "year") : plural(days, "day");
});

function inTwo(ms, large, small, largeName, smallName) {
  const rest = Math.floor((ms % large) / small);
  return `${Math.floor(ms / large)} ${largeName}${rest && ms < 10 * large ? ` ${rest} ${smallName}` : ""}`;
}

/** Microseconds: `0.42 ms`. */
export const latency = known((us) => (us < 9950 ? `${(us / 1000).toFixed(us < 995 ? 2 : 1)} ms` : duration(us / 1000)));

/** A rate per second: `1.2K/s`, `0.4/s`. */
export const rate = known((perSecond) => {
  if (perSecond >= 9.95 || perSecond === 0) return `${few(Math.round(perSecond))}/s`;
  return perSecond < 0.05 ? "<0.1/s" : `${perSecond.toFixed(1)}/s`;
});

export const bytes = known((n) => {
  const at = [1e3, 1e6, 1e9, 1e12].filter((size) => n >= 0.9995 * size).length;
  const size = n / 1000 ** at;
  return `${size < 9.95 && at ? size.toFixed(1) : Math.round(size)} ${["B", "kB", "MB", "GB", "TB"][at]}`;
});
export const byteRate = known((perSecond) => `${bytes(perSecond)}/s`);

/** A group with `lag_records` and `lag_ms` only if all its partitions were measured. */
export const withKnownLag = (group) => (group.is_lag_unknown ? { ...group, lag_records: null, lag_ms: null } : group);

/** A point in time, without the date if it is today, and without the year if it is this one. */
export const when = time((ms) => {
  const [now, then] = [new Date(), new Date(ms)];
  if (now.toDateString() === then.toDateString()) return clock.format(ms);
  return `${(now.getFullYear() === then.getFullYear() ? day : date).format(ms)} ${clock.format(ms)}`;
});
/** The time of day, such as `02:57`. */
export const minute = time((ms) => hour.format(ms));
/** `when`, with milliseconds. */
export const exactly = time((ms) => `${when(ms)}.${String(new Date(ms).getMilliseconds()).padStart(3, "0")}`);
/** `5 min ago`. */
export const ago = known((ms) => (Date.now() - ms < SECOND ? "just now" : `${duration(Date.now() - ms)} ago`));

/** JSON text with indentation, and with each number as it was written. Other text stays as it is. */
export function prettyJson(text) {
  const tokens = text.match(/"(?:\\.|[^"\\])*"|[{[]\s*[}\]]|[{}[\],:]|[^\s"{}[\],:]+/g);
  try {
    JSON.parse(text);
  } catch {
    return text;
  }
  let depth = 0;
  // The limit keeps the size linear for deeply nested values.
  const line = (change) => `\n${"  ".repeat(Math.min((depth += change), 20))}`;
  const layout = (token) => {
    if (token === "{" || token === "[") return token + line(1);
    if (token === "}" || token === "]") return line(-1) + token;
    return token === "," ? token + line(0) : token === ":" ? ": " : token;
  };
  return tokens.map(layout).join("");
}
