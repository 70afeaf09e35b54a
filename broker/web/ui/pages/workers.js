// Workers: their latency, errors and backlog, on the map and with their pipelines.
import { h } from "../lib/dom.js";
import { duration, few, plural, rate } from "../lib/format.js";

const latency = (us) => (us < 9950 ? `${(us / 1000).toFixed(1)} ms` : duration(us / 1000));
const percent = (calls) => `${Math.ceil((100 * calls.errors_per_s) / calls.calls_per_s)} %`;
const callsOf = (all, name) => all.find((calls) => calls.name === name) ?? {};

/** A few words about a worker, from its calls and from what pipelines have waiting for it. */
function summary(calls, backlogs, isUnknown) {
  const events = backlogs.reduce((sum, it) => sum + it.events, 0);
  const waiting = events || !isUnknown ? `${few(events)} waiting` : "? waiting";
  if (calls.outage || backlogs.some((it) => it.outage)) return `no answer, ${waiting}`;
  const failed = calls.errors_per_s > 0 ? `${percent(calls)} fail` : backlogs.some((it) => it.error) && "failing";
  // A box has no room for both.
  return [failed || (calls.p50_us != null && latency(calls.p50_us)), waiting].filter(Boolean).join(", ");
}

const isTroubled = (backlog) => !!backlog.outage || backlog.stalled_ms > 0 || backlog.failing_ms > 0;

/** The workers that pipelines call, each with those pipelines. */
function workersOf({ pipelines, workers }) {
  const names = new Set(pipelines.flatMap((p) => p.workers.map((it) => it.worker)));
  return [...names].map((name) => {
    const uses = pipelines.flatMap((p) => p.workers.filter((it) => it.worker === name).map((backlog) => ({ p, backlog })));
    const backlogs = uses.map((use) => use.backlog);
    const sub = summary(callsOf(workers, name), backlogs, uses.some((use) => use.p.is_lag_unknown));
    return { name, uses, sub, isLate: backlogs.some(isTroubled) };
  });
}

/** Puts each worker on the map, in the column after its last pipeline. */
export function addWorkers(f, { boxes, heads, box, line }) {
  const columns = new Set();
  for (const { name, uses, sub, isLate } of workersOf(f)) {
    const column = 1 + Math.max(...uses.map(({ p }) => boxes.get(`pipeline:${p.name}`).column));
    box("worker", name, column, sub, isLate);
    for (const { p, backlog } of uses) line(`pipeline:${p.name}`, `worker:${name}`, backlog.records_per_s);
    columns.add(column);
  }
  for (const column of columns) heads[column] += " and workers";
}

/** The same as items of the map's list. */
export const workerItems = (f) =>
  workersOf(f).map(({ name, uses, sub, isLate }) =>
    h(
      "li",
      null,
      h("a", { href: "#/pipelines", "data-row": "" }, `Worker ${name}`),
      h("span", { class: isLate && "warning" }, sub),
      h("span", { class: "ways" }, `called by ${uses.map(({ p }) => p.name).join(", ")}`),
    ),
  );

/** A paragraph about each worker of a pipeline. The calls are those of all pipelines. */
export const workerLines = (pipeline, workers) =>
  pipeline.workers.map((backlog) => {
    const calls = callsOf(workers, backlog.worker);
    const bound = pipeline.is_lag_unknown ? "at least " : "";
    const age = backlog.events > 0 ? `, the oldest from ${duration(backlog.oldest_ms)} ago` : "";
    const sentences = [
      `Worker ${backlog.worker}: a backlog of ${bound}${plural(backlog.events, "event")}${age}.`,
      calls.calls_per_s > 0 && `Calls: ${rate(calls.calls_per_s)}, of which ${percent(calls)} fail.`,
      calls.p50_us != null && `Latency: p50 ${latency(calls.p50_us)}, p99 ${latency(calls.p99_us)}.`,
      backlog.outage ? `Unavailable: ${backlog.outage}.` : backlog.error && `Last failure: ${backlog.error}.`,
    ];
    return h("p", { class: isTroubled(backlog) ? "warning" : "soft" }, sentences.filter(Boolean).join(" "));
  });
