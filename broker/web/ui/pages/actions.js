// Buttons for what the page can do itself. A dialog shows what will change, and asks for confirmation.
import { send } from "../lib/api.js";
import { h } from "../lib/dom.js";

async function confirmAndApply(action) {
  const preview = h("div", null, h("p", { class: "soft" }, "Loading…"));
  const apply = h("button", { type: "button", class: "main", disabled: "" }, "Apply");
  const cancel = h("button", { type: "button", onclick: () => dialog.close() }, "Cancel");
  const dialog = h("dialog", { class: "action", "aria-label": "Confirm a change" }, h("h2", null, "This will change"), preview, h("p", null, apply, " ", cancel));
  dialog.onclose = () => dialog.remove();
  document.body.append(dialog);
  dialog.showModal();
  let shownChanges;
  const submit = async (confirmed) => {
    try {
      const { changes } = await send("act", { action, confirmed });
      shownChanges = changes;
      preview.replaceChildren(...changes.map((text) => h("p", null, text)));
      return true;
    } catch (error) {
      preview.replaceChildren(h("p", { role: "alert" }, error.isFromBroker ? error.message : "The broker does not respond."));
      return false;
    }
  };
  apply.onclick = async () => {
    apply.disabled = true;
    if (!(await submit(shownChanges))) return;
    dialog.close();
    dispatchEvent(new Event("hashchange"));
  };
  apply.disabled = !(await submit(null));
  if (!apply.disabled) apply.focus();
}

/** A button, if the user may apply the action. */
export const act = (action, text = "Apply…") =>
  action && h("button", { type: "button", class: "action", onclick: () => confirmAndApply(action) }, text);
