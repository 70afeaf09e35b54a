"""Topics: the list, the page of one, and the changes to them."""
from playwright.sync_api import expect

PAGES = {
    "topics": "topics",
    "topic": "topics/orders",
    "topic-partitions": "topics/orders?tab=partitions",
    "topic-settings": "topics/orders?tab=settings",
}


def prepare(node):
    node.vltava("topic", "create", "orders", "--partitions", "3")
    node.vltava("topic", "create", "secret")
    node.vltava("produce", "orders", stdin="a\nb\nc\n")
    node.vltava("group", "reset-offsets", "mailer", "--topic", "orders", "--to-earliest", "--execute")
    node.allow("describe", "--topic", "orders")


def task_list_is_sorted_by_a_column(admin):
    admin.open("topics?sort=name&desc=true")
    expect(admin.row("").first).to_contain_text("secret")
    admin.press("Partitions")
    expect(admin.row("").first).to_contain_text("orders")


def task_form_names_the_wrong_field_and_keeps_the_others(admin):
    admin.open("topics")
    admin.press("Create topic")
    admin.fill("Name", "<b>payments")
    admin.fill("Replicas", "3")
    admin.press("Preview")
    admin.is_rejected_at("Name", "<b>payments")
    admin.fill("Name", "payments")
    admin.press("Preview")
    admin.is_rejected_at("Replicas", "only 1 broker")
    expect(admin.field("Name")).to_have_value("payments")
    admin.check("topic-create")


def task_form_is_kept_when_the_login_expires(node, admin):
    admin.expire_login()
    admin.enter_password("admin", node.password_of("admin"))
    expect(admin.dialog.get_by_label("Name", exact=True)).to_have_value("payments")


def task_topic_is_created(node, admin):
    admin.fill("Replicas", "")
    admin.choose("Retention", "1 day")
    assert "--config retention.ms=86400000" in admin.apply()
    expect(admin.main.locator("h1")).to_contain_text("payments")
    assert "86400000" in node.vltava("config", "describe", "topic", "payments")


def task_partitions_are_added(admin):
    admin.press("Add partitions")
    admin.fill("New number of partitions", "4")
    admin.apply("payments")
    admin.open("topics/payments?tab=partitions")
    expect(admin.row("Node 1")).to_have_count(4)


def task_shorter_retention_asks_for_the_name(node, admin):
    admin.open("topics/payments?tab=settings&changed=true")
    admin.press("Edit retention.ms")
    admin.fill("Value", "soon")
    admin.press("Preview")
    admin.is_rejected_at("Value", "soon")
    admin.fill("Value", "60000")
    admin.apply("payments")
    expect(admin.row("retention.ms")).to_contain_text("1 min")
    assert "60000" in node.vltava("config", "describe", "topic", "payments")


def task_topic_is_deleted_after_a_warning(node, admin):
    admin.open("topics/orders")
    admin.press("Delete topic")
    admin.sees("Group mailer has not read 3 of them.")
    admin.check("topic-delete")
    admin.keys("Escape")
    admin.open("topics/payments")
    admin.press("Delete topic")
    admin.apply("payments")
    expect(admin.main.locator("h1")).to_have_text("Topics")
    assert "payments" not in node.vltava("topic", "list")


def task_guest_sees_and_changes_only_what_is_allowed(node, guest):
    guest.open("topics")
    expect(guest.row("")).to_have_count(1)
    expect(guest.main.get_by_role("button", name="Create topic")).to_be_disabled()
    guest.press("orders")
    guest.press("Settings")
    guest.sees("The settings are hidden")
    guest.does_not_see("Delete topic")
    node.allow("create", "--topic", "mine")
    guest.open("topics")
    guest.press("Create topic")
    guest.fill("Name", "other")
    guest.press("Preview")
    guest.sees("You are not authorized")
    guest.fill("Name", "mine")
    guest.apply()
    assert "mine" in node.vltava("topic", "list")
