// One record, and what groups and pipelines have done with it.
import { withQuery } from "../../lib/address.js";
import { api } from "../../lib/api.js";
import { h } from "../../lib/dom.js";
import { bytes, exactly, plural, prettyJson } from "../../lib/format.js";
import { icon } from "../../lib/icons.js";
import { block, facts, notice, soft } from "../../lib/layout.js";
import { code, hrefOf, link, prose } from "../../lib/names.js";
import { visible } from "../records/text.js";

/** Effects that somebody should know about. */
const LOSSES = ["no_match", "late", "rejected", "failed"];
const FORGOTTEN = ": a task keeps traces only for the newest records that it has read, and none for skipped or aborted ones";
const TRANSACTIONS = {
  aborted: "Its transaction was aborted: consumers with read_committed do not get it.",
  undecided: "Its transaction is still open: consumers with read_committed do not get it yet.",
};

export const position = (record) => `${record.topic}/${record.partition}/${record.offset}`;

const event = (tone, text, details) =>
  h("li", { class: tone }, icon(tone), h("div", null, h("p", null, text), details));

const output = (record) =>
  h(
    "p",
    { class: "clip" },
    h("a", { href: withQuery({ see: position(record) }) }, code(record.topic)),
    " ",
    soft(code(visible(record.value ?? "null"))),
  );

function pipelineEvent({ pipeline, outcome, text, effects }) {
  const isFine = outcome === "processed" && !effects.some((it) => LOSSES.includes(it.kind));
  return event(
    outcome === "not_read" ? "pending" : isFine ? "ok" : "warning",
    ["Pipeline ", link("pipeline", pipeline), ` ${text}`, outcome === "unknown" && FORGOTTEN],
    effects.map((it) => [h("p", { class: "soft" }, prose(it.text)), it.output && output(it.output)]),
  );
}

function deadLetterEvent(record) {
  const [, reason] = record.headers.findLast(([name]) => name === "vltava.reason") ?? [];
  return event("warning", `A dead letter names it${reason ? `: ${reason}` : ""}`, output(record));
}

function groupEvent({ group, has_read: hasRead, has_members: hasMembers, unread_before: before }) {
  const name = ["Group ", link("group", group)];
  if (hasRead) return event("ok", [name, " has read it"]);
  const details = `${plural(before, "unread record")} before it${hasMembers ? "" : "; the group has no members"}`;
  return event(hasMembers ? "pending" : "warning", [name, " has not read it yet"], h("p", { class: "soft" }, details));
}

function content({ record, pipelines, dead_letters: deadLetters, readers }) {
  const { topic, partition, offset } = record;
  const schema = (label, used) => used && [label, [link("subject", used.subject), ` version ${used.version}`]];
  const around = hrefOf("topic", topic, { tab: "records", partition, from: "offset", offset });
  const events = [...pipelines.map(pipelineEvent), ...deadLetters.map(deadLetterEvent), ...readers.map(groupEvent)];
  return [
    facts([
      ["Topic", link("topic", topic)],
      ["Position", h("a", { href: around }, `Partition ${partition}, offset ${offset}`)],
      ["Time", exactly(record.time_ms)],
      ["Key", record.key == null ? soft("null") : code(visible(record.key))],
      schema("Key schema", record.key_schema),
      schema("Value schema", record.value_schema),
    ]),
    record.value == null
      ? notice(null, "The value is null: this record deletes its key.")
      : block(visible(prettyJson(record.value))),
    record.transaction && notice("warning", TRANSACTIONS[record.transaction]),
    record.not_decoded && notice("warning", prose(record.not_decoded)),
    record.is_truncated && notice("info", `This is a part of the value, which has ${bytes(record.value_bytes)}.`),
    record.headers.length > 0 && [
      h("h3", null, "Headers"),
      facts(record.headers.map(([name, value]) => [code(visible(name)), code(value && visible(value))])),
    ],
    events.length > 0 && [h("h3", null, "What happened to it"), h("ul", { class: "trace" }, events)],
  ];
}

/** The record at `where`, a `position`. */
export async function recordPanel(where) {
  const [, topic, partition, offset] = where.match(/^(.*)\/(\d+)\/(\d+)$/) ?? [];
  const rejection = (error) =>
    error.isFromBroker && !error.needsLogin ? notice("warning", prose(error.message)) : Promise.reject(error);
  const shown = await api("record", { topic, partition, offset }).then(content, rejection);
  const close = h(
    "a",
    { id: "back", class: "quiet", href: withQuery({ see: null }), "aria-label": "Close" },
    icon("close"),
  );
  return h("section", { class: "card traced", "aria-label": "Record" }, h("h2", null, "Record"), close, shown);
}
