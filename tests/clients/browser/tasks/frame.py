"""What all pages share: the search field, shortcuts, the refresh, and what is shown if figures are old or partial."""
import re
import signal
from urllib.parse import quote

from playwright.sync_api import expect

from node import HOSTILE

PAGES = {"overview": "", "missing": "no-such-page"}


def prepare(node):
    node.vltava("topic", "create", "orders", "payments", "--partitions", "2")
    node.vltava("produce", "orders", stdin="a\nb\nc\n")
    for group in ["mailer", HOSTILE]:
        node.vltava("group", "reset-offsets", group, "--topic", "orders", "--to-earliest", "--execute")
    node.allow("describe", "--topic", "payments")


def task_search_field_opens_a_hostile_name(admin):
    admin.open("")
    admin.keys("/")
    admin.tab.keyboard.type("<img")
    expect(admin.tab.get_by_role("option").first).to_contain_text(HOSTILE)
    admin.keys("Enter")
    expect(admin.main.locator("h1")).to_contain_text(HOSTILE)
    admin.keys("Escape")
    expect(admin.main.locator("h1")).to_have_text("Groups")


def task_search_field_suggests_only_what_the_visitor_may_see(guest):
    guest.keys("/")
    guest.tab.keyboard.type("e")
    expect(guest.tab.get_by_role("option")).to_have_text([re.compile("^payments"), re.compile("^Find")])
    guest.keys("Escape")


def task_refresh_keeps_the_focus_and_the_filter(admin):
    admin.open("")
    admin.keys("g", "t")
    expect(admin.main.locator("h1")).to_have_text("Topics")
    expect(admin.row("orders")).to_have_count(1)
    admin.keys("f")
    admin.tab.keyboard.type("pay")
    expect(admin.row("orders")).to_have_count(0)
    admin.keys("Tab", "j")
    with admin.tab.expect_response(re.compile("api/topics")):
        expect(admin.row("payments").get_by_role("link").first).to_be_focused()
    admin.keys("Enter")
    expect(admin.main.locator("h1")).to_contain_text("payments")
    admin.tab.go_back()
    expect(admin.main.get_by_role("searchbox")).to_have_value("pay")


def task_page_names_the_nodes_that_did_not_respond(node, admin):
    def without_nodes(route):
        route.fulfill(json={**node.api("overview"), "unanswered": [2, 3]})

    admin.tab.route("**/api/overview", without_nodes)
    admin.open("")
    expect(admin.tab.locator("#banners")).to_contain_text("Nodes 2 and 3 did not respond.")
    admin.tab.unroute_all(behavior="wait")
    admin.open("sql")
    expect(admin.tab.locator("#banners")).to_be_empty()


def task_page_says_why_it_is_empty_without_its_scripts(node, admin):
    tab = admin.tab.context.new_page()
    tab.route("**/app.js", lambda route: route.fulfill(status=403))
    tab.goto(node.url)
    expect(tab.get_by_text("console.url")).to_be_visible()
    tab.close()


def task_page_says_that_figures_are_old_while_the_node_hangs(node, admin):
    admin.open("")
    node.process.send_signal(signal.SIGSTOP)
    expect(admin.tab.locator("#banners")).to_contain_text("These figures are from")
    expect(admin.tab.locator("#status")).to_have_text("Not current")
    admin.check("stale")
    node.process.send_signal(signal.SIGCONT)
    expect(admin.tab.locator("#status")).to_have_text("Live")


def task_page_that_cannot_be_loaded_does_not_show_the_one_before(node, admin):
    admin.open(f"groups/{quote(HOSTILE, safe='')}")
    node.process.kill()
    node.process.wait()
    admin.open("")
    admin.sees("The node does not respond.")
    admin.does_not_see(HOSTILE)
