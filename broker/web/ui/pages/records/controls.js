// The form that selects records, and the parameters that it keeps in the address.
import { address, refresh, setQuery } from "../../lib/address.js";
import { h } from "../../lib/dom.js";
import { clearErrors, field, showError } from "../../lib/form.js";
import { button } from "../../lib/layout.js";

const STARTS = [
  ["newest", "Newest"],
  ["oldest", "Oldest"],
  ["offset", "Offset"],
  ["time", "Time"],
];
/** A topic with more partitions gets a text field. */
const OPTIONS_MAX = 200;
/** The parameters that say where a page is. */
export const NO_PLACE = { from: null, offset: null, time: null, older: null, newer: null, record: null };

/** Whether the oldest record is at the top. */
export const isAscending = (query) => !query.has("follow") && (query.get("from") ?? "newest") !== "newest";

/** The parameters of the request for the page that the address names. */
export function pageParameters(query) {
  const { partition, text, key, header, committed, from, offset, time, older, newer } = Object.fromEntries(query);
  const selection = { partition, text, key, header, committed: committed ? true : null };
  if (query.has("follow")) return selection;
  if (older || newer) return { ...selection, older, newer };
  const starts = { oldest: { oldest: true }, offset: { offset: offset ?? 0 }, time: { time: time ?? 0 } };
  return { ...selection, ...(Object.hasOwn(starts, from) && starts[from]) };
}

/** Changes the address, and loads the page even if the address stays the same. */
function show(changes) {
  const { query } = address();
  const isSame = Object.entries(changes).every(([name, value]) => (query.get(name) ?? "") === String(value ?? ""));
  if (isSame) refresh();
  else setQuery(changes);
}

/** Shows the newest records, with the same filter. */
export const startAnew = () => show(NO_PLACE);

/** A time as the value of an input, in the visitor's time zone. */
function localTime(ms) {
  const time = new Date(ms - new Date(ms).getTimezoneOffset() * 60e3);
  return Number.isNaN(time.getTime()) ? "" : time.toISOString().slice(0, 19);
}

function submit(event) {
  event.preventDefault();
  const form = event.currentTarget;
  const { partition, text, key, header, committed, from, offset, time } = Object.fromEntries(new FormData(form));
  const place = { ...NO_PLACE, from: from === "newest" ? null : from };
  clearErrors(form);
  if (from === "offset") place.offset = offset.trim();
  if (from === "time") place.time = new Date(time).getTime();
  if (place.offset === "") return showError(form, "offset", "Enter an offset.");
  if (Number.isNaN(place.time)) return showError(form, "time", "Enter a date and a time.");
  show({ partition: partition.trim(), text, key, header, committed: committed && "true", ...place });
}

function partitionField(value, count) {
  const common = { name: "partition", label: "Partition", value };
  const options = count <= OPTIONS_MAX && ["", ...Array.from({ length: count }, (_, index) => String(index))];
  if (!options || !options.includes(value)) return { ...common, placeholder: "3, or 0-99" };
  return { ...common, type: "select", options: options.map((index) => [index, index || "All"]) };
}

/** The form, and the buttons of the tab. `error` may name one of the fields. */
export function controls(query, { partition_count: count }, error, produce) {
  const given = (name) => query.get(name) ?? "";
  const isFollowing = query.has("follow");
  // A refresh spares the field that has the focus, but the back button must change it.
  const focused = document.querySelector('.record-form input[type="text"]:focus');
  if (focused && focused.defaultValue !== given(focused.name)) focused.value = given(focused.name);
  const control = (spec) => {
    const element = field({ value: given(spec.name), ...spec }, "records");
    if (error?.field === spec.name) {
      element.querySelector(".field-error").append(error.message);
      element.querySelector("input, select").setAttribute("aria-invalid", "true");
    }
    return element;
  };
  const time = given("time") ? localTime(Number(given("time"))) : localTime(Date.now() - 3600e3);
  const start = [
    { name: "from", label: "Start at", type: "select", options: STARTS },
    { name: "offset", label: "Offset", type: "number" },
    { name: "time", label: "Time", type: "datetime-local", value: time },
  ];
  const fields = [
    partitionField(given("partition"), count),
    ...(isFollowing ? [] : start),
    { name: "text", label: "Contains", placeholder: "Text or /regex/" },
    { name: "key", label: "Exact key" },
    { name: "header", label: "Header", placeholder: "name=value" },
  ];
  const toggle = () => setQuery({ ...NO_PLACE, follow: isFollowing ? null : "true" });
  return h(
    "form",
    { class: "record-form", role: "search", "aria-label": "Records", onsubmit: submit },
    h("div", { class: "toolbar record-fields" }, fields.map(control), h("button", { class: "button" }, "Show")),
    h(
      "div",
      { class: "toolbar record-actions" },
      control({
        name: "committed",
        label: "Hide aborted and open transactions",
        type: "checkbox",
        onchange: ({ currentTarget }) => currentTarget.form.requestSubmit(),
      }),
      h(
        "div",
        { class: "actions end" },
        button(isFollowing ? "Stop following" : "Follow live", toggle, { icon: isFollowing ? "pause" : "play" }),
        produce,
      ),
    ),
  );
}
