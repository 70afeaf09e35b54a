"""Findings with the time since when they are open, and mutes."""
import json

from playwright.sync_api import expect

from node import HOSTILE, eventually

PAGES = {"alerts": "alerts", "alerts-remarks": "alerts?tab=remarks", "alerts-muted": "alerts?tab=muted"}
# The file is missing, which is a problem that needs no time to arise.
SETTINGS = {"findings.check.interval.ms": "200", "findings.webhook.file": "/no/such/file"}
PROBLEM = "cannot send alerts to the webhook"


def mutes(node):
    return json.loads(node.vltava("alert", "mutes", "--json"))


def prepare(node):
    node.vltava("alert", "mute", "--group", "test-", "--prefix", "--forever", "--reason", "not production")
    eventually("an alert opens", lambda: any(it["since_ms"] for it in node.api("alerts")["rows"]))


def task_finding_is_muted_and_unmuted(admin):
    admin.open("alerts")
    admin.sees(PROBLEM)
    admin.sees("since")
    admin.press("Mute")
    admin.choose("For", "1 hour")
    admin.check("alerts-mute")
    assert admin.apply().endswith("--rule WebhookFailing --for 1h")
    admin.sees("No problems")
    admin.open("alerts?tab=muted")
    admin.sees("Muted until")
    admin.check("alerts-muted-finding")
    admin.press("Unmute", within=admin.row("WebhookFailing"))
    admin.apply()
    admin.sees("No finding is muted")


def task_mute_for_a_hostile_name_names_the_wrong_field_first(node, admin):
    admin.open("alerts?tab=muted")
    admin.press("Add mute")
    admin.fill("Reason", HOSTILE)
    admin.press("Preview")
    admin.is_rejected_at("Rule", "Choose a rule")
    admin.choose("About", "Group")
    admin.fill("Name", HOSTILE)
    admin.apply()
    expect(admin.row(HOSTILE)).to_have_count(1)
    assert [it["reason"] for it in mutes(node) if it["subject"]["name"] == HOSTILE] == [HOSTILE]


def task_guest_sees_no_mutes_and_cannot_add_one(guest):
    guest.open("alerts?tab=muted")
    guest.sees("No finding is muted")
    guest.does_not_see("not production")
    expect(guest.main.get_by_role("button", name="Add mute")).to_have_attribute("aria-disabled", "true")
