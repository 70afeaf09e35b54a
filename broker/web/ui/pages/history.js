// What was wrong at a time, what happened before it, and which groups were late that day.
import { api } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { DAY, duration, list, minute, plural, when } from "../lib/format.js";
import { command, isUrgent, link, note, sign } from "./parts.js";

const KINDS = { opened: "Opened", resolved: "Resolved", changed: "Changed" };
const HOUR = 3600e3;

function row(event) {
  const needsAction = event.kind === "opened" && isUrgent(event.level);
  const kind = event.kind === "opened" ? event.level : event.kind === "resolved" ? "ok" : "pending";
  const lasted = event.kind === "resolved" && ` It lasted ${duration(event.at_ms - event.since_ms)}.`;
  return h(
    "li",
    null,
    sign(kind),
    h(
      "div",
      null,
      h("p", { class: "soft" }, `${when(event.at_ms)} · ${KINDS[event.kind]}`),
      h("h2", null, h("a", { href: link(event.about.kind, event.about.name), "data-row": "" }, event.title)),
      event.kind === "opened" && h("p", null, event.cause),
      lasted && h("p", null, lasted),
      needsAction && event.command && h("details", null, h("summary", null, "What to do"), command(event.command)),
    ),
  );
}
const rows = (events) => h("div", { class: "sheet" }, h("ol", { class: "findings" }, events.map(row)));

const go = (at) => (location.hash = at ? `#/history?at=${Math.round(at)}` : "#/history");

/** The local time, as the field needs it. */
const local = (ms) => new Date(ms - new Date(ms).getTimezoneOffset() * 60e3).toISOString().slice(0, 16);

function choice(at) {
  const choose = ({ target }) => target.value && go(new Date(target.value).getTime());
  return h(
    "p",
    { class: "moment" },
    h("label", null, "What was it like at ", h("input", { type: "datetime-local", value: local(at ?? Date.now()), onchange: choose })),
    at && h("a", { href: "#/history" }, "Back to now"),
  );
}

/** Bars of the greatest lag in each point, on a logarithmic scale, over the hours of the day. */
function lags({ late, from_ms: from, point_ms: point, events }, at) {
  const x = (ms) => `${((100 * (ms - from)) / DAY).toFixed(2)}%`;
  const mark = () => at && h("line", { class: "at", x1: x(at), x2: x(at), y1: 0, y2: 28 });
  const choose = (event) => {
    const { left, width } = event.currentTarget.getBoundingClientRect();
    go(Math.min(Date.now(), from + (DAY * (event.clientX - left)) / width));
  };
  const strip = (...marks) => h("svg", { class: "day", onclick: choose, "aria-hidden": "true" }, marks, mark());
  const bar = (lag, index) => {
    const height = Math.min(28, 4 + 6 * Math.log10(lag / 1e3));
    return lag > 0 && h("rect", { x: x(from + index * point), y: 28 - height, width: `${((100 * point) / DAY).toFixed(2)}%`, height });
  };
  const group = ({ name, lags_ms: all }) =>
    h(
      "li",
      null,
      h("a", { href: link("group", name), "data-row": "", title: name }, name),
      strip(all.map(bar)),
      h("span", { class: "num" }, `up to ${duration(Math.max(...all))}`),
    );
  const changes = events.filter((event) => event.kind === "changed" && event.at_ms > from);
  const change = ({ at_ms: ms }) => h("line", { class: "change", x1: x(ms), x2: x(ms), y1: 8, y2: 28 });
  const first = Math.ceil(from / (4 * HOUR)) * 4 * HOUR;
  const hours = [0, 1, 2, 3, 4, 5].map((index) => first + index * 4 * HOUR).filter((ms) => ms < from + DAY);
  const hour = (ms) => h("text", { x: x(ms), y: 12, "text-anchor": "middle" }, minute(ms));
  return h(
    "div",
    { class: "sheet" },
    h(
      "ul",
      { class: "late days" },
      late.map(group),
      changes.length > 0 && h("li", null, h("span", null, "Changes"), strip(changes.map(change)), h("span", { class: "num" }, changes.length)),
      h("li", { class: "axis", "aria-hidden": "true" }, h("span"), h("svg", { class: "axis" }, hours.map(hour)), h("span")),
    ),
  );
}

export async function history(query) {
  const at = query.get("at") && Number(query.get("at"));
  const past = await api("history", { at });
  const { open, events, late, unresponsive } = past;
  return [
    "History",
    h("h1", null, at ? `${when(at)}: ${open.length ? plural(open.length, "finding") : "no findings"}` : "History"),
    choice(at),
    unresponsive.length > 0 &&
      h("p", null, h("strong", null, `The history of ${list(unresponsive.map((node) => `node ${node}`))} is missing.`)),
    at && open.length > 0 && rows(open),
    late.length > 0 && [h("h2", null, "Late groups"), lags(past, at)],
    h("h2", null, at ? "Before that" : "Events"),
    events.length ? rows(events) : note("Nothing has happened in the week before."),
  ];
}
