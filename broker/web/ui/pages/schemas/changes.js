// The forms that change the schema registry.
import { go } from "../../lib/address.js";
import { changeButton } from "../../lib/change.js";
import { FORMATS, referenceLines, textOf } from "./text.js";

export const LEVELS = {
  BACKWARD: "A new version reads the records of the latest one",
  BACKWARD_TRANSITIVE: "A new version reads the records of all earlier ones",
  FORWARD: "The latest version reads the records of a new one",
  FORWARD_TRANSITIVE: "All earlier versions read the records of a new one",
  FULL: "A new version and the latest one read each other's records",
  FULL_TRANSITIVE: "A new version and all earlier ones read each other's records",
  NONE: "New versions are not checked",
};
const rejection = (isAllowed, what) => !isAllowed && `You are not authorized to ${what}.`;

/** Registers the first version of a subject, or one that starts as a copy of the version `base`. */
export function registerButton(isAllowed, base) {
  const [lines, schema] = base ? [referenceLines(base), textOf(base)] : [[], ""];
  const references = { value: lines.join("\n"), placeholder: "NAME=SUBJECT@VERSION", help: "One on each line." };
  const help = "The name of a topic, followed by -value for its values or -key for its keys.";
  return changeButton({
    label: base ? "New version" : "Register schema",
    icon: "plus",
    primary: true,
    disabled: rejection(isAllowed, "register schemas here"),
    change: "register-schema",
    fields: [
      !base && { name: "subject", label: "Subject", required: true, placeholder: "orders-value", help },
      { name: "format", label: "Format", type: "select", options: Object.entries(FORMATS), value: base?.schema_type },
      { name: "schema", label: "Schema", type: "textarea", rows: 10, required: true, value: schema },
      { name: "references", label: "References", type: "textarea", rows: 2, ...references },
    ],
    build: (values) => ({
      subject: base?.subject,
      ...values,
      references: values.references.split("\n").map((line) => line.trim()).filter(Boolean),
    }),
    apply: "Register",
    success: "The schema is registered.",
    done: (values) => go(["schemas", base?.subject ?? values.subject]),
  });
}

/** Sets the level of a subject, or without one the default. `level` is "" if it is inherited. */
export function levelButton(isAllowed, subject, level) {
  const options = Object.entries(LEVELS).map(([name, text]) => [name, `${name}: ${text}`]);
  if (subject) options.push(["", "Inherit the default"]);
  return changeButton({
    label: subject ? "Set compatibility" : "Set default compatibility",
    disabled: rejection(isAllowed, "change this level"),
    change: "set-compatibility",
    fields: [{ name: "level", label: "Level", type: "select", options, value: level }],
    build: (values) => ({ subject, level: values.level || null }),
  });
}

/** Deletes one version, or without one the subject. */
export const deleteButton = (isAllowed, subject, version) =>
  changeButton({
    label: version ? "Delete version" : "Delete subject",
    title: version && `Delete version ${version}`,
    danger: true,
    small: !!version,
    disabled: rejection(isAllowed, "delete from this subject"),
    change: "delete-schema",
    build: () => ({ subject, version }),
    apply: "Delete",
    success: version ? "The version is deleted." : "The subject is deleted.",
    done: () => (version ? go(["schemas", subject]) : go("schemas")),
  });
