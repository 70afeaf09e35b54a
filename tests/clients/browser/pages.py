"""What every page has to bear, on three screens: it fits, axe finds nothing, no error, and no request elsewhere."""
import os
import re
import shutil
import sys
from contextlib import contextmanager
from pathlib import Path

import axe_playwright_python
from playwright.sync_api import sync_playwright

AXE = (Path(axe_playwright_python.__file__).parent / "axe.min.js").read_text()
DESK = {"viewport": {"width": 1280, "height": 900}}
SCREENS = {
    "light": {**DESK, "color_scheme": "light"},
    "dark": {**DESK, "color_scheme": "dark"},
    "phone": {
        "viewport": {"width": 390, "height": 844}, "is_mobile": True, "has_touch": True, "device_scale_factor": 2,
    },
}
DEADLINE_S = int(os.environ.get("DEADLINE_S", 60))
# The browser logs these requests if they are rejected, which a page is expected to handle. It may load the icon at any
# time, also while a task has stopped the broker.
REJECTABLE = r"/console/api/|/sql$|/favicon.ico$|/icon.svg$"
# The name of the reverse proxy in the documentation. Its certificate is self-signed.
PROXY_HOST = "ops.example"
ARGUMENTS = [
    "--no-sandbox", "--disable-gpu", "--disable-smooth-scrolling", "--no-proxy-server", "--ignore-certificate-errors",
    f"--host-resolver-rules=MAP {PROXY_HOST} 127.0.0.1",
]
failures = []


def expect(is_so, what):
    if not is_so:
        failures.append(what)


def until(tab, condition):
    """Waits without `eval`, which the page's own policy forbids."""
    for _ in range(DEADLINE_S * 10):
        if tab.evaluate(condition):
            return
        tab.wait_for_timeout(100)
    sys.exit(f"this never came: {condition}")


@contextmanager
def browser_at(program):
    """A browser. When it is closed, all failures so far end the program."""
    with sync_playwright() as playwright:
        chromium = playwright.chromium.launch(executable_path=shutil.which(program) or program, args=ARGUMENTS)
        yield chromium
        chromium.close()
    if failures:
        sys.exit("\n".join(dict.fromkeys(failures)))


@contextmanager
def watched_tab(browser, url, screen):
    """A tab in which nothing may go wrong."""
    context = browser.new_context(**SCREENS[screen])
    tab = context.new_page()
    tab.set_default_timeout(DEADLINE_S * 1000)
    is_rejection = lambda m: m.text.startswith("Failed to load resource") and re.search(REJECTABLE, m.location["url"])
    tab.on("console", lambda m: expect(m.type != "error" or is_rejection(m), f"{screen}: {m.text} {m.location['url']}"))
    tab.on("pageerror", lambda error: failures.append(f"{screen}: {error}"))
    tab.on("dialog", lambda dialog: (failures.append(f"{screen}: a name was run as a script"), dialog.dismiss()))
    tab.on("request", lambda r: expect(r.url.startswith((url, "about:")), f"{screen}: asks {r.url}"))
    yield tab
    context.close()


def check(tab, name, rules=None):
    """Checks that the page fits the screen, and passes these rules of axe, or all."""
    wider = tab.evaluate("document.documentElement.scrollWidth - innerWidth")
    expect(wider <= 0, f"{name}: {wider} px wider than the screen")
    if not tab.evaluate("'axe' in window"):
        tab.evaluate(AXE)
    options = {"resultTypes": ["violations"], **({"runOnly": rules} if rules else {})}
    for found in tab.evaluate("async options => (await axe.run(options)).violations", options):
        node = found["nodes"][0]
        failures.append(f"{name}: {found['id']}: {node['html'][:160]} {node['failureSummary']}")
