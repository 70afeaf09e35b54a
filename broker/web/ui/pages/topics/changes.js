// The buttons that create, extend and delete a topic.
import { go } from "../../lib/address.js";
import { changeButton } from "../../lib/change.js";
import { DAY, HOUR } from "../../lib/format.js";

const DEFAULT = "Cluster's default";
const POLICIES = [
  ["", DEFAULT],
  ["delete", "Delete old records"],
  ["compact", "Keep the newest of each key"],
  ["compact,delete", "Both"],
];
const RETENTIONS = [
  ["", DEFAULT],
  [HOUR, "1 hour"],
  [DAY, "1 day"],
  [7 * DAY, "7 days"],
  [30 * DAY, "30 days"],
  [-1, "Forever"],
];
const CREATE_FIELDS = [
  { name: "name", label: "Name", required: true, help: "Letters, digits, dots, hyphens and underscores." },
  { name: "partitions", label: "Partitions", type: "number", placeholder: DEFAULT, half: true },
  { name: "replication_factor", label: "Replicas", type: "number", placeholder: DEFAULT, half: true },
  { name: "policy", label: "Cleanup", type: "select", options: POLICIES, half: true },
  {
    name: "retention",
    label: "Retention",
    type: "select",
    options: RETENTIONS,
    half: true,
    when: (it) => it.policy !== "compact",
  },
  { name: "settings", label: "More settings", type: "textarea", rows: 2, help: "One KEY=VALUE on each line." },
];

function parseSetting(line) {
  const found = line.match(/^([^=]+)=(.*)$/);
  if (!found) throw Object.assign(new Error(`This line is not KEY=VALUE: ${line}`), { field: "settings" });
  return [found[1].trim(), found[2].trim()];
}

function newTopic({ policy, retention, settings, ...topic }) {
  const chosen = [
    ["cleanup.policy", policy],
    ["retention.ms", policy !== "compact" && retention],
  ];
  const typed = settings.split(/\r?\n/).filter((line) => line.trim());
  return {
    ...topic,
    settings: Object.fromEntries([...chosen.filter(([, value]) => value), ...typed.map(parseSetting)]),
  };
}

export const createButton = (isAllowed) =>
  changeButton({
    label: "Create topic",
    change: "create-topic",
    fields: CREATE_FIELDS,
    build: newTopic,
    primary: true,
    icon: "plus",
    disabled: !isAllowed && "You may not create topics.",
    apply: "Create",
    success: "The topic is created.",
    done: ({ name }) => go(["topics", name]),
  });

export const addPartitionsButton = ({ name: topic, partitions }) =>
  changeButton({
    label: "Add partitions",
    change: "add-partitions",
    fields: [
      { name: "partitions", label: "New number of partitions", type: "number", value: partitions + 1, required: true },
    ],
    build: (values) => ({ topic, ...values }),
  });

export const deleteButton = ({ name: topic }) =>
  changeButton({
    label: "Delete topic",
    change: "delete-topic",
    build: () => ({ topic }),
    danger: true,
    apply: "Delete",
    success: "The topic is deleted.",
    done: () => go("topics"),
  });
