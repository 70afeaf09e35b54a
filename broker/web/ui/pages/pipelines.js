// Pipelines: their operators, rejected records and cost.
import { api } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { bytes, duration, rate } from "../lib/format.js";
import { link, note, steps } from "./parts.js";
import { workerLines } from "./workers.js";

/** What operators do. */
const DESCRIPTIONS = {
  stream: "input",
  to: "output",
  to_each: "output, topic chosen by each record",
  try_map: "validates and transforms",
  map: "transforms",
  flat_map: "splits",
  filter: "filters",
  rejects: "rejected records",
  dead_letters: "dead letters",
  late: "late records",
  call: "calls a worker",
  call_keyed: "calls a worker, with state",
  push: "pushes to a worker",
};
const DEEPEST = 4;

function state(pipeline) {
  if (pipeline.stopped) return h("p", { class: "critical" }, pipeline.stopped);
  if (pipeline.waits.length) {
    const causes = pipeline.waits.map((wait) => `${wait.cause} (${duration(wait.ms)})`);
    return h("p", { class: "warning" }, `Waiting: ${causes.join("; ")}.`);
  }
  const known = pipeline.lag_ms < 1000 ? "up to date" : `${duration(pipeline.lag_ms)} behind`;
  const lag = pipeline.is_lag_unknown ? "lag unknown" : known;
  const runs = `${pipeline.state[0].toUpperCase()}${pipeline.state.slice(1)}, ${lag}.`;
  const times = `Latency: p50 ${(pipeline.p50_us / 1000).toFixed(2)} ms, p99 ${(pipeline.p99_us / 1000).toFixed(1)} ms.`;
  const kept = pipeline.state_bytes > 0 ? ` and ${bytes(pipeline.state_bytes)} of state` : "";
  const cost = `Uses ${(100 * pipeline.busy_share).toFixed(2)} % of a core${kept}.`;
  return h("p", { class: "soft" }, [runs, pipeline.p50_us > 0 && times, cost].filter(Boolean).join(" "));
}

/** Sorts operators so that each follows its input. */
function inOrder(nodes) {
  const behind = (input, depth) =>
    nodes
      .filter((node) => (node.input ?? null) === input)
      .flatMap((node) => [{ ...node, depth: Math.min(depth, DEEPEST) }, ...behind(node.name, depth + 1)]);
  return behind(null, 0);
}

function node(pipeline, most) {
  return (it) => {
    const hasRejects = it.rejects_per_s * 60 >= 0.5;
    const reasons = pipeline.reasons.map(([reason]) => reason).join(", ");
    return h(
      "li",
      null,
      h(
        "span",
        { class: `in${it.depth}` },
        it.topic ? h("a", { href: link("topic", it.topic), "data-row": "" }, it.topic) : it.name,
        " ",
        h("span", { class: "soft" }, DESCRIPTIONS[it.operator] ?? it.operator),
      ),
      h("span", { class: "num" }, rate(it.records_per_s)),
      h(
        "svg",
        { "aria-hidden": "true" },
        h("rect", { height: 8, rx: 4, width: `${((100 * it.records_per_s) / most).toFixed(1)}%` }),
      ),
      h(
        "span",
        { class: "why" },
        hasRejects &&
          h("span", { class: "info" }, `rejects ${rate(it.rejects_per_s)}${reasons ? `: ${reasons}` : ""}`),
        it.late_per_s * 60 >= 0.5 && h("span", { class: "info" }, ` too late: ${rate(it.late_per_s)}`),
      ),
    );
  };
}

export async function pipelines() {
  const { pipelines: all, workers, unanswered } = await api("pipelines");
  const silent = `${unanswered.length > 1 ? "Nodes" : "Node"} ${unanswered.join(", ")}`;
  return [
    "Pipelines",
    h("h1", null, "Pipelines"),
    h("p", { class: "lead" }, "They run inside the brokers, next to the partitions that they read."),
    unanswered.length > 0 && note(`${silent} did not answer, so pipelines may be missing or incomplete.`),
    !all.length && note("No pipelines. Create one in SQL, or in a program that embeds the broker."),
    all.map(({ pipeline, statement, steps: todo }) => {
      const most = Math.max(...pipeline.nodes.map((it) => it.records_per_s), 0.1);
      return h(
        "section",
        { class: "sheet pipe" },
        h("h2", null, pipeline.name),
        state(pipeline),
        statement && h("pre", { tabindex: 0 }, statement),
        h("ol", { class: "nodes" }, inOrder(pipeline.nodes).map(node(pipeline, most))),
        workerLines(pipeline, workers),
        steps(todo),
      );
    }),
  ];
}
