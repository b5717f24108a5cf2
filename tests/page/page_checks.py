"""How the status page is opened, checked for accessibility and photographed."""

import base64
import os
from pathlib import Path

from axe_playwright_python.sync_playwright import Axe
from playwright.sync_api import Locator, Page

from tests.support.common import PATIENCE_SECONDS

VIEWPORT = {"width": 1120, "height": 800}
PHONE = {"width": 390, "height": 840}
WATCHING = 3  # the member whose page is open; it is never harmed
ASSETS = Path(__file__).parents[2] / "docs" / "assets"
PICTURE_BYTES_MAX = FIRST_VIEW_BYTES_MAX = 60_000
PATIENCE_MS = PATIENCE_SECONDS * 1000
# A demo in its default directory shows its commands without a directory. Returns a function that puts it back.
HIDE_DIRECTORY = r"""() => {
    const commands = [...document.querySelectorAll("code")].filter(code => code.textContent.startsWith("DEMO_DIR="));
    const contents = commands.map(code => [...code.childNodes]);
    commands.forEach(code => code.textContent =
        code.textContent.replace(/^.*? --demo/, "rmqcluster --demo"));
    return () => commands.forEach((code, index) => code.replaceChildren(...contents[index]));
}"""


def await_verdict(page: Page, word: str) -> None:
    page.locator("h1", has_text=word).wait_for(timeout=PATIENCE_MS)


def await_refreshes(page: Page, count: int) -> None:
    """Wait until the page has begun to fetch itself this many more times."""
    for _ in range(count):
        page.wait_for_event("request", lambda request: request.url.endswith("?refresh"), timeout=PATIENCE_MS)


def signs(page: Page) -> list[str]:
    """The symbol on each member's card."""
    return page.locator(".members li > i").all_inner_texts()


def titles(page: Page) -> Locator:
    """Those of the incidents, newest first."""
    return page.locator("#history h3")


def picture(page: Page, name: str) -> None:
    """Only on request: a normal run leaves the tree as it is."""
    if os.environ.get("SCREENSHOTS"):
        shot = {"format": "webp", "quality": 50}
        session = page.context.new_cdp_session(page)
        restore = page.evaluate_handle(HIDE_DIRECTORY)
        taken = session.send("Page.captureScreenshot", shot)
        restore.evaluate("restore => restore()")
        data = base64.b64decode(taken["data"])
        assert len(data) < PICTURE_BYTES_MAX
        (ASSETS / f"page-{name}.webp").write_bytes(data)


def assert_everybody_can_use(page: Page) -> None:
    """In light and dark, wide and on a phone: axe finds nothing serious, and nothing is wider than the screen."""
    before = page.viewport_size
    for width in (1280, 390):
        page.set_viewport_size({"width": width, "height": 840})
        for scheme in ("light", "dark"):
            page.emulate_media(color_scheme=scheme)  # type: ignore[arg-type]
            found = [one for one in Axe().run(page).response["violations"] if one["impact"] in ("serious", "critical")]
            assert [(one["id"], one["nodes"][0]["html"]) for one in found] == []
        assert page.evaluate("document.documentElement.scrollWidth") <= width
    page.emulate_media(color_scheme="light")
    if before is not None:
        page.set_viewport_size(before)
