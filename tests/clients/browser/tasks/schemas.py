"""The schema registry: subjects, the difference between versions, and the changes."""
import json
from urllib.parse import quote

from playwright.sync_api import expect

from node import HOSTILE

PAGES = {"schemas": "schemas", "subject": "schemas/orders-value"}
ID, CITY = {"name": "id", "type": "long"}, {"name": "city", "type": "string"}
NOTE = {"name": "note", "type": ["null", "string"], "default": None, "doc": HOSTILE}
# Applying a difference to either text must give the other one, with as few changes as a slow search finds.
RANDOM_DIFFERENCES = """async () => {
    const { difference } = await import("./console/pages/schemas/difference.js");
    let seed = 1;
    const random = (below) => (seed = (seed * 48271) % 2147483647) % below;
    const lines = () => Array.from({ length: 1 + random(7) }, () => "abc"[random(3)]);
    const common = ([x, ...a], [y, ...b]) =>
        !x || !y ? 0 : x === y ? 1 + common(a, b) : Math.max(common(a, [y, ...b]), common([x, ...a], b));
    const isWrong = ([a, b]) => {
        const found = difference(a.join("\\n"), b.join("\\n"));
        const without = (sign) => found.filter((it) => it.sign !== sign).map((it) => it.text).join();
        return without("+") !== a.join() || without("-") !== b.join()
            || found.filter((it) => it.sign === " ").length !== common(a, b);
    };
    return Array.from({ length: 1000 }, () => [lines(), lines()]).filter(isWrong);
}"""


def order(*fields):
    return json.dumps({"type": "record", "name": "Order", "namespace": "shop", "fields": fields})


def prepare(node):
    node.vltava("topic", "create", "orders")
    for schema in [order(ID, CITY), order(ID, CITY, NOTE), order(ID, NOTE)]:
        node.vltava("schema", "register", "orders-value", "-", "--type", "avro", stdin=schema)
    proto = 'syntax = "proto3";\nmessage Payment { int64 id = 1; }'
    node.vltava("schema", "register", "payments-value", "-", "--type", "protobuf", stdin=proto)
    node.allow("read", "--topic", "orders")


def task_guest_compares_any_two_versions(guest):
    guest.open("schemas")
    expect(guest.row("-value")).to_have_count(1)
    guest.press("orders-value")
    expect(guest.main.get_by_role("button", name="New version")).to_have_attribute("aria-disabled", "true")
    guest.press("Versions")
    guest.press("Compare with 2")
    expect(guest.main.locator("del")).to_have_text(['{"name": "city", "type": "string"},'])
    expect(guest.main.locator("ins")).to_have_count(0)
    guest.choose("From", "Version 1")
    expect(guest.main.locator("ins").filter(has_text=HOSTILE)).to_have_count(1)
    expect(guest.main.locator(".verdict .badge")).to_have_text(["Yes", "No"])
    guest.check("schema-difference")
    assert guest.tab.evaluate(RANDOM_DIFFERENCES) == []


def task_subject_is_registered_changed_and_deleted(admin):
    admin.open("schemas")
    admin.press("Register schema")
    admin.fill("Subject", HOSTILE)
    admin.fill("Schema", order(ID))
    admin.apply()
    expect(admin.main.locator("h1")).to_contain_text(HOSTILE)
    admin.press("New version")
    admin.fill("Schema", order(ID, CITY))
    admin.press("Preview")
    admin.is_rejected_at("Schema", "city")
    admin.keys("Escape")
    admin.press("Set compatibility")
    admin.choose("Level", "NONE: New versions are not checked")
    assert "--set NONE" in admin.apply()
    admin.sees("New versions are not checked")
    admin.press("Delete subject")
    admin.apply(HOSTILE)
    expect(admin.main.locator("h1")).to_have_text("Schemas")
    admin.does_not_see(HOSTILE)
    admin.open(f"schemas/{quote(HOSTILE, safe='')}")
    admin.sees("This version is deleted.")
