// What the pages of groups and transactions share.
import { count, duration, plural } from "../../lib/format.js";
import { badge, notice } from "../../lib/layout.js";
import { link } from "../../lib/names.js";

export const isQueue = (group) => group.type === "share";

/** `Preparing rebalance` from Kafka's `PreparingRebalance`. */
export const spaced = (state) => state.replace(/(?<=.)[A-Z]/g, (letter) => ` ${letter.toLowerCase()}`);

const TONES = { Stable: "ok", NotReady: "warning" };

export const stateBadge = (state) => badge(spaced(state), state === "Empty" ? undefined : (TONES[state] ?? "info"));

/** Without partitions there is no lag, which differs from an unknown one. */
const lag = (key, format) => (row) => (row.partitions === 0 ? "–" : format(row[key]));

export const LAG_COLUMNS = [
  { key: "lag_records", label: "Lag", numeric: true, cell: lag("lag_records", count), help: "Unread records" },
  {
    key: "lag_ms",
    label: "Behind",
    numeric: true,
    cell: lag("lag_ms", duration),
    help: "The age of the oldest unread record",
  },
];

export const PARTITION_COLUMNS = [
  { key: "topic", label: "Topic", cell: (row) => link("topic", row.topic) },
  { key: "partition", label: "Partition", numeric: true },
];

export const partitionKey = (row) => `${row.topic} ${row.partition}`;

/** A link to an offset of the row's partition in the records of its topic. */
export const recordsQuery = (row, offset) => ({ tab: "records", partition: row.partition, from: "offset", offset });

/** What a list of the coordinators lacks. `noun` is what it lists. */
export const gaps = ({ omitted, unavailable_coordinators: unavailable }, noun) => [
  unavailable > 0 &&
    notice("warning", `This list lacks the ${noun}s of ${plural(unavailable, "unavailable coordinator")}.`),
  omitted > 0 && notice("warning", `This list omits ${plural(omitted, noun)}, because it is too long. Use the filter.`),
];
