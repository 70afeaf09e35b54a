// The table of records, its pager, and the notices about what it lacks.
import { setQuery, withQuery } from "../../lib/address.js";
import { h } from "../../lib/dom.js";
import { bytes, count, exactly, list, plural } from "../../lib/format.js";
import { badge, button, notice, soft } from "../../lib/layout.js";
import { table } from "../../lib/table.js";
import { NO_PLACE, isAscending } from "./controls.js";
import { ROWS_MAX } from "./follow.js";
import { spacedHex, visible } from "./text.js";

/** The most partitions that a notice names. */
const NAMED_MAX = 8;
const UNREAD = {
  no_leader: "no leader",
  unanswered: "no response from the leader",
  unreadable: "the log or the object store is damaged or unreadable",
  out_of_time: "out of time",
  downloading: "being downloaded from the object store, so reload the page",
};
export const TRANSACTIONS = { aborted: () => badge("Aborted", "warning"), undecided: () => badge("Undecided", "info") };

function partitions(items) {
  const named = items.slice(0, NAMED_MAX).map((it) => it.partition);
  if (items.length > NAMED_MAX) named.push(`${count(items.length - NAMED_MAX)} more`);
  return `${items.length === 1 ? "partition" : "partitions"} ${list(named)}`;
}

/** Offsets are an upper bound: markers of transactions have one, and not every record matches a filter. */
const amount = (gaps) => plural(gaps.reduce((sum, gap) => sum + gap.to - gap.from, 0), "record");
const GAPS = {
  too_fast: (gaps) => `Skipped up to ${amount(gaps)} in ${partitions(gaps)}: too many arrived at once.`,
  deleted: (gaps) => `Up to ${amount(gaps)} in ${partitions(gaps)} cannot be shown: deleted.`,
  beyond_end: (gaps) => `The position is beyond the end of ${partitions(gaps)}, so reading continues at the end.`,
  late: (gaps) => `Records that arrived in ${partitions(gaps)} before it could be read are not shown.`,
};
const gapTexts = (gaps) => [...Map.groupBy(gaps, (it) => it.reason)].map(([reason, all]) => GAPS[reason](all));

/** Says what the page lacks. */
export function notices(page, query) {
  const unread = [...Map.groupBy(page.unread, (it) => it.reason)];
  const missing = unread.map(([reason, all]) => `${partitions(all)} (${UNREAD[reason]})`).join("; ");
  const onward = query.has("newer") || (isAscending(query) && !query.has("older")) ? "newer" : "older";
  const further = withQuery({ older: null, newer: null, record: null, [onward]: page[onward] });
  const times = page.skips === 1 ? "once" : `${count(page.skips)} times`;
  const damaged = page.damaged.map((partition) => ({ partition }));
  const all = [
    missing && notice("warning", `The records of ${missing} are missing from this page.`),
    damaged.length > 0 &&
      notice("warning", `The records of ${partitions(damaged)} end at a damaged batch. Later ones cannot be shown.`),
    page.skips > 0 && notice("warning", `Following has skipped records ${times}. The list shows where.`),
    gapTexts(page.gaps).map((text) => notice("info", text)),
    page.lacks_schemas && notice("warning", "The schema registry does not respond, so some records are not decoded."),
    page.is_out_of_time &&
      notice(
        "info",
        `The search has stopped at its time limit, after ${plural(page.scanned_records, "record")}. `,
        h("a", { href: further }, "Continue the search"),
      ),
  ];
  return h("div", { class: "record-notices", role: "status" }, all);
}

/** Marks a text in any case. A regular expression is left to the broker. */
function marked(text, part) {
  if (!part || /^\/.+\/$/.test(part)) return text;
  const pieces = text.split(new RegExp(`(${part.replace(/[\\^$.*+?()[\]{}|/]/g, "\\$&")})`, "iu"));
  return pieces.map((piece, index) => (index % 2 ? h("mark", null, piece) : piece));
}

function content(text, stored, part) {
  if (stored.bytes === 0) return soft("(empty)");
  if (stored.hex) return [badge("Binary"), h("span", { class: "clip mono soft" }, spacedHex(stored))];
  return h("span", { class: "clip mono" }, marked(visible(text), part));
}

function skippedCell({ gaps, cursor }) {
  const isReadable = gaps.some((gap) => gap.reason === "too_fast");
  const to = withQuery({ ...NO_PLACE, follow: null, from: "oldest", newer: cursor });
  const browse = isReadable && h("a", { href: to }, "Browse them");
  return h("div", { class: "skipped warning" }, gapTexts(gaps).join(" "), " ", browse);
}

const idOf = (row) => (row.gaps ? `gap ${row.number}` : `${row.partition}.${row.offset}`);

function columns(query) {
  const [text, key] = [query.get("text"), query.get("text") || query.get("key")];
  const open = (row) => {
    const label = `Offset ${row.offset} of partition ${row.partition}`;
    const link = { id: `record-${idOf(row)}`, href: withQuery({ record: idOf(row) }), "aria-label": label };
    return h("a", { class: "record-link", ...link }, row.offset);
  };
  const cell = (...parts) => h("div", { class: "record-cell" }, parts);
  const value = (row) =>
    cell(
      row.transaction && TRANSACTIONS[row.transaction](),
      row.stored_value ? content(row.value, row.stored_value, text) : badge("Tombstone"),
    );
  const keyCell = (row) => (row.stored_key ? cell(content(row.key, row.stored_key, key)) : soft("–"));
  const size = (row) => (row.stored_value ? bytes(row.stored_value.bytes) : soft("–"));
  const column = (label, show, more) => ({ label, sort: false, cell: (row) => (row.gaps ? "" : show(row)), ...more });
  return [
    column("Time", (row) => exactly(row.time_ms), { class: "record-time", wide: true }),
    column("Partition", (row) => row.partition, { numeric: true, class: "record-partition" }),
    column("Offset", open, { numeric: true }),
    column("Key", keyCell, { class: "record-key" }),
    { label: "Value", sort: false, class: "record-value", cell: (row) => (row.gaps ? skippedCell(row) : value(row)) },
    column("Size", size, { numeric: true, wide: true, class: "record-size" }),
  ];
}

function pager(page, query) {
  if (query.has("follow")) {
    const kept = page.records.length === ROWS_MAX && `; the last ${ROWS_MAX} are listed`;
    const received = h("span", null, plural(page.received, "new record"), kept);
    return h("div", { class: "pager" }, badge("Following", "ok"), received);
  }
  const turn = (label, way) => {
    const onclick = () => setQuery({ older: null, newer: null, record: null, [way]: page[way] });
    return button(label, onclick, { small: true, disabled: !page[`has_${way}`], "data-key": way });
  };
  const [buttons, order] = [[turn("Newer", "newer"), turn("Older", "older")], isAscending(query) ? "oldest" : "newest"];
  const text = `${plural(page.records.length, "record")}, ${order} first`;
  return h("div", { class: "pager" }, h("span", null, text), isAscending(query) ? buttons.reverse() : buttons);
}

/** The records of a page. `empty` is shown if there are none. */
export function recordTable(page, query, empty) {
  const rows = isAscending(query) ? page.records.toReversed() : page.records;
  const current = (row) => idOf(row) === query.get("record");
  const options = { id: "records", rows, query, paged: false, rowKey: idOf, current, empty };
  const grid = table({ ...options, columns: columns(query) });
  // The whole row opens its record, unless text is being selected.
  const onclick = ({ target }) => {
    if (target.closest("a") || !getSelection().isCollapsed) return;
    target.closest("tr")?.querySelector(".record-link")?.click();
  };
  return h("div", { class: "record-list", onclick }, pager(page, query), grid);
}
