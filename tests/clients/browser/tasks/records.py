"""The records of a topic: pages, filters, one record, following, and producing."""
import json
import re

from confluent_kafka import Producer
from playwright.sync_api import expect

from node import HOSTILE

ORDERS = "topics/orders?tab=records"
PAGES = {"records": ORDERS}
SCHEMA = {
    "type": "record", "name": "Payment",
    "fields": [{"name": "id", "type": "long"}, {"name": "currency", "type": "string"}],
}
CITIES = ["Prague", "Brno", "Ostrava", "Plzeň"]
# 2026-01-15T12:00:00Z.
START_MS = 1_768_478_400_000


def produce(node, topic, records):
    producer = Producer({"bootstrap.servers": node.bootstrap, "linger.ms": 1000})
    for record in records:
        producer.produce(topic, **record)
    assert producer.flush(60) == 0


def order(number):
    value = {"id": number, "city": CITIES[number % 4], "amount": f"{17 * number % 400}.50", "items": ["tea", "cake"]}
    return {
        "key": f"order-{number}", "value": json.dumps(value, ensure_ascii=False), "partition": number % 2,
        "timestamp": START_MS + 60_000 * number, "headers": {"source": "shop"},
    }


def prepare(node):
    node.vltava("topic", "create", "orders", "--partitions", "2", "--config", "retention.ms=-1")
    node.vltava("topic", "create", "payments", "--config", "cleanup.policy=compact")
    node.vltava("topic", "create", "odd", "live")
    node.vltava("schema", "register", "payments-value", "-", "--type", "avro", stdin=json.dumps(SCHEMA))
    produce(node, "orders", map(order, range(120)))
    hostile = {"key": HOSTILE, "value": f"\u202e{HOSTILE}", "headers": [(HOSTILE, HOSTILE), ("none", None)]}
    produce(node, "odd", [hostile, {"key": b"\0\0\0\7", "value": bytes(range(256))}, {"key": "gone", "value": None}])
    node.allow("read", "--topic", "live")
    node.allow("describe", "--topic", "orders")


def keys_of(visitor):
    return visitor.main.locator("td.record-key")


def shows_orders(visitor, numbers):
    expect(keys_of(visitor)).to_have_text([f"order-{number}" for number in numbers])


def task_pages_turn_in_both_directions_and_have_links(admin):
    admin.open(ORDERS)
    shows_orders(admin, range(119, 69, -1))
    admin.press("Older")
    shows_orders(admin, range(69, 19, -1))
    admin.keys("Enter")
    shows_orders(admin, range(19, -1, -1))
    admin.press("Newer")
    shows_orders(admin, range(69, 19, -1))
    admin.tab.reload()
    shows_orders(admin, range(69, 19, -1))


def task_page_starts_at_an_offset_or_a_time(admin):
    admin.open(ORDERS)
    admin.choose("Partition", "1")
    admin.choose("Start at", "Offset")
    admin.fill("Offset", "x")
    admin.keys("Enter")
    expect(admin.field("Offset")).to_have_attribute("aria-invalid", "true")
    admin.fill("Offset", "57")
    admin.keys("Enter")
    shows_orders(admin, [115, 117, 119])
    # The form shows the time in the visitor's zone, and sends the same one back.
    admin.open(f"{ORDERS}&from=time&time={START_MS + 60_000 * 110}")
    admin.fill("Contains", "brno")
    admin.keys("Enter")
    shows_orders(admin, [113, 117])
    expect(admin.main.locator("mark")).to_have_text(["Brno", "Brno"])
    admin.tab.go_back()
    expect(admin.field("Contains")).to_have_value("")


def task_record_opens_and_leads_to_its_trace(admin):
    admin.open(f"{ORDERS}&text=/order-11[0-9]/")
    admin.press("Offset 59 of partition 1")
    record = admin.main.locator("#record")
    expect(record).to_be_focused()
    expect(record).to_contain_text('"city": "Plzeň"')
    admin.check("record")
    admin.keys("Escape")
    expect(record).to_have_count(0)
    admin.keys("Enter")
    admin.press("Trace through groups and pipelines")
    expect(admin.tab).to_have_url(re.compile("#/find"))
    admin.sees("order-119")


def task_hostile_and_binary_records_stay_text(admin):
    admin.open("topics/odd?tab=records&record=0.0")
    expect(keys_of(admin)).to_have_text(["gone", "Binary00 00 00 07", HOSTILE])
    expect(admin.row("gone")).to_contain_text("Tombstone")
    expect(admin.main.locator("#record")).to_contain_text(f"\\u202e{HOSTILE}")
    admin.press("Offset 1 of partition 0")
    admin.sees("0040  40 41 42 43")
    admin.check("record-binary")


def task_record_is_produced_with_a_schema_and_deleted(admin):
    admin.open("topics/payments?tab=records")
    admin.sees("No records yet")
    admin.press("Produce record")
    admin.fill("Key", HOSTILE)
    admin.fill("Value", '{"id": "seven"}')
    admin.fill("Headers", "by=console")
    admin.press("Preview")
    admin.is_rejected_at("Value", "does not match the schema")
    admin.check("produce")
    admin.fill("Value", '{"id": 7, "currency": "CZK"}')
    assert admin.apply().startswith("vltava produce ")
    expect(admin.row(HOSTILE)).to_contain_text('{"id":7,"currency":"CZK"}')
    admin.press("Produce record")
    admin.fill("Key", HOSTILE)
    admin.toggle("Write a tombstone, which has no value")
    assert "--tombstone" in admin.apply("payments")
    expect(admin.row("Tombstone")).to_contain_text(HOSTILE)


def task_following_says_what_it_skips_and_ends_with_the_permission(node, guest):
    guest.open(ORDERS)
    guest.sees("You may not see these records")
    guest.open("topics/live?tab=records")
    expect(guest.main.get_by_role("button", name="Produce record")).to_have_attribute("aria-disabled", "true")
    guest.press("Follow live")
    guest.sees("Waiting for records")
    # One batch, so that one refresh finds it all.
    produce(node, "live", [{"key": f"k{number}", "value": "v"} for number in range(203)])
    guest.sees("Skipped up to 3 records in partition 0")
    expect(keys_of(guest).first).to_have_text("k202")
    guest.main.get_by_role("link", name="Browse them").focus()
    guest.keys("Enter")
    expect(keys_of(guest).first).to_have_text("k0")
    guest.press("Follow live")
    expect(keys_of(guest).first).to_have_text("k202")
    node.vltava("acl", "allow", "User:guest", "describe", "--topic", "live")
    node.vltava("acl", "remove", "User:guest", "read", "--topic", "live")
    guest.sees("You may not see these records")
    guest.does_not_see("k202")
