"""A person who uses the console by keyboard alone."""
from playwright.sync_api import expect

from pages import DESK, DEADLINE_S, SCREENS, check

# More presses of Tab than any page needs to reach an element.
TAB_STOPS_MAX = 400
SET_ADDRESS = """hash => new Promise(done => {
    addEventListener("hashchange", () => done(), { once: true });
    if (location.hash === hash) dispatchEvent(new Event("hashchange"));
    else location.hash = hash;
})"""

expect.set_options(timeout=DEADLINE_S * 1000)


class Visitor:
    """`tab` is Playwright's page. Names are accessible names: labels, and the texts of links and buttons."""

    def __init__(self, tab, shots):
        self.tab, self.shots = tab, shots
        self.main, self.dialog = tab.locator("main"), tab.locator("dialog[open]")

    def log_in(self, url, user, password):
        self.tab.goto(url)
        # These brokers allow everything without a login, so the page only asks for one if a token is invalid.
        self.expire_login()
        self.tab.reload()
        self.enter_password(user, password)

    def expire_login(self):
        self.tab.evaluate("sessionStorage.setItem('vltava', 'expired')")

    def enter_password(self, user, password):
        expect(self.main.locator(".login")).to_be_visible()
        self.fill("User", user)
        self.fill("Password", password)
        self.keys("Enter")
        expect(self.tab.locator("#sidebar")).to_be_visible()

    def open(self, path):
        """Opens `#/PATH`, and waits until it is shown."""
        self.tab.evaluate(SET_ADDRESS, f"#/{path}")
        self.loaded()

    def loaded(self):
        self.tab.wait_for_selector("main:not([aria-busy])")

    def scope(self):
        """The open dialog, or else the page."""
        return self.dialog if self.dialog.count() else self.main

    def keys(self, *keys):
        for key in keys:
            self.tab.keyboard.press(key)

    def reach(self, locator):
        """Presses Tab until the element has the focus."""
        expect(locator).to_be_visible()
        element = locator.element_handle()
        for _ in range(TAB_STOPS_MAX):
            # Finding an element takes longer than a key, so it is only found again if the page has replaced it.
            while (has_focus := element.evaluate("it => it.isConnected ? it === document.activeElement : null")) is None:
                element = locator.element_handle()
            if has_focus:
                return
            self.keys("Tab")
        raise AssertionError(f"the keyboard does not reach {locator}")

    def press(self, name, within=None):
        """Uses the first button or link with this name."""
        scope = within or self.scope()
        button, link = (scope.get_by_role(role, name=name, exact=True) for role in ["button", "link"])
        self.reach(button.or_(link).first)
        self.keys("Enter")

    def field(self, label):
        return self.scope().get_by_label(label, exact=True)

    def fill(self, label, text):
        """Replaces the text of a field."""
        self.reach(self.field(label))
        self.keys("Control+a", "Delete")
        self.tab.keyboard.insert_text(text)

    def choose(self, label, option):
        """Chooses an option of a list by its text."""
        self.reach(self.field(label))
        steps = self.field(label).evaluate(
            "(list, text) => [...list.options].findIndex(it => it.text === text) - list.selectedIndex", option
        )
        self.keys(*["ArrowDown" if steps > 0 else "ArrowUp"] * abs(steps))
        expect(self.field(label).locator("option:checked")).to_have_text(option)

    def toggle(self, label):
        self.reach(self.field(label))
        self.keys("Space")

    def sees(self, text):
        """Waits until the open dialog, or else the page, has a text or matches a regular expression."""
        expect(self.scope()).to_contain_text(text, use_inner_text=True)

    def does_not_see(self, text):
        expect(self.scope()).not_to_contain_text(text, use_inner_text=True)

    def row(self, text):
        """The rows of the page's tables with this text."""
        return self.main.locator("tbody tr").filter(has_text=text)

    def preview(self):
        """Submits the form of a change, if it has one. Returns the command that the preview shows."""
        if self.dialog.get_by_role("button", name="Preview").count():
            self.press("Preview")
        return self.dialog.locator(".command code").inner_text()

    def apply(self, name=None):
        """Previews and applies a change, after typing the name if there is one. Returns its command."""
        command = self.preview()
        if name is not None:
            self.reach(self.dialog.locator("#confirm-name"))
            self.keys("Control+a")
            self.tab.keyboard.insert_text(name)
        self.reach(self.dialog.locator("button.primary:visible"))
        self.keys("Enter")
        expect(self.dialog).to_have_count(0)
        return command

    def is_rejected_at(self, label, text):
        """Waits for an error at a field, which has the focus."""
        expect(self.field(label)).to_have_attribute("aria-invalid", "true")
        expect(self.field(label)).to_be_focused()
        expect(self.scope().locator(".field-error:visible")).to_contain_text(text)

    def check(self, name):
        """Checks the page as it is now in light, in dark and on a phone, and takes pictures if that is wanted."""
        for screen, options in SCREENS.items():
            self.tab.set_viewport_size(options["viewport"])
            self.tab.emulate_media(color_scheme=options.get("color_scheme", "light"))
            # The other screens differ only in these respects.
            rules = {"dark": ["color-contrast"], "phone": ["scrollable-region-focusable", "button-name", "link-name"]}
            check(self.tab, f"{name} ({screen})", rules.get(screen))
            if self.shots:
                self.tab.screenshot(path=f"{self.shots}/{name}-{screen}.png", full_page=not self.dialog.count())
        self.tab.set_viewport_size(DESK["viewport"])
