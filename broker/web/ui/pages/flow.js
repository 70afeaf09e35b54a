// A map of producers, topics, pipelines, workers and groups.
import { api } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { bytes, count, duration, plural, rate } from "../lib/format.js";
import { isUrgent, link, note } from "./parts.js";
import { addWorkers, workerItems } from "./workers.js";

const WIDTH = 1160;
/** The least distance of two columns. A map that is then wider than `WIDTH` is drawn smaller, and scrolls. */
const COLUMN = 226;
const LONG_SCALE = 0.85;
const TOP = 34;
const BOX = { width: 186, height: 40, row: 50 };
/** The height that a line takes in a column that it passes through. */
const PASSAGE = 26;
const LETTERS = 21;
/** With more lines, the layout is not optimized for the fewest crossings. */
const LINES_MAX = 100;
const LATE_MS = 10e3;

let highlighted = null;
let known = { key: "", order: new Map() };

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
function graph(f) {
  const boxes = new Map();
  const lines = [];
  const columns = layers(f);
  const inner = Array.from({ length: Math.max(...columns.values()) - 1 }, (_, at) => (at % 2 ? "Topics" : "Pipelines"));
  const heads = ["Producers", "Topics", ...inner, "Groups"];
  const box = (kind, name, column, sub, isLate) =>
    boxes.set(`${kind}:${name}`, { id: `${kind}:${name}`, name, column, sub, isLate, href: link(kind, name), near: [] });
  const late = (ms) => (ms < 3000 ? "up to date" : `${duration(ms)} behind`);
  for (const c of f.clients) box("client", c.client_id, 0, c.bytes_in_per_s < 1 ? "idle" : `${bytes(c.bytes_in_per_s)}/s`);
  for (const t of f.topics) box("topic", t.name, columns.get(`topic:${t.name}`), rate(t.records_per_s));
  for (const p of f.pipelines) {
    const lag = p.stopped ? "stopped" : p.waits.length ? "waiting" : p.is_lag_unknown ? "lag unknown" : late(p.lag_ms);
    box("pipeline", p.name, columns.get(`pipeline:${p.name}`), `${rate(p.records_per_s)}, ${lag}`, p.stopped || p.waits.length > 0);
  }
  for (const g of f.groups) {
    const sub = g.members ? late(g.lag_ms) : "no members";
    box("group", g.name, heads.length - 1, sub, isUrgent(g.level) || g.lag_ms > LATE_MS);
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
  const speed = Object.fromEntries(f.topics.map((t) => [t.name, t.records_per_s]));
  for (const c of f.clients)
    for (const t of c.writes)
      line(`client:${c.client_id}`, `topic:${t}`, speed[t] / f.clients.filter((other) => other.writes.includes(t)).length);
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

/** Gives every box a height so that few lines cross, broad ones least of all. */
function arrange({ boxes, lines, heads }) {
  const columns = heads.map((_, at) => [...boxes.values()].filter((it) => it.column === at));
  const tall = (it) => (it.isPassage ? PASSAGE : BOX.row);
  const total = (column) => column.reduce((sum, it) => sum + tall(it), 0);
  const height = Math.max(...columns.map(total));
  const spread = (column) => {
    let y = TOP + (height - total(column)) / 2;
    for (const it of column) {
      it.y = y;
      it.middle = y + (it.isPassage ? PASSAGE / 2 : BOX.height / 2);
      y += tall(it);
    }
  };
  const between = columns.map((_, at) => lines.filter((line) => line.a.column === at));
  const weight = (line) => 1 + Math.log10(1 + line.flow);
  const crossings = (at) => {
    let sum = 0;
    for (const side of [between[at - 1] ?? [], between[at] ?? []])
      for (let i = 0; i < side.length; i++)
        for (let j = i + 1; j < side.length; j++)
          if ((side[i].a.middle - side[j].a.middle) * (side[i].b.middle - side[j].b.middle) < 0)
            sum += weight(side[i]) * weight(side[j]);
    return sum;
  };
  // The layout stays the same while the boxes do, so that a refresh moves nothing.
  const key = [...boxes.values()].map((it) => it.id + it.column).sort().join();
  if (known.key === key) {
    for (const column of columns) column.sort((a, b) => known.order.get(a.id) - known.order.get(b.id));
    columns.forEach(spread);
    return height;
  }
  columns.forEach(spread);
  // Each box goes to the mean height of its neighbors, a few times …
  for (let round = 0; round < 12; round++)
    for (const column of round % 2 ? [...columns].reverse() : columns) {
      const wish = (it) => (it.near.length ? it.near.reduce((sum, other) => sum + other.middle, 0) / it.near.length : it.middle);
      const wishes = new Map(column.map((it) => [it, wish(it)]));
      column.sort((a, b) => wishes.get(a) - wishes.get(b) || a.id.localeCompare(b.id));
      spread(column);
    }
  // … and then to the place with the fewest crossings.
  for (let round = 0; round < (lines.length < LINES_MAX ? 6 : 0); round++)
    columns.forEach((column, at) => {
      for (const it of [...column]) {
        let best = [Infinity, column];
        for (let to = 0; to < column.length; to++) {
          const tried = column.filter((other) => other !== it);
          tried.splice(to, 0, it);
          spread(tried);
          const cost = crossings(at);
          if (cost < best[0]) best = [cost, tried];
        }
        column.splice(0, column.length, ...best[1]);
        spread(column);
      }
    });
  known = { key, order: new Map(columns.flatMap((column) => column.map((it, at) => [it.id, at]))) };
  return height;
}

/** All that is upstream and downstream of a box, not beside it. */
function connected(start, lines) {
  const seen = new Set([start.id]);
  for (const [from, to] of [
    ["a", "b"],
    ["b", "a"],
  ]) {
    const left = [start];
    while (left.length) {
      const at = left.pop();
      for (const line of lines)
        if (line[from] === at && !seen.has(line[to].id)) {
          seen.add(line[to].id);
          left.push(line[to]);
        }
    }
  }
  return seen;
}

function draw(f) {
  const all = graph(f);
  const { boxes, lines, heads } = all;
  const height = arrange(all);
  const width = Math.max(WIDTH, COLUMN * (heads.length - 1) + BOX.width + 2);
  const size = width > WIDTH ? { class: "flow long", width: width * LONG_SCALE } : { class: "flow" };
  const x = (column) => column * ((width - BOX.width - 2) / (heads.length - 1)) + 1;
  const paint = (svg) => {
    const on = highlighted && boxes.has(highlighted) ? connected(boxes.get(highlighted), lines) : null;
    const is = (id) => on?.has(id);
    for (const box of svg.querySelectorAll("[data-id]")) box.classList.toggle("off", !!on && !is(box.dataset.id));
    for (const line of svg.querySelectorAll("[data-a]")) {
      const both = is(line.dataset.a) && is(line.dataset.b);
      line.classList.toggle("on", !!on && both);
      line.classList.toggle("off", !!on && !both);
    }
  };
  const light = (id) => (event) => {
    highlighted = id;
    paint(event.currentTarget.closest("svg"));
  };
  const path = ({ a, b, flow }) => {
    const [from, to] = [x(a.column) + BOX.width, x(b.column)];
    const bend = to > from ? (to - from) / 2 : BOX.width / 2;
    const through = b.isPassage ? `h${BOX.width}` : "";
    return h("path", {
      class: flow > 0 ? "stream" : "stream still",
      "data-a": a.id,
      "data-b": b.id,
      d: `M${from},${a.middle} C${from + bend},${a.middle} ${to - bend},${b.middle} ${to},${b.middle}${through}`,
      "stroke-width": flow > 0 ? (1.5 + 3.2 * Math.log10(1 + flow)).toFixed(1) : 1.5,
    });
  };
  const box = (it) => {
    const at = x(it.column);
    const name = it.name.length > LETTERS ? `${it.name.slice(0, LETTERS - 1)}…` : it.name;
    const lights = { onpointerenter: light(it.id), onpointerleave: light(null), onfocus: light(it.id), onblur: light(null) };
    return h(
      "a",
      { svg: true, href: it.href, "data-id": it.id, "data-row": "", "aria-label": `${it.name}, ${it.sub}`, ...lights },
      h("rect", { x: at, y: it.y, width: BOX.width, height: BOX.height, rx: 8 }),
      h("text", { class: "name", x: at + 12, y: it.y + 17 }, name),
      h("text", { class: it.isLate ? "sub urgent" : "sub", x: at + 12, y: it.y + 33 }, it.sub),
    );
  };
  const svg = h(
    "svg",
    { ...size, viewBox: `0 0 ${width} ${TOP + height}`, role: "group", "aria-label": "Data flow" },
    heads.map((head, at) => h("text", { class: "head", x: x(at), y: 16 }, head)),
    lines.map(path),
    [...boxes.values()].filter((it) => !it.isPassage).map(box),
  );
  paint(svg);
  return svg;
}

/** The same as text, for phones and screen readers. */
function line(f, t) {
  const from = [
    ...f.clients.filter((c) => c.writes.includes(t.name)).map((c) => c.client_id),
    ...f.pipelines.filter((p) => p.writes.includes(t.name)).map((p) => p.name),
  ];
  const readers = [
    ...f.pipelines.filter((p) => p.reads.includes(t.name)).map((p) => [p.name]),
    ...f.groups.filter((g) => g.topics.includes(t.name)).map((g) => [g.name, g.lag_ms > LATE_MS && g]),
  ];
  const reader = ([name, late], at) => [
    at ? ", " : "",
    late ? h("span", { class: late.level ?? "info" }, `${name} (${duration(late.lag_ms)} behind)`) : name,
  ];
  return h(
    "li",
    null,
    h("a", { href: link("topic", t.name), "data-row": "" }, t.name),
    h("span", null, rate(t.records_per_s)),
    h("span", { class: "ways" }, `${from.join(", ") || "no producers"} → `, readers.length ? readers.map(reader) : "no readers"),
  );
}

export async function flow(query) {
  const f = await api("flow");
  const asList = query.get("as") === "list";
  const others = f.total - f.topics.length;
  return [
    "Flow",
    h("h1", null, "Where the data flows"),
    h(
      "p",
      { class: "lead wide" },
      asList ? "" : "Line width shows throughput. Hover over a box to highlight its connections. ",
      h("a", { href: asList ? "#/flow" : "#/flow?as=list" }, asList ? "Show as map" : "Show as list"),
    ),
    f.topics.length
      ? h(
          "div",
          { class: asList ? "sheet as-list" : "sheet" },
          !asList && draw(f),
          h("ul", { class: "flow-list" }, f.topics.map((t) => line(f, t)), workerItems(f)),
        )
      : note("No topics yet."),
    others > 0 && h("p", { class: "soft" }, `The ${plural(others, "least busy topic")} of ${count(f.total)} ${others === 1 ? "is" : "are"} not shown.`),
  ];
}
