// The form that writes one record.
import { setQuery } from "../../lib/address.js";
import { changeButton } from "../../lib/change.js";
import { NO_PLACE } from "./controls.js";

const VALUE_HELP = "Any text, or JSON if the topic has a schema.";
const ENCODINGS = [
  ["topic", "With the topic's schemas, if it has any"],
  ["chosen", "The value with another schema…"],
  ["raw", "As plain text"],
];

function fields(topic, partitions) {
  const hasValue = (values) => !values.tombstone;
  const isChosen = (values) => hasValue(values) && values.encoding === "chosen";
  const help = `0 to ${partitions - 1}. By default, the key decides.`;
  return [
    { name: "key", label: "Key", half: true, help: "Leave it empty for no key." },
    { name: "partition", label: "Partition", type: "number", half: true, help },
    { name: "value", label: "Value", type: "textarea", rows: 7, when: hasValue, help: VALUE_HELP },
    { name: "tombstone", label: "Write a tombstone, which has no value", type: "checkbox" },
    { name: "headers", label: "Headers", type: "textarea", rows: 2, placeholder: "name=value, one on each line" },
    { name: "encoding", label: "Encode", type: "select", options: ENCODINGS },
    { name: "subject", label: "Subject", value: `${topic}-value`, required: true, when: isChosen },
    { name: "version", label: "Version", type: "number", placeholder: "Latest", half: true, when: isChosen },
    { name: "message", label: "Protobuf message", placeholder: "The first one", half: true, when: isChosen },
  ];
}

const build = (topic) => ({ key, partition, value, tombstone, headers, encoding, subject, version, message }) => ({
  topic,
  partition,
  tombstone,
  key: key || null,
  value: tombstone ? null : value,
  headers: headers.split("\n").filter((line) => line.trim()),
  raw: encoding === "raw",
  ...(encoding === "chosen" && !tombstone && { subject, version, message: message || null }),
});

/** Afterwards, the newest records are shown. */
export const produceButton = (topic, { partition_count: partitions, write_refusal: rejection }, isFollowing) =>
  changeButton({
    label: "Produce record",
    icon: "plus",
    change: "produce-record",
    fields: fields(topic, partitions),
    build: build(topic),
    disabled: rejection,
    apply: "Produce",
    success: "The record is written.",
    done: () => isFollowing || setQuery(NO_PLACE),
  });
