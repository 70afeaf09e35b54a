// The members of a group, their offsets, and their rebalances.
import { h } from "../../lib/dom.js";
import { ago, capital, count, duration, when } from "../../lib/format.js";
import { badge, section, soft } from "../../lib/layout.js";
import { code, link } from "../../lib/names.js";
import { table } from "../../lib/table.js";
import { LAG_COLUMNS, PARTITION_COLUMNS, isQueue, partitionKey } from "./parts.js";

const TOPICS_SHOWN = 3;
const PARTITIONS_SHOWN = 8;
const TASKS_SHOWN = 32;

/** Kafka writes a slash before an address. */
const host = (text) => text.replace(/^\//, "");

function assignment({ assignment: all }) {
  const topic = ({ topic: name, partitions }) => {
    const { length } = partitions;
    const text = length > PARTITIONS_SHOWN ? `${count(length)} partitions` : partitions.join(", ");
    return h("div", null, link("topic", name), " ", soft(text));
  };
  const more = all.length > TOPICS_SHOWN && soft(`+${all.length - TOPICS_SHOWN}`);
  return all.length ? [all.slice(0, TOPICS_SHOWN).map(topic), more] : soft("None");
}

const client = (member) => [
  code(member.client_id),
  member.is_leader && [" ", badge("Leader")],
  member.is_awaited && [" ", badge("Rebalancing", "info")],
];

const memberId = ({ member_id: id, instance_id: instance }) =>
  h("span", { class: "name", title: id }, instance == null ? code(id) : [code(instance), " ", badge("Static")]);

export const membersTab = (group) =>
  table({
    id: "members",
    rows: group.list.rows,
    total: group.list.total,
    sort: "client_id",
    filter: "Filter members",
    rowKey: (row) => row.member_id,
    columns: [
      { key: "client_id", label: "Client", cell: client },
      { key: "member_id", label: "Member", wide: true, cell: memberId },
      { key: "client_host", label: "Host", wide: true, cell: (row) => host(row.client_host) },
      { key: "partitions", label: "Partitions", cell: assignment },
      // The members of a queue share its partitions.
      ...(isQueue(group) ? [] : LAG_COLUMNS),
    ],
    empty: { title: "No members", text: "The offsets are kept. A consumer that joins the group continues from them." },
  });

const tasks = (all) => [
  all.slice(0, TASKS_SHOWN).join(", ") || soft("None"),
  all.length > TASKS_SHOWN && soft(` +${count(all.length - TASKS_SHOWN)}`),
];

/** The instances of a Kafka Streams application, with the tasks of their threads. */
export function processes({ streams: { processes: rows }, processes_total: total }) {
  const text = total > rows.length && `The first ${count(rows.length)} of ${count(total)}.`;
  const columns = [
    { key: "process_id", label: "Process", cell: (row) => code(row.process_id) },
    { key: "client_host", label: "Host", wide: true, cell: (row) => host(row.client_host) },
    { key: "threads", label: "Threads", numeric: true, wide: true },
    { key: "active_tasks", label: "Active tasks", sort: false, wrap: true, cell: (row) => tasks(row.active_tasks) },
    { key: "standby_tasks", label: "Standby tasks", sort: false, wrap: true, cell: (row) => tasks(row.standby_tasks) },
  ];
  return section({ title: "Processes", text }, table({ id: "processes", rows, columns }));
}

const owner = (row) => (row.client_id == null ? soft("–") : code(row.client_id));
const ifCommitted = (cell) => (row) => (row.offset == null ? soft("–") : cell(row));

export const offsetsTab = (group) =>
  table({
    id: "offsets",
    rows: group.list.rows,
    total: group.list.total,
    sort: "topic",
    filter: "Filter by topic",
    rowKey: partitionKey,
    columns: [
      ...PARTITION_COLUMNS,
      { key: "offset", label: "Committed", numeric: true, wide: true, cell: ifCommitted((row) => count(row.offset)) },
      { key: "end_offset", label: "End", numeric: true, wide: true },
      ...LAG_COLUMNS,
      { key: "committed_at_ms", label: "Last commit", wide: true, cell: ifCommitted((it) => ago(it.committed_at_ms)) },
      { key: "client_id", label: "Client", wide: true, cell: owner },
    ],
    empty: { title: "No offsets yet", text: "They appear when a consumer of the group commits." },
  });

export function rebalancesTab({ rebalances }) {
  const clientOf = (id) => rebalances.find((it) => it.member_id === id)?.client_id || id;
  // An unfinished rebalance has become a part of the next one.
  const took = (row) =>
    (row.took_ms != null ? duration(row.took_ms) : soft(row === rebalances.at(-1) ? "in progress" : "–"));
  const slowest = ({ slowest_member: id }) => (id == null ? soft("–") : code(clientOf(id)));
  return table({
    id: "rebalances",
    rows: rebalances.toReversed(),
    sort: "at_ms",
    desc: true,
    rowKey: (row) => rebalances.indexOf(row),
    columns: [
      { key: "at_ms", label: "Time", cell: (row) => when(row.at_ms) },
      { key: "cause", label: "Cause", cell: (row) => capital(row.cause) },
      { key: "client_id", label: "By", cell: (row) => (row.member_id ? code(row.client_id) : soft("–")) },
      { key: "client_host", label: "Host", wide: true, cell: (row) => host(row.client_host) || soft("–") },
      { key: "took_ms", label: "Took", numeric: true, cell: took },
      { key: "slowest_member", label: "Waited for", wide: true, cell: slowest },
      { key: "reason", label: "Reason given", wide: true, wrap: true, cell: (row) => row.reason || soft("–") },
    ],
    empty: { title: "No rebalances", text: "There was none since the coordinator was elected." },
  });
}
