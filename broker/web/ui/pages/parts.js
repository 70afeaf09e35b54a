// Parts of several pages: signs, commands, findings, tables, and the lag of groups.
import { act } from "./actions.js";
import { h } from "../lib/dom.js";
import { hrefOf } from "../lib/names.js";
import { DAY, duration, encode, rate } from "../lib/format.js";

/** Whether a finding of this level needs an operator. */
export const isUrgent = (level) => level === "critical" || level === "warning";

const TRIANGLE = "M8 0l8 14.5H0z";
const SIGNS = {
  critical: TRIANGLE,
  warning: TRIANGLE,
  info: "M8 0l8 8-8 8-8-8z",
  pending: "M8 2a6 6 0 110 12A6 6 0 018 2zm0 2a4 4 0 100 8 4 4 0 000-8z",
  ok: "M6.2 13.5L.8 8.2l2-2 3.4 3.3L13.2 2.6l2 2z",
};

/** A sign differs in its shape, not in its color alone. */
export const sign = (kind) =>
  h("svg", { class: `sign ${kind}`, viewBox: "0 0 16 16", "aria-hidden": "true" }, h("path", { d: SIGNS[kind] }));

/** A command to copy. The broker has quoted the names in it. */
export function command(text) {
  const copy = async ({ currentTarget: button }) => {
    // Without HTTPS a browser only selects, except on localhost.
    getSelection().selectAllChildren(button.previousSibling);
    await navigator.clipboard?.writeText(text);
    button.textContent = navigator.clipboard ? "Copied" : "Selected";
    setTimeout(() => (button.textContent = "Copy"), 1200);
  };
  return h(
    "div",
    { class: "cmd" },
    h("code", { tabindex: 0 }, text),
    h("button", { type: "button", onclick: copy, "aria-label": `Copy: ${text}` }, "Copy"),
  );
}

/** Recommendations, each with its command. */
export const steps = (all) =>
  all.map((step) => [h("p", { class: "todo" }, step.text, " ", act(step.action)), command(step.command)]);

export const link = hrefOf;

/** Keeps a number and its unit on one line. */
const tied = (text) => text.replace(/(\d) (?=%|(ms|s|min|h|[kMGT]?B)\b)/g, "$1\u00a0");

/** Findings whose commands are shown at once. */
const OPEN_FINDINGS = 2;

function finding({ level, title, cause, steps: todo, about }, at) {
  return h(
    "li",
    null,
    sign(level),
    h(
      "div",
      null,
      h("h2", null, h("a", { href: link(about.kind, about.name), "data-row": "" }, title)),
      h("p", null, tied(cause)),
      isUrgent(level) && at < OPEN_FINDINGS ? steps(todo) : h("details", null, h("summary", null, "What to do"), steps(todo)),
    ),
  );
}
export const findings = (all) =>
  all.length > 0 && h("div", { class: "sheet" }, h("ol", { class: "findings" }, all.map(finding)));

/** A column header starts with > if the column has numbers, and with ~ if it is hidden on phones. */
const kindOf = (head) =>
  [/^~?>/.test(head) && "num", head.startsWith("~") && "wide"].filter(Boolean).join(" ") || null;
export function table(heads, rows) {
  const head = (text) => h("th", { scope: "col", class: kindOf(text) }, text.replace(/^[>~]+/, ""));
  const row = (cells) =>
    h(
      "tr",
      null,
      cells.map((cell, at) => h("td", { class: kindOf(heads[at]) }, cell)),
    );
  const body = [h("thead", null, h("tr", null, heads.map(head))), h("tbody", null, rows.map(row))];
  return h("div", { class: "sheet" }, h("table", null, body));
}
export const note = (...text) => h("div", { class: "sheet" }, h("p", null, text));

/** Ages on one axis, the same everywhere: a second and a week fit on it. */
const AXIS = [
  [1e3, "1 s"],
  [10e3, "10 s"],
  [60e3, "1 min"],
  [600e3, "10 min"],
  [3600e3, "1 h"],
  [DAY, "1 day", "roomy"],
  [7 * DAY, "7 days"],
];
const scale = (age) => Math.log10(1 + age / 300);
const x = (age) => `${(100 * (1 - Math.min(1, scale(age) / scale(7 * DAY)))).toFixed(2)}%`;

/** Clients commit every five seconds, so a shorter lag is noise. */
const ON_TIME_MS = 10e3;

function trend(group) {
  const growth = group.growth_ms_per_min;
  if (group.members === 0) return "no members";
  if (growth == null || group.lag_ms < ON_TIME_MS) return group.measured_ms ? `reads ${rate(group.records_per_s)}` : "";
  if (growth > 2000) return `${duration(growth)} more per minute`;
  return growth < -2000 ? "catching up" : "steady";
}

/** The lag of groups. Records older than `edge` are deleted. */
export function lagChart(groups, edge) {
  const row = (group) =>
    h(
      "li",
      null,
      h("a", { href: link("group", group.name), "data-row": "", title: group.name }, group.name),
      h(
        "svg",
        { class: group.level ?? "ok", "aria-hidden": "true" },
        edge && h("rect", { class: "gone", x: 0, width: x(edge), y: 0, height: 18 }),
        h("line", { class: "bed", x1: 0, x2: "100%", y1: 9, y2: 9 }),
        h("line", { class: "run", x1: x(group.lag_ms), x2: "100%", y1: 9, y2: 9 }),
        h("circle", { cx: x(group.lag_ms), cy: 9, r: 5 }),
      ),
      h("span", { class: "num" }, group.lag_ms < ON_TIME_MS ? "on time" : duration(group.lag_ms)),
      h("span", { class: "soft trend" }, trend(group)),
    );
  const tick = ([age, name, className], at) =>
    h("text", { class: className, x: x(age), y: 12, "text-anchor": at === AXIS.length - 1 ? "start" : "middle" }, name);
  const axis = h(
    "li",
    { class: "axis", "aria-hidden": "true" },
    h("span"),
    h("svg", { class: "axis" }, AXIS.map(tick)),
    h("span"),
    h("span", null, edge && edge < 7 * DAY && "shaded: already deleted"),
  );
  return h("div", { class: "sheet" }, h("ul", { class: "late" }, groups.map(row), axis));
}

/** A line chart of the last minutes. */
export function spark(values) {
  if (values.length < 3) return null;
  const top = Math.max(...values, 1) * 1.15;
  const point = (value, at) =>
    `${((at / (values.length - 1)) * 100).toFixed(1)},${(40 - (value / top) * 40).toFixed(1)}`;
  const line = values.map(point).join(" ");
  return h(
    "svg",
    { class: "spark", viewBox: "0 0 100 40", preserveAspectRatio: "none", "aria-hidden": "true" },
    h("path", { d: `M0,40 L${line} L100,40z` }),
    h("polyline", { points: line }),
  );
}
