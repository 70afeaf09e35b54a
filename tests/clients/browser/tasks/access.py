"""Users, ACLs and quotas."""
import json
import re

from playwright.sync_api import expect

from node import HOSTILE, PASSWORD

PAGES = {"users": "users", "acls": "acls", "quotas": "quotas"}


def prepare(node):
    for user in ["billing", "shop"]:
        node.vltava("user", "add", user)
    for rule in [
        "allow User:billing read --topic orders",
        "allow User:billing read --group billing-*",
        "allow User:shop write --topic orders",
        "allow User:shop write --subject orders-*",
        "allow User:monitor describe --cluster",
        "allow User:* describe --topic *",
        "deny User:shop all --topic payroll --host 10.0.0.7",
    ]:
        node.vltava("acl", *rule.split())
    node.vltava("quota", "set", "--default-user", "producer_byte_rate=50MB")
    node.vltava("quota", "set", "--user", "billing", "--client-id", "backfill", "consumer_byte_rate=5MB")
    node.vltava("quota", "set", "--client-id", "vltava", "--user", "ANONYMOUS", "producer_byte_rate=100")
    node.vltava("topic", "create", "orders")
    node.vltava("produce", "orders", stdin="x" * 5000)


def listed(node, what):
    return json.loads(node.vltava(what, "list", "--json"))


def task_create_a_user(node, admin):
    admin.open("users")
    admin.press("Create user")
    for label, text in [("Name", "shop"), ("Password", PASSWORD), ("Repeat the password", "eraser")]:
        admin.fill(label, text)
    admin.keys("Enter")
    admin.is_rejected_at("Repeat the password", "differ")
    admin.fill("Repeat the password", PASSWORD)
    admin.keys("Enter")
    admin.is_rejected_at("Name", "exists already")
    admin.fill("Name", HOSTILE)
    assert PASSWORD not in admin.apply()
    expect(admin.row(HOSTILE)).to_have_count(1)
    assert HOSTILE in [user["user"] for user in listed(node, "user")]


def task_create_filter_and_delete_an_acl(node, admin):
    admin.open("acls")
    admin.press("Create ACL")
    admin.fill("User", HOSTILE)
    admin.choose("Resource type", "Subject")
    admin.choose("Applies to", "Names that start with")
    admin.fill("Name", "pay")
    admin.reach(admin.dialog.get_by_role("checkbox", name="write"))
    admin.keys("Space")
    admin.fill("From address", "localhost")
    admin.keys("Enter")
    admin.is_rejected_at("From address", "write an IP address")
    admin.check("acl-form")
    admin.fill("From address", "")
    assert admin.apply().endswith("write --subject 'pay*'")
    admin.choose("Applies to type", "Subject")
    admin.fill("Applies to name", "payments-value")
    admin.keys("Enter")
    expect(admin.row("")).to_contain_text(["Everybody", HOSTILE])
    expect(admin.row("")).to_have_count(2)
    admin.press(f"Delete allow User:{HOSTILE} write on topic subject:pay")
    admin.apply(f"User:{HOSTILE}")
    expect(admin.row(HOSTILE)).to_have_count(0)
    assert len(listed(node, "acl")) == 7


def task_set_edit_and_delete_a_quota(node, admin):
    admin.open("quotas")
    expect(admin.main.locator("#throttled")).to_contain_text("ANONYMOUS")
    admin.press("Set quota")
    admin.fill("User", HOSTILE)
    admin.fill("Client id", "*")
    admin.fill("Limit on each node", "2MB")
    assert admin.apply().endswith("--default-client-id producer_byte_rate=2000000")
    admin.press(f"Edit producer_byte_rate of user {HOSTILE}, each client id")
    admin.fill("Limit on each node", "3MB")
    admin.apply()
    expect(admin.row(HOSTILE)).to_contain_text("3.0 MB/s")
    admin.press(f"Delete producer_byte_rate of user {HOSTILE}, each client id")
    admin.sees("will apply instead")
    admin.apply()
    expect(admin.row(HOSTILE)).to_have_count(0)
    assert len(listed(node, "quota")) == 3


def task_delete_a_user(admin):
    admin.open("users")
    admin.press("Delete billing")
    admin.sees("keeps 2 ACLs")
    admin.check("user-delete")
    admin.apply("billing")
    expect(admin.row("billing")).to_contain_text("None")


def task_guest_sees_and_changes_only_with_permissions(node, guest):
    guest.open("users")
    guest.sees("you need permission to describe the cluster")
    node.allow("describe,describe-configs", "--cluster")
    for page, label in [("acls", "Create ACL"), ("quotas", "Set quota"), ("users", "Create user")]:
        guest.open(page)
        expect(guest.main.get_by_role("button", name=label)).to_be_disabled()
        expect(guest.row("shop" if page != "quotas" else "backfill").first).to_be_visible()
        expect(guest.main.get_by_role("button", name=re.compile("^Delete"))).to_have_count(0)


def task_change_the_own_password(node, guest):
    node.allow("alter", "--cluster")
    guest.open("users")
    guest.press("Set password of guest")
    for label in ["Password", "Repeat the password"]:
        guest.fill(label, "eraser")
    guest.preview()
    guest.sees("your own user")
    guest.apply("guest")
    expect(guest.tab.get_by_label("Password", exact=True)).to_be_visible()
    guest.log_in(node.url, "guest", "eraser")
