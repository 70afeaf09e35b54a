"""Logs in to the console of a secured broker, and out again.

    login.py URL CHROMIUM USER PASSWORD TOKEN
"""
import sys

from pages import DESK, PATIENCE_S, browser_at, expect, look, until

URL, CHROMIUM, USER, PASSWORD, TOKEN = sys.argv[1:6]


def log_in(tab, password):
    tab.fill("input[name=user]", USER)
    tab.fill("input[name=password]", password)
    tab.keyboard.press("Enter")


with browser_at(CHROMIUM) as browser:
    tab = browser.new_page(**DESK)
    tab.set_default_timeout(PATIENCE_S * 1000)
    tab.goto(URL)
    tab.wait_for_selector("form.login")
    look(tab, "login")
    expect(not tab.is_visible("#logout"), "there is nobody to log out")
    log_in(tab, "wrong")
    until(tab, "document.querySelector('[role=alert].soft').textContent.includes('wrong')")
    log_in(tab, PASSWORD)
    tab.wait_for_selector("form.login", state="detached")
    tab.reload()
    until(tab, "document.title.endsWith('Vltava') && !!document.querySelector('main h1')")
    expect(not tab.is_visible("form.login"), "a reload ends the login")
    tab.click("#logout")
    tab.wait_for_selector("form.login")
    tab.fill("input[name=token]", TOKEN + "A")
    tab.keyboard.press("Enter")
    until(tab, "document.querySelector('[role=alert].soft').textContent.includes('invalid')")
    tab.fill("input[name=token]", f"Bearer {TOKEN} ")
    tab.keyboard.press("Enter")
    tab.wait_for_selector("form.login", state="detached")
    tab.close()
