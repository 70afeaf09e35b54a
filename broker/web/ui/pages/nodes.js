// The nodes of the cluster, and the page of each.
import { api } from "../lib/api.js";
import { stepButton } from "../lib/change.js";
import { charts } from "../lib/chart.js";
import { findings } from "../lib/findings.js";
import { byteRate, bytes, count, duration, percent, plural } from "../lib/format.js";
import { badge, columns, command, currentTab, empty, facts, header } from "../lib/layout.js";
import { meter, section, soft, stats, tabs } from "../lib/layout.js";
import { code, link } from "../lib/names.js";
import { settings } from "../lib/settings.js";
import { table } from "../lib/table.js";

const TABS = [
  ["overview", "Overview"],
  ["settings", "Settings"],
];

const forbidden = (title) => ({
  title,
  content: [
    header({ title }),
    empty({ icon: "acls", title: "You may not see the nodes", text: "Ask for permission to describe the cluster." }),
  ],
});

/** The text and the tone of a node's state. */
function stateOf(node) {
  if (!node.is_up) return ["Down", "critical"];
  if (!node.load) return ["No response", "warning"];
  if (node.behind > 0) return [`${plural(node.behind, "replica")} out of sync`, "warning"];
  return node.is_drained ? ["Drained", "info"] : ["Up", "ok"];
}

const roleOf = (node, { controller }) =>
  node.node === controller ? "Controller" : node.is_voter ? "Voter" : "Observer";
const usedShare = (load) => (load?.total_bytes ? 1 - load.free_bytes / load.total_bytes : null);

function drainButton(node, options) {
  const [verb, success] = node.is_drained
    ? ["Undrain", `Node ${node.node} gets partitions again.`]
    : ["Drain", `Node ${node.node} is being drained.`];
  const title = `${verb} node ${node.node}`;
  return stepButton(node, { label: verb, title, ariaLabel: title, success, ...options });
}

function summary(cluster) {
  const { nodes, controller } = cluster;
  const up = nodes.filter((node) => node.is_up).length;
  const versions = [...new Set(nodes.flatMap((node) => node.process?.version ?? []))];
  const leader = controller == null ? { value: "none", tone: "critical" } : { value: `Node ${controller}` };
  return stats([
    { label: "Nodes up", value: `${up} of ${nodes.length}`, tone: up < nodes.length && "critical" },
    { label: "Controller", ...leader },
    { label: versions.length > 1 ? "Versions" : "Version", value: versions.join(", ") || null },
    { label: "Partitions moving", value: count(cluster.moving) },
  ]);
}

function nodesTable(cluster, query) {
  const load = (key, label, format, wide) => {
    const value = (node) => node.load?.[key];
    return { key, label, numeric: true, wide, sort: value, cell: (node) => format(value(node)) };
  };
  const bar = (share) => (share == null ? percent(null) : [meter(share), percent(share)]);
  const used = (node) => usedShare(node.load);
  const hasRacks = cluster.nodes.some((node) => node.rack);
  const [version, uptime] = [(node) => node.process?.version, (node) => node.process?.uptime_ms];
  const all = [
    { key: "node", label: "Node", cell: (node) => link("node", node.node) },
    { key: "state", label: "State", sort: (node) => stateOf(node)[0], cell: (node) => badge(...stateOf(node)) },
    { key: "address", label: "Address", wide: true, cell: (node) => (node.address ? code(node.address) : soft("–")) },
    hasRacks && { key: "rack", label: "Rack", wide: true, cell: (node) => node.rack ?? soft("–") },
    { key: "version", label: "Version", wide: true, sort: version, cell: (node) => version(node) ?? count(null) },
    { key: "uptime", label: "Uptime", numeric: true, wide: true, sort: uptime, cell: (node) => duration(uptime(node)) },
    load("leads", "Leaders", count),
    load("replicas", "Replicas", count, true),
    load("bytes_in_per_s", "Written", byteRate, true),
    load("bytes_out_per_s", "Read", byteRate, true),
    { key: "disk", label: "Disk used", numeric: true, wide: true, sort: used, cell: (node) => bar(used(node)) },
    cluster.nodes.some((node) => node.action) && { key: "drain", cell: (node) => drainButton(node, { small: true }) },
  ];
  const filter = cluster.nodes.length > 10 && "Filter nodes";
  return table({ id: "nodes", main: true, columns: all, rows: cluster.nodes, query, sort: "node", filter });
}

export async function page({ query }) {
  const cluster = await api("cluster");
  if (!cluster.may_describe) return forbidden("Nodes");
  const identity = facts([
    ["Cluster id", code(cluster.cluster_id)],
    ["Cluster version", cluster.cluster_version],
  ]);
  return {
    title: "Nodes",
    content: [
      header({ title: "Nodes" }),
      summary(cluster),
      nodesTable(cluster, query),
      cluster.findings.length > 0 && section("Findings", findings(cluster.findings)),
      columns(section("Cluster", identity), section("Follow repairs and moves", command(cluster.command))),
    ],
  };
}

function memory({ limit_bytes, pools }) {
  const usage = (pool) => {
    const waiting = pool.waiting > 0 ? `, ${count(pool.waiting)} waiting` : "";
    return `${bytes(pool.used_bytes)} of ${bytes(pool.limit_bytes)}${waiting}`;
  };
  const rows = pools.map((pool) => [code(pool.name), usage(pool)]);
  return section("Memory", facts([[code("memory.bytes"), bytes(limit_bytes)], ...rows]));
}

async function overview(node, cluster, query) {
  const { load, process } = node;
  const share = usedShare(load);
  return [
    findings(cluster.findings.filter(({ about }) => about.kind === "node" && String(about.name) === String(node.node))),
    stats([
      { label: "Leaders", value: count(load?.leads) },
      { label: "Replicas", value: count(load?.replicas) },
      { label: "Connections", value: count(load?.connections) },
      { label: "Disk used", value: percent(share), note: share != null && `${bytes(load.free_bytes)} free` },
    ]),
    await charts("node", node.node, query),
    columns(
      section(
        "Process",
        facts([
          ["Version", process?.version],
          ["Uptime", duration(process?.uptime_ms)],
          ["Role for the metadata", roleOf(node, cluster)],
          ["Address for clients", node.address && code(node.address)],
          node.peer_address && ["Address for nodes", code(node.peer_address)],
          node.rack && ["Rack", code(node.rack)],
        ]),
      ),
      section(
        "Disk",
        facts([
          ["Data directory", load && code(load.data_dir)],
          ["Size of the logs", bytes(load?.log_bytes)],
          ["Free", bytes(load?.free_bytes)],
          ["Capacity", bytes(load?.total_bytes)],
          ["Replicas out of sync", count(node.behind)],
        ]),
      ),
    ),
    process?.memory != null && memory(process.memory),
  ];
}

export async function detail({ name, query }) {
  const [cluster, title] = [await api("cluster"), `Node ${name}`];
  if (!cluster.may_describe) return forbidden(title);
  const node = cluster.nodes.find((it) => String(it.node) === name);
  if (!node) throw Object.assign(new Error(`There is no node ${name}.`), { status: 404, isFromBroker: true });
  const badges = [badge(...stateOf(node)), node.node === cluster.controller && badge("Controller")];
  const isSettings = currentTab(query, TABS) === "settings";
  const content = await (isSettings ? settings("node", name, query) : overview(node, cluster, query));
  return { title, content: [header({ title, badges, actions: drainButton(node, {}) }), tabs(query, TABS), content] };
}
