// Formats numbers, times and names.

const compact = new Intl.NumberFormat("en", { maximumFractionDigits: 1, notation: "compact" });
const whole = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const names = new Intl.ListFormat("en");
const clock = new Intl.DateTimeFormat("en-GB", { hour: "2-digit", minute: "2-digit", second: "2-digit" });
const hour = new Intl.DateTimeFormat("en-GB", { hour: "2-digit", minute: "2-digit" });
const day = new Intl.DateTimeFormat("en-GB", { day: "numeric", month: "short" });

const SECOND = 1e3;
const MINUTE = 60e3;
const HOUR = 3600e3;
export const DAY = 86400e3;

export const count = (n) => whole.format(n);
export const few = (n) => compact.format(n);
export const list = (items) => names.format(items);
export const plural = (n, one, many = `${one}s`) => `${count(n)} ${n === 1 ? one : many}`;
export const encode = encodeURIComponent;

/** A duration, in two units if both matter: `5 min 36 s`, `3 h`. */
export function duration(ms) {
  if (ms < 0.95 * SECOND) return `${Math.round(ms)} ms`;
  if (ms < 9.95 * SECOND) return `${(ms / SECOND).toFixed(1)} s`;
  if (ms < MINUTE) return `${Math.round(ms / SECOND)} s`;
  if (ms < HOUR) return inTwo(ms, MINUTE, SECOND, "min", "s");
  if (ms < DAY) return inTwo(ms, HOUR, MINUTE, "h", "min");
  const days = Math.round(ms / DAY);
  return days > 800 ? "years" : plural(days, "day");
}
function inTwo(ms, large, small, largeName, smallName) {
  const rest = Math.floor((ms % large) / small);
  return `${Math.floor(ms / large)} ${largeName}${rest && ms < 10 * large ? ` ${rest} ${smallName}` : ""}`;
}

/** A rate per second, or per minute if it is low. */
export function rate(perSecond) {
  if (perSecond >= 10) return `${few(Math.round(perSecond))}/s`;
  if (perSecond >= 1) return `${perSecond.toFixed(1)}/s`;
  return perSecond * 60 >= 0.5 ? `${Math.round(perSecond * 60)}/min` : "idle";
}

export function bytes(n) {
  const at = [1e3, 1e6, 1e9, 1e12].filter((size) => n >= size).length;
  const size = n / 1000 ** at;
  return `${size < 9.95 && at ? size.toFixed(1) : Math.round(size)} ${["B", "kB", "MB", "GB", "TB"][at]}`;
}

/** A point in time, without the date if it is today. */
export function when(ms) {
  const today = new Date().toDateString() === new Date(ms).toDateString();
  return today ? clock.format(ms) : `${day.format(ms)} ${clock.format(ms)}`;
}
/** The time of day, such as 02:57. */
export const minute = (ms) => hour.format(ms);
export const exactly = (ms) => `${when(ms)}.${String(ms % 1000).padStart(3, "0")}`;
