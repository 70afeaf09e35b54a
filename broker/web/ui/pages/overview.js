// The overview: problems first.
import { api } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { DAY, bytes, count, duration, list, plural, rate } from "../lib/format.js";
import { findings, isUrgent, lagChart, spark } from "./parts.js";

function headline(all) {
  const urgent = all.filter((finding) => isUrgent(finding.level)).length;
  if (urgent) return `${plural(urgent, "problem")} to fix`;
  return all.length ? `No urgent problems, ${plural(all.length, "suggestion")}` : "No problems";
}

function lead(o) {
  const groups = o.groups_total
    ? `${count(o.groups_total - o.groups_late)} of ${plural(o.groups_total, "group")} up to date.`
    : "No consumer groups yet.";
  const unresponsive = o.unresponsive.map((node) => `node ${node}`);
  return [
    `${groups} ${plural(o.topics, "topic")} with ${plural(o.partitions, "partition")}.`,
    unresponsive.length > 0 &&
      h("strong", null, ` Data of ${list(unresponsive)} is missing, because there was no response in time.`),
  ];
}

const fact = (name, ...value) => h("div", null, h("dt", null, name), h("dd", null, value));
const small = (...text) => h("small", null, text);

/** The scale of the curve. */
const peak = (history) => history.length > 2 && small(`at most ${rate(Math.max(...history))}`);

function facts(o) {
  const isEnough = o.full_in_ms == null || o.full_in_ms > 800 * DAY;
  const lasts = isEnough ? "enough for the current retention" : `full in ${duration(o.full_in_ms)}`;
  return h(
    "dl",
    { class: "facts" },
    o.measured_ms > 0 && [
      fact("Records in", rate(o.records_in_per_s), spark(o.history_in), peak(o.history_in)),
      fact("Written, read", bytes(o.bytes_in_per_s), small("/s, "), bytes(o.bytes_out_per_s), small("/s")),
    ],
    fact(o.nodes > 1 ? `Disk of node ${o.fullest_node}` : "Disk", bytes(o.free_bytes), small(" free", h("br"), lasts)),
    fact("Connections", count(o.connections)),
    fact("Nodes", h("a", { href: "#/cluster" }, o.nodes < o.nodes_total ? `${o.nodes} of ${o.nodes_total}` : count(o.nodes))),
  );
}

export async function overview() {
  const o = await api("overview");
  const shown = o.groups.length < o.groups_total;
  return [
    o.findings.length ? plural(o.findings.length, "finding") : "No problems",
    h("h1", null, headline(o.findings)),
    h("p", { class: "lead" }, lead(o)),
    h(
      "div",
      { class: "home" },
      h(
        "section",
        { "aria-label": "Findings" },
        findings(o.findings),
        o.more_findings > 0 && h("p", { class: "soft" }, `${plural(o.more_findings, "less urgent finding is", "less urgent findings are")} not shown.`),
        o.groups.length > 0 && [
          h("h2", null, shown ? "Groups with the greatest lag" : "Lag of all groups"),
          lagChart(o.groups),
          shown && h("p", null, h("a", { href: "#/groups" }, `All ${count(o.groups_total)} groups`)),
        ],
      ),
      facts(o),
    ),
  ];
}
