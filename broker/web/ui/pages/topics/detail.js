// The page of a topic, with a function for each tab.
import { api } from "../../lib/api.js";
import { charts } from "../../lib/chart.js";
import { h } from "../../lib/dom.js";
import { findings, isUrgent, levelBadge } from "../../lib/findings.js";
import { ago, bytes, count, duration, percent, rate, withKnownLag } from "../../lib/format.js";
import * as layout from "../../lib/layout.js";
import { code, hrefOf, link, links, prose } from "../../lib/names.js";
import { settings } from "../../lib/settings.js";
import { listQuery, table } from "../../lib/table.js";
import { isFollowing, recordsTab } from "../records.js";
import { addPartitionsButton, deleteButton } from "./changes.js";
import { replicaBadges, retention } from "./parts.js";

const { badge, card, columns, facts, meter, notice, section, soft, stats, toned } = layout;
/** Retention is checked about this often. */
const SOON_MS = 15e3;

export async function detail({ name, query }) {
  const topic = await api(["topics", name], query.get("tab") === "partitions" ? listQuery(query) : null);
  const tabs = [
    ["overview", "Overview"],
    ["records", "Records"],
    ["partitions", "Partitions", topic.row.partitions],
    ["groups", "Groups", topic.groups.length + topic.more_groups],
    ["settings", "Settings"],
  ];
  const content = {
    overview: () => overviewTab(topic, query),
    records: () => recordsTab(name, query),
    partitions: () => partitionsTab(topic),
    groups: () => groupsTab(topic),
    settings: () => settings("topic", name, query),
  };
  const tab = layout.currentTab(query, tabs);
  const actions = [
    topic.may_add_partitions && addPartitionsButton(topic.row),
    topic.may_delete && deleteButton(topic.row),
  ];
  const head = layout.header({ kind: "Topic", title: name, badges: replicaBadges(topic.row), actions });
  return {
    title: name,
    content: [head, layout.tabs(query, tabs), await content[tab]()],
    live: tab !== "records" || isFollowing(query),
  };
}

async function overviewTab(topic, query) {
  const { row } = topic;
  return [
    findings(topic.findings),
    topic.mirror.map((text) => notice("info", prose(text))),
    stats([
      { label: "Records in", value: rate(row.records_per_s) },
      { label: "Records", value: count(row.records) },
      { label: topic.was_tiered ? "Local size" : "Size", value: bytes(row.bytes), note: "Of one replica" },
      topic.was_tiered && { label: "Remote size", value: bytes(topic.remote_bytes), note: "In the object store" },
      { label: "Retention", value: retention(row) },
    ]),
    await charts("topic", row.name, query),
    columns(section("Writers and readers", users(topic)), section("Details", details(topic))),
    row.retention && cleanup(topic),
  ];
}

const users = (topic) =>
  facts([
    ["Clients that write", links("client", topic.writers)],
    ["Pipelines that write", links("pipeline", topic.made_by)],
    ["Groups that read", links("group", topic.groups.map((group) => group.name))],
    ["Pipelines that read", links("pipeline", topic.read_by)],
  ]);

function details({ row, id, schemas }) {
  const schema = (side) => {
    if (!schemas) return soft("the registry does not respond");
    const it = schemas.find((other) => other.side === side);
    return it ? [link("subject", it.subject), " ", soft(`${it.format}, version ${it.version}`)] : soft("–");
  };
  return facts([
    ["Partitions × replicas", `${count(row.partitions)} × ${row.replicas}`],
    ["Value schema", schema("value")],
    ["Key schema", schema("key")],
    ["Topic id", code(id)],
  ]);
}

function cleanup({ deletions, cleanup: sentences, now_ms: now }) {
  const due = ({ at_ms: at }) => (at - now < SOON_MS ? "now" : `in ${duration(at - now)}`);
  const reader = ([group, records]) => [link("group", group), " ", toned("warning", count(records)), " "];
  const unread = (row) => (Object.keys(row.unread).length ? Object.entries(row.unread).map(reader) : soft("–"));
  const deletionColumns = [
    { key: "at_ms", label: "Next deletion", cell: due },
    { key: "records", label: "Records", numeric: true },
    { key: "bytes", label: "Size", numeric: true, wide: true, cell: (row) => bytes(row.bytes) },
    { key: "unread", label: "Not read by", sort: false, wrap: true, cell: unread },
  ];
  const explanation = sentences.map((text) => h("p", null, prose(text)));
  return section(
    "Retention and compaction",
    deletions.length > 0 &&
      table({ id: "deletions", columns: deletionColumns, rows: deletions, rowKey: (row) => row.at_ms }),
    card(h("details", null, h("summary", null, "What is removed, and when"), explanation)),
  );
}

function replicaBadge({ node, is_in_sync: isInSync, moving }) {
  const state = moving ?? (isInSync ? null : isInSync === false ? "behind" : "unknown");
  const tone = moving ? "info" : isInSync === false ? "warning" : null;
  return [badge(state ? `${node} ${state}` : String(node), tone), " "];
}

function partitionsTab({ row: topic, partitions, was_tiered: wasTiered }) {
  const figure = (key, format) => (row) => format(row.log?.[key]);
  const share = ({ log }) => {
    if (!log || topic.records == null) return percent(null);
    const part = log.records / (topic.records || 1);
    return [meter(part), " ", percent(part)];
  };
  const browse = ({ partition }) =>
    h("a", { href: hrefOf("topic", topic.name, { tab: "records", partition }) }, `Partition ${partition}`);
  const leader = (row) => (row.leader == null ? badge("None", "critical") : link("node", row.leader));
  const newest = ({ log }) => (log && log.newest_ms == null ? soft("–") : ago(log?.newest_ms));
  const fixed = { numeric: true, wide: true, sort: false };
  const sizeLabel = wasTiered ? "Local size" : "Size";
  const tierColumns = [
    { key: "remote", label: "Remote size", ...fixed, cell: ({ log }) => bytes(log?.remote?.bytes) },
    { key: "local", label: "First local offset", ...fixed, cell: ({ log }) => count(log?.remote?.local_start_offset) },
  ];
  const partitionColumns = [
    { key: "partition", label: "Partition", cell: browse },
    { key: "leader", label: "Leader", cell: leader },
    {
      key: "replicas",
      label: "Replicas",
      sort: false,
      cell: (row) => row.replicas.map(replicaBadge),
      help: "In sync, unless marked",
    },
    { key: "start", label: "First offset", ...fixed, cell: figure("log_start_offset", count) },
    { key: "end", label: "Next offset", ...fixed, cell: figure("high_watermark", count) },
    { key: "records", label: "Records", numeric: true, cell: figure("records", count) },
    { key: "share", label: "% of records", ...fixed, cell: share },
    { key: "bytes", label: sizeLabel, numeric: true, wide: true, cell: figure("bytes", bytes) },
    ...(wasTiered ? tierColumns : []),
    { key: "newest", label: "Newest record", ...fixed, cell: newest },
  ];
  return table({ id: "partitions", columns: partitionColumns, ...partitions, sort: "partition" });
}

function groupsTab({ row: topic, groups, more_groups: more }) {
  const name = (row) => [link("group", row.name), " ", isUrgent(row.level) && levelBadge(row.level)];
  const groupColumns = [
    { key: "name", label: "Group", cell: name },
    { key: "state", label: "State", wide: true },
    { key: "members", label: "Members", numeric: true, wide: true },
    { key: "lag_records", label: "Lag in records", numeric: true, help: "In this topic" },
    { key: "lag_ms", label: "Lag in time", numeric: true, cell: (row) => duration(row.lag_ms), help: "In this topic" },
  ];
  const empty = {
    icon: "groups",
    title: "No group reads this topic",
    text: "A group appears here once it commits an offset.",
    command: `vltava consume --group readers -- ${topic.name}`,
  };
  const rows = groups.map(withKnownLag);
  return [
    more > 0 && notice("info", `Only the groups with the greatest lag are listed. Not listed: ${count(more)}.`),
    table({ id: "groups", columns: groupColumns, rows, filter: "Filter groups", empty, sort: "name" }),
  ];
}
