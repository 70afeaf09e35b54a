// The list of all groups, and the page of one.
import { api } from "../lib/api.js";
import { charts } from "../lib/chart.js";
import { findings, levelBadge } from "../lib/findings.js";
import { count, duration, plural } from "../lib/format.js";
import { badge, columns, facts, header, notice, section, stats, tabs } from "../lib/layout.js";
import { code, link } from "../lib/names.js";
import { settings } from "../lib/settings.js";
import { listQuery, table } from "../lib/table.js";
import { deleteButton, resetButton } from "./groups/changes.js";
import { membersTab, offsetsTab, processes, rebalancesTab } from "./groups/members.js";
import { LAG_COLUMNS, gaps, isQueue, stateBadge } from "./groups/parts.js";
import { deadLettersTab, queueTab } from "./groups/queue.js";

const TYPES = { classic: "Classic", consumer: "Consumer", share: "Queue", streams: "Streams", pipeline: "Pipeline" };
/** A pipeline has no members, so the state of its group says nothing. */
const state = (row) => (row.type === "pipeline" ? "–" : stateBadge(row.state));

export async function page({ query }) {
  const list = await api("groups", listQuery(query));
  const groups = table({
    id: "groups",
    rows: list.rows,
    total: list.total,
    filter: "Filter groups",
    rowKey: (row) => row.name,
    columns: [
      { key: "name", label: "Group", cell: (it) => [link("group", it.name), it.level && [" ", levelBadge(it.level)]] },
      { key: "type", label: "Type", wide: true, cell: (row) => TYPES[row.type] ?? row.type },
      { key: "state", label: "State", wide: true, cell: state },
      { key: "members", label: "Members", numeric: true, wide: true },
      { key: "partitions", label: "Partitions", numeric: true, wide: true },
      ...LAG_COLUMNS,
      { key: "coordinator", label: "Coordinator", wide: true, cell: (row) => link("node", row.coordinator) },
    ],
    empty: {
      title: "No groups yet",
      text: "A group appears when a consumer joins it or commits an offset.",
      command: "vltava consume TOPIC --group NAME",
    },
  });
  return { title: "Groups", content: [header({ title: "Groups" }), gaps(list, "group"), groups] };
}

/** The tabs that show a list of the server, and its name there. */
const LISTS = { members: "members", offsets: "offsets", partitions: "queue", "dead-letters": "set-aside" };

export async function detail({ name, query }) {
  const tab = query.get("tab");
  const list = Object.hasOwn(LISTS, tab) ? LISTS[tab] : null;
  const group = await api(["groups", name], list && { list, ...listQuery(query) });
  const all = [
    ["overview", "Overview", null, () => overview(group, query)],
    ["members", "Members", group.members, () => membersTab(group)],
    !isQueue(group) && ["offsets", "Offsets", null, () => offsetsTab(group)],
    isQueue(group) && ["partitions", "Partitions", null, () => queueTab(group)],
    isQueue(group) && ["dead-letters", "Dead letters", count(group.set_aside), () => deadLettersTab(group)],
    ["rebalances", "Rebalances", null, () => rebalancesTab(group)],
    ["settings", "Settings", null, () => settings("group", name, query)],
  ].filter(Boolean);
  const [, , , show] = all.find(([id]) => id === tab) ?? all[0];
  const head = header({
    title: name,
    kind: isQueue(group) ? "Queue" : "Group",
    badges: group.is_pipeline ? badge("Pipeline") : stateBadge(group.state),
    text: group.is_pipeline && ["It has the offsets of the pipeline ", link("pipeline", name), "."],
    // A pipeline also has state, which only its own reset clears.
    actions: !group.is_pipeline && [resetButton(group), deleteButton(group)],
  });
  return { title: name, content: [head, findings(group.findings), tabs(query, all), await show()] };
}

async function overview(group, query) {
  const undecided = group.undecided_records > 0 && `${count(group.undecided_records)} behind open transactions`;
  const figures = stats([
    { label: "Lag in records", value: count(group.lag_records), note: undecided },
    { label: "Lag in time", value: duration(group.lag_ms) },
    { label: "Members", value: count(group.members) },
    { label: "Partitions", value: count(group.partitions) },
    isQueue(group) && { label: "Set aside", value: count(group.set_aside) },
  ]);
  const topics = table({
    id: "topics",
    rows: group.topics,
    columns: [
      { key: "topic", label: "Topic", cell: (row) => link("topic", row.topic) },
      { key: "partitions", label: "Partitions", numeric: true, wide: true },
      ...LAG_COLUMNS,
    ],
    empty: { title: "No topics yet", text: "A topic appears when a member reads it." },
  });
  const isCut = group.topics_total > group.topics.length;
  const text = isCut && `The first ${count(group.topics.length)} of ${plural(group.topics_total, "topic")}.`;
  const details = facts([
    ["Type", TYPES[group.type] ?? group.type],
    !!group.protocol_type && ["Protocol", code(group.protocol_type)],
    !!group.assignor && ["Assignor", code(group.assignor)],
    [group.type === "classic" ? "Generation" : "Epoch", count(group.generation)],
    ["Coordinator", link("node", group.coordinator)],
  ]);
  const { not_ready: reason, shutdown_by: stopper } = group.streams ?? {};
  return [
    !!reason && notice("warning", `The group cannot assign tasks: ${reason}`),
    !!stopper && notice("warning", "The member ", code(stopper), " has asked all instances to shut down."),
    figures,
    group.processes_total > 0 && processes(group),
    await charts("group", group.name, query),
    columns(section({ title: "Topics", text }, topics), section("Details", details)),
  ];
}
