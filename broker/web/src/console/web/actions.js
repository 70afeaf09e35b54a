// Buttons for what the page can do itself. A dialog shows what will change, and asks.
import { h } from "./dom.js";
import { send } from "./words.js";

async function ask(action) {
  const said = h("div", null, h("p", { class: "soft" }, "Loading…"));
  const go = h("button", { type: "button", class: "main", disabled: "" }, "Apply");
  const cancel = h("button", { type: "button", onclick: () => dialog.close() }, "Cancel");
  const dialog = h("dialog", { class: "action", "aria-label": "Confirm a change" }, h("h2", null, "This will change"), said, h("p", null, go, " ", cancel));
  dialog.onclose = () => dialog.remove();
  document.body.append(dialog);
  dialog.showModal();
  let seen;
  const tell = async (confirmed) => {
    try {
      const { changes } = await send("act", { action, confirmed });
      seen = changes;
      said.replaceChildren(...changes.map((text) => h("p", null, text)));
      return true;
    } catch (error) {
      said.replaceChildren(h("p", { role: "alert" }, error.told ? error.message : "The broker does not respond."));
      return false;
    }
  };
  go.onclick = async () => {
    go.disabled = true;
    if (!(await tell(seen))) return;
    dialog.close();
    dispatchEvent(new Event("hashchange"));
  };
  go.disabled = !(await tell(null));
  if (!go.disabled) go.focus();
}

/** A button, if the visitor may do this. */
export const act = (action, text = "Apply…") =>
  action && h("button", { type: "button", class: "action", onclick: () => ask(action) }, text);
