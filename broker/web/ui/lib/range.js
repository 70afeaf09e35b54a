// The time that charts show. It is in the address: `range=1h` follows the present, `from=MS&to=MS` is a fixed time.
import { setQuery, withQuery } from "./address.js";
import { h } from "./dom.js";
import { DAY, HOUR, MINUTE, SECOND, when } from "./format.js";
import { icon } from "./icons.js";

/** The id, the label and the length of each range. */
const RANGES = [
  ["15m", "15 min", 15 * MINUTE],
  ["1h", "1 h", HOUR],
  ["3h", "3 h", 3 * HOUR],
  ["24h", "24 h", DAY],
  ["7d", "7 days", 7 * DAY],
];
const SHORTEST = MINUTE;

const isFixed = (query) => query.has("from") || query.has("to");
const rangeOf = (query, fallback) =>
  RANGES.find(([id]) => id === query.get("range")) ?? RANGES.find(([id]) => id === fallback);

/** The parameters for the server. `fallback` is the id of the range if the address has none. */
export const rangeQuery = (query, fallback) =>
  isFixed(query) ? { from: query.get("from"), to: query.get("to") } : { range: rangeOf(query, fallback)[2] };

/** The parameters of the address for a fixed time. */
export function fixed(from, to) {
  const missing = Math.max(0, SHORTEST - (to - from)) / 2;
  const whole = (ms) => Math.round(ms / SECOND) * SECOND;
  return { range: null, from: whole(from - missing), to: whole(to + missing) };
}

/** Multiplies the length of a time `{ from, to }`, with `center` in the middle as far as the present allows. */
export function zoom({ from, to }, factor, center = (from + to) / 2) {
  const length = Math.max(SHORTEST, (to - from) * factor);
  const end = Math.min(center + length / 2, Math.max(to, Date.now()));
  setQuery(fixed(end - length, end));
}

/** The choice of a range up to `longest`, and buttons that move the time `{ from, to }` that is shown. */
export function rangePicker(query, time, { fallback, longest = DAY }) {
  const chosen = !isFixed(query) && rangeOf(query, fallback)[0];
  const option = ([id, label]) => {
    const href = withQuery({ range: id === fallback ? null : id, from: null, to: null });
    return h("a", { href, "aria-current": id === chosen && "true" }, label);
  };
  const tool = (label, sign, onclick) =>
    h("button", { type: "button", "aria-label": label, title: label, onclick }, sign);
  const shift = (share) => () => zoom(time, 1, (time.from + time.to) / 2 + share * (time.to - time.from));
  const group = (label, items) => h("div", { class: "segmented", role: "group", "aria-label": label }, items);
  return h(
    "div",
    { class: "range" },
    !chosen && h("span", { class: "range-time" }, `${when(time.from)} – ${when(time.to)}`),
    group("Move and zoom", [
      tool("Earlier", icon("left"), shift(-0.5)),
      tool("Zoom out", "−", () => zoom(time, 2)),
      tool("Zoom in", "+", () => zoom(time, 0.5)),
      tool("Later", icon("right"), shift(0.5)),
    ]),
    group("Range", RANGES.filter(([, , length]) => length <= longest).map(option)),
  );
}
