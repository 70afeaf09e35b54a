"""Transactions: their list, the page of one, and an abort."""
import re
from urllib.parse import quote

from confluent_kafka import Producer
from playwright.sync_api import expect

from node import HOSTILE
from pages import DEADLINE_S

PAGES = {"transactions": "transactions", "transaction": "transactions/billing-1"}


def prepare(node):
    node.vltava("topic", "create", "orders", "--partitions", "2")
    for name, is_open in [("billing-1", True), (HOSTILE, True), ("shipping-1", False)]:
        settings = {"bootstrap.servers": node.bootstrap, "transactional.id": name, "transaction.timeout.ms": 900_000}
        producer = Producer(settings)
        producer.init_transactions(DEADLINE_S)
        producer.begin_transaction()
        for partition in range(2):
            producer.produce("orders", b"order", partition=partition)
        assert producer.flush(DEADLINE_S) == 0
        if not is_open:
            producer.commit_transaction(DEADLINE_S)
    node.allow("describe", "--transactional-id", "billing-1")


def task_open_transaction_with_a_hostile_id_is_aborted(node, admin):
    admin.open("transactions")
    expect(admin.row("")).to_have_count(3)
    admin.press("Open")
    expect(admin.row("")).to_have_count(2)
    admin.press(HOSTILE)
    expect(admin.row("orders")).to_have_count(2)
    admin.press("Abort")
    admin.sees("fenced")
    admin.check("abort")
    admin.apply(HOSTILE)
    admin.sees("No partitions")
    assert "<img" not in node.vltava("txn", "list", "--open")


def task_guest_sees_one_transaction_without_its_topics_and_cannot_abort_it(guest):
    guest.open("transactions")
    expect(guest.row("")).to_have_text([re.compile("^billing-1")])
    guest.press("billing-1")
    expect(guest.main.get_by_role("button", name="Abort")).to_be_disabled()
    guest.does_not_see("orders")
    guest.open(f"transactions/{quote(HOSTILE, safe='')}")
    guest.sees("does not exist")
