// The schema registry: its subjects, and the versions of one.
import { href, setQuery, withQuery } from "../lib/address.js";
import { api } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { field } from "../lib/form.js";
import { count, prettyJson, when } from "../lib/format.js";
import { badge, block, currentTab, facts, header, notice, section, soft, stats, tabs, toolbar } from "../lib/layout.js";
import { code, link } from "../lib/names.js";
import { listQuery, table } from "../lib/table.js";
import { visible } from "./records/text.js";
import { LEVELS, deleteButton, levelButton, registerButton } from "./schemas/changes.js";
import { FORMATS, differenceOf, textOf } from "./schemas/text.js";

const TABS = [
  ["schema", "Schema"],
  ["versions", "Versions"],
  ["compare", "Compare"],
];
const ID = { key: "id", label: "ID", numeric: true, cell: (row) => row.id };
const FORMAT = { key: "schema_type", label: "Format", cell: (row) => FORMATS[row.schema_type] };
const REGISTERED = { key: "timestamp", label: "Registered", wide: true, cell: (row) => when(row.timestamp) };

const modeBadge = (mode) => mode !== "READWRITE" && badge(mode, "warning");
const versionLink = ({ subject, version }) => [link("subject", subject, { version }), ` v${version}`];

export async function page({ query }) {
  const { rows, total, compatibility, mode, ...may } = await api("schemas", listQuery(query, { sort: "subject" }));
  const columns = [
    { key: "subject", label: "Subject", cell: (row) => link("subject", row.subject) },
    FORMAT,
    { key: "version", label: "Latest version", numeric: true },
    { ...ID, wide: true },
    { label: "Topic", sort: false, wide: true, cell: (row) => (row.topic ? link("topic", row.topic) : soft("–")) },
    REGISTERED,
  ];
  const empty = {
    icon: "schemas",
    title: "No schemas that you may read",
    text: "Register one here, or let a serializer do it. The console then decodes the records of its topic.",
    command: "vltava schema register orders-value order.avsc",
  };
  const actions = [levelButton(may.may_configure, null, compatibility), registerButton(may.may_register)];
  const badges = [badge(`Default: ${compatibility}`), modeBadge(mode)];
  return {
    title: "Schemas",
    content: [
      header({ title: "Schemas", badges, actions }),
      table({ id: "subjects", columns, rows, total, query, sort: "subject", filter: "Filter subjects", empty }),
    ],
  };
}

/** A choice between the versions, which sets the parameter `name`. */
function versionField(name, label, { versions }, chosen) {
  const all = versions.some((it) => it.version === chosen.version) ? versions : [...versions, chosen];
  const options = all.map((it) => [it.version, `Version ${it.version}${it.is_deleted ? " (deleted)" : ""}`]);
  const onchange = ({ currentTarget }) => setQuery({ [name]: currentTarget.value });
  return field({ name, label, type: "select", options, value: chosen.version, onchange }, "schema");
}

function schemaTab(subject) {
  const { shown, referenced_by: users, referenced_by_count: userCount } = subject;
  const lines = (items) => items.map((item) => h("div", null, item));
  const more = userCount > users.length && soft(`and ${count(userCount - users.length)} more`);
  const remove = !shown.is_deleted && deleteButton(subject.may.delete, subject.subject, shown.version);
  const json = (title, text) => text && section(title, block(visible(prettyJson(text))));
  return [
    toolbar(versionField("version", "Version", subject, shown), h("div", { class: "actions end" }, remove)),
    shown.is_deleted && notice("info", "This version is deleted. Records that have its schema are still decoded."),
    h("div", { class: "schema-text" }, block(visible(textOf(shown)))),
    facts([
      ["Schema ID", shown.id],
      ["GUID", code(shown.guid)],
      ["Format", FORMATS[shown.schema_type]],
      ["Registered", when(shown.timestamp)],
      shown.references.length > 0 && [
        "Refers to",
        lines(shown.references.map((it) => [versionLink(it), soft(" as "), code(it.name)])),
      ],
      userCount > 0 && ["Used by", [lines(users.map(versionLink)), more]],
    ]),
    json("Metadata", shown.metadata),
    json("Rules", shown.rule_set),
  ];
}

function versionsTab({ subject, versions, version_count: total }, query) {
  const earlier = new Map(versions.map((it, at) => [it.version, versions[at + 1]?.version]));
  const open = ({ version }) => h("a", { href: href(["schemas", subject], { version }) }, `Version ${version}`);
  const compare = ({ version }) => {
    const to = href(["schemas", subject], { tab: "compare", version, against: earlier.get(version) });
    return earlier.get(version) ? h("a", { href: to }, `Compare with ${earlier.get(version)}`) : "";
  };
  const columns = [
    { key: "version", label: "Version", cell: (row) => [open(row), " ", row.is_deleted && badge("Deleted")] },
    { ...FORMAT, wide: true },
    ID,
    REGISTERED,
    { cell: compare },
  ];
  return [
    total > versions.length && notice("info", `These are the newest ${count(versions.length)} of ${count(total)}.`),
    table({ id: "versions", columns, rows: versions, query, sort: "version", desc: true }),
  ];
}

function verdict(reader, writer, { problems, warnings, error }) {
  const answer = error ? badge("Unknown") : problems.length ? badge("No", "critical") : badge("Yes", "ok");
  const reasons = [error, ...problems, ...warnings].filter(Boolean).map((text) => h("p", null, visible(text)));
  const label = `Version ${reader.version} reads the records of version ${writer.version}`;
  return [label, h("div", { class: "verdict" }, answer, reasons)];
}

function compareTab(subject) {
  const { shown, comparison } = subject;
  if (!comparison) return notice("info", "There is only one version. Register another one to compare them.");
  const { against, reads, is_read: isRead } = comparison;
  const swapped = withQuery({ version: against.version, against: shown.version });
  const swap = h("a", { class: "button", href: swapped }, "Swap");
  return [
    toolbar(versionField("against", "From", subject, against), versionField("version", "To", subject, shown), swap),
    facts([verdict(shown, against, reads), verdict(against, shown, isRead)]),
    differenceOf(against, shown),
  ];
}

/** Without `against`, a version is compared with the one before it. */
async function load(name, query, isComparing) {
  const against = isComparing ? query.get("against") : null;
  const parameters = { subject: name, version: query.get("version"), against };
  const subject = await api("schema", parameters);
  if (!isComparing || subject.comparison || subject.versions.length < 2) return subject;
  const { version } = subject.shown;
  const other = subject.versions.find((it) => it.version < version) ?? subject.versions[0];
  return api("schema", { ...parameters, version, against: other.version });
}

export async function detail({ name, query }) {
  const tab = currentTab(query, TABS);
  const subject = await load(name, query, tab === "compare");
  const { compatibility, is_inherited: isInherited, may, topic, versions } = subject;
  const latest = versions.find((it) => !it.is_deleted);
  const actions = [
    latest && deleteButton(may.delete, subject.subject),
    levelButton(may.configure, subject.subject, isInherited ? "" : compatibility),
    registerButton(may.register, subject.shown),
  ];
  const badges = [!latest && badge("Deleted"), modeBadge(subject.mode)];
  const content = [
    header({ title: subject.subject, kind: "Subject", badges, actions }),
    h(
      "div",
      { class: "subject-stats" },
      stats([
        { label: "Latest version", value: latest?.version ?? "None", note: latest && FORMATS[latest.schema_type] },
        { label: `Compatibility${isInherited ? " (default)" : ""}`, value: compatibility, note: LEVELS[compatibility] },
        topic && { label: "Topic", value: link("topic", topic, { tab: "records" }) },
      ]),
    ),
    tabs(query, TABS),
    { schema: schemaTab, versions: versionsTab, compare: compareTab }[tab](subject, query),
  ];
  return { title: subject.subject, content, live: false };
}
