"""Uses the console as a person would, in headless Chromium, and fails on what a person would notice.

    console.py URL CHROMIUM TOPIC [SCREENSHOTS]

The topic has records, a pipeline and a group called "mailer". The topic "prices" has one record, with a large number in "cents".
"""
import sys

from pages import DESK, PATIENCE_S, SCREENS, browser_at, expect, look, until, watched_tab

URL, CHROMIUM, TOPIC = sys.argv[1:4]
SHOTS = sys.argv[4] if len(sys.argv) > 4 else None
PAGES = {
    "now": "", "flow": "flow", "flow-list": "flow?as=list", "find": f"find?topic={TOPIC}", "topics": "topics",
    "record": f"find?topic={TOPIC}&see={TOPIC}/0/1", "topic": f"topic/{TOPIC}", "groups": "groups",
    "group": "group/mailer", "pipelines": "pipelines", "cluster": "cluster", "history": "history",
    "sql": "sql", "missing": "topic/no-such",
}


def open_page(tab, path):
    """Opens a page anew, so that nothing of the one before is taken for it."""
    tab.goto("about:blank")
    tab.goto(f"{URL}#/{path}")
    until(tab, "!!document.querySelector('main h1')")


def look_at_all_pages(browser, screen):
    with watched_tab(browser, URL, screen) as tab:
        for name, path in PAGES.items():
            open_page(tab, path)
            look(tab, f"{screen} {name}")
            if SHOTS:
                tab.screenshot(path=f"{SHOTS}/{screen}-{name}.png")


def go_by_keys_alone(browser):
    """Jump, group, topics, search, record, and back."""
    tab = browser.new_page(**DESK)
    tab.set_default_timeout(PATIENCE_S * 1000)
    open_page(tab, "")
    tab.keyboard.press("/")
    until(tab, "document.activeElement.id === 'jump'")
    tab.keyboard.type("mail")
    tab.wait_for_selector("#hint-0")
    tab.keyboard.press("Enter")
    until(tab, "location.hash === '#/group/mailer'")
    until(tab, "document.title.startsWith('mailer')")
    tab.keyboard.press("g")
    tab.keyboard.press("t")
    until(tab, "document.title.startsWith('Topics')")
    tab.keyboard.press("j")
    tab.keyboard.press("j")
    name = tab.evaluate("document.activeElement.textContent")
    tab.wait_for_timeout(5000)  # Two refreshes.
    focused = tab.evaluate("document.activeElement.textContent")
    expect(name and name == focused, f"a refresh took the focus from {name} to {focused}")
    tab.keyboard.press("Enter")
    until(tab, "location.hash.startsWith('#/topic/')")
    tab.keyboard.press("/")
    tab.keyboard.type("key-1")
    tab.keyboard.press("Enter")
    tab.wait_for_selector(".hits a")
    tab.keyboard.press("j")
    tab.keyboard.press("Enter")
    tab.wait_for_selector(".record h2")
    tab.keyboard.press("Escape")
    tab.wait_for_selector(".record", state="detached")
    tab.close()


def pause_and_resume(browser):
    """A button shows what it will do, and does it when that is confirmed."""
    tab = browser.new_page(**DESK)
    tab.set_default_timeout(PATIENCE_S * 1000)
    open_page(tab, "pipelines")
    for does, then in [("pauses on all nodes", "To resume it:"), ("continues where it stopped", "To pause it:")]:
        tab.click("main button.action")
        until(tab, f"document.querySelector('dialog.action').textContent.includes('{does}')")
        tab.click("dialog.action button.main")
        until(tab, f"!document.querySelector('dialog.action') && document.querySelector('main').textContent.includes('{then}')")
    tab.close()


def write_sql(browser, screen):
    """Errors and rows appear while typing, and only the button creates the pipeline."""
    with watched_tab(browser, URL, screen) as tab:
        def shows(text):
            until(tab, f"document.querySelector('main').textContent.includes({text!r})")

        open_page(tab, "sql")
        tab.fill("#sql-text", "SELECT cents FROM price")
        until(tab, "document.querySelector('#sql-results u')?.textContent === 'price'")
        look(tab, f"{screen} sql error")
        create = f"CREATE OR REPLACE PIPELINE {screen} AS INSERT INTO {screen} SELECT name, cents + 1 AS more FROM prices"
        tab.fill("#sql-text", create)
        shows("This is a preview.")
        cells = tab.locator("#sql-results td").all_text_contents()
        expect(cells[-2:] == ["<b>tea</b>", "12345678901234567891"], f"the preview shows {cells}")
        look(tab, f"{screen} sql preview")
        if SHOTS:
            tab.screenshot(path=f"{SHOTS}/{screen}-sql-preview.png")
        tab.click("text=Create pipeline")
        shows(f"pipeline {screen} created")
        tab.fill("#sql-text", create.replace("+ 1", "+ 2"))
        shows("12345678901234567892")
        tab.keyboard.press("Control+Enter")
        tab.click("text=Replace it")
        shows(f"pipeline {screen} replaced")


def follow_a_chain(browser):
    """The map has a line from the output of a pipeline to its reader, whose page shows its statement."""
    with watched_tab(browser, URL, "light") as tab:
        create = "CREATE PIPELINE second AS INSERT INTO second SELECT name FROM light"
        open_page(tab, "sql")
        tab.fill("#sql-text", create)
        tab.click("text=Create pipeline")
        until(tab, "document.querySelector('main').textContent.includes('pipeline second created')")
        open_page(tab, "flow")
        tab.wait_for_selector('path[data-a="topic:light"][data-b="pipeline:second"]', state="attached")
        look(tab, "long flow")
        open_page(tab, "pipelines")
        tab.wait_for_selector(f"pre:text-is('{create}')")
        look(tab, "pipelines with statements")


with browser_at(CHROMIUM) as browser:
    for screen in SCREENS:
        look_at_all_pages(browser, screen)
    go_by_keys_alone(browser)
    pause_and_resume(browser)
    for screen in ["light", "phone"]:
        write_sql(browser, screen)
    follow_a_chain(browser)
