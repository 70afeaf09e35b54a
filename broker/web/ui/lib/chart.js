// The charts of the cluster, a node, a topic, a group or a pipeline.
import { api } from "./api.js";
import { UNITS } from "./axis.js";
import { h } from "./dom.js";
import { count, duration, plural } from "./format.js";
import { notice, section } from "./layout.js";
import { plot } from "./plot.js";
import { rangePicker, rangeQuery } from "./range.js";

/** The range if the address has none. */
const FALLBACK = "15m";
const HIDDEN = [403, 404];

/** `lines` has the label of each series. `idle` is the word for a gap while no records arrive. */
const chart = (title, unit, lines, help, idle) => ({ title, unit, lines, help, idle });
const PERCENTILES = { p99_us: "p99", p50_us: "Median" };
const HELP = {
  age: "The age of the oldest record in the lag.",
  slowest: "The lag of the group that is furthest behind.",
  write: "The time until a client's batch is committed.",
  turnaround: "The time from reading a record until its outputs are committed.",
};
const LAG_TIME = chart("Lag in time", UNITS.duration, { lag_ms: "Oldest record" }, HELP.age);
const TRAFFIC = [
  chart("Records", UNITS.rate, { records_in_per_s: "Written" }),
  chart("Bytes", UNITS.byteRate, { bytes_in_per_s: "Written", bytes_out_per_s: "Read" }),
  chart("Lag in records", UNITS.count, { lag_records: "Slowest group" }, HELP.slowest),
  chart("Write latency", UNITS.latency, PERCENTILES, HELP.write, "no writes"),
];
const CHARTS = {
  cluster: TRAFFIC,
  node: TRAFFIC,
  topic: TRAFFIC,
  group: [
    chart("Records", UNITS.rate, { records_committed_per_s: "Committed", records_in_per_s: "Written" }),
    chart("Lag in records", UNITS.count, { lag_records: "Not committed" }),
    LAG_TIME,
  ],
  pipeline: [
    chart("Records", UNITS.rate, { records_in_per_s: "Read" }),
    chart("Latency", UNITS.latency, PERCENTILES, HELP.turnaround, "no records"),
    chart("Lag in records", UNITS.count, { lag_records: "Not processed" }),
    LAG_TIME,
  ],
};

/** A section with the charts of a subject and the choice of their range, or `null` if the visitor may not see them. */
export async function charts(kind, name, query) {
  const loaded = await loadCharts(kind, name, rangeQuery(query, FALLBACK));
  if (!loaded) return null;
  const actions = rangePicker(query, loaded.time, { fallback: FALLBACK });
  return section({ title: "Activity", text: loaded.text, actions }, loaded.content);
}

/** `{ time, text, content }` for a page that has its own choice of the range, or `null`. `range` is of `rangeQuery`. */
export async function loadCharts(kind, name, range) {
  const hidden = (error) => (HIDDEN.includes(error.status) ? null : Promise.reject(error));
  const response = await api("charts", { kind, name, ...range }).catch(hidden);
  if (!response) return null;
  const { series, not_kept: notKept, kept_max: keptMax } = response;
  const time = { from: response.from_ms, to: response.to_ms, start: response.start_ms, step: response.step_ms };
  const draw = ({ lines, idle, ...rest }) => {
    const gap = (at) => series.records_in_per_s[at] != null && idle;
    const all = Object.entries(lines).map(([key, label]) => ({ label, values: series[key], gap }));
    return all[0].values && plot({ ...rest, id: `chart-${Object.keys(lines)[0]}`, time, lines: all });
  };
  const plots = CHARTS[kind].map(draw).filter(Boolean);
  const isEmpty = Object.values(series).flat().every((value) => value == null);
  const hint = kind === "group" ? "A group is measured once it has offsets." : "Nodes keep the last 24 hours.";
  const resolution = `One point per ${duration(time.step)}. Shaded: not measured.`;
  const text = isEmpty ? `Nothing was measured in this time. ${hint}` : resolution;
  const limit = `Nodes keep the ${count(keptMax)} busiest ${kind}s.`;
  const dropped = `${limit} This one is missing in ${plural(notKept, "point")}.`;
  const grid = h("div", { class: "charts", "data-count": plots.length }, plots);
  return { time, text, content: [notKept > 0 && notice("info", dropped), grid] };
}
