// The rules for what users may do.
import { href, setQuery } from "../lib/address.js";
import { api } from "../lib/api.js";
import { changeButton } from "../lib/change.js";
import { h } from "../lib/dom.js";
import { badge, button, header, notice } from "../lib/layout.js";
import { code, link, prose } from "../lib/names.js";
import { listQuery, table } from "../lib/table.js";

const FORBIDDEN = "To change ACLs, you need permission to alter the cluster.";
const NO_AUTHORIZER = "This node has no authorizer.";
const DRY_RUN = "`authorizer.dry.run` is set: most requests that these ACLs deny are only logged.";
const OPEN = "`allow.everyone.if.no.acl.found` is set: a topic or a group without any ACL is open to everybody.";
const ALL = "*";
/** The rules for a subject are those for a topic with this prefix. */
const SUBJECT = "subject:";

const LABELS = {
  topic: "Topic",
  group: "Group",
  "transactional-id": "Transactional id",
  subject: "Subject",
  cluster: "Cluster",
  "delegation-token": "Delegation token",
  user: "User",
};
/** The types of resources for which the form creates rules, and their operations. */
const OPERATIONS = {
  topic: ["read", "write", "describe", "create", "delete", "alter", "describe-configs", "alter-configs"],
  group: ["read", "describe", "delete", "describe-configs", "alter-configs"],
  "transactional-id": ["write", "describe"],
  subject: ["read", "write", "delete", "alter-configs"],
  cluster: ["describe", "create", "alter", "describe-configs", "alter-configs", "idempotent-write", "cluster-action"],
};
const TYPES = Object.keys(OPERATIONS).map((type) => [type, LABELS[type]]);
const PERMISSIONS = [["allow", "Allow"], ["deny", "Deny"]];
const PATTERNS = [["literal", "One name"], ["prefixed", "Names that start with"], ["all", "All names"]];
const HELP = {
  topic: "A consumer also needs read on its group.",
  cluster: "With alter, a user can change ACLs, and so obtain every permission.",
};

const operationsField = (type) => (type === "topic" ? "operations" : `${type}-operations`);
const hasNames = ({ resource }) => resource !== "cluster";

const fields = (query) => [
  { name: "principal", label: "User", value: query.get("user"), required: true, half: true, help: "* for everybody." },
  { name: "permission", label: "Permission", type: "select", options: PERMISSIONS, half: true },
  {
    name: "resource",
    label: "Resource type",
    type: "select",
    options: TYPES,
    value: query.get("resource"),
    half: true,
  },
  { name: "pattern", label: "Applies to", type: "select", options: PATTERNS, half: true, when: hasNames },
  {
    name: "name",
    label: "Name",
    value: query.get("name"),
    required: true,
    when: (values) => hasNames(values) && values.pattern !== "all",
  },
  ...Object.entries(OPERATIONS).map(([type, operations]) => ({
    name: operationsField(type),
    label: "Operations",
    type: "checkboxes",
    options: [...operations, "all"],
    required: true,
    help: HELP[type],
    when: ({ resource }) => resource === type,
  })),
  { name: "host", label: "From address", placeholder: "Any", help: "An IP address, a range such as 10.0.0.0/8, or empty for any." },
];

function build(values) {
  const { principal, permission, resource, pattern, name, host } = values;
  const rule = { principal, permission, operations: values[operationsField(resource)], host: host.trim() || ALL };
  if (resource !== "subject") {
    return { ...rule, resource, ...(pattern === "all" ? { pattern: "literal", name: ALL } : { pattern, name }) };
  }
  const names = pattern === "all" ? { pattern: "prefixed", name: SUBJECT } : { pattern, name: SUBJECT + name };
  return { ...rule, resource: "topic", ...names };
}

const createButton = (query, disabled) =>
  changeButton({
    label: "Create ACL",
    icon: "plus",
    primary: true,
    disabled,
    change: "create-acls",
    fields: fields(query),
    build,
    apply: "Create",
    success: "The ACL is created.",
  });

/** The type and the name of a rule's resource, with subjects as a type of their own. */
function resourceOf({ resource, name }) {
  const isSubject = resource === "topic" && name.startsWith(SUBJECT);
  return isSubject ? { type: "subject", name: name.slice(SUBJECT.length) } : { type: resource, name };
}

function nameCell(rule) {
  const { type, name } = resourceOf(rule);
  if (type === "cluster") return h("span", { class: "soft wide" }, "–");
  if (rule.pattern === "literal" ? rule.name === ALL : name === "") return "All names";
  if (rule.pattern === "prefixed") return [code(name), " ", badge("Prefix")];
  // A topic with a colon in its name stands for a secret.
  const hasPage = type === "group" || type === "subject" || (type === "topic" && !name.includes(":"));
  return hasPage ? link(type, name) : code(name);
}

function userCell({ principal }) {
  const name = principal.replace(/^User:/, "");
  return name === ALL ? "Everybody" : h("a", { class: "name", href: href("users", { q: name }) }, code(name));
}

const hostCell = ({ host }) => (host === ALL ? h("span", { class: "soft wide" }, "Any address") : code(host));

const deleteButton = (rule) =>
  changeButton({
    label: "Delete",
    title: "Delete ACL",
    ariaLabel: `Delete ${rule.permission} ${rule.principal} ${rule.operation} on ${rule.resource} ${rule.name}`,
    small: true,
    danger: true,
    change: "delete-acl",
    build: () => ({ rule }),
    apply: "Delete",
    success: "The ACL is deleted.",
  });

const COLUMNS = [
  { key: "principal", label: "User", cell: userCell },
  {
    key: "permission",
    label: "Permission",
    cell: ({ permission }) => (permission === "deny" ? badge("Deny", "critical") : badge("Allow", "ok")),
  },
  { key: "operation", label: "Operation" },
  { key: "resource", label: "Type", cell: (rule) => LABELS[resourceOf(rule).type] },
  { key: "name", label: "Name", cell: nameCell },
  { key: "host", label: "From", cell: hostCell },
];

/** Controls for the rules that apply to a user and a resource, also through `*` or a prefix. */
function filters(query) {
  const onchange = ({ target }) => setQuery({ [target.name]: target.value, offset: null });
  const input = (name, label) => {
    const texts = { "aria-label": label, placeholder: label, autocomplete: "off", spellcheck: "false" };
    return h("input", { id: `acls-${name}`, type: "search", name, value: query.get(name) ?? "", onchange, ...texts });
  };
  const option = ([value, label]) => h("option", { value, selected: value === query.get("resource") && "" }, label);
  const types = [["", "All types"], ...TYPES].map(option);
  return [
    input("user", "Applies to user"),
    h("select", { id: "acls-resource", name: "resource", "aria-label": "Applies to type", onchange }, types),
    input("name", "Applies to name"),
  ];
}

function emptyState(enforcement, isFiltered) {
  if (enforcement === "off") {
    const text = prose("Start it with `--secure`, or set `authorizer.class.name`. Then create ACLs here.");
    return { icon: "acls", title: "This node has no authorizer, so every client may do everything", text };
  }
  if (isFiltered) {
    const clear = () => setQuery({ user: null, resource: null, name: null });
    return { icon: "find", title: "No ACL applies to this", action: button("Show all ACLs", clear) };
  }
  return {
    icon: "acls",
    title: "No ACLs yet",
    text: "Allow each user the topics and groups that it needs. Super users need no ACL.",
    command: "vltava acl allow User:NAME read --topic TOPIC",
  };
}

export async function page({ query }) {
  const only = Object.fromEntries(["user", "resource", "name"].map((key) => [key, query.get(key)]));
  const list = await api("acls", { ...listQuery(query), ...only });
  const { rows, total, enforcement, may_change: mayChange } = list;
  const isFiltered = Object.values(only).some(Boolean);
  const disabled = !mayChange && (enforcement === "off" ? NO_AUTHORIZER : FORBIDDEN);
  const text = "A deny overrides every allow. Read, write, delete and alter also allow describe.";
  return {
    title: "ACLs",
    content: [
      header({ title: "ACLs", text, actions: createButton(query, disabled) }),
      enforcement === "dry-run" && notice("warning", prose(DRY_RUN)),
      enforcement !== "off" && list.allows_without_acl && notice("info", prose(OPEN)),
      table({
        id: "acls",
        columns: [...COLUMNS, mayChange && { key: "buttons", cell: deleteButton }],
        rows,
        total,
        query,
        sort: "principal",
        stacked: true,
        filter: "Filter ACLs",
        tools: (total > 0 || isFiltered) && filters(query),
        empty: emptyState(enforcement, isFiltered),
        rowKey: JSON.stringify,
      }),
    ],
  };
}
