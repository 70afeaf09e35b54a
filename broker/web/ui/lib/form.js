// The fields of forms.
import { api } from "./api.js";
import { classes, h } from "./dom.js";

const SUGGESTIONS = 50;

const pair = (option) => (Array.isArray(option) ? option : [option.value ?? option, option.label ?? option]);

/** Fills the list of an input with names of one kind. Without a response, there are no suggestions. */
const suggester = (kind) => async ({ target }) => {
  const names = await api("names", { q: target.value, limit: SUGGESTIONS }).catch(() => []);
  target.list?.replaceChildren(...names.filter(([of]) => of === kind).map(([, value]) => h("option", { value })));
};

function control({ name, type = "text", value, options = [], placeholder, suggest, rows = 5, onchange }, common) {
  const texts = { placeholder, spellcheck: "false", autocapitalize: "off", autocomplete: "off" };
  Object.assign(common, { name, onchange });
  if (type === "textarea") return h("textarea", { ...texts, ...common, rows }, value);
  if (type === "checkbox") return h("input", { ...common, type, checked: !!value && "" });
  if (type === "select") {
    const option = ([id, label]) => h("option", { value: id, selected: String(id) === String(value) && "" }, label);
    return h("select", common, options.map(pair).map(option));
  }
  const list = (suggest || options.length > 0) && `${common.id}-list`;
  const onfocus = suggest && suggester(suggest);
  // A number is text, so that a wrong one stays as it was typed.
  const kind = type === "number" ? { type: "text", inputmode: "decimal" } : { type, step: type.includes("time") && 1 };
  return [
    h("input", { ...texts, ...kind, ...common, value, list, onfocus, oninput: onfocus }),
    list && h("datalist", { id: list }, options.map(pair).map(([id]) => h("option", { value: id }))),
  ];
}

function checkboxes({ name, label, value = [], options }) {
  const box = ([id, text]) =>
    h("label", null, h("input", { type: "checkbox", name, value: id, checked: value.includes(id) && "" }), text);
  return h("fieldset", null, h("legend", null, label), options.map(pair).map(box));
}

/**
 * A control with its label: `{ name, label, type, value, options, placeholder, help, required, suggest, half }`.
 * `type` is that of an input, or "textarea", "select" or "checkboxes". `options` are values or `[value, label]`.
 * `suggest` is "topic", "group" or "pipeline". Two fields with `half` share a line in a dialog.
 */
export function field(spec, form = "field") {
  const { name, label, type, help, required, half, autocomplete } = spec;
  const id = `${form}-${name}`;
  const common = { id, "aria-required": !!required && "true", "aria-describedby": `${id}-error ${id}-help` };
  if (autocomplete) common.autocomplete = autocomplete;
  return h(
    "div",
    { class: classes("field", type === "checkbox" && "check", half && "half"), "data-key": name },
    type === "checkboxes" ? checkboxes(spec) : [h("label", { for: id }, label), control(spec, common)],
    h("p", { class: "field-error", id: `${id}-error`, role: "alert" }),
    h("p", { class: "field-help", id: `${id}-help` }, help),
  );
}

/** The element of `field` in a form. */
export const fieldOf = (form, name) => form.querySelector(`.field[data-key="${CSS.escape(name)}"]`);

/** What was entered, by name: texts, numbers (`null` if empty, `NaN` if wrong), booleans, and arrays. */
export function valuesOf(form, fields) {
  const data = new FormData(form);
  const value = ({ name, type }) => {
    if (type === "checkbox") return data.has(name);
    if (type === "checkboxes") return data.getAll(name);
    const text = data.get(name) ?? "";
    return type !== "number" ? text : text.trim() ? Number(text) : null;
  };
  return Object.fromEntries(fields.map((it) => [it.name, value(it)]));
}

/** What is wrong with the value of a field, as far as the browser knows; otherwise `false`. */
export function problemOf({ required, type, fraction }, value) {
  if (value === null || value.length === 0) return !!required && "This is required.";
  if (type !== "number") return false;
  if (fraction) return !Number.isFinite(value) && "Enter a number.";
  return !Number.isSafeInteger(value) && "Enter a whole number of at most 15 digits.";
}

export function clearErrors(form) {
  for (const message of form.querySelectorAll(".field-error")) message.replaceChildren();
  for (const input of form.querySelectorAll("[aria-invalid]")) input.removeAttribute("aria-invalid");
}

/** Shows a message at a field, and moves the focus there. */
export function showError(form, name, message) {
  const wrong = fieldOf(form, name);
  const input = wrong.querySelector("input, select, textarea");
  wrong.querySelector(".field-error").replaceChildren(...[message].flat());
  input.setAttribute("aria-invalid", "true");
  input.focus();
  wrong.scrollIntoView({ block: "nearest" });
}
