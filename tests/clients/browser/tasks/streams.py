"""SQL, pipelines, the map and the search."""
from urllib.parse import quote

from playwright.sync_api import expect

from node import eventually

PRICE = '{"name":"<b>tea</b>","cents":12345678901234567890}'
CREATE = "CREATE OR REPLACE PIPELINE raised AS INSERT INTO raised SELECT name, cents + 1 AS more FROM prices"
PAGES = {"sql": "sql", "pipelines-empty": "pipelines"}


def prepare(node):
    node.vltava("produce", "prices", "--key-separator", "=", stdin=f"tea={PRICE}\n")
    node.vltava("produce", "secrets", stdin="tea\n")
    node.vltava("group", "reset-offsets", "mailer", "--topic", "prices", "--to-earliest", "--execute")
    node.allow("read", "--topic", "prices")
    node.allow("describe", "--group", "raised")


def task_address_with_a_statement_only_previews_it(node, admin):
    admin.open(f"sql?sql={quote(CREATE)}")
    admin.sees("This is a preview.")
    expect(admin.main.locator("td")).to_contain_text(["<b>tea</b>", "12345678901234567891"])
    admin.check("sql-preview")
    assert node.api("pipelines")["pipelines"] == []


def task_sql_marks_an_error_while_typing(admin):
    admin.fill("Statements", "SELECT cents FROM price")
    expect(admin.main.locator("u")).to_have_text("price")


def task_create_and_replace_a_pipeline(admin):
    admin.fill("Statements", CREATE)
    admin.press("Create pipeline")
    admin.sees("pipeline raised created")
    admin.fill("Statements", CREATE.replace("+ 1", "+ 2"))
    admin.sees("12345678901234567892")
    admin.keys("Control+Enter")
    admin.press("Replace it")
    admin.sees("pipeline raised replaced")


def task_pause_and_resume(node, admin, guest):
    def has_state(state):
        return [it["pipeline"]["state"] for it in node.api("pipelines")["pipelines"]] == [state]

    eventually("the pipeline runs", lambda: has_state("running"))
    admin.open("pipelines")
    admin.press("raised")
    admin.sees("cents + 2")
    admin.check("pipeline")
    for button, command, state in [("Pause", "pause", "paused"), ("Resume", "resume", "running")]:
        admin.press(button)
        assert f"pipeline {command} " in admin.apply()
        eventually(f"the pipeline is {state}", lambda: has_state(state))
    guest.open("pipelines/raised")
    guest.sees("Operators")
    expect(guest.main.get_by_role("button", name="Pause")).to_have_count(0)


def task_map_has_a_line_from_a_topic_to_its_pipeline(admin):
    admin.open("flow")
    expect(admin.main.locator('path[data-a="topic:prices"][data-b="pipeline:raised"]')).to_be_attached()
    admin.check("flow")
    admin.press("Table")
    expect(admin.row("prices")).to_contain_text("mailer")


def task_find_a_record_and_who_has_read_it(admin):
    admin.open("find")
    admin.fill("Text or /regex/", "/(/")
    admin.keys("Enter")
    admin.sees("This regular expression is not valid")
    expect(admin.field("Text or /regex/")).to_have_value("/(/")
    admin.fill("Text or /regex/", "TEA")
    admin.keys("Enter")
    expect(admin.row("secrets").locator("mark")).to_have_text("tea")
    admin.reach(admin.row("prices").get_by_role("link"))
    admin.keys("Enter")
    admin.sees('"cents": 12345678901234567890')
    admin.sees("Group mailer has not read it yet")
    admin.check("find")
    admin.keys("Escape")
    admin.does_not_see("What happened to it")


def task_guest_finds_only_what_it_may_read(guest):
    guest.open("find?text=tea")
    expect(guest.main.locator("tbody tr")).to_contain_text(["prices"])
    guest.does_not_see("secrets")


def task_sql_reports_results_that_are_not_up_to_date(node, admin):
    node.sql("CREATE MATERIALIZED VIEW priced AS SELECT count(*) AS n FROM prices; PAUSE PIPELINE priced")
    node.sql("CREATE PIPELINE named AS INSERT INTO named SELECT name, count(*) AS n FROM prices GROUP BY name")
    node.sql("FLUSH named; PAUSE PIPELINE named")
    admin.open("sql")
    admin.fill("Statements", "SELECT n FROM priced")
    admin.keys("Control+Enter")
    expect(admin.main.get_by_role("alert")).to_contain_text("priced is not up to date: it is paused; run RESUME")
    admin.fill("Statements", "SELECT name FROM named")
    admin.keys("Control+Enter")
    admin.sees("Done.")
    expect(admin.main.locator(".notice.warning")).to_contain_text("named is not up to date: the pipeline named is paused")
    expect(admin.main.locator("td")).to_have_text(["<b>tea</b>"])
