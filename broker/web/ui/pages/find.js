// Searches the records of all topics.
import { go, refresh, withQuery } from "../lib/address.js";
import { api } from "../lib/api.js";
import { classes, h } from "../lib/dom.js";
import { field } from "../lib/form.js";
import { bytes, duration, plural, when } from "../lib/format.js";
import { empty, header, notice, soft } from "../lib/layout.js";
import { code, prose } from "../lib/names.js";
import { table } from "../lib/table.js";
import { position, recordPanel } from "./find/record.js";
import { visible } from "./records/text.js";

const SINCE = [["", "Any time"], [15, "Last 15 minutes"], [60, "Last hour"], [1440, "Last day"]];
const FIELDS = [
  { name: "text", label: "Text or /regex/", placeholder: "In keys, values and headers" },
  { name: "key", label: "Exact key" },
  { name: "header", label: "Header", placeholder: "name=value" },
  { name: "topic", label: "Topic", placeholder: "All topics", suggest: "topic" },
  { name: "since", label: "Time", type: "select", options: SINCE },
];
/** Matches at first, and at most. */
const [SHOWN, SHOWN_MAX] = [50, 500];
/** Characters that are shown before a match. */
const AROUND = 24;

/** The last search. Opening one of its records must not repeat it. */
let last = {};

function form(wanted) {
  const onsubmit = (event) => {
    event.preventDefault();
    last = {};
    const before = location.hash;
    go("find", Object.fromEntries(new FormData(event.target)));
    if (location.hash === before) refresh();
  };
  const fields = FIELDS.map((it) => field({ ...it, value: wanted[it.name] ?? "" }, "find"));
  fields[0].querySelector("input").toggleAttribute("data-autofocus", !Object.keys(wanted).length);
  return h(
    "form",
    { class: "search", role: "search", onsubmit },
    fields,
    h("button", { class: "button primary" }, "Find"),
  );
}

function summary(found, { limit = SHOWN }) {
  const searched = `${plural(found.scanned_records, "record")} (${bytes(found.scanned_bytes)})`;
  const took = duration(Math.max(1, found.took_us / 1000));
  const further = h("a", { href: withQuery({ before: found.reached_ms, see: null }) }, "Search further back");
  const remote = h("a", { href: withQuery({ remote: "true", see: null }) }, "Download and search them");
  const more = limit < SHOWN_MAX && h("a", { href: withQuery({ limit: Math.min(4 * limit, SHOWN_MAX) }) }, "Show more");
  return [
    found.ended === "time" &&
      notice("info", `The search stopped at its time limit, at ${when(found.reached_ms)}. `, further),
    found.leaderless > 0 &&
      notice("warning", `Not searched: ${plural(found.leaderless, "partition")} without a leader that responds.`),
    found.skips_remote && notice("info", "Records in the object store were not searched. ", remote),
    found.has_damage && notice("warning", "Not all records were searched, because a log is damaged or unreadable."),
    found.lacks_schemas &&
      notice("warning", "Some records were only searched as bytes, because the schema registry did not respond."),
    h(
      "p",
      { class: "soft", role: "status" },
      h("strong", null, plural(found.matches.length, "match", "matches")),
      ` in ${searched}, searched in ${took}. `,
      found.ended === "limit" && ["These are the newest. ", more],
    ),
  ];
}

/** What to mark: the text in any case. A regular expression is left to the broker. */
function marked(text) {
  if (!text || /^\/.+\/$/.test(text)) return null;
  return new RegExp(text.replace(/[\\^$.*+?()[\]{}|/]/g, "\\$&"), "giu");
}

/** The part of a text with the match in it, which is marked. */
function snippet(text, part) {
  const at = part ? text.search(part) : -1;
  const shown = at > 1.5 * AROUND ? `…${text.slice(at - AROUND, at + 9 * AROUND)}` : text.slice(0, 10 * AROUND);
  if (!part) return shown;
  const found = [...shown.matchAll(part)].map(([match]) => h("mark", null, match));
  return shown.split(part).flatMap((piece, index) => (index ? [found[index - 1], piece] : [piece]));
}

function results(found, wanted) {
  const text = (value, part) =>
    value == null ? soft("null") : h("span", { class: "clip mono" }, snippet(visible(value), part));
  const time = (match) => h("a", { href: withQuery({ see: position(match) }) }, when(match.time_ms));
  return table({
    id: "matches",
    rows: found.matches,
    paged: false,
    rowKey: position,
    current: (match) => position(match) === wanted.see,
    columns: [
      { key: "time_ms", label: "Time", cell: time },
      { key: "topic", label: "Topic", cell: (match) => code(match.topic) },
      !wanted.see && { key: "partition", label: "Partition", numeric: true, wide: true },
      !wanted.see && { key: "offset", label: "Offset", numeric: true, wide: true },
      {
        key: "key",
        label: "Key",
        class: "key",
        wide: true,
        cell: (it) => text(it.key, marked(wanted.text || wanted.key)),
      },
      { label: "Value", class: "rest", cell: (match) => text(match.value, marked(wanted.text)) },
    ],
    empty:
      found.ended === "time"
        ? { icon: "find", title: "No matches so far", text: "Older records have not been searched." }
        : { icon: "find", title: "No matches", text: "Try a shorter text, more topics or a longer time." },
  });
}

/** What was found, or `{ rejected }` with the reason why nothing can be. */
async function search({ text, key, header: name, topic, since, limit = SHOWN, before, remote }) {
  const parameters = { text, key, header: name, topic, limit, remote, to: before, since: since && since * 60e3 };
  const id = JSON.stringify(parameters);
  try {
    if (last.id !== id) last = { id, found: await api("search", parameters) };
    return last.found;
  } catch (error) {
    if (!error.isFromBroker || error.needsLogin) throw error;
    return { rejected: error.message };
  }
}

addEventListener("hashchange", () => location.hash.startsWith("#/find?") || (last = {}));

export async function page({ query }) {
  const wanted = Object.fromEntries(query);
  const hasQuery = !!(wanted.text || wanted.key || wanted.header || wanted.topic);
  const [found, record] = await Promise.all([hasQuery && search(wanted), wanted.see && recordPanel(wanted.see)]);
  const list = found.matches && results(found, wanted);
  const text = "Enter an order number, a key or a header. The brokers search the newest records first.";
  const start = () => h("div", { class: "sheet" }, empty({ icon: "find", title: "Search all topics at once", text }));
  return {
    title: "Find",
    live: false,
    content: [
      header({ title: "Find a record" }),
      form(wanted),
      found.rejected && h("div", { role: "alert" }, notice("critical", prose(found.rejected))),
      list && summary(found, wanted),
      list || record ? h("div", { class: classes("found", list && record && "two") }, list, record) : !found && start(),
    ],
  };
}
