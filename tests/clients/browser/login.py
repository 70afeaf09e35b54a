"""Logs in to the console of a secured broker, and out again.

    login.py URL CHROMIUM USER PASSWORD TOKEN
"""
import sys

from pages import DESK, DEADLINE_S, browser_at, expect, check, until

URL, CHROMIUM, USER, PASSWORD, TOKEN = sys.argv[1:6]
LOG_OUT = "[aria-label='Log out']"


def log_in(tab, password):
    tab.fill("input[name=user]", USER)
    tab.fill("input[name=password]", password)
    tab.keyboard.press("Enter")


with browser_at(CHROMIUM) as browser:
    tab = browser.new_page(**DESK)
    tab.set_default_timeout(DEADLINE_S * 1000)
    tab.goto(URL)
    tab.wait_for_selector(".login")
    check(tab, "login")
    expect(not tab.is_visible(LOG_OUT), "there is nobody to log out")
    log_in(tab, "wrong")
    until(tab, "document.querySelector('.login [role=alert]').textContent.includes('wrong')")
    log_in(tab, PASSWORD)
    tab.wait_for_selector(".login", state="detached")
    tab.reload()
    until(tab, "document.title.endsWith('Vltava') && !!document.querySelector('main h1')")
    expect(not tab.is_visible(".login"), "a reload ends the login")
    tab.click(LOG_OUT)
    tab.wait_for_selector(".login")
    tab.fill("input[name=token]", TOKEN + "A")
    tab.keyboard.press("Enter")
    until(tab, "document.querySelector('.login [role=alert]').textContent.includes('invalid')")
    tab.fill("input[name=token]", f"Bearer {TOKEN} ")
    tab.keyboard.press("Enter")
    tab.wait_for_selector(".login", state="detached")
    tab.close()
