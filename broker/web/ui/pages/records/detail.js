// One record, with all that is stored about it.
import { href, setQuery } from "../../lib/address.js";
import { h } from "../../lib/dom.js";
import { ago, bytes, capital, count, exactly, prettyJson } from "../../lib/format.js";
import { icon } from "../../lib/icons.js";
import { badge, block, facts, notice, soft } from "../../lib/layout.js";
import { link, prose } from "../../lib/names.js";
import { TRANSACTIONS } from "./list.js";
import { hexDump, spacedHex, visible } from "./text.js";

const HIDDEN_FROM = {
  aborted: "Consumers with read_committed never get it.",
  undecided: "Consumers with read_committed do not get it yet.",
};
const encoder = new TextEncoder();
/** Whether the broker has sent only the beginning of a text that is not decoded. */
const isCut = (text, stored) => encoder.encode(text).length < stored.bytes;

const part = (title, note, ...content) =>
  h("div", { class: "record-part", "data-key": title }, h("div", null, h("h3", null, title), soft(note)), content);

function data(title, text, stored, schema, isTruncated) {
  if (!stored) return part(title, null, soft(title === "Key" ? "None" : "None: this is a tombstone."));
  const { subject, version: number } = schema ?? {};
  const version = schema && [" · ", link("subject", subject, { version: number }), ` v${number}`];
  const shown = stored.hex ? hexDump(stored.hex) : visible(prettyJson(text));
  const isPart = stored.hex ? stored.hex.length < 2 * stored.bytes : isTruncated;
  return part(
    title,
    [bytes(stored.bytes), stored.hex && " · binary", version],
    stored.bytes ? h("div", { class: stored.hex ? "hex" : "text" }, block(shown)) : soft("Empty"),
    isPart && h("p", { class: "soft" }, "Only its beginning is shown."),
  );
}

function headers({ headers: all, stored_headers: stored, header_count: total }) {
  const value = (text, it) => {
    if (!it) return soft("null");
    return h("code", null, it.hex ? spacedHex(it) : `${visible(text)}${isCut(text, it) ? "…" : ""}`);
  };
  const rows = all.map(([name, text], at) => [h("code", null, visible(name)), value(text, stored[at])]);
  return total > 0 && part("Headers", total > all.length && `the first ${all.length} of ${count(total)}`, facts(rows));
}

function content(topic, record) {
  const { partition, offset, time_ms: time, transaction, stored_key: key } = record;
  const trace = href("find", { see: `${topic}/${partition}/${offset}` });
  const age = time <= Date.now() && soft(ago(time));
  // The broker cuts a key at 1 KiB.
  const isKeyCut = !!key && (record.key_schema ? encoder.encode(record.key).length >= 1024 : isCut(record.key, key));
  return [
    facts([
      [record.is_append_time ? "Append time" : "Create time", [exactly(time), " ", age]],
      ["Compression", capital(record.codec)],
      transaction && ["Transaction", [TRANSACTIONS[transaction](), " ", HIDDEN_FROM[transaction]]],
    ]),
    record.not_decoded && notice("info", prose(record.not_decoded, { linked: false })),
    data("Key", record.key, key, record.key_schema, isKeyCut),
    data("Value", record.value, record.stored_value, record.value_schema, record.is_truncated),
    headers(record),
    h("div", { class: "actions" }, h("a", { class: "button", href: trace }, "Trace through groups and pipelines")),
  ];
}

/** The record that has the focus, or had it when it was opened. */
let focused = null;
addEventListener("hashchange", ({ newURL }) => (focused = /[?&]record=/.test(newURL) ? focused : null));

/** The panel of the record `PARTITION.OFFSET`. `record` is the response, or `{ error }`. */
export function detail(topic, place, record) {
  const [partition, offset] = place.split(".");
  const close = () => {
    document.getElementById(`record-${place}`)?.focus();
    setQuery({ record: null });
  };
  const onkeydown = (event) => {
    if (event.key !== "Escape") return;
    // Otherwise, the frame would also leave the topic.
    event.stopPropagation();
    close();
  };
  // The panel is in the page once the frame has changed that.
  if (focused !== place) requestAnimationFrame(() => document.querySelector("#record")?.focus());
  focused = place;
  return h(
    "section",
    { id: "record", class: "card", tabindex: -1, "aria-label": "Record", onkeydown },
    h(
      "div",
      { class: "record-head" },
      h("h2", null, `Offset ${offset}`),
      badge(`Partition ${partition}`),
      h("button", { type: "button", class: "quiet", "aria-label": "Close the record", onclick: close }, icon("close")),
    ),
    record.error ? notice("warning", record.error.message) : content(topic, record),
  );
}
