// The boxes and lines of the map, from the response `f` of `flow`.
import { isUrgent } from "../../lib/findings.js";
import { byteRate, duration, rate } from "../../lib/format.js";
import { addWorkers } from "./workers.js";

/** Clients commit every five seconds, so a shorter lag is noise. */
const LATE_MS = 10e3;

/** The column of each topic and pipeline: after all that it gets records from, except where that is a cycle. */
function layers(f) {
  const columns = new Map();
  const inputs = new Map(f.topics.map((t) => [`topic:${t.name}`, []]));
  for (const p of f.pipelines) {
    inputs.set(`pipeline:${p.name}`, p.reads.map((t) => `topic:${t}`));
    for (const t of p.writes) inputs.get(`topic:${t}`)?.push(`pipeline:${p.name}`);
  }
  const column = (id) => {
    if (inputs.has(id) && !columns.has(id)) {
      columns.set(id, 0);
      columns.set(id, 1 + Math.max(id.startsWith("topic:") ? 0 : 1, ...inputs.get(id).map(column)));
    }
    return columns.get(id) ?? 0;
  };
  for (const id of inputs.keys()) column(id);
  return columns;
}

/** Boxes in columns, and lines between neighbors: a line that goes further gets a place on its way. */
export function graph(f) {
  const boxes = new Map();
  const lines = [];
  const columns = layers(f);
  const length = Math.max(...columns.values()) - 1;
  const inner = Array.from({ length }, (_, at) => (at % 2 ? "Topics" : "Pipelines"));
  const heads = ["Producers", "Topics", ...inner, "Groups"];
  const box = (kind, name, column, sub, tone) =>
    boxes.set(`${kind}:${name}`, { id: `${kind}:${name}`, kind, name, column, sub, tone, near: [] });
  const late = (ms) => (ms < LATE_MS ? "up to date" : `${duration(ms)} behind`);
  for (const c of f.clients) box("client", c.client_id, 0, byteRate(c.bytes_in_per_s));
  for (const t of f.topics) {
    const kind = f.views.includes(t.name) ? "view, " : "";
    box("topic", t.name, columns.get(`topic:${t.name}`), kind + rate(t.records_per_s));
  }
  for (const p of f.pipelines) {
    const lag = p.state !== "running" ? p.state : p.is_lag_unknown ? "lag unknown" : late(p.lag_ms);
    const tone = p.stopped ? "critical" : p.waits.length > 0 && "warning";
    box("pipeline", p.name, columns.get(`pipeline:${p.name}`), `${rate(p.records_per_s)}, ${lag}`, tone);
  }
  for (const g of f.groups) {
    const sub = !g.members ? "no members" : g.is_lag_unknown ? "lag unknown" : late(g.lag_ms);
    box("group", g.name, heads.length - 1, sub, isUrgent(g.level) && g.level);
  }
  const join = (a, b, flow) => {
    const old = lines.find((line) => line.a === a && line.b === b);
    if (old) return void (old.flow += flow);
    lines.push({ a, b, flow });
    a.near.push(b);
    b.near.push(a);
  };
  const line = (from, to, flow) => {
    let a = boxes.get(from);
    const b = boxes.get(to);
    if (!a || !b) return;
    for (let column = a.column + 1; column < b.column; column++) {
      const id = `${from}>${column}${flow > 0 ? "" : "still"}`;
      if (!boxes.has(id)) boxes.set(id, { id, column, near: [], isPassage: true });
      join(a, boxes.get(id), flow);
      a = boxes.get(id);
    }
    join(a, b, flow);
  };
  const speed = Object.fromEntries(f.topics.map((t) => [t.name, t.records_per_s ?? 0]));
  const writers = (topic) => f.clients.filter((client) => client.writes.includes(topic)).length;
  for (const c of f.clients) {
    for (const t of c.writes) line(`client:${c.client_id}`, `topic:${t}`, speed[t] / writers(t));
  }
  for (const p of f.pipelines) {
    for (const t of p.reads) line(`topic:${t}`, `pipeline:${p.name}`, speed[t]);
    for (const t of p.writes) line(`pipeline:${p.name}`, `topic:${t}`, speed[t]);
  }
  for (const g of f.groups) {
    // After the first sample, its rate is not known yet.
    const reads = (t) => (g.measured_ms ? g.records_per_s / g.topics.length : speed[t]);
    for (const t of g.topics) line(`topic:${t}`, `group:${g.name}`, g.members ? reads(t) : 0);
  }
  addWorkers(f, { boxes, heads, box, line });
  return { boxes, lines, heads };
}
