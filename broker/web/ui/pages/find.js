// Finds records, and shows what happened to them.
import { api } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { bytes, count, duration, encode, exactly, plural, when } from "../lib/format.js";
import { link, sign } from "./parts.js";

const SINCE = { "": "Any time", 15: "Last 15 minutes", 60: "Last hour", 1440: "Last day" };
const SHOWN = 50;
/** Characters that are shown before a match. */
const AROUND = 40;

const position = (record) => `${record.topic}/${record.partition}/${record.offset}`;
/** The same page with another record opened; without `where`, with none. */
function withRecord(query, where) {
  const to = new URLSearchParams(query);
  if (where) to.set("see", where);
  else to.delete("see");
  return `#/find?${to}`;
}

function form(q, query) {
  const submit = (event) => {
    event.preventDefault();
    const given = [...new FormData(event.target)].filter(([, value]) => value);
    location.hash = `#/find?${new URLSearchParams(given)}`;
  };
  const field = (name, label, hint, more) => {
    const common = { name, id: `find-${name}`, value: q[name] ?? "", placeholder: hint };
    return h("label", null, label, h("input", { ...common, spellcheck: "false", autocomplete: "off", ...more }));
  };
  const suggest = async ({ target }) => {
    const found = (await api("names", { q: target.value, limit: 50 })).filter(([kind]) => kind === "topic");
    document.querySelector("#topics")?.replaceChildren(...found.map(([, value]) => h("option", { value })));
  };
  const option = ([value, text]) =>
    h("option", { value, selected: value === (q.since ?? "") ? "" : null }, text);
  return h(
    "form",
    { class: "find", role: "search", onsubmit: submit, id: `form-${withRecord(query)}` },
    field("text", "Text or /regex/", "In keys, values and headers"),
    field("key", "Exact key", ""),
    field("header", "Header", "name=value"),
    field("topic", "Topic", "All topics", { list: "topics", oninput: suggest, onfocus: suggest }),
    h("datalist", { id: "topics" }),
    h("label", null, "Time", h("select", { name: "since" }, Object.entries(SINCE).sort().map(option))),
    h("button", { class: "main" }, "Find"),
  );
}

function summary(found, q) {
  const ends = {
    all: found.matches.length ? "These are all matches." : "No matches.",
    limit: "Only the newest are shown.",
    time: `Stopped at the time limit, after searching back to ${when(found.reached_ms ?? Date.now())}.`,
  };
  const searched = `Searched ${plural(found.scanned_records, "record")} (${bytes(found.scanned_bytes)}) in ${duration(Math.max(1, found.took_us / 1000))}.`;
  const unread = found.leaderless ? ` Skipped ${plural(found.leaderless, "partition")} without a leader.` : "";
  const undecoded = found.lacks_schemas ? " Some records were only searched as bytes: the schema registry does not answer." : "";
  const further = `#/find?${new URLSearchParams({ ...q, before: found.reached_ms ?? "" })}`;
  const more = `#/find?${new URLSearchParams({ ...q, limit: 4 * (q.limit ?? SHOWN) })}`;
  return h(
    "p",
    { class: "soft", role: "status" },
    `${plural(found.matches.length, "match", "matches")}. ${searched} ${ends[found.ended]}${unread}${undecoded} `,
    found.ended === "time" && h("a", { href: further }, "Search further back"),
    found.ended === "limit" && (q.limit ?? SHOWN) < 500 && h("a", { href: more }, "Show more"),
  );
}

/** What to mark: the text in any case. A regular expression is left to the broker. */
function marked(text) {
  if (!text || /^\/.+\/$/.test(text)) return null;
  return new RegExp(text.replace(/[\\^$.*+?()[\]{}|/]/g, "\\$&"), "giu");
}

/** The part of a text with the match in it, which is marked. */
function snippet(text, part) {
  const at = part ? text.search(part) : -1;
  const shown = at > 1.5 * AROUND ? `…${text.slice(at - AROUND, at + 5 * AROUND)}` : text.slice(0, 6 * AROUND);
  if (!part) return shown;
  const found = [...shown.matchAll(part)].map(([match]) => h("mark", null, match));
  return shown.split(part).flatMap((piece, index) => (index ? [found[index - 1], piece] : [piece]));
}

function results(found, q, query) {
  const [text, textOrKey] = [marked(q.text), marked(q.text || q.key)];
  const row = (match) =>
    h(
      "li",
      null,
      h(
        "a",
        {
          href: withRecord(query, position(match)),
          "data-row": "",
          "aria-current": q.see === position(match) ? "true" : null,
        },
        h("span", { class: "soft" }, when(match.time_ms)),
        h("span", { class: "where" }, match.topic),
        h(
          "span",
          { class: "snip" },
          match.key != null && h("b", null, snippet(match.key, textOrKey)),
          snippet(match.value ?? "(deleted)", text),
        ),
      ),
    );
  if (!found.matches.length) return null;
  const list = h("ul", { class: "hits" }, found.matches.map(row));
  return h("section", { class: "results", "aria-label": "Results" }, h("div", { class: "sheet" }, list));
}

/** JSON with short objects on one line. */
function lines(value, indent = "", taken = indent.length) {
  const width = innerWidth < 600 ? 36 : 60;
  if (value === null || typeof value !== "object") return JSON.stringify(value);
  const isList = Array.isArray(value);
  const deeper = `${indent}  `;
  const item = ([name, one]) => {
    const label = isList ? "" : `${JSON.stringify(name)}: `;
    return label + lines(one, deeper, deeper.length + label.length);
  };
  const parts = Object.entries(value).map(item);
  const [open, close] = isList ? "[]" : "{}";
  const flat = `${open}${parts.join(", ")}${close}`;
  if (taken + flat.length <= width && !flat.includes("\n")) return flat;
  return `${open}\n${deeper}${parts.join(`,\n${deeper}`)}\n${indent}${close}`;
}

/** Formats a value, unless it has numbers that a browser would round. */
export function shape(text) {
  const outside = text.replace(/"(\\.|[^"\\])*"/g, "");
  if (/\d{16}|\d\.\d{15}/.test(outside)) return text;
  try {
    return lines(JSON.parse(text));
  } catch {
    return text;
  }
}

function outputTrace(record, query) {
  return h(
    "li",
    null,
    h("a", { href: withRecord(query, position(record)) }, record.topic),
    h("span", { class: "snip" }, record.value ?? "(deleted)"),
  );
}

/** Effects that somebody should know about. */
const LOSSES = ["no_match", "late", "rejected", "failed"];
const FORGOTTEN =
  ": a task remembers only the newest records that it has read, and no skipped or aborted ones";

function pipelineTrace(trace, query) {
  const effect = (it) => [h("li", null, it.text), it.output && outputTrace(it.output, query)];
  const isFine = trace.outcome === "processed" && !trace.effects.some((it) => LOSSES.includes(it.kind));
  return h(
    "li",
    null,
    sign(trace.outcome === "not_read" ? "pending" : isFine ? "ok" : "info"),
    h("a", { href: "#/pipelines" }, trace.pipeline),
    ` ${trace.text}${trace.outcome === "unknown" ? FORGOTTEN : ""}`,
    trace.effects.length > 0 && h("ul", null, trace.effects.map(effect)),
  );
}

function deadLetterTrace(record, query) {
  const [, reason] = record.headers.findLast(([name]) => name === "vltava.reason") ?? [];
  const text = `A dead letter names it${reason ? `: ${reason}` : ""}`;
  return h("li", null, sign("info"), text, h("ul", null, outputTrace(record, query)));
}

function readerTrace(trace) {
  const members = trace.has_members ? "" : ", no members";
  const unread = `has not read it yet (${plural(trace.unread_before, "record")} before it${members})`;
  return h(
    "li",
    null,
    sign(trace.has_read ? "ok" : trace.has_members ? "pending" : "critical"),
    h("a", { href: link("group", trace.group) }, trace.group),
    ` ${trace.has_read ? "has read it" : unread}`,
  );
}

const TRANSACTIONS = {
  aborted: "Its transaction was aborted: consumers with read_committed do not get it.",
  undecided: "Its transaction is still open: consumers with read_committed do not get it yet.",
};

async function record(where, query) {
  const [, topic, partition, offset] = where.match(/^(.*)\/(\d+)\/(\d+)$/) ?? [];
  const close = h("a", { href: withRecord(query), id: "back" }, "Close");
  let trace;
  try {
    trace = await api("record", { topic, partition, offset });
  } catch (error) {
    if (!error.isFromBroker) throw error;
    return h("section", { class: "sheet record" }, h("p", null, error.message, " ", close));
  }
  const it = trace.record;
  const shown = it.value == null ? "(no value: the key is deleted)" : shape(it.value);
  const schema = (side, used) =>
    used && h("p", { class: "soft" }, `${side} decoded with the schema ${used.subject} v${used.version} (id ${used.id}).`);
  return h(
    "section",
    { class: "sheet record", "aria-label": "Record", id: `record-${where}` },
    h("h2", null, it.key ?? "(no key)"),
    h(
      "div",
      { class: "soft" },
      `${exactly(it.time_ms)}, ${duration(Math.max(0, Date.now() - it.time_ms))} ago, in `,
      h("a", { href: link("topic", topic) }, topic),
      `, partition ${partition}, offset ${count(it.offset)}. `,
      close,
    ),
    h("pre", { tabindex: 0 }, shown),
    it.transaction && h("p", { class: "soft" }, TRANSACTIONS[it.transaction]),
    schema("Key", it.key_schema),
    schema("Value", it.value_schema),
    it.not_decoded && h("p", { class: "soft" }, it.not_decoded),
    it.is_truncated && h("p", { class: "soft" }, `Truncated. The whole value has ${bytes(it.value_bytes)}.`),
    it.headers.length > 0 && [
      h("h3", null, "Headers"),
      h(
        "dl",
        { class: "heads" },
        it.headers.map(([name, value]) => [h("dt", null, name), h("dd", null, value)]),
      ),
    ],
    trace.pipelines.length + trace.readers.length > 0 && [
      h("h3", null, "What happened to it"),
      h(
        "ul",
        { class: "trace" },
        trace.pipelines.map((one) => pipelineTrace(one, query)),
        trace.dead_letters.map((one) => deadLetterTrace(one, query)),
        trace.readers.map(readerTrace),
      ),
    ],
  );
}

/** What was found, or why nothing can be. */
async function search(params) {
  try {
    return await api("search", params);
  } catch (error) {
    if (!error.isFromBroker || error.needsLogin) throw error;
    return { refused: error.message };
  }
}

export async function find(query) {
  const q = Object.fromEntries(query);
  const hasQuery = q.text || q.key || q.header || q.topic;
  const { text, key, header, topic, limit = SHOWN, before } = q;
  const params = { text, key, header, topic, limit, to: before };
  if (q.since) params.since = q.since * 60e3;
  const [found, shown] = await Promise.all([hasQuery && search(params), q.see && record(q.see, query)]);
  return [
    "Find",
    h("h1", null, "Find a record"),
    form(q, query),
    found && (found.refused ? h("p", { role: "status" }, found.refused) : summary(found, q)),
    found?.matches || shown
      ? h("div", { class: shown ? "split two" : "split" }, found?.matches && results(found, q, query), shown)
      : h(
          "p",
          { class: "lead" },
          "Searches all topics, the newest records first. Only matches are sent to your browser.",
        ),
  ];
}
