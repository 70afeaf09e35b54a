// The parts that pages are made of. A `tone` is "ok", "info", "warning" or "critical"; without one, a part is neutral.
import { address, href, withQuery } from "./address.js";
import { classes, h, nodes } from "./dom.js";
import { SECOND, UNKNOWN, bytes, duration } from "./format.js";
import { icon } from "./icons.js";

/** A figure, which is dimmed if it is unknown. */
export const figure = (value) => (value == null || value === UNKNOWN ? soft(UNKNOWN) : value);
export const soft = (...content) => h("span", { class: "soft" }, content);
/** Text in the color of a tone. */
export const toned = (tone, ...content) => h("span", { class: tone }, content);
export const badge = (text, tone) => h("span", { class: classes("badge", tone) }, text);

/** What follows the value of a setting: the same in readable units, if its key names a unit. */
export function inUnits(key, value) {
  const [number, format] = [Number(value), key.endsWith(".ms") ? duration : key.endsWith(".bytes") && bytes];
  const isLarge = number >= SECOND && Number.isSafeInteger(number);
  return format && isLarge && [" ", h("span", { class: "soft whole" }, `(${format(number)})`)];
}

/** The head of a page. With a `kind` such as "Topic", the title is a name. `text` is one line below it. */
export const header = ({ title, kind, text, badges, actions }) =>
  h(
    "div",
    { class: "page-head" },
    h(
      "div",
      { class: "page-title" },
      h("h1", null, kind ? [h("span", { class: "kind" }, kind), " ", h("code", null, title)] : title),
      badges,
    ),
    nodes(actions).length > 0 && h("div", { class: "actions" }, actions),
    text && h("p", { class: "page-text" }, text),
  );

/** The id of the open tab: `?tab=`, or the first of `[[id, label]]`. */
export const currentTab = (query, all) => (all.find((it) => it?.[0] === query.get("tab")) ?? all[0])[0];

/** Links to the tabs `[[id, label, count]]` of a page; the count is optional. */
export function tabs(query, all) {
  const [open, { path }] = [currentTab(query, all), address()];
  const tab = ([id, label, count], at) =>
    h(
      "a",
      { href: href(path, { tab: at ? id : null }), "aria-current": id === open && "page" },
      label,
      count != null && h("span", { class: "count" }, count),
    );
  return h("nav", { class: "tabs", "aria-label": "Tabs" }, all.filter(Boolean).map(tab));
}

/** A choice between `[[value, label]]`, which sets the parameter `key`. */
export function segmented(label, key, chosen, options) {
  const option = ([value, text]) =>
    h("a", { href: withQuery({ [key]: value }), "aria-current": value === chosen && "true" }, text);
  return h("div", { class: "segmented", role: "group", "aria-label": label }, options.map(option));
}

/** A part of a page with a heading. `title` is a text, or `{ title, text, actions }`. */
export function section(head, ...content) {
  const { title, text, actions } = head.title && !(head instanceof Node) ? head : { title: head };
  return h(
    "section",
    { class: "section", "data-key": typeof title === "string" && title },
    h(
      "div",
      { class: "section-head" },
      h("h2", null, title),
      text && h("p", null, text),
      actions && h("div", { class: "actions" }, actions),
    ),
    content,
  );
}

/** A box with a border and padding. */
export const card = (...content) => h("div", { class: "card" }, content);
/** Parts side by side, and below each other on a phone. */
export const columns = (...parts) => h("div", { class: "columns" }, parts);
/** A row of controls. */
export const toolbar = (...controls) => h("div", { class: "toolbar" }, controls);

/** A table of `[[label, value]]`. Entries that are `false` are omitted. */
export const facts = (all) =>
  h(
    "dl",
    { class: "facts" },
    all.filter(Boolean).map(([label, value]) => h("div", null, h("dt", null, label), h("dd", null, figure(value)))),
  );

/** The main figures of a page: `[{ label, value, note, tone, href }]`. */
export function stats(all) {
  const stat = ({ label, value, note, tone, href: to }) =>
    h(
      "div",
      null,
      h("dt", null, label),
      h("dd", { class: classes("value", tone) }, to ? h("a", { href: to }, figure(value)) : figure(value)),
      note && h("dd", { class: "note" }, note),
    );
  return h("dl", { class: "stats" }, all.filter(Boolean).map(stat));
}

/** A bar for a share of 1. It is decoration: put the figure next to it. */
export const meter = (share, tone) =>
  h(
    "span",
    { class: classes("meter", tone), "aria-hidden": "true" },
    h("span", { style: { width: `${(100 * Math.min(1, share || 0)).toFixed(1)}%` } }),
  );

/** A message in a box. */
export const notice = (tone, ...content) =>
  h("div", { class: classes("notice", tone) }, icon(tone ?? "info"), h("div", null, content));

/** A button. With `disabled`, a reason, it can get the focus and shows that reason, but does nothing. */
export const button = (label, onclick, { primary, danger, small, disabled, icon: sign, ...more } = {}) =>
  h(
    "button",
    {
      type: "button",
      class: classes("button", primary && "primary", danger && "danger", small && "small"),
      "aria-disabled": !!disabled && "true",
      title: typeof disabled === "string" && disabled,
      onclick: disabled ? () => typeof disabled === "string" && toast(disabled, "info") : onclick,
      ...more,
    },
    sign && icon(sign),
    label,
  );

/** What a list shows if it has no rows: what to do first. */
export const empty = ({ title, text, action, command: line, icon: sign = "empty" }) =>
  h(
    "div",
    { class: "empty" },
    icon(sign),
    h("p", { class: "empty-title" }, title),
    text && h("p", null, text),
    action && h("div", { class: "actions" }, action),
    line && command(line),
  );

/** Text with its line breaks, such as a record or a statement. */
export const block = (...text) => h("pre", { class: "block", tabindex: 0 }, text);

/** A command to copy. The broker has quoted the names in it. */
export function command(text) {
  const copy = async ({ currentTarget }) => {
    getSelection().selectAllChildren(currentTarget.previousSibling);
    // The clipboard needs HTTPS or localhost, and a permission.
    const isCopied = await navigator.clipboard?.writeText(text).then(() => true, () => false);
    toast(isCopied ? "Copied." : "Selected. Press Ctrl-C to copy it.");
  };
  // A line must not end within an option.
  const parts = text.split(/(?<= )(--[a-z-]{1,30})/).map((it, at) => (at % 2 ? h("span", { class: "whole" }, it) : it));
  return h(
    "div",
    { class: "command" },
    h("code", null, parts),
    h("button", { type: "button", class: "quiet", onclick: copy, "aria-label": "Copy the command" }, icon("copy")),
  );
}

const TOAST_MS = 4000;

/** Shows a short message for some seconds. */
export function toast(text, tone = "ok") {
  const message = h("div", { class: `toast ${tone}` }, icon(tone), h("span", null, text));
  document.querySelector("#toasts").replaceChildren(message);
  setTimeout(() => message.remove(), TOAST_MS);
}

/** Opens a modal dialog, and returns it. It is removed when it closes. */
export function dialog(title, ...content) {
  const close = h("button", { type: "button", class: "quiet close", "aria-label": "Close" }, icon("close"));
  const element = h("dialog", { "aria-label": title }, h("h2", null, title), content, close);
  close.onclick = () => element.close();
  element.onclose = () => element.remove();
  document.body.append(element);
  element.showModal();
  return element;
}
