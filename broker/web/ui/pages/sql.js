// Runs SQL. While the user types, a dry run shows the first rows, or the error.
import { href, refresh } from "../lib/address.js";
import { api, lines } from "../lib/api.js";
import { h, keep, nodes } from "../lib/dom.js";
import { bytes, count, plural } from "../lib/format.js";
import { block, button, card, empty, header, notice, soft } from "../lib/layout.js";
import { table } from "../lib/table.js";

const TYPING_PAUSE_MS = 350;
const PREVIEW = { dry_run: true, last: 1000, max_rows: 20 };
/** How much is shown: changes of a stream, columns, characters of a cell, and rejected records. */
const [CHANGES, COLUMNS, CHARS, REJECTED] = [100, 50, 200, 5];

/** The longest statement that is kept in the address. */
const SHARED_CHARS_MAX = 4000;

const texts = { spellcheck: "false", autocapitalize: "off", "aria-label": "Statements" };
const editor = h("textarea", { id: "sql-text", rows: 7, "data-autofocus": "", ...texts });
const submit = h("button", { class: "button primary" }, "Run");
const status = h("span", { class: "soft", role: "status" });
const hint = h("span", { class: "soft wide end" }, h("kbd", null, "Ctrl"), " ", h("kbd", null, "Enter"), " to run");
/** The same elements each time, so that text and results stay. */
const form = h("form", { class: "editor sheet" }, editor, h("div", { class: "toolbar" }, submit, status, hint));
const results = h("div", { id: "sql-results" });
let timer, running;
/** A topic for the examples. */
let example;

/** A number that would lose digits stays as it was written. */
const exact = (_, value, parsed) =>
  typeof value === "number" && parsed && String(value) !== parsed.source ? JSON.rawJSON(parsed.source) : value;

function fieldsOf({ topic, key, value }) {
  const isObject = value != null && Object.getPrototypeOf(value) === Object.prototype;
  const own = isObject ? value : value == null ? { _deleted: true } : { _value: value };
  const origin = { ...(topic && { _topic: topic }), ...((topic || value == null) && { _key: key }) };
  return new Map(Object.entries({ ...origin, ...own }));
}

function cell(value) {
  const text = typeof value === "string" ? value : (JSON.stringify(value) ?? "");
  return text.length > CHARS ? `${text.slice(0, CHARS)}…` : text;
}

function rowsTable(rows) {
  if (!rows.length) return null;
  const all = [...new Set(rows.flatMap((row) => [...row.keys()]))];
  const names = all.slice(0, COLUMNS);
  const isNumber = (value) => typeof value === "number" || JSON.isRawJSON?.(value);
  const column = (name) => ({
    label: cell(name) || '""',
    numeric: rows.some((row) => isNumber(row.get(name))),
    cell: (row) => (row.get(name) === null ? soft("null") : cell(row.get(name))),
  });
  const omitted = all.length > COLUMNS && notice("info", `Not shown: ${plural(all.length - COLUMNS, "column")}.`);
  return [table({ columns: names.map(column), rows, paged: false, query: new URLSearchParams() }), omitted];
}

function summary(totals) {
  const { pipeline, rows, rows_omitted: omitted, records_read: read, is_sample: isSample, rejected } = totals;
  const shown = omitted ? `${count(rows)} of ` : "";
  const made = `${pipeline ? `${pipeline}: ` : ""}${shown}${plural(rows + omitted, "row")}`;
  const from = read == null ? "" : ` from ${isSample ? "the newest " : ""}${plural(read, "record")}`;
  const state = pipeline && totals.state_bytes && `${bytes(totals.state_bytes)} of state`;
  const parts = [made + from, rejected && `${count(rejected)} rejected`, state];
  return h("p", { class: rejected ? "warning" : "soft" }, `${parts.filter(Boolean).join(", ")}.`);
}

function failure({ line, column, length, message, help }, sql) {
  const chars = [...(sql.split("\n")[line - 1] ?? "")];
  const part = (from, to) => chars.slice(from, to).join("");
  const end = column - 1 + length;
  const place = line > 0 && block(part(0, column - 1), h("u", null, part(column - 1, end) || " "), part(end));
  const text = h("p", null, h("strong", null, line > 0 && `Line ${line}: `, message), help && `; ${help}`);
  return h("div", { role: "alert" }, notice("critical", text, place));
}

function examples() {
  const all = ["SHOW TOPICS", "SHOW PIPELINES"];
  if (example) all.unshift(`SELECT * FROM "${example}"`, `DESCRIBE "${example}"`);
  const action = all.map((sql) => h("a", { class: "button mono", href: href("sql", { sql }) }, sql));
  const text = "Rows appear while you type. That preview changes nothing.";
  return h(
    "div",
    { class: "sheet" },
    empty({ icon: "sql", title: "Query a topic, or create a pipeline", text, action }),
  );
}

/** Shows the response to a request as it arrives. Ends the request before it. */
async function run(request) {
  clearTimeout(timer);
  running?.abort();
  const { signal } = (running = new AbortController());
  const done = [];
  let [rows, rejected, ending] = [[], [], null];
  const rejection = (it) => notice("warning", `Rejected ${it.origin ?? "a record"}: ${it.reason}`);
  const current = () => [rowsTable(rows), rejected.map(rejection)];
  const show = () => results.replaceChildren(...nodes([done, current()]));
  const handlers = {
    row: (row) => rows.push(fieldsOf(row)),
    change: (row) => (rows = [fieldsOf(row), ...rows.slice(0, CHANGES - 1)]),
    following: () => (status.textContent = `Following, until you type. The newest ${CHANGES} rows are shown.`),
    rejected: (record) => (rejected = [...rejected.slice(1 - REJECTED), record]),
    summary: (it) => (done.push(current(), summary(it)), (rows = []), (rejected = [])),
    message: (text) => done.push(text.includes("\n") ? block(text) : notice("info", text)),
    warning: (text) => done.push(notice("warning", text)),
    error: (error) => ((ending = ""), done.push(failure(error, request.sql))),
    end: () => (ending = request.dry_run ? "This is a preview." : "Done."),
    confirm({ changes, confirmed }) {
      const loses = confirmed.token.endsWith("-loses-history");
      ending = loses ? "Not changed yet." : "Not replaced yet.";
      const again = () => run({ ...request, confirmed, accept_loss: loses });
      const replace = button(loses ? "Accept the loss" : "Replace it", again, { danger: true });
      done.push(card(changes.map((text) => h("p", null, text)), h("div", { class: "actions" }, replace)));
    },
  };
  status.textContent = "Running…";
  try {
    for await (const arrived of lines("sql", request, signal)) {
      for (const [kind, it] of arrived.flatMap((line) => Object.entries(JSON.parse(line, exact)))) handlers[kind]?.(it);
      show();
    }
  } catch (error) {
    if (signal.aborted) return;
    if (error.needsLogin) return refresh();
    if (error.isFromBroker) handlers.error({ message: error.message });
  }
  if (ending == null) handlers.error({ message: "The result is incomplete: the broker does not respond." });
  show();
  status.textContent = ending;
}

function stop() {
  clearTimeout(timer);
  running?.abort();
  status.textContent = "";
}

/** Previews the statements. An address can contain any, so only the user runs them. */
function preview() {
  stop();
  const sql = editor.value;
  submit.textContent = /^\s*create\s/im.test(sql) ? "Create pipeline" : "Run";
  if (!sql.trim()) return results.replaceChildren(examples());
  timer = setTimeout(() => run({ sql, ...PREVIEW }), TYPING_PAUSE_MS);
}

editor.oninput = () => {
  history.replaceState(null, "", href("sql", { sql: editor.value.length <= SHARED_CHARS_MAX ? editor.value : null }));
  preview();
};
editor.onkeydown = (event) => {
  if (event.key === "Enter" && (event.ctrlKey || event.metaKey)) form.requestSubmit();
};
form.onsubmit = (event) => {
  event.preventDefault();
  run({ sql: editor.value });
};
addEventListener("hashchange", stop);

export async function page({ query, signal }) {
  example = (await api("names", { limit: 50 })).find(([kind]) => kind === "topic")?.[1];
  // A late response must not replace the text of a newer address, or start a preview behind another page.
  signal.throwIfAborted();
  editor.placeholder = example ? `SELECT * FROM "${example}"` : "SHOW TOPICS";
  editor.value = query.get("sql") ?? editor.value;
  preview();
  return { title: "SQL", live: false, content: [header({ title: "SQL" }), keep(form), keep(results)] };
}
