// The first page: problems, then the main figures of the cluster.
import { href } from "../lib/address.js";
import { api } from "../lib/api.js";
import { charts } from "../lib/chart.js";
import { h } from "../lib/dom.js";
import { findings, isUrgent } from "../lib/findings.js";
import { DAY, byteRate, bytes, count, duration, plural, rate, withKnownLag } from "../lib/format.js";
import { badge, columns, empty, header, notice, section, stats, toned } from "../lib/layout.js";
import { link } from "../lib/names.js";
import { table } from "../lib/table.js";

/** Rows of the two short lists, and problems. */
const [ROWS, PROBLEMS] = [6, 5];
/** A disk that lasts longer is not forecast. */
const FORECAST_MAX_MS = 365 * DAY;

function health(overview) {
  if (overview.problems > 0) return badge(plural(overview.problems, "problem"), overview.findings[0].level);
  if (overview.unanswered.length) return badge("Incomplete", "warning");
  if (overview.unconfirmed > 0) return badge(`${plural(overview.unconfirmed, "alert")} still open`, "warning");
  if (overview.backup && overview.backup.age_ms == null) return badge("No known backup", "warning");
  return badge(overview.is_restricted ? "No problems that you may see" : "No problems", "ok");
}

const groupsNote = ({ groups_late: late, groups_unknown: unknown }) =>
  `${count(late)} behind${unknown > 0 ? `, ${count(unknown)} unknown` : ""}`;

const omittedGroups = ({ groups_omitted: omitted }) =>
  omitted > 0 &&
  notice("info", `Not checked or counted: ${plural(omitted, "group")}. Each node checks those with the greatest lag.`);

/** Whether no node has reported a group, while some did not respond. */
const lacksGroups = (overview) => overview.groups_total === 0 && overview.unanswered.length > 0;

function restorePoint({ backup, findings: found }) {
  const absent = backup.is_known ? "None" : "Unknown";
  return {
    label: "Backup age",
    value: backup.age_ms == null ? absent : duration(backup.age_ms),
    tone: found.find(({ rule }) => rule === "BackupOverdue" || rule === "StoreOwnerConflict")?.level,
    note: "Newest complete point",
  };
}

function figures(overview) {
  const { nodes, nodes_total: allNodes, full_in_ms: fullIn } = overview;
  const measured = (value) => (overview.measured_ms > 0 ? value : null);
  const forecast = fullIn != null && fullIn < FORECAST_MAX_MS && `Full in ${duration(fullIn)}`;
  return stats([
    {
      label: "Nodes",
      value: `${nodes} of ${allNodes}`,
      tone: nodes < allNodes && "critical",
      note: plural(overview.connections, "connection"),
      href: href("nodes"),
    },
    {
      label: "Topics",
      value: count(overview.topics),
      note: plural(overview.partitions, "partition"),
      href: href("topics"),
    },
    {
      label: "Groups",
      value: count(lacksGroups(overview) ? null : overview.groups_total),
      note: !lacksGroups(overview) && groupsNote(overview),
      href: href("groups"),
    },
    { label: "Records in", value: rate(measured(overview.records_in_per_s)) },
    {
      label: "Bytes in",
      value: byteRate(measured(overview.bytes_in_per_s)),
      note: overview.measured_ms > 0 && `${byteRate(overview.bytes_out_per_s)} out`,
    },
    {
      label: "Free disk",
      value: bytes(nodes > 0 ? overview.free_bytes : null),
      note: forecast || (nodes > 1 && `Least, on node ${overview.fullest_node}`),
    },
    overview.backup && restorePoint(overview),
  ]);
}

const more = (label, path, query) => h("a", { class: "more", href: href(path, query) }, label);

function groups(overview) {
  const lag = (group) => toned(isUrgent(group.level) && group.level, duration(group.lag_ms));
  const list = table({
    id: "groups",
    rows: overview.groups.slice(0, ROWS).map(withKnownLag),
    columns: [
      { label: "Group", cell: (group) => link("group", group.name) },
      { label: "Members", numeric: true, wide: true, cell: (group) => count(group.members) },
      { label: "Lag in records", numeric: true, cell: (group) => count(group.lag_records) },
      { label: "Lag in time", numeric: true, cell: lag },
    ],
    empty: lacksGroups(overview)
      ? { icon: "warning", title: "No groups on the nodes that responded" }
      : { icon: "groups", title: "No groups yet", text: "A group appears when a consumer joins it or commits." },
  });
  return section({ title: "Groups with the most lag", actions: more("All groups", "groups") }, list);
}

function topics(rows) {
  const list = table({
    id: "topics",
    rows,
    columns: [
      { label: "Topic", cell: (topic) => link("topic", topic.name) },
      { label: "Partitions", numeric: true, wide: true, cell: (topic) => count(topic.partitions) },
      { label: "Size", numeric: true, cell: (topic) => bytes(topic.bytes) },
      { label: "Records in", numeric: true, cell: (topic) => rate(topic.records_per_s) },
    ],
  });
  return section({ title: "Busiest topics", actions: more("All topics", "topics") }, list);
}

function firstSteps() {
  const action = h("a", { class: "button primary", href: href("topics") }, "Go to Topics");
  const text = "Create a topic, or write to one with any Kafka client. You see only the topics that you may describe.";
  return h("div", { class: "sheet" }, empty({ icon: "topics", title: "No topics yet", text, action }));
}

export async function page({ query }) {
  const [overview, busiest, activity] = await Promise.all([
    api("overview"),
    api("topics", { sort: "records_per_s", desc: true, limit: ROWS }),
    charts("cluster", null, query),
  ]);
  const { problems, remarks, muted } = overview;
  const actions = [
    remarks > 0 && more(plural(remarks, "remark"), "alerts", { tab: "remarks" }),
    muted > 0 && more(`${count(muted)} muted`, "alerts", { tab: "muted" }),
  ];
  return {
    title: problems ? plural(problems, "problem") : "Overview",
    content: [
      header({ title: "Overview", badges: health(overview), actions }),
      findings(overview.findings.slice(0, PROBLEMS)),
      problems > PROBLEMS && more(`All ${count(problems)} problems`, "alerts"),
      omittedGroups(overview),
      figures(overview),
      overview.topics > 0 ? [activity, columns(groups(overview), topics(busiest.rows))] : firstSteps(),
    ],
  };
}
