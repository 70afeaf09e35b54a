// Tables with heads, sorting, a filter and pages. Their state is in the address.
import { address, setQuery } from "./address.js";
import { classes, h } from "./dom.js";
import { UNKNOWN, count } from "./format.js";
import { icon } from "./icons.js";
import { button, empty as emptyState, figure } from "./layout.js";

const PAGE_ROWS = 50;
const TYPING_PAUSE_MS = 150;
const collator = new Intl.Collator("en", { numeric: true });
let typing = 0;

/** The state of a table: its parameters, or the defaults. */
function stateOf(query, prefix, defaults) {
  const sort = query.get(`${prefix}sort`);
  return {
    q: query.get(`${prefix}q`) ?? "",
    sort: sort ?? defaults.sort,
    desc: sort ? query.get(`${prefix}desc`) === "true" : !!defaults.desc,
    offset: Math.max(0, Number.parseInt(query.get(`${prefix}offset`), 10) || 0),
    limit: PAGE_ROWS,
  };
}

/** The parameters for a list that the server filters, sorts and pages. `defaults` is `{ sort, desc }`. */
export const listQuery = (query, defaults = {}) => stateOf(query, "", defaults);

const sortKey = (column) => (typeof column.sort === "string" ? column.sort : column.sort !== false && column.key);
const valueOf = (column, row) => (typeof column.sort === "function" ? column.sort(row) : row[sortKey(column)]);

/** Filters and sorts in the browser. Unknown values are last in both directions. */
function arrange(rows, columns, { q, sort, desc }) {
  const part = q.toLowerCase();
  const texts = (row) => columns.filter((it) => !it.numeric).map((it) => valueOf(it, row) ?? row[it.key] ?? "");
  const found = rows.filter((row) => !part || texts(row).join("\n").toLowerCase().includes(part));
  const column = columns.find((it) => sort && sortKey(it) === sort);
  if (!column) return found;
  return found.sort((first, second) => {
    const [a, b] = [valueOf(column, first), valueOf(column, second)];
    if (a == null || b == null) return (a == null) - (b == null);
    return (desc ? -1 : 1) * (typeof a === "number" ? a - b : collator.compare(a, b));
  });
}

const cellClass = (column) =>
  classes(column.numeric && "num", column.wide && "wide", column.wrap && "wrap", column.class);

function head(column, state, set) {
  const key = column.label && sortKey(column);
  const isSorted = !!key && key === state.sort;
  // Of figures, the greatest are the most interesting.
  const desc = isSorted ? !state.desc : !!column.numeric;
  const onclick = () => set({ sort: key, desc: desc || null, offset: null });
  const label = column.label || h("span", { class: "unseen" }, "Actions");
  const order = isSorted && (state.desc ? "descending" : "ascending");
  return h(
    "th",
    { scope: "col", class: cellClass(column), "aria-sort": order, title: column.help },
    key ? h("button", { type: "button", onclick }, label, isSorted && icon(state.desc ? "down" : "up")) : label,
  );
}

function bodyRow(row, columns, { rowKey, current }) {
  const cell = (column) => {
    const value = row[column.key];
    const plain = () => figure(column.numeric && typeof value === "number" ? count(value) : value);
    const content = column.cell ? column.cell(row) : plain();
    return h(
      "td",
      { class: classes(cellClass(column), !column.label && "row-actions") },
      content === UNKNOWN ? figure() : content,
    );
  };
  const cells = columns.map(cell);
  const key = rowKey?.(row) ?? cells[0].textContent;
  return h("tr", { "data-key": key, "aria-current": !!current?.(row) && "true" }, cells);
}

function filterField(id, label, state, set) {
  const oninput = ({ target }) => {
    clearTimeout(typing);
    const apply = () => target.isConnected && set({ q: target.value, offset: null }, { replace: true });
    typing = setTimeout(apply, TYPING_PAUSE_MS);
  };
  const texts = { "aria-label": label, placeholder: label, autocomplete: "off", spellcheck: "false" };
  const input = h("input", { id: `${id}-filter`, type: "search", value: state.q, oninput, ...texts });
  return h("div", { class: "filter" }, icon("find"), input);
}

function pager({ offset, limit }, total, set) {
  const turn = (label, to, disabled) => button(label, () => set({ offset: to || null }), { small: true, disabled });
  return h(
    "div",
    { class: "pager" },
    h(
      "span",
      null,
      `${count(Math.min(offset + 1, total))}–${count(Math.min(offset + limit, total))} of ${count(total)}`,
    ),
    turn("Previous", Math.max(0, Math.min(offset, total) - limit), offset === 0),
    turn("Next", offset + limit, offset + limit >= total),
  );
}

/**
 * A table.
 * - `columns`: `[{ key, label, numeric, cell, sort, wide, wrap, help }]`. `cell(row)` gives the content; the default
 *   is `row[key]`. `sort` is `false`, another key, or a function that gives the value. A `wide` column is hidden on
 *   phones, a `wrap` column breaks lines, and one without a label has buttons.
 * - With `total`, the server has filtered, sorted and paged `rows`, from `listQuery`; the parameters are `q`, `sort`,
 *   `desc` and `offset`. Without it the table does that, and the parameters start with `ID.`, unless it is `main`.
 * - `sort` and `desc` are the default order. `filter` is the label of the filter, and `tools` stand next to it.
 * - `empty` is shown if there are no rows: a node, or the argument of `empty`. `paged: false` shows all rows.
 * - `rowKey(row)` identifies a row, if its first cell does not. `current(row)` highlights it.
 * - `stacked`: on a phone, the cells of a row flow below its first one, without heads. They must explain themselves.
 * - `body(rows)` replaces the grid, for a list that only needs the filter and the pages.
 */
export function table(options) {
  const { id, rows, query = address().query, filter, tools, empty = { title: "Nothing to show" } } = options;
  const columns = options.columns.filter(Boolean);
  const isRemote = options.total != null;
  const prefix = isRemote || options.main ? "" : `${id}.`;
  const state = stateOf(query, prefix, options);
  if (options.paged === false) state.limit = Infinity;
  const set = (changes, how) =>
    setQuery(Object.fromEntries(Object.entries(changes).map(([key, value]) => [prefix + key, value])), how);
  const found = isRemote ? rows : arrange(rows, columns, state);
  const total = options.total ?? found.length;
  const shown = isRemote ? rows : found.slice(state.offset, state.offset + state.limit);
  const label = filter === true ? "Filter" : filter;
  const hasFilter = !!filter && (total > 0 || state.q !== "");

  const nothing = () => {
    if (!state.q) return empty instanceof Node ? empty : emptyState(empty);
    const action = button("Clear the filter", () => set({ q: null, offset: null }));
    return emptyState({ icon: "find", title: "Nothing matches the filter", action });
  };
  const grid = () =>
    h(
      "div",
      { class: "scroll", tabindex: !columns.some((it) => it.label && sortKey(it)) && 0 },
      h(
        "table",
        { class: !!options.stacked && "stacked" },
        h("thead", null, h("tr", null, columns.map((column) => head(column, state, set)))),
        h("tbody", null, shown.map((row) => bodyRow(row, columns, options))),
      ),
    );
  return h(
    "div",
    { class: "table", id },
    (hasFilter || tools) && h("div", { class: "toolbar" }, hasFilter && filterField(id, label, state, set), tools),
    (total > 0 && options.body?.(shown)) || h("div", { class: "sheet" }, total > 0 ? grid() : nothing()),
    total > 0 && (total > state.limit || state.offset > 0) && pager(state, total, set),
  );
}
