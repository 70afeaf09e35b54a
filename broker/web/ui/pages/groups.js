// Consumer groups: members, rebalances and lag.
import { api } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { count, duration, list, plural, when } from "../lib/format.js";
import { findings, lagChart, link, note, sign, steps, table } from "./parts.js";
import { filter } from "./topics.js";

const OFFSETS_SHOWN = 50;
const REBALANCES_SHOWN = 8;

export async function groups(query) {
  const { groups: all, total } = await api("groups", { q: query.get("q") });
  return [
    "Groups",
    h("h1", null, "Groups"),
    h("p", { class: "lead" }, "Lag is the age of the oldest record that a group has not read."),
    filter("groups", query),
    all.length ? lagChart(all) : note("No groups. A group appears once it has members or a committed offset."),
    total > all.length && h("p", { class: "soft" }, `The ${plural(all.length, "group")} with the greatest lag, of ${count(total)}.`),
  ];
}

function members(report, hung) {
  if (!report.members.length) return note("No members. The committed offsets are kept, so that it can continue where it stopped.");
  const row = (member) => {
    const own = report.offsets.filter((offset) => offset.member_id === member.member_id);
    const reads = member.assignment.map((it) => `${it.topic} ${it.partitions.join(", ")}`).join("; ");
    const stuck = hung.find((it) => it.client_id === member.client_id);
    return [
      stuck ? [sign("warning"), ` ${member.client_id} has committed nothing for ${duration(stuck.idle_ms)}`] : member.client_id,
      reads || "nothing (more members than partitions)",
      count(own.reduce((sum, offset) => sum + (offset.lag_records ?? 0), 0)),
      duration(Math.max(0, ...own.map((offset) => offset.lag_ms ?? 0))),
      member.client_host.replace("/", ""),
    ];
  };
  return table(["Client", "Reads", ">Unread", ">Lag", "~Host"], report.members.map(row));
}

/** Why records of a partition are not delivered yet. */
function whyWaiting(partition) {
  const { delayed, next_due_in_ms: due, behind_key: behind, longest_backlog: backlog, first_held: held } = partition;
  return [
    partition.is_full && "Too many records are open, so no new ones are delivered.",
    backlog &&
      `${count(behind)} behind a record with the same key, ${count(backlog.records)} of them behind offset ${backlog.offset}.`,
    backlog && held && `Offset ${held.offset} is acquired, and locked for another ${duration(held.locked_ms)}.`,
    delayed > 0 && `${count(delayed)} delayed, the next one for ${duration(due)}.`,
  ].filter(Boolean);
}

/** What a share group does with its records, and which ones it has set aside. */
function queue(report) {
  const row = (it) => [
    h("a", { href: link("topic", it.topic) }, it.topic),
    it.partition,
    ...[it.held, it.ready, it.delayed + it.behind_key, it.set_aside].map(count),
    count(it.start),
  ];
  const aside = report.shared.flatMap(({ topic, partition, newest_set_aside: newest }) =>
    newest.map((it) => [topic, partition, count(it.offset), it.reason, it.deliveries]),
  );
  const waiting = report.shared.flatMap((it) => whyWaiting(it).map((why) => [it.topic, it.partition, why]));
  const heads = ["Topic", ">Partition", ">Acquired", "~>Released", ">Waiting", ">Set aside", "~>Done before"];
  return [
    h("h2", null, "Queue"),
    table(heads, report.shared.slice(0, OFFSETS_SHOWN).map(row)),
    waiting.length > 0 && [
      h("h2", null, "Waiting"),
      table(["Topic", ">Partition", "Why"], waiting.slice(0, OFFSETS_SHOWN)),
    ],
    aside.length > 0 && [
      h("h2", null, "Set aside"),
      table(["Topic", ">Partition", ">Offset", "Reason", ">Deliveries"], aside.slice(-OFFSETS_SHOWN).reverse()),
    ],
  ];
}

function rebalances(report) {
  if (!report.rebalances.length) return note("None since the coordinator was elected.");
  const clientOf = (id) =>
    report.members.find((member) => member.member_id === id)?.client_id ??
    report.rebalances.find((rebalance) => rebalance.member_id === id)?.client_id ??
    "a former member";
  const row = (rebalance) => [
    when(rebalance.at_ms),
    rebalance.cause.replace("member", rebalance.client_id || "a member") +
      (rebalance.reason ? ` (${rebalance.reason})` : ""),
    rebalance.took_ms != null ? duration(rebalance.took_ms) : rebalance === report.rebalances.at(-1) ? "in progress" : "",
    rebalance.slowest_member ? clientOf(rebalance.slowest_member) : "",
  ];
  const newest = report.rebalances.slice(-REBALANCES_SHOWN).reverse();
  return table(["Time", "Cause", ">Duration", "~Slowest member"], newest.map(row));
}

export async function group(_, name) {
  const { row, report, findings: found, steps: todo } = await api(`groups/${encodeURIComponent(name)}`);
  const offset = (it, at, all) => [
    it.topic !== all[at - 1]?.topic && h("a", { href: link("topic", it.topic) }, it.topic),
    it.partition,
    count(it.offset),
    it.end_offset == null ? "unknown" : count(it.end_offset),
    duration(it.lag_ms ?? 0),
  ];
  const topics = row?.topics ?? [];
  return [
    name,
    h("h1", null, name),
    h(
      "p",
      { class: "lead" },
      report.lag_records ? `${duration(report.lag_ms)} behind, ${plural(report.lag_records, "unread record")}. ` : "Up to date. ",
      `${plural(report.members.length, "member")}${topics.length ? `, ${list(topics)}` : ""}.`,
    ),
    findings(found),
    h("h2", null, "Members"),
    members(report, row?.hung ?? []),
    report.shared.length > 0 && queue(report),
    h("h2", null, "Rebalances"),
    rebalances(report),
    report.offsets.length > 0 && [
      h("h2", null, "Committed offsets"),
      table(["Topic", ">Partition", "~>Committed", "~>End", ">Lag"], report.offsets.slice(0, OFFSETS_SHOWN).map(offset)),
    ],
    h("h2", null, "Command line"),
    steps(todo),
  ];
}
