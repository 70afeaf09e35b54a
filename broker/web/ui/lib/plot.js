// A chart of lines over time, with axes, a legend and a crosshair. All charts of a page share the crosshair.
import { setQuery } from "./address.js";
import { percentOf, shareOf, timeTicks, valueTicks } from "./axis.js";
import { classes, h, morph } from "./dom.js";
import { SECOND, UNKNOWN, when } from "./format.js";
import { fixed, zoom } from "./range.js";

/** The size of the drawing. It is stretched to fit; text stays outside of it. */
const [WIDTH, HEIGHT] = [1000, 100];
/** A point that has started within this time may not be recorded yet. */
const PENDING_MS = 15 * SECOND;
/** A shorter drag is a click. */
const DRAG_PIXELS_MIN = 8;
const HELP = "Arrow keys move the crosshair. Plus and minus zoom.";

/** The options of the charts that were drawn, by id. */
const drawn = new Map();
/** The time of the crosshair, and where a drag has started: `{ ms, x }`. */
let [cursor, dragStart] = [null, null];

addEventListener("hashchange", () => (dragStart = null));

/**
 * A chart.
 * - `time` is `{ from, to, start, step }`: the time that is shown, and the start and the length of the first point.
 * - `lines` are `[{ label, values, name, gap }]`. A value of `null` is a gap, which `gap(index)` may give a word for.
 *   `name` is the label as text, if that is a node.
 * - `unit` is one of `UNITS`. With `sparse`, gaps are normal and not shaded. With `large`, there are more ticks.
 */
export function plot(options) {
  drawn.set(options.id, options);
  return h("figure", { id: options.id, class: classes("chart", options.large && "large") }, parts(options));
}

function moveCursor(ms) {
  cursor = ms;
  for (const chart of document.querySelectorAll("figure.chart")) morph(chart, parts(drawn.get(chart.id)));
}

/** The time in the middle of a point. */
const middle = ({ start, step }, at) => start + (at + 0.5) * step;

/** The index of the newest point that should have been recorded. */
function newest({ time, lines }) {
  const isPending = (at) => time.to - (time.start + at * time.step) < PENDING_MS;
  let at = lines[0].values.length - 1;
  while (at > 0 && isPending(at) && lines.every((line) => line.values[at] == null)) at--;
  return at;
}

/** The ranges `[first, last]` of the indexes below `length` that pass a test. */
function runs(length, test) {
  const all = [];
  for (let at = 0; at < length; at++) {
    if (!test(at)) continue;
    if (all.at(-1)?.[1] === at - 1) all.at(-1)[1] = at;
    else all.push([at, at]);
  }
  return all;
}

function drawing(options, top) {
  const { time, lines, sparse } = options;
  const x = (ms) => (WIDTH * shareOf(time, ms)).toFixed(1);
  const y = (value) => (HEIGHT * (1 - value / top)).toFixed(1);
  const line = ({ values }, number) => {
    const known = runs(values.length, (at) => values[at] != null);
    const points = ([first, last]) =>
      values.slice(first, last + 1).map((value, at) => `${x(middle(time, first + at))},${y(value)}`).join("L");
    const area = (run) => `M${x(middle(time, run[0]))},${HEIGHT}L${points(run)}V${HEIGHT}Z`;
    const single = known.filter(([first, last]) => first === last);
    return h(
      "g",
      { class: `series-${number + 1}` },
      number === 0 && !sparse && h("path", { class: "area", d: known.map(area).join("") }),
      h("path", { class: "line", d: known.map((run) => `M${points(run)}`).join("") }),
      h("path", { class: "single", d: single.map((run) => `M${points(run)}h0`).join("") }),
    );
  };
  const isUnknown = (at) => lines.every((it) => it.values[at] == null && !it.gap?.(at));
  const gaps = runs(newest(options) + 1, isUnknown).map(([first, last]) => [first, last + 1]);
  const shade = ([from, to]) => `M${x(from)},0H${x(to)}V${HEIGHT}H${x(from)}Z`;
  const unknown = [[time.from, time.start], ...gaps.map((gap) => gap.map((at) => time.start + at * time.step))];
  return h(
    "svg",
    { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, preserveAspectRatio: "none", "aria-hidden": "true" },
    !sparse && h("path", { class: "gaps", d: unknown.map(shade).join("") }),
    lines.map(line).reverse(),
  );
}

function crosshair({ time, lines }, at, top) {
  const left = percentOf(shareOf(time, middle(time, at)));
  const dot = ({ values }, number) => {
    const style = { bottom: percentOf(values[at] / top) };
    return values[at] != null && h("span", { class: `dot series-${number + 1}`, style });
  };
  return h("div", { class: "crosshair", style: { left } }, lines.map(dot));
}

function selection(time) {
  const [from, to] = [dragStart.ms, cursor].map((ms) => shareOf(time, ms)).sort((a, b) => a - b);
  return h("div", { class: "selection", style: { left: percentOf(from), width: percentOf(to - from) } });
}

/** The handlers of the plot area. `at` is the index that the legend shows. */
function handlers(options, at) {
  const { time } = options;
  const last = Math.max(0, newest(options));
  const timeOf = ({ clientX, currentTarget }) => {
    const { left, width } = currentTarget.getBoundingClientRect();
    return time.from + Math.max(0, Math.min(1, (clientX - left) / width)) * (time.to - time.from);
  };
  const moveTo = (index) => () => moveCursor(middle(time, Math.max(0, Math.min(last, index))));
  const zoomBy = (factor) => () => zoom(time, factor, middle(time, at));
  const keys = {
    ArrowLeft: moveTo(at - 1),
    ArrowRight: moveTo(at + 1),
    PageDown: moveTo(at - 10),
    PageUp: moveTo(at + 10),
    Home: moveTo(0),
    End: moveTo(last),
    "+": zoomBy(0.5),
    "-": zoomBy(2),
  };
  const leave = () => {
    dragStart = null;
    moveCursor(null);
  };
  return {
    onpointerdown: (event) => {
      // A finger moves the crosshair, and a mouse selects a time.
      if (event.pointerType === "mouse" && event.button === 0) {
        dragStart = { ms: timeOf(event), x: event.clientX };
        event.currentTarget.setPointerCapture(event.pointerId);
      }
      moveCursor(timeOf(event));
    },
    onpointermove: (event) => moveCursor(timeOf(event)),
    onpointerup: (event) => {
      const [start, end] = [dragStart, timeOf(event)];
      dragStart = null;
      if (!start || Math.abs(event.clientX - start.x) < DRAG_PIXELS_MIN) return;
      setQuery(fixed(Math.min(start.ms, end), Math.max(start.ms, end)));
    },
    onpointerleave: (event) => event.pointerType === "mouse" && leave(),
    onpointercancel: leave,
    // A refresh may remove the chart, and must not be interrupted by drawing it.
    onblur: () => queueMicrotask(leave),
    onkeydown: (event) => {
      if (!keys[event.key] || event.ctrlKey || event.metaKey || event.altKey) return;
      event.preventDefault();
      keys[event.key]();
    },
  };
}

function parts(options) {
  const { title, help, time, lines, unit, large } = options;
  const last = Math.max(0, newest(options));
  const hasCursor = cursor != null && cursor >= time.from - time.step && cursor <= time.to + time.step;
  const at = hasCursor ? Math.max(0, Math.min(last, Math.floor((cursor - time.start) / time.step))) : last;
  const ticks = valueTicks(Math.max(0, ...lines.flatMap((line) => line.values)), unit);
  const top = ticks.at(-1).value;
  const text = ({ values, gap }) => (values[at] == null ? gap?.(at) || UNKNOWN : unit.format(values[at]));
  const moment = when(Math.min(time.to, time.start + at * time.step));
  const entry = (line, number) =>
    h(
      "li",
      { class: `series-${number + 1}` },
      h("span", { class: "key" }, line.label),
      " ",
      h("span", { class: classes("reading", line.values[at] == null && "soft") }, text(line)),
    );
  const level = ({ value, label }) => {
    const style = { bottom: percentOf(value / top) };
    return h("div", { class: "level", "aria-hidden": "true", style }, h("span", null, label));
  };
  const slider = {
    class: "plot",
    role: "slider",
    tabindex: 0,
    "aria-label": title,
    "aria-description": HELP,
    "aria-valuemin": 0,
    "aria-valuemax": last,
    "aria-valuenow": at,
    "aria-valuetext": [moment, ...lines.map((line) => `${line.name ?? line.label}: ${text(line)}`)].join(", "),
  };
  return [
    h("figcaption", null, h("span", { title: help }, title), hasCursor && h("time", null, moment)),
    h(
      "div",
      { ...slider, ...handlers(options, at) },
      ticks.map(level),
      drawing(options, top),
      hasCursor && dragStart && selection(time),
      hasCursor && crosshair(options, at, top),
    ),
    timeAxis(time, large ? 8 : 5),
    h("ul", { class: "legend" }, lines.map(entry)),
  ];
}

/** The labels of a time `{ from, to }`; at most about `most`. */
export function timeAxis(time, most) {
  const label = ({ value, label: text }) => h("span", { style: { left: percentOf(shareOf(time, value)) } }, text);
  return h("div", { class: "time-axis", "aria-hidden": "true" }, timeTicks(time, most).map(label));
}
