// Topics: readers, writers, and what retention deletes next.
import { api } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { shape } from "./find.js";
import { bytes, count, duration, encode, few, list, plural, rate } from "../lib/format.js";
import { findings, lagChart, link, note, sign, table } from "./parts.js";

const WRITERS_SHOWN = 5;

/** A field to filter rows by name. The filter is part of the URL. */
export function filter(page, query) {
  const narrow = ({ target }) => location.replace(`#/${page}${target.value ? `?q=${encode(target.value)}` : ""}`);
  return h("input", {
    class: "filter",
    id: "filter",
    type: "search",
    "aria-label": `Filter ${page} by name`,
    placeholder: "Filter by name",
    value: query.get("q") ?? "",
    oninput: narrow,
  });
}

// Null for a user who may not see the topic's settings.
const isHidden = (row) => row.retention_ms === null;
function retention(row) {
  if (isHidden(row)) return "hidden";
  const limits = [row.retention_ms >= 0 && duration(row.retention_ms), row.retention_bytes >= 0 && bytes(row.retention_bytes)];
  return limits.filter(Boolean).join(" or ") || "forever";
}
const dueIn = (deletion, now) =>
  deletion.at_ms - now < 15e3 ? "at any moment" : `in ${duration(deletion.at_ms - now)}`;

export async function topics(query) {
  const { topics: all, total } = await api("topics", { q: query.get("q") });
  const soft = (text) => h("span", { class: "soft" }, text);
  const readers = (count, slowest) => {
    if (!slowest) return soft("no groups");
    const lag = slowest.lag_ms > 3000 ? `, ${duration(slowest.lag_ms)} behind` : "";
    const who = count === 1 ? slowest.name : `${count}, slowest ${slowest.name}`;
    if (!slowest.level) return h("span", null, who, lag);
    return h("span", { class: slowest.level }, sign(slowest.level), " ", who, lag);
  };
  const row = ({ row: topic, readers: count, slowest }) => [
    h("a", { href: link("topic", topic.name), "data-row": "" }, topic.name),
    rate(topic.records_per_s),
    bytes(topic.bytes),
    retention(topic),
    topic.next ? `${few(topic.next.records)} ${dueIn(topic.next, Date.now())}` : soft(isHidden(topic) ? "hidden" : "nothing yet"),
    readers(count, slowest),
  ];
  return [
    "Topics",
    h("h1", null, "Topics"),
    h("p", { class: "lead" }, `${plural(total, "topic")}, the busiest first.`),
    filter("topics", query),
    all.length
      ? table(["Topic", ">Records in", "~>Size", "~Retention", "~Deleted next", "Read by"], all.map(row))
      : note("No topics. Create one with `vltava topic create`, or by writing to it."),
    total > all.length && h("p", { class: "soft" }, `${plural(all.length, "topic is", "topics are")} shown. Filter by name to see others.`),
  ];
}

function deletions(t) {
  const unread = (deletion) => {
    const all = Object.entries(deletion.unread).map(([group, records]) => `${group}: ${count(records)}`);
    return all.length ? h("span", { class: "critical" }, all.join(", ")) : h("span", { class: "soft" }, "read by all groups");
  };
  const row = (deletion) => [dueIn(deletion, t.now_ms), count(deletion.records), bytes(deletion.bytes), unread(deletion)];
  return table(["When", ">Records", "~>Size", "Unread by"], t.deletions.map(row));
}

/** The latest schemas of the values and keys. Null if they are not known. */
function schemas(all) {
  const schema = (it) =>
    h(
      "details",
      { class: "sheet schema", id: `schema-${it.side}` },
      h("summary", null, `The ${it.side}s are ${it.format}: ${it.subject} v${it.version} (id ${it.id})`),
      h("pre", { tabindex: 0 }, shape(it.text)),
      it.is_truncated && h("p", { class: "soft" }, "Truncated. `vltava schema show` prints all of it."),
    );
  if (all?.length === 0) return null;
  return [h("h2", null, "Schemas"), all ? all.map(schema) : note("The schema registry does not answer.")];
}

export async function topic(_, name) {
  const t = await api(`topics/${encode(name)}`);
  const edge = t.row.retention_ms >= 0 ? t.row.retention_ms : null;
  const nodes = new Set(t.partitions.map((part) => part.leader)).size;
  const pipelines = (names) => names.map((it, at) => [at ? ", " : "", h("a", { href: "#/pipelines" }, it)]);
  const arrives = rate(t.row.records_per_s) === "idle" ? "No new records" : `${rate(t.row.records_per_s)} new records`;
  const partition = (part) => [
    part.partition,
    count(part.records),
    bytes(part.bytes),
    part.oldest_ms == null ? "empty" : `${duration(Math.max(0, t.now_ms - part.oldest_ms))} ago`,
    `${Math.round((100 * part.records) / (t.row.records || 1))} %`,
    ...(nodes > 1 ? [`node ${part.leader}`] : []),
  ];
  return [
    name,
    h("h1", null, name),
    h(
      "p",
      { class: "lead" },
      arrives,
      t.writers.length > 0 && ` from ${list(t.writers.slice(0, WRITERS_SHOWN))}`,
      t.made_by.length > 0 && [t.writers.length ? ", and from " : " from ", pipelines(t.made_by)],
      `. Retention: ${retention(t.row)}. Size: ${plural(t.row.records, "record")}, ${bytes(t.row.bytes)}. `,
      h("a", { href: `#/find?topic=${encode(name)}` }, "Show the newest records"),
    ),
    t.mirror.map((text) => h("p", null, text)),
    findings(t.findings),
    h("h2", null, "Consumer groups"),
    t.groups.length ? lagChart(t.groups, edge) : note("No groups. A group appears once it commits an offset."),
    t.read_by.length > 0 && h("p", { class: "soft" }, `Also read by the pipeline${t.read_by.length === 1 ? "" : "s"} `, pipelines(t.read_by), "."),
    schemas(t.schemas),
    h("h2", null, "Retention and compaction"),
    [...t.cleanup, t.deletion_effect].map((text) => h("p", { class: "soft" }, text)),
    t.deletions.length > 0 && deletions(t),
    h("h2", null, "Partitions"),
    table(
      ["Partition", ">Records", "~>Size", "~Oldest", ">Share", ...(nodes > 1 ? ["~Leader"] : [])],
      t.partitions.map(partition),
    ),
  ];
}
