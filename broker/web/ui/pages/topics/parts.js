// What the list of topics and the page of one have in common.
import { bytes, count, duration } from "../../lib/format.js";
import { badge, soft } from "../../lib/layout.js";

/** How long a topic keeps records. */
export function retention({ retention: it }) {
  if (!it) return soft("hidden");
  const limits = [it.ms >= 0 && duration(it.ms), it.bytes >= 0 && bytes(it.bytes)].filter(Boolean).join(" or ");
  return [it.is_compacted && "compacted", limits].filter(Boolean).join(", ") || "forever";
}

export const replicaBadges = (row) => [
  row.is_internal && [badge("Internal"), " "],
  row.leaderless > 0 && [badge(`${count(row.leaderless)} without a leader`, "critical"), " "],
  row.under_replicated > 0 && [badge(`${count(row.under_replicated)} under-replicated`, "warning"), " "],
];
