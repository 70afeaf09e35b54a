"""Groups and queues: their pages, a reset, a redrive, and a deletion."""
import json
import re
from urllib.parse import quote

from confluent_kafka import AcknowledgeType, ShareConsumer
from playwright.sync_api import expect

from node import HOSTILE, eventually

PAGES = {
    "groups": "groups",
    "group": "groups/billing",
    "group-members": "groups/mailer?tab=members",
    "group-offsets": "groups/billing?tab=offsets",
    "group-rebalances": "groups/mailer?tab=rebalances",
    "group-settings": "groups/printers?tab=settings",
    "queue-partitions": "groups/printers?tab=partitions",
    "queue-dead-letters": "groups/printers?tab=dead-letters",
}
JOBS = 3


def prepare(node):
    node.vltava("topic", "create", "orders", "jobs", "--partitions", "2")
    for partition in "01":
        node.vltava("produce", "orders", "--partition", partition, stdin="order\n" * 10)
    node.vltava("produce", "jobs", "--partition", "0", stdin="job\n" * JOBS)
    for group in ["billing", HOSTILE]:
        node.vltava("group", "reset-offsets", group, "--topic", "orders", "--to-offset", "4", "--execute")
    node.start("consume", "orders", "--group", "mailer")
    reject_all(node, "printers")
    eventually("the consumer has joined", lambda: re.search(r"mailer\s+Stable", node.vltava("group", "list")))
    node.allow("describe", "--group", "billing")
    node.allow("describe", "--topic", "orders")


def reject_all(node, queue):
    node.vltava("config", "alter", "group", queue, "--set", "share.auto.offset.reset=earliest")
    settings = {"bootstrap.servers": node.bootstrap, "group.id": queue, "share.acknowledgement.mode": "explicit"}
    with ShareConsumer(settings) as consumer:
        consumer.subscribe(["jobs"])

        def is_done():
            for record in consumer.poll(0.2):
                consumer.acknowledge(record, AcknowledgeType.REJECT)
            consumer.commit_sync(10.0)
            return queue in node.vltava("group", "list") and set_aside(node) == JOBS

        eventually("all jobs are set aside", is_done)


def set_aside(node):
    return node.api("groups/printers")["set_aside"]


def committed(node, group):
    return [it["committed"] for it in json.loads(node.vltava("group", "describe", group, "--json"))[0]["offsets"]]


def task_list_is_sorted_and_filtered(admin):
    admin.open("groups")
    expect(admin.row("printers")).to_contain_text("Queue")
    admin.press("Members")
    expect(admin.row("").first).to_contain_text("mailer")
    admin.fill("Filter groups", "BILL")
    expect(admin.row("")).to_have_count(1)
    expect(admin.row("billing").locator("td").nth(5)).to_have_text("12")
    admin.press("billing")
    expect(admin.main.locator("h1")).to_have_text("Group billing")


def task_reset_keeps_a_wrong_field_and_applies_the_previewed_offsets(node, admin):
    admin.open("groups/billing?tab=offsets")
    admin.press("Reset offsets")
    admin.choose("Topic", "orders")
    admin.fill("Partitions", "7")
    admin.choose("Continue at", "The end")
    admin.press("Preview")
    admin.is_rejected_at("Partitions", "orders-7 does not exist")
    expect(admin.field("Partitions")).to_have_value("7")
    admin.fill("Partitions", "1")
    admin.check("reset-form")
    assert "--topic orders:1 --to-latest --execute billing" in admin.preview()
    admin.sees("10 (6 records skipped)")
    admin.check("reset-preview")
    node.vltava("produce", "orders", "--partition", "1", stdin="after the preview\n")
    admin.apply("billing")
    assert committed(node, "billing") == [4, 10]


def task_reset_to_a_time_reads_records_again(node, admin):
    admin.press("Reset offsets")
    admin.choose("Continue at", "A time")
    admin.reach(admin.field("Time"))
    # The order of the parts of this control depends on the browser's language.
    admin.field("Time").fill("2020-01-01T00:00")
    admin.preview()
    admin.sees("The group reads 14 records again.")
    admin.apply("billing")
    assert committed(node, "billing") == [0, 0]


def task_redrive_one_record_and_then_all(node, admin):
    admin.open("groups/printers?tab=dead-letters")
    admin.press("Redrive offset 1 of jobs-0")
    assert "--topic jobs:0 --offset 1 printers" in admin.apply()
    expect(admin.row("Rejected")).to_have_count(JOBS - 1)
    admin.press("Redrive")
    admin.apply()
    admin.sees("No records are set aside")
    assert set_aside(node) == 0


def task_group_with_a_hostile_name_is_deleted_and_one_with_members_is_not(node, admin):
    admin.open("groups/mailer")
    expect(admin.main.get_by_role("button", name="Delete")).to_be_disabled()
    admin.open(f"groups/{quote(HOSTILE, safe='')}")
    admin.press("Delete")
    admin.apply(HOSTILE)
    expect(admin.main.locator("h1")).to_have_text("Groups")
    assert "<img" not in node.vltava("group", "list")


def task_guest_resets_only_with_permissions_on_the_group_and_the_topic(node, guest):
    guest.open("groups")
    expect(guest.row("")).to_have_text([re.compile("^billing")])
    guest.press("billing")
    for name in ["Reset offsets", "Delete"]:
        expect(guest.main.get_by_role("button", name=name)).to_be_disabled()
    node.allow("read", "--group", "billing")
    guest.open("groups/billing?tab=offsets")
    guest.press("Reset offsets")
    guest.choose("Continue at", "The current offset, shifted")
    guest.fill("Records", "2")
    guest.press("Preview")
    guest.sees("not authorized")
    node.allow("read", "--topic", "orders")
    guest.apply("billing")
    assert committed(node, "billing") == [2, 2]
