// What was wrong during a time, what was changed, and what the cluster did meanwhile.
import { withQuery } from "../lib/address.js";
import { api } from "../lib/api.js";
import { UNITS, percentOf, shareOf } from "../lib/axis.js";
import { loadCharts } from "../lib/chart.js";
import { h } from "../lib/dom.js";
import { isUrgent, levelBadge } from "../lib/findings.js";
import { DAY, MINUTE, SECOND, duration, plural, when } from "../lib/format.js";
import { command, header, notice, section, toned } from "../lib/layout.js";
import { link, prose } from "../lib/names.js";
import { plot, timeAxis } from "../lib/plot.js";
import { fixed, rangePicker, rangeQuery } from "../lib/range.js";
import { table } from "../lib/table.js";

/** The range if the address has none. */
const FALLBACK = "3h";
/** Shown before and after an event that is zoomed in on, at least. */
const MARGIN_MS = 2 * MINUTE;
const LEVELS = ["critical", "warning", "info"];

/** A link that zooms in on a time. */
function zoomLink(from, to, title) {
  const margin = Math.max(MARGIN_MS, (to - from) / 4);
  // The end is rounded to seconds, and must stay after an event that has just happened.
  const latest = Math.max(to + SECOND, Date.now());
  const href = withQuery(fixed(from - margin, Math.min(to + margin, latest)));
  return h("a", { class: "button small", href, "aria-label": `Zoom in on: ${title}` }, "Zoom");
}

/** A column that shows where each row lies within the time. */
function timeline(time, spanOf) {
  const cell = (row) => {
    const [from, to] = spanOf(row).map((ms) => shareOf(time, ms));
    const style = { left: percentOf(from), width: percentOf(to - from) };
    return h("span", { class: `track ${row.level}`, "aria-hidden": "true" }, h("span", { style }));
  };
  const label = [h("span", { class: "unseen" }, "Timeline"), timeAxis(time, 4)];
  return { key: "timeline", label, class: "timeline", wide: true, sort: false, cell };
}

function incident({ title, cause, command: line, level, about }) {
  const hasPage = about.kind !== "cluster";
  return h(
    "details",
    { class: "incident" },
    h("summary", null, prose(title, { linked: false })),
    h("p", { class: "soft" }, prose(cause)),
    hasPage && h("p", null, link(about.kind, about.name)),
    isUrgent(level) && line && command(line),
  );
}

function findingsTable({ open, events }, time, query) {
  const resolved = events.filter((event) => event.kind === "resolved").map((it) => ({ ...it, end: it.at_ms }));
  const rows = [...open.map((it) => ({ ...it, end: time.to, isOpen: true })), ...resolved];
  const length = (row) => row.end - row.since_ms;
  const lasted = (row) => [duration(length(row)), row.isOpen && [" ", toned(row.level, "so far")]];
  const columns = [
    { key: "level", label: "Level", sort: (row) => LEVELS.indexOf(row.level), cell: (row) => levelBadge(row.level) },
    { key: "title", label: "Finding", wrap: true, cell: incident },
    { key: "since_ms", label: "Start", numeric: true, cell: (row) => when(row.since_ms) },
    { key: "lasted", label: "Lasted", numeric: true, sort: length, cell: lasted },
    timeline(time, (row) => [row.since_ms, row.end]),
    { key: "zoom", cell: (row) => zoomLink(row.since_ms, row.end, row.title) },
  ];
  const rowKey = ({ rule, about, since_ms: since }) => `${rule} ${about.kind} ${about.name} ${since}`;
  const empty = { icon: "ok", title: "No findings in this time", text: "Choose a longer range to see earlier ones." };
  const order = { sort: "since_ms", desc: true };
  return table({ id: "findings", columns, rows, query, rowKey, ...order, filter: "Filter findings", empty });
}

function changesTable({ events }, time, query) {
  const columns = [
    { key: "at_ms", label: "Time", cell: (row) => when(row.at_ms) },
    { key: "title", label: "Change", wrap: true, cell: (row) => prose(row.title) },
    timeline(time, (row) => [row.at_ms, row.at_ms]),
    { key: "zoom", cell: (row) => zoomLink(row.at_ms, row.at_ms, row.title) },
  ];
  const rows = events.filter((event) => event.kind === "changed");
  const rowKey = (row) => `${row.at_ms} ${row.title}`;
  const text = "New topics, changed settings and upgraded clients appear here.";
  const empty = { icon: "history", title: "No changes in this time", text };
  const order = { sort: "at_ms", desc: true };
  return table({ id: "changes", columns, rows, query, rowKey, ...order, filter: "Filter changes", empty });
}

function lateGroups({ groups, more_groups: more, start_ms: start, step_ms: step }, time) {
  const line = ({ name, lags_ms: values }) => ({ label: link("group", name), name, values, gap: () => "–" });
  const title = `Late groups, greatest lag per ${duration(step)}${more > 0 ? ` (${more} more are not shown)` : ""}`;
  const options = { id: "chart-late", title, unit: UNITS.duration, sparse: true, large: true };
  return groups.length > 0 && plot({ ...options, time: { ...time, start, step }, lines: groups.map(line) });
}

export async function page({ query }) {
  const range = rangeQuery(query, FALLBACK);
  const [past, activity] = await Promise.all([api("history", range), loadCharts("cluster", "", range)]);
  const time = { from: past.from_ms, to: past.to_ms };
  const actions = rangePicker(query, time, { fallback: FALLBACK, longest: 7 * DAY });
  const late = lateGroups(past.late, time);
  const omitted = `Not shown: ${plural(past.more_events, "older event")}. Zoom in to see all.`;
  const text = [activity?.text, "Drag in a chart to zoom in."].filter(Boolean).join(" ");
  return {
    title: "History",
    content: [
      header({ title: "History", actions }),
      past.more_events > 0 && notice("info", omitted),
      section("Findings", findingsTable(past, time, query)),
      (activity || late) && section({ title: "Activity", text }, late, activity?.content),
      section("Changes", changesTable(past, time, query)),
    ],
  };
}
