// Where the data flows: a map of producers, topics, pipelines, workers and groups, or the same as a table.
import { api } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { count, rate } from "../lib/format.js";
import { empty, header, section, segmented, toned } from "../lib/layout.js";
import { code, link, links } from "../lib/names.js";
import { table } from "../lib/table.js";
import { draw } from "./flow/draw.js";
import { workersOf } from "./flow/workers.js";

const phone = matchMedia("(max-width: 860px)");
const NAMES_MAX = 6;

function tables(flow) {
  const names = (all, key, topic) => all.filter((it) => it[key].includes(topic)).map((it) => it.name ?? it.client_id);
  const rows = flow.topics.map((topic) => ({
    ...topic,
    from: { client: names(flow.clients, "writes", topic.name), pipeline: names(flow.pipelines, "writes", topic.name) },
    to: { pipeline: names(flow.pipelines, "reads", topic.name), group: names(flow.groups, "topics", topic.name) },
  }));
  const neighbors = (key, label) => {
    const cell = (row) => {
      const kinds = Object.entries(row[key]).filter(([, all]) => all.length > 0);
      return kinds.length ? kinds.map(([kind, all]) => h("div", null, links(kind, all, NAMES_MAX))) : links(null, []);
    };
    return { key, label, class: "neighbors", sort: (row) => Object.values(row[key]).flat().join(" "), cell };
  };
  const kindOf = (name) => (flow.views.includes(name) ? " (materialized view)" : "");
  const columns = [
    { key: "name", label: "Topic", cell: (row) => [link("topic", row.name), kindOf(row.name)] },
    { key: "records_per_s", label: "Records in", numeric: true, wide: true, cell: (row) => rate(row.records_per_s) },
    neighbors("from", "Written by"),
    neighbors("to", "Read by"),
  ];
  const workers = workersOf(flow);
  const workerColumns = [
    { key: "name", label: "Worker", cell: (it) => code(it.name) },
    { label: "State", cell: (it) => toned(it.tone, it.sub) },
    { label: "Called by", cell: (it) => links("pipeline", it.uses.map(({ p }) => p.name)) },
  ];
  return [
    table({ id: "flow", main: true, columns, rows, filter: "Filter by name" }),
    workers.length > 0 && section("Workers", table({ id: "workers", columns: workerColumns, rows: workers })),
  ];
}

export async function page({ query }) {
  const flow = await api("flow");
  if (!flow.topics.length) {
    const text = "The map shows who writes to each topic and who reads it. Start with a producer.";
    const nothing = h("div", { class: "sheet" }, empty({ icon: "flow", title: "No topics yet", text }));
    return { title: "Flow", content: [header({ title: "Flow" }), nothing] };
  }
  const view = query.get("as") ?? (phone.matches ? "list" : "map");
  const actions = segmented("View", "as", view, [["map", "Map"], ["list", "Table"]]);
  const notes = [
    view === "map" && "The width of a line shows its throughput. Point at a box to follow its data.",
    flow.topics.length < flow.total &&
      `Topics shown: the busiest ${count(flow.topics.length)} of ${count(flow.total)}.`,
  ];
  return {
    title: "Flow",
    content: [
      header({ title: "Flow", text: notes.filter(Boolean).join(" ") || null, actions }),
      view === "map" ? h("div", { class: "sheet map" }, draw(flow)) : tables(flow),
    ],
  };
}
