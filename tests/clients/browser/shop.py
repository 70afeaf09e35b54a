"""Checks the page of the example shop, in headless Chromium.

    shop.py URL CHROMIUM [SCREENSHOTS]

Orders are coming in.
"""
import sys

from pages import DESK, SCREENS, browser_at, check, until, watched_tab

URL, CHROMIUM = sys.argv[1:3]
SHOTS = sys.argv[3] if len(sys.argv) > 3 else None


def says(place, text):
    return f"document.querySelector('{place}').textContent.includes('{text}')"


with browser_at(CHROMIUM) as browser:
    for screen in SCREENS:
        with watched_tab(browser, URL, screen) as tab:
            tab.goto(URL)
            until(tab, says("#age", "Live"))
            until(tab, says("#groups", "of 100 orders"))
            check(tab, screen)
            if SHOTS:
                tab.screenshot(path=f"{SHOTS}/shop-{screen}.png", full_page=True)
    tab = browser.new_page(**DESK)
    tab.goto(URL)
    until(tab, says("#age", "Live"))
    tab.route("**/orders/now", lambda route: route.abort())
    until(tab, says("#age", "Not reached since"))
