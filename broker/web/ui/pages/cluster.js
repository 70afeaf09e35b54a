// The nodes and clients of the cluster.
import { act } from "./actions.js";
import { api } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { bytes, count, plural } from "../lib/format.js";
import { command, findings, link, sign, table } from "./parts.js";

const speed = (perSecond) => (perSecond < 1 ? "idle" : `${bytes(perSecond)}/s`);

export async function cluster() {
  const c = await api("cluster");
  const up = c.nodes.filter((node) => node.is_up).length;
  const known = (value, show) => (value == null ? "unknown" : show(value));
  const row = (node) => [
    [sign(node.is_up ? (node.behind ? "info" : "ok") : "critical"), ` Node ${node.node}`],
    node.is_up ? (node.behind ? `${plural(node.behind, "replica")} out of sync` : "in sync") : "down",
    known(node.leads, count),
    known(node.replicas, count),
    known(node.bytes_in_per_s, speed),
    known(node.disk, (disk) => `${bytes(disk.free_bytes)} of ${bytes(disk.total_bytes)}`),
    node.address ?? "",
    ...(c.nodes.length > 1 ? [act(node.action, node.action?.do === "drain-node" ? "Drain…" : "Use again…")] : []),
  ];
  const hasLogins = c.clients.some((it) => it.user && it.user !== "ANONYMOUS");
  const client = (it) => [
    it.client_id || "(no name)",
    ...(hasLogins ? [it.user === "ANONYMOUS" ? h("span", { class: "info" }, "no login") : it.user] : []),
    it.writes.length
      ? it.writes.map((topic, at) => [at ? ", " : "", h("a", { href: link("topic", topic) }, topic)])
      : h("span", { class: "soft" }, "nothing"),
    speed(it.bytes_in_per_s),
    speed(it.bytes_out_per_s),
    count(it.connections),
    it.software,
    it.address,
  ];
  return [
    "Cluster",
    h("h1", null, c.nodes.length === 1 ? "One node" : `${up} of ${c.nodes.length} nodes ${up === 1 ? "is" : "are"} up`),
    h(
      "p",
      { class: "lead" },
      c.controller == null
        ? "The metadata has no leader, so topics and configuration cannot be changed. "
        : c.nodes.length > 1 && `Node ${c.controller} is the controller. `,
      c.moving > 0 ? `${plural(c.moving, "partition is", "partitions are")} moving between nodes.` : "No partitions are moving.",
    ),
    findings(c.findings),
    h("h2", null, "Nodes"),
    table(["Node", "State", ">Leads", ">Replicas", "~>Written", "~>Disk free", "~Address", ...(c.nodes.length > 1 ? ["~"] : [])], c.nodes.map(row)),
    c.clients.length > 0 && [
      h("h2", null, "Clients"),
      table(["Client", ...(hasLogins ? ["User"] : []), "Writes to", ">Sent", "~>Received", "~>Connections", "~Software", "~From"], c.clients.map(client)),
    ],
    h("h2", null, "Command line"),
    h("p", { class: "todo" }, "To explain problems, and see the progress of repairs:"),
    command(c.command),
  ];
}
