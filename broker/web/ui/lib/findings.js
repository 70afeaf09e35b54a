// Findings: what was measured, since when, and what to do.
import { changeButton, stepButton } from "./change.js";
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

const DURATIONS = [
  ["1h", "1 hour"],
  ["8h", "8 hours"],
  ["24h", "1 day"],
  ["7d", "1 week"],
  ["", "Until it is unmuted"],
];

/** The fields of a mute, apart from its rule and its subject. */
export const MUTE_FIELDS = [
  { name: "duration", label: "For", type: "select", options: DURATIONS, value: "8h" },
  { name: "reason", label: "Reason", help: "A note for the others." },
];

function muteButton({ rule, about }) {
  const subject = about.kind !== "cluster" && { kind: about.kind, name: String(about.name) };
  const targets = { finding: { rule, ...subject }, subject, rule: { rule } };
  const options = [
    ["finding", subject ? `${rule} of this ${about.kind}` : rule],
    subject && ["subject", `All findings of this ${about.kind}`],
    subject && ["rule", `${rule} everywhere`],
  ].filter(Boolean);
  return changeButton({
    label: "Mute",
    title: "Mute findings",
    text: "A muted finding is not sent to the webhook, and does not count as a problem.",
    change: "mute",
    fields: [{ name: "scope", label: "Mute", type: "select", options }, ...MUTE_FIELDS],
    build: ({ scope, ...rest }) => ({ ...targets[scope], ...rest }),
    small: true,
    apply: "Mute",
    success: "Muted.",
  });
}

function finding(it, actions) {
  const { level, rule, title, cause, about, since_ms: since, muted_until_ms: until } = it;
  return h(
    "li",
    { class: `finding ${it.is_muted ? "info" : level}`, "data-key": `${rule} ${about.kind} ${about.name}` },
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
      it.is_muted ? badge(until == null ? "Muted" : `Muted until ${when(until)}`) : levelBadge(level),
      it.may_mute && !it.is_muted && muteButton(it),
      actions?.(it),
    ),
  );
}

/** A list of findings, or nothing if there are none. `actions(finding)` gives buttons for each. */
export const findings = (all, { actions } = {}) =>
  all.length > 0 &&
  h("ol", { class: "findings sheet", "aria-label": "Findings" }, all.map((it) => finding(it, actions)));
