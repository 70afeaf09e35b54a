// Findings: what was measured, since when, and what to do.
import { stepButton } from "./change.js";
import { h } from "./dom.js";
import { ago, when } from "./format.js";
import { icon } from "./icons.js";
import { badge, command } from "./layout.js";
import { hrefOf, prose } from "./names.js";

const LEVELS = { critical: "Critical", warning: "Warning", info: "Remark" };

/** Whether a finding of this level needs a person now. */
export const isUrgent = (level) => level === "critical" || level === "warning";
export const levelBadge = (level) => badge(LEVELS[level], level);

/** Recommendations, each with its command, and with a button if the visitor may apply it. */
export const steps = (all) =>
  all.map((step) =>
    h(
      "div",
      { class: "step" },
      h("p", null, prose(step.text)),
      h("div", { class: "step-action" }, step.command && command(step.command), stepButton(step)),
    ),
  );

function finding(it, actions) {
  const { level, rule, title, cause, about, since_ms: since } = it;
  return h(
    "li",
    { class: `finding ${level}`, "data-key": `${rule} ${about.kind} ${about.name}` },
    icon(level),
    h(
      "div",
      { class: "finding-body" },
      h("a", { class: "finding-title", href: hrefOf(about.kind, about.name) }, prose(title, { linked: false })),
      h("p", null, prose(cause)),
      it.steps.length > 0 && h("details", null, h("summary", null, "What to do"), steps(it.steps)),
    ),
    h(
      "div",
      { class: "finding-side" },
      since != null && h("span", { class: "soft", title: ago(since) }, `since ${when(since)}`),
      levelBadge(level),
      actions?.(it),
    ),
  );
}

/** A list of findings, or nothing if there are none. `actions(finding)` gives buttons for each. */
export const findings = (all, { actions } = {}) =>
  all.length > 0 && h("ol", { class: "findings sheet", "aria-label": "Findings" }, all.map((it) => finding(it, actions)));
