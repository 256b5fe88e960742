"""A browser tab with the dashboard."""

import json
import os
from pathlib import Path

from playwright.sync_api import ConsoleMessage, Locator, Page, expect

VIEWS = ["Overview", "Nodes", "Mounts", "Files", "Jobs", "Usage", "Clients", "Ring"]


class Tab:
    """Records requests and errors, which `check` looks at when the test is over."""

    def __init__(self, page: Page, address: str) -> None:
        self.page, self.origin = page, f"http://{address}/"
        self.requests: list[str] = []
        self.errors: list[str] = []
        # Chromium logs each refused request as an error.
        self.expects_refusals = False
        self.main, self.dialog = page.get_by_role("main"), page.get_by_role("dialog")
        self.banner, self.notice = page.locator("#banner"), page.get_by_role("status")
        page.on("request", lambda request: self.requests.append(request.url))
        page.on("pageerror", lambda error: self.errors.append(str(error)))
        page.on("console", self.record_message)

    def record_message(self, message: ConsoleMessage) -> None:
        is_expected = self.expects_refusals and message.text.startswith("Failed to load resource")
        if message.type in ("error", "warning") and not is_expected:
            self.errors.append(f"{message.text} at {message.location['url']}")

    def check(self) -> None:
        assert self.errors == []
        assert [url for url in self.requests if not url.startswith(self.origin)] == []

    def go(self, view: str) -> None:
        self.page.get_by_role("navigation").get_by_role("link", name=view).click()
        self.wait_for(view)

    def wait_for(self, view: str) -> None:
        expect(self.page.locator("main > [aria-busy=false] > h1")).to_have_text(view)

    def wait_for_poll(self) -> None:
        """Waits until a poll that starts after this call has been drawn, which is when the next one starts."""
        for _ in range(2):
            self.page.wait_for_event("request", lambda request: request.url.endswith("/cluster"))

    def button(self, name: str) -> Locator:
        """Returns a button. That of an open dialog is the last on the page."""
        return self.page.get_by_role("button", name=name, exact=True).last

    def rows(self, table: str) -> Locator:
        return self.page.locator(f"table[aria-label={json.dumps(table)}] tbody tr")

    def row(self, table: str, text: str) -> Locator:
        return self.rows(table).filter(has=self.page.locator("th", has_text=text))

    def job(self, number: int) -> Locator:
        return self.page.get_by_role("article", name=f"Job {number}", exact=True)

    def sign_in(self, token: str) -> None:
        self.button("Sign in").click()
        self.dialog.get_by_label("Token").fill(token)
        self.button("Sign in").click()

    def start_job(self) -> int:
        """Submits the open form, and returns the number of the job."""
        with self.page.expect_response(lambda response: response.request.method == "POST") as answer:
            self.button("Start job").click()
        assert answer.value.ok, answer.value.text()
        expect(self.dialog).to_have_count(0)
        return int(answer.value.json()["id"])

    def measure(self, path: str) -> Locator:
        """Asks for the measurement of a path, and returns the part of the page that shows it."""
        self.page.get_by_label("Path to measure").fill(path)
        self.page.keyboard.press("Enter")
        return self.page.get_by_role("region", name="Measure a path")

    def tab_to(self, target: Locator) -> None:
        """Presses Tab until `target` has the focus."""
        element = target.element_handle()
        for _ in range(80):
            if element.evaluate("element => element === document.activeElement"):
                return
            self.page.keyboard.press("Tab")
        raise AssertionError(f"Tab does not reach {target}")

    def check_width(self, name: str) -> None:
        """Checks that nothing must be scrolled sideways, on a phone and on a desktop."""
        too_wide = """[...document.querySelectorAll("html, .table, dialog")]
            .filter(box => box.scrollWidth > box.clientWidth).map(box => box.tagName)"""
        for width in (360, 1280):
            self.page.set_viewport_size({"width": width, "height": 800})
            if directory := os.environ.get("MILLPOND_SCREENSHOTS"):
                self.page.screenshot(path=Path(directory) / f"{name}-{width}.png")
            assert self.page.evaluate(too_wide) == [], f"{name} at {width} px"

    def check_accessibility(self) -> None:
        """Checks names, roles and contrast with axe-core."""
        if not self.page.evaluate("'axe' in window"):
            self.page.evaluate((Path(os.environ["NODE_MODULES"]) / "axe-core/axe.min.js").read_text() + ";null")
        script = """axe.run({ resultTypes: ["violations"], preload: false }).then(({ violations }) =>
            violations.map(({ help, nodes }) => `${help}: ${nodes[0].html}`))"""
        assert self.page.evaluate(script) == []
