// The tab "Records" of a topic: a page of records, or the newest ones as they arrive.
import { withQuery } from "../lib/address.js";
import { api } from "../lib/api.js";
import { classes, h } from "../lib/dom.js";
import { plural } from "../lib/format.js";
import { button, card, empty, notice } from "../lib/layout.js";
import { prose } from "../lib/names.js";
import { controls, pageParameters, startAnew } from "./records/controls.js";
import { detail } from "./records/detail.js";
import { Follower } from "./records/follow.js";
import { notices, recordTable } from "./records/list.js";
import { produceButton } from "./records/produce.js";

/** What was loaded last: `{ key, record, page, follower, detail }`. */
let loaded = {};

/** Whether the tab needs the refresh of its page. */
export const isFollowing = (query) => query.has("follow");

/** The errors that the visitor can fix, or must know of, on this tab. */
const isOwn = (error) => [400, 403, 404, 409].includes(error.status);
const orError = (request) => request.catch((error) => (isOwn(error) ? { error } : Promise.reject(error)));

async function load(name, query) {
  const [path, parameters] = [["topics", name, "records"], pageParameters(query)];
  const [key, record] = [JSON.stringify([name, parameters, isFollowing(query)]), query.get("record")];
  const old = key === loaded.key ? loaded : {};
  const now = { key, record, follower: isFollowing(query) && (old.follower ?? new Follower(path, parameters)) };
  loaded = now;
  // The list must not move when one of its records is opened or closed.
  const read = () => (record !== old.record && old.page) || api(path, parameters);
  const one = () => (record === old.record && now.follower && old.detail) || api([...path, ...record.split(".", 2)]);
  [now.page, now.detail] = await Promise.all([
    orError(now.follower ? now.follower.poll() : Promise.resolve(read())),
    /^\d+\.\d+$/.test(record) && Promise.resolve(one()).catch((error) => (error.needsLogin ? {} : { error })),
  ]);
  return now;
}

function problem(error) {
  const action = button("Show the newest records", () => {
    loaded = {};
    startAnew();
  });
  return card(empty({ icon: "warning", title: "Cannot show these records", text: prose(error.message), action }));
}

function nothing(page, query, produce) {
  const isFiltered = ["text", "key", "header"].some((name) => query.get(name));
  if (isFollowing(query)) return { title: "Waiting for records", text: "New records appear here as they arrive." };
  if (page.unread.length) return { icon: "warning", title: "No records in the partitions that can be read" };
  if (isFiltered) {
    const title = page.is_out_of_time ? "No match so far" : "No record matches";
    return { icon: "find", title, text: `${plural(page.scanned_records, "record")} examined.` };
  }
  if (page.has_older || page.has_newer) return { title: "No records here", text: "Try another page or position." };
  if (page.damaged.length) return { icon: "warning", title: "No records before the damage" };
  return { title: "No records yet", text: "Produce one here, or from an application.", action: produce };
}

/** The content of the tab. */
export async function recordsTab(name, query) {
  const abilities = await api(["topics", name, "records", "abilities"]);
  const produce = () => produceButton(name, abilities, isFollowing(query));
  if (abilities.read_refusal) {
    loaded = {};
    const action = !abilities.write_refusal && produce();
    const title = "You may not see these records";
    return [card(empty({ icon: "acls", title, text: abilities.read_refusal, action }))];
  }
  const { page, detail: opened, record } = await load(name, query);
  const form = controls(query, abilities, page.error, produce());
  if (page.error) return [form, !page.error.field && problem(page.error)];
  const { start, end } = page.partitions;
  const isPart = !query.get("partition") && end < abilities.partition_count;
  const next = withQuery({ partition: `${end}-${end + abilities.partitions_max - 1}`, older: null, newer: null });
  return [
    form,
    isPart &&
      notice(
        "info",
        `This shows the partitions ${start} to ${end - 1} of ${abilities.partition_count}. `,
        h("a", { href: next }, "Show the next ones"),
      ),
    notices(page, query),
    h(
      "div",
      { class: classes("records", opened && "with-record") },
      recordTable(page, query, nothing(page, query, !abilities.write_refusal && produce())),
      opened && detail(name, record, opened),
    ),
  ];
}
