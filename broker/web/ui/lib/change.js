// The dialog for every change: a form, a preview of its effects, the typed name if it is destructive, and "Apply".
import { refresh } from "./address.js";
import { send } from "./api.js";
import { h, nodes } from "./dom.js";
import { clearErrors, field, fieldOf, problemOf, showError, valuesOf } from "./form.js";
import { button, command, dialog, inUnits, notice, toast } from "./layout.js";
import { code, prose } from "./names.js";

const NO_RESPONSE = "The node did not respond, so the change may or may not be applied. Check before you repeat it.";
const OUTDATED = 409;

/**
 * A button that opens the dialog of `POST /console/api/changes/CHANGE`.
 * - `fields` are those of `field`; one with `when(values)` is shown only if that is true. Without any, the dialog
 *   starts with the preview. `text` stands above them.
 * - `build(values)` gives the change. It may throw an error with a `field`.
 * - `done(values, response)` is called after the change, before the page is refreshed. `success` is the message.
 * - `primary`, `danger`, `small`, `icon` and `disabled` (a reason) are those of `button`. `ariaLabel` names the
 *   button of a row. `apply` is the label of the last button.
 */
export function changeButton(options) {
  const { label, primary, danger, small, icon, disabled, ariaLabel } = options;
  const open = () => void new ChangeDialog(options);
  return button(label, open, { primary, danger, small, icon, disabled, "aria-label": ariaLabel });
}

/** A button for the action of a step, if the visitor may apply it. `options` are those of `changeButton`. */
export const stepButton = ({ action }, options = { label: "Apply", title: "Apply the recommendation", small: true }) =>
  action && changeButton({ change: "action", build: () => action, ...options });

function effectsTable(effects) {
  const hasBefore = effects.some((it) => it.before != null);
  const row = ({ subject, before, after }) => {
    // The subject of a setting begins with its key.
    const key = subject.match(/^`([^`]*)`/)?.[1] ?? "";
    const value = (text, kind) => h("td", { class: kind }, text, inUnits(key, text));
    return h(
      "tr",
      null,
      h("td", null, prose(subject, { linked: false })),
      hasBefore && value(before ?? "–", "before"),
      after == null ? h("td", { class: "after critical" }, "removed") : value(after, "after"),
    );
  };
  const heads = nodes(["What", hasBefore && "Before", "After"]).map((text) => h("th", { scope: "col" }, text));
  const rows = [h("thead", null, h("tr", null, heads)), h("tbody", null, effects.map(row))];
  return h("div", { class: "sheet effects", tabindex: 0 }, h("table", null, rows));
}

/** All consequences in one box. */
function warningsNotice(warnings) {
  const texts = warnings.map((text) => prose(text, { linked: false }));
  if (texts.length === 0) return null;
  return notice("warning", texts.length > 1 ? h("ul", null, texts.map((it) => h("li", null, it))) : texts);
}

class ChangeDialog {
  constructor(options) {
    this.options = options;
    this.fields = nodes(options.fields);
    const hasForm = this.fields.length > 0;
    const cancel = () => button("Cancel", () => this.dialog.close());
    this.form = h(
      "form",
      { hidden: !hasForm, oninput: () => this.showRelevantFields(), onsubmit: this.submit(() => this.preview()) },
      options.text && h("p", { class: "soft" }, options.text),
      h("div", { class: "fields" }, this.fields.map((it) => field(it, "change"))),
      h("div", { class: "dialog-foot" }, cancel(), h("button", { class: "button primary" }, "Preview")),
    );
    this.back = hasForm ? button("Back", () => this.edit()) : cancel();
    this.review = h("form", { hidden: hasForm, onsubmit: this.submit(() => this.commit()) });
    this.error = h("div", { role: "alert" });
    this.showRelevantFields();
    this.dialog = dialog(options.title ?? options.label, this.error, this.form, this.review);
    this.dialog.oninput = ({ target }) => clearErrors(target.closest(".field"));
    if (!hasForm) this.submit(() => this.preview())();
  }

  /** A handler that runs one request at a time, so that a double click applies once. */
  submit(work) {
    return async (event) => {
      event?.preventDefault();
      if (this.dialog.ariaBusy) return;
      this.dialog.ariaBusy = "true";
      this.error.replaceChildren();
      clearErrors(this.dialog);
      await work().catch((error) => this.fail(error));
      this.dialog.ariaBusy = null;
    };
  }

  showRelevantFields() {
    const values = valuesOf(this.form, this.fields);
    for (const { name, when } of this.fields) fieldOf(this.form, name).hidden = !!when && !when(values);
  }

  isShown(name) {
    return !!name && fieldOf(this.form, name)?.hidden === false;
  }

  edit() {
    [this.form.hidden, this.review.hidden] = [false, true];
    this.form.querySelector(".field:not([hidden]) :is(input, select, textarea)")?.focus();
  }

  fail(error) {
    const message = prose(error.message, { linked: false });
    // The dialog may have been closed while the request was running.
    if (!this.dialog.open) return toast(message, "critical");
    // A page that does not refresh itself has not noticed yet.
    if (error.needsLogin) return refresh();
    if (!this.isShown(error.field)) return this.error.replaceChildren(notice("critical", message));
    this.edit();
    showError(this.form, error.field, message);
  }

  async preview() {
    this.values = valuesOf(this.form, this.fields);
    for (const it of this.fields) {
      const problem = this.isShown(it.name) && problemOf(it, this.values[it.name]);
      if (problem) throw Object.assign(new Error(problem), { field: it.name });
    }
    this.change = this.options.build ? await this.options.build(this.values) : this.values;
    this.shown = await send(["changes", this.options.change], { change: this.change });
    const { effects, warnings, command: line, confirm_name: name } = this.shown;
    const isDestructive = this.options.danger || name != null;
    const look = `button primary${isDestructive ? " danger" : ""}`;
    const apply = h("button", { class: look }, this.options.apply ?? "Apply");
    const content = [
      effects.length ? effectsTable(effects) : notice("info", "This changes nothing."),
      warningsNotice(warnings),
      line && h("div", null, h("p", { class: "caption" }, "The same on the command line"), command(line)),
      name != null && field({ name: "name", label: ["Type ", code(name), " to confirm"] }, "confirm"),
      h("div", { class: "dialog-foot" }, this.back, apply),
    ];
    this.review.replaceChildren(...nodes(content));
    [this.form.hidden, this.review.hidden] = [true, false];
    // An Enter too many must not destroy anything.
    (this.review.querySelector("input") ?? (isDestructive ? this.back : apply)).focus();
  }

  async commit() {
    const name = this.review.querySelector("input")?.value;
    if (name !== (this.shown.confirm_name ?? undefined)) return showError(this.review, "name", "This is not the name.");
    let response;
    try {
      response = await send(["changes", this.options.change], { change: this.change, token: this.shown.token, name });
    } catch (error) {
      if (error.status === OUTDATED) await this.preview();
      throw error.isOffline ? new Error(NO_RESPONSE) : error;
    }
    this.dialog.close();
    toast(this.options.success ?? "The change is applied.");
    this.options.done?.(this.values, response);
    refresh();
  }
}
