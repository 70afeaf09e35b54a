// What a queue does with its records, in the columns of `vltava group explain`, and those that it has set aside.
import { h } from "../../lib/dom.js";
import { capital, count, duration, plural, when } from "../../lib/format.js";
import { badge, facts, notice, section, soft } from "../../lib/layout.js";
import { hrefOf, link } from "../../lib/names.js";
import { table } from "../../lib/table.js";
import { redriveButton, redriveRecordButton } from "./changes.js";
import { LAG_COLUMNS, PARTITION_COLUMNS, partitionKey, recordsQuery } from "./parts.js";

const REASONS = { undeliverable: "Delivered too often", "invalid-deliver-at": "Invalid deliver-at" };

const number = (key, label, help, more) => ({ key, label, help, numeric: true, wide: true, ...more });
const record = (row, offset) => h("a", { href: hrefOf("topic", row.topic, recordsQuery(row, offset)) }, count(offset));
const waiting = (row) => row.delayed + row.behind_key;

/** Why records of the partitions on this page wait. */
function waits(rows) {
  const backlog = (cell) => (row) => (row.longest_backlog ? cell(row, row.longest_backlog) : soft("–"));
  const due = (row) => (row.next_due_in_ms == null ? soft("–") : duration(row.next_due_in_ms));
  const columns = [
    ...PARTITION_COLUMNS,
    number("delayed", "Delayed", "Waiting for their delivery time or a retry", { wide: false }),
    number("next_due_in_ms", "Next due in", null, { cell: due }),
    number("behind_key", "Behind a key", "Waiting for an earlier record with the same key", { wide: false }),
    number("backlog", "Longest backlog", "The most records behind one key", {
      sort: false,
      cell: backlog((_, it) => count(it.records)),
    }),
    number("blocker", "Waits for offset", null, { sort: false, cell: backlog((row, it) => record(row, it.offset)) }),
  ];
  return rows.length > 0 && section("Waiting records", table({ id: "waiting", rows, columns, rowKey: partitionKey }));
}

export function queueTab({ list }) {
  const [topic, partition] = PARTITION_COLUMNS;
  const full = h("span", { title: "Too many records are open to deliver new ones" }, badge("Full", "warning"));
  const partitions = table({
    id: "partitions",
    rows: list.rows,
    total: list.total,
    sort: "topic",
    filter: "Filter by topic",
    rowKey: partitionKey,
    columns: [
      { ...topic, cell: (row) => [topic.cell(row), row.is_full && [" ", full.cloneNode(true)]] },
      partition,
      number("start", "Start", "The first offset that is not done"),
      number("end", "New from", "The first offset that the queue has not read"),
      number("held", "Held", "Acquired by a member"),
      number("ready", "Ready", "Available to the next member"),
      number("waiting", "Waiting", "Delayed, or behind their key", { cell: (it) => count(waiting(it)) }),
      number("set_aside", "Set aside", "No longer delivered, until a redrive"),
      ...LAG_COLUMNS,
    ],
    empty: { title: "No partitions yet", text: "They appear when a member fetches records." },
  });
  return [partitions, waits(list.rows.filter((row) => waiting(row) > 0))];
}

export function deadLettersTab(group) {
  const { list, set_aside: setAside, dead_letter_topic: target } = group;
  const records = table({
    id: "set-aside",
    rows: list.rows,
    total: list.total,
    sort: "at_ms",
    desc: true,
    filter: "Filter by topic",
    tools: setAside > 0 && h("div", { class: "end" }, redriveButton(group)),
    rowKey: (row) => `${partitionKey(row)} ${row.offset}`,
    columns: [
      ...PARTITION_COLUMNS,
      { key: "offset", label: "Offset", numeric: true, cell: (row) => record(row, row.offset) },
      { key: "reason", label: "Reason", wide: true, cell: (row) => REASONS[row.reason] ?? capital(row.reason) },
      number("deliveries", "Deliveries"),
      { key: "at_ms", label: "Set aside at", wide: true, cell: (row) => when(row.at_ms) },
      { key: "redrive", cell: (row) => redriveRecordButton(group, row) },
    ],
    empty: {
      title: "No records are set aside",
      text: "A record appears here when a member rejects it, or when it was delivered too often.",
    },
  });
  const omitted = setAside - group.set_aside_listed;
  return [
    target != null && facts([["Dead letter topic", link("topic", target, { tab: "records" })]]),
    omitted > 0 && notice("info", `This list omits the oldest ${plural(omitted, "record")}. A redrive includes them.`),
    records,
  ];
}
