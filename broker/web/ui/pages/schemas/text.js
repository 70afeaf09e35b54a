// The text of a schema, and of the difference between two.
import { h } from "../../lib/dom.js";
import { count, plural, prettyJson } from "../../lib/format.js";
import { notice } from "../../lib/layout.js";
import { visible } from "../records/text.js";
import { difference, fold } from "./difference.js";

export const FORMATS = { AVRO: "Avro", JSON: "JSON Schema", PROTOBUF: "Protobuf" };
/** An object or an array without others in it stays on one line, if that has at most so many characters. */
const LINE_MAX = 100;
const CONTEXT_LINES = 6;
const SHOWN_LINES_MAX = 5000;
const SIGNS = { "+": "added", "-": "removed", " ": "same" };

/** JSON with one line for each small field, so that a difference shows whole fields. */
function compactJson(text) {
  const [lines, opened] = [[], []];
  for (const line of prettyJson(text).split("\n")) {
    lines.push(line);
    if (/[{[]$/.test(line)) opened.push(lines.length - 1);
    if (!/^ *[}\]],?$/.test(line) || !opened.length) continue;
    const start = opened.pop();
    if (!opened.length || lines.length - start > LINE_MAX / 3) continue;
    const inner = lines.slice(start + 1, -1).map((it) => it.trim());
    const joined = `${lines[start]}${inner.join(" ")}${line.trim()}`;
    // The list of fields keeps its lines, however short it is.
    const isList = /"(fields|properties)": [{[]$/.test(lines[start]) || inner.some((it) => /[{[]$/.test(it));
    if (joined.length <= LINE_MAX && !isList) lines.splice(start, Infinity, joined);
  }
  return lines.join("\n");
}

/** The text of a version, as it is shown and edited. */
export const textOf = ({ schema_type: format, text }) => (format === "PROTOBUF" ? text.trimEnd() : compactJson(text));

export const referenceLines = ({ references }) => references.map((it) => `${it.name}=${it.subject}@${it.version}`);

/** All that makes a version differ from another one. */
const wholeText = (version) =>
  [
    textOf(version),
    ...referenceLines(version).map((line) => `reference: ${line}`),
    version.metadata && `metadata: ${compactJson(version.metadata)}`,
    version.rule_set && `rules: ${compactJson(version.rule_set)}`,
  ]
    .filter(Boolean)
    .join("\n");

function row({ folded, sign, text, before, after }) {
  if (folded) return h("div", { class: "folded" }, plural(folded, "unchanged line"));
  const tag = { "+": "ins", "-": "del", " ": "span" }[sign];
  const number = (value) => h("span", { class: "number", "aria-hidden": "true" }, value);
  const cells = [number(before), number(after), h("span", { class: "sign" }, sign), h(tag, null, visible(text))];
  return h("div", { class: SIGNS[sign] }, cells);
}

/** The changes from one version to another. */
export function differenceOf(before, after) {
  const lines = difference(wholeText(before), wholeText(after));
  if (lines.every((line) => line.sign === " ")) return notice("info", "The two versions have the same text.");
  const shown = fold(lines, CONTEXT_LINES);
  const rows = shown.slice(0, SHOWN_LINES_MAX).map(row);
  return [
    h("div", { class: "sheet difference", tabindex: 0, role: "group", "aria-label": "Changed lines" }, rows),
    shown.length > rows.length && notice("info", `Only the first ${count(rows.length)} lines are shown.`),
  ];
}
