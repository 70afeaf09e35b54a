// Pipelines: their state, operators, workers and cost.
import { href } from "../lib/address.js";
import { api } from "../lib/api.js";
import { stepButton } from "../lib/change.js";
import { charts } from "../lib/chart.js";
import { h } from "../lib/dom.js";
import { findings, isUrgent, levelBadge, steps } from "../lib/findings.js";
import { UNKNOWN, bytes, capital, count, duration, latency, percent, rate } from "../lib/format.js";
import { badge, block, columns, facts, header, meter, notice, section, soft, stats, toned } from "../lib/layout.js";
import { code, link, links, prose } from "../lib/names.js";
import { table } from "../lib/table.js";

/** What operators do. */
const ROLES = {
  stream: "Input",
  to: "Output",
  to_each: "Output, to the topic of each record",
  try_map: "Validates and transforms",
  map: "Transforms",
  flat_map: "Splits",
  filter: "Filters",
  rejects: "Rejected records",
  dead_letters: "Dead letters",
  late: "Late records",
  call: "Calls a worker",
  call_keyed: "Calls a worker, with state",
  push: "Pushes to a worker",
};
const TONES = {
  running: "ok",
  starting: "info",
  switching: "info",
  waiting: "warning",
  stuck: "critical",
  stopped: "critical",
};
const DEPTH_MAX = 6;

const stateBadge = ({ state }) => badge(capital(state), TONES[state]);
/** While the lag of some task is unknown, the figures are lower bounds. */
const bounded = (pipeline, value, format) =>
  !pipeline.is_lag_unknown ? format(value) : value > 0 ? `≥ ${format(value)}` : UNKNOWN;
const losses = (perSecond) => (perSecond > 0 ? toned("warning", rate(perSecond)) : soft(rate(perSecond)));
const numeric = (key, label, cell, more) => ({ key, label, numeric: true, cell, ...more });

const COLUMNS = [
  { key: "name", label: "Pipeline", cell: (it) => link("pipeline", it.name) },
  {
    key: "state",
    label: "State",
    cell: (it) => [stateBadge(it), " ", it.state === "running" && isUrgent(it.level) && levelBadge(it.level)],
  },
  { key: "reads", label: "Reads", wide: true, cell: (it) => links("topic", it.reads, 1) },
  { key: "writes", label: "Writes", wide: true, cell: (it) => links("topic", it.writes, 1) },
  numeric("records_per_s", "Records in", (it) => rate(it.records_per_s), { wide: true }),
  numeric("rejects_per_s", "Rejected", (it) => losses(it.rejects_per_s), { wide: true }),
  numeric("lag_ms", "Lag", (it) => bounded(it, it.lag_ms, duration)),
  numeric("p99_us", "Latency p99", (it) => (it.p99_us ? latency(it.p99_us) : soft("–")), { wide: true }),
];

function workerState({ outage, failing }) {
  return outage ? badge("Unavailable", "critical") : failing ? badge("Failing", "warning") : badge("Available", "ok");
}

/** The calls of a worker are those of all pipelines. */
const CALLS = [
  { key: "name", label: "Worker", cell: (it) => code(it.name) },
  { label: "State", cell: (it) => (it.outage || it.failing || it.successes ? workerState(it) : badge("No calls yet")) },
  numeric("calls_per_s", "Calls", (it) => rate(it.calls_per_s)),
  numeric("errors_per_s", "Errors", (it) => losses(it.errors_per_s), { wide: true }),
  numeric("p50_us", "Latency p50", (it) => latency(it.p50_us), { wide: true }),
  numeric("p99_us", "Latency p99", (it) => latency(it.p99_us), { wide: true }),
];

export async function page() {
  const { pipelines, workers } = await api("pipelines");
  const create = (look) => h("a", { class: look, href: href("sql") }, "Create in SQL");
  const empty = {
    icon: "pipelines",
    title: "No pipelines yet",
    text: "A pipeline reads topics and writes others. Create one in SQL, or in a program that embeds the broker.",
    action: create("button primary"),
  };
  const rows = pipelines.map(({ pipeline, level }) => ({ ...pipeline, level }));
  return {
    title: "Pipelines",
    content: [
      header({ title: "Pipelines", actions: rows.length > 0 && create("button") }),
      table({ id: "pipelines", main: true, columns: COLUMNS, rows, sort: "name", filter: "Filter pipelines", empty }),
      workers.length > 0 && section("Workers", table({ id: "workers", columns: CALLS, rows: workers, sort: "name" })),
    ],
  };
}

/** Sorts operators so that each follows its input. Only a branch is indented. */
function inOrder(all) {
  const names = new Set(all.map((it) => it.name));
  const following = Map.groupBy(all, (it) => (names.has(it.input) ? it.input : null));
  const behind = (input, depth) => {
    const next = following.get(input) ?? [];
    const own = Math.min(DEPTH_MAX, depth + (input != null && next.length > 1 ? 1 : 0));
    following.delete(input);
    return next.flatMap((it) => [{ ...it, depth: own }, ...behind(it.name, own)]);
  };
  return behind(null, 0);
}

function operators({ nodes }) {
  const most = Math.max(...nodes.map((it) => it.records_per_s));
  const name = (it) => h("span", { class: "operator", style: { "--depth": it.depth } }, code(it.name));
  const role = (it) => [ROLES[it.operator] ?? capital(it.operator), it.topic && [" ", link("topic", it.topic)]];
  return table({
    id: "operators",
    rows: inOrder(nodes),
    paged: false,
    columns: [
      { label: "Operator", cell: name },
      { label: "Role", wide: true, cell: role },
      { label: "Records", numeric: true, cell: (it) => [rate(it.records_per_s), meter(it.records_per_s / most)] },
      { label: "Rejected", numeric: true, cell: (it) => losses(it.rejects_per_s) },
      { label: "Late", numeric: true, wide: true, cell: (it) => losses(it.late_per_s) },
    ],
    empty: { icon: "pipelines", title: "No operators", text: "They appear when the pipeline has started." },
  });
}

function workerTable(pipeline, workers) {
  const withCalls = (backlog) => ({
    ...workers.find((it) => it.name === backlog.worker),
    name: backlog.worker,
    backlog,
  });
  const rows = pipeline.workers.map(withCalls);
  const failure = ({ name, backlog: { outage, error } }) =>
    (outage ?? error) && notice("warning", "Worker ", code(name), `: ${outage ?? error}`);
  const backlog = [
    { label: "Backlog", numeric: true, cell: (it) => bounded(pipeline, it.backlog.events, count) },
    { label: "Oldest", numeric: true, cell: ({ backlog: it }) => (it.events ? duration(it.oldest_ms) : soft("–")) },
  ];
  const head = { title: "Workers", text: "Calls are those of all pipelines." };
  return section(head, rows.map(failure), table({ id: "workers", rows, columns: [...CALLS, ...backlog] }));
}

/** A short list of texts with a figure each. */
function tally(id, title, [textLabel, figureLabel], pairs) {
  const heads = [
    { label: textLabel, wrap: true, cell: ([text]) => text },
    { label: figureLabel, numeric: true, cell: ([, figure]) => figure },
  ];
  return pairs.length > 0 && section(title, table({ id, columns: heads, rows: pairs }));
}

function figures(pipeline) {
  const { p50_us: p50, p99_us: p99, rejects_per_s: rejects } = pipeline;
  return stats([
    { label: "Records in", value: rate(pipeline.records_per_s) },
    { label: "Rejected", value: rate(rejects), tone: rejects > 0 && "warning" },
    { label: "Lag in time", value: bounded(pipeline, pipeline.lag_ms, duration) },
    { label: "Lag in records", value: bounded(pipeline, pipeline.lag_records, count) },
    { label: "Latency p99", value: latency(p99 || null), note: p50 > 0 && `p50 ${latency(p50)}` },
    { label: "CPU", value: percent(pipeline.busy_share), note: "Of one core" },
  ]);
}

export async function detail({ name, query }) {
  const [response, activity] = await Promise.all([api(["pipelines", name]), charts("pipeline", name, query)]);
  const { pipeline, statement, step, workers } = response;
  const isPause = step.action?.do === "pause-pipeline";
  const [label, icon] = isPause ? ["Pause", "pause"] : ["Resume", "play"];
  const actions = stepButton(step, { label, icon, title: `${label} the pipeline`, primary: !isPause });
  const topics = facts([
    ["Reads", links("topic", pipeline.reads, Infinity)],
    ["Writes", links("topic", pipeline.writes, Infinity)],
    pipeline.dead_letter_topic && ["Dead letters", link("topic", pipeline.dead_letter_topic)],
    ["Size of its state", bytes(pipeline.state_bytes)],
  ]);
  const isExplained = response.findings.some((it) => it.rule === "PipelineStopped");
  return {
    title: name,
    content: [
      header({ kind: "Pipeline", title: name, badges: stateBadge(pipeline), actions }),
      pipeline.stopped && !isExplained && notice("critical", prose(pipeline.stopped), steps([step])),
      findings(response.findings),
      figures(pipeline),
      tally("waits", "Waiting", ["Cause", "For"], pipeline.waits.map((it) => [prose(it.cause), duration(it.ms)])),
      columns(section("Data", topics), statement && section("Statement", block(statement))),
      activity,
      section("Operators", operators(pipeline)),
      tally("reasons", "Newest rejected records", ["Reason", "Records"], pipeline.reasons),
      pipeline.workers.length > 0 && workerTable(pipeline, workers),
    ],
  };
}
