// Runs SQL. While the user types, a dry run shows the first rows, or the error.
import { api, lines } from "../lib/api.js";
import { h, nodes } from "../lib/dom.js";
import { bytes, count, plural } from "../lib/format.js";
import { table } from "./parts.js";

const TYPING_PAUSE_MS = 350;
const PREVIEW = { dry_run: true, last: 1000, max_rows: 20 };
/** How much is shown: changes of a stream, columns, characters of a cell, and rejected records. */
const [CHANGES, COLUMNS, CHARS, REJECTED] = [100, 50, 200, 5];

const editor = h("textarea", { id: "sql-text", rows: 8, spellcheck: "false", autocapitalize: "off", "aria-label": "Statements" });
const button = h("button", { class: "main" }, "Run");
const status = h("span", { class: "soft", role: "status" });
const results = h("div", { id: "sql-results" });
const form = h("form", null, editor, h("p", null, button, " ", status));
const lead = "Query a topic, or create a pipeline. A preview changes nothing. Ctrl-Enter runs the statements.";
/** The same element each time, so that text and results stay. */
const page = h("div", { id: "sql" }, h("h1", null, "SQL"), h("p", { class: "lead" }, lead), form, results);
let timer, running;

/** A number that would lose digits stays as it was written. */
const exact = (_, value, parsed) =>
  typeof value === "number" && parsed && String(value) !== parsed.source ? JSON.rawJSON(parsed.source) : value;

function fieldsOf({ topic, key, value }) {
  const own = value == null ? { _deleted: true } : Object.getPrototypeOf(value) === Object.prototype ? value : { _value: value };
  return new Map(Object.entries({ ...(topic && { _topic: topic }), ...((topic || value == null) && { _key: key }), ...own }));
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
  // The space keeps a name from being read as a mark of `table`.
  const heads = names.map((name) => `${rows.some((row) => isNumber(row.get(name))) ? ">" : ""} ${cell(name)}`);
  const shown = table(heads, rows.map((row) => names.map((name) => cell(row.get(name)))));
  shown.tabIndex = 0;
  return [shown, all.length > COLUMNS && h("p", { class: "info" }, `Not shown: ${plural(all.length - COLUMNS, "column")}.`)];
}

function summary({ pipeline, rows, rows_omitted: omitted, records_read: read, is_sample: isSample, rejected, state_bytes: state }) {
  const made = `${pipeline ? `${pipeline}: ` : ""}${omitted ? `${count(rows)} of ` : ""}${plural(rows + omitted, "row")}`;
  const from = read == null ? "" : ` from ${isSample ? "the newest " : ""}${plural(read, "record")}`;
  const more = `${rejected ? `, ${count(rejected)} rejected` : ""}${pipeline && state ? `, ${bytes(state)} of state` : ""}`;
  return h("p", { class: rejected ? "info" : "soft" }, `${made}${from}${more}.`);
}

function failure({ line, column, length, message, help }, sql) {
  const chars = [...(sql.split("\n")[line - 1] ?? "")];
  const part = (from, to) => chars.slice(from, to).join("");
  const end = column - 1 + length;
  return h(
    "div",
    { class: "sheet", role: "alert" },
    line > 0 && h("pre", null, part(0, column - 1), h("u", null, part(column - 1, end) || " "), part(end)),
    h("p", null, h("span", { class: "critical" }, line > 0 ? `Line ${line}: ` : "", message), help && `; ${help}`),
  );
}

/** Shows the response to a request as it arrives. Ends the request before it. */
async function run(request) {
  clearTimeout(timer);
  running?.abort();
  const { signal } = (running = new AbortController());
  const done = [];
  let [rows, rejected, ending] = [[], [], null];
  const current = () => [rowsTable(rows), rejected.map((it) => h("p", { class: "info" }, `Rejected ${it.origin ?? "a record"}: ${it.reason}`))];
  const show = () => results.replaceChildren(...nodes([done, current()]));
  const handlers = {
    row: (row) => rows.push(fieldsOf(row)),
    change: (row) => (rows = [fieldsOf(row), ...rows.slice(0, CHANGES - 1)]),
    following: () => (status.textContent = `Waiting for records. The newest ${CHANGES} rows are shown, until you type.`),
    rejected: (record) => (rejected = [...rejected.slice(1 - REJECTED), record]),
    summary: (it) => (done.push(current(), summary(it)), (rows = []), (rejected = [])),
    message: (text) => done.push(text.includes("\n") ? h("pre", { tabindex: 0 }, text) : h("p", null, text)),
    warning: (text) => done.push(h("p", { class: "info" }, text)),
    error: (error) => ((ending = ""), done.push(failure(error, request.sql))),
    end: () => (ending = request.dry_run ? "This is a preview." : "Done."),
    confirm({ changes, confirmed }) {
      ending = "Not replaced yet.";
      const replace = h("button", { type: "button", class: "action", onclick: () => run({ ...request, confirmed }) }, "Replace it");
      done.push(h("div", { class: "sheet" }, changes.map((text) => h("p", null, text)), h("p", null, replace)));
    },
  };
  status.textContent = "Running…";
  try {
    for await (const arrived of lines("sql", request, signal)) {
      for (const line of arrived) for (const [kind, it] of Object.entries(JSON.parse(line, exact))) handlers[kind]?.(it);
      show();
    }
  } catch (error) {
    if (signal.aborted) return;
    if (error.needsLogin) return dispatchEvent(new Event("hashchange"));
    if (error.isFromBroker) handlers.error({ message: error.message });
  }
  if (ending == null) handlers.error({ message: "The answer is incomplete: the broker does not respond." });
  show();
  status.textContent = ending;
}

editor.oninput = () => {
  clearTimeout(timer);
  running?.abort();
  button.textContent = /^\s*create\s/im.test(editor.value) ? "Create pipeline" : "Run";
  timer = setTimeout(() => run({ sql: editor.value, ...PREVIEW }), TYPING_PAUSE_MS);
};
editor.onkeydown = (event) => {
  if (event.key === "Enter" && (event.ctrlKey || event.metaKey)) form.requestSubmit();
};
form.onsubmit = (event) => {
  event.preventDefault();
  run({ sql: editor.value });
};
addEventListener("hashchange", () => {
  clearTimeout(timer);
  running?.abort();
  status.textContent = "";
});

export async function sql() {
  const [, topic] = (await api("names", { limit: 50 })).find(([kind]) => kind === "topic") ?? [];
  editor.placeholder = topic ? `SELECT * FROM "${topic}"` : "SHOW TOPICS";
  return ["SQL", page];
}
