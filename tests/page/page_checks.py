"""How the status page is opened, checked for accessibility and photographed."""

import base64
import os
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from axe_playwright_python.sync_playwright import Axe
from playwright.sync_api import Locator, Page, expect

from tests.support.common import PATIENCE_SECONDS

VIEWPORT = {"width": 1120, "height": 800}
PHONE = {"width": 390, "height": 840}
WATCHING = 3  # the member whose page is open; it is never harmed
ASSETS = Path(__file__).parents[2] / "docs" / "assets"
PICTURE_BYTES_MAX = FIRST_VIEW_BYTES_MAX = 60_000
MARGIN = 14  # pixels around a picture, which is less than the gap between two sections
PATIENCE_MS = PATIENCE_SECONDS * 1000
# A demo in its default directory shows its commands without a directory. Each refresh puts that back, so it is hidden
# again before the browser paints, until the observer that this returns is disconnected.
HIDE_DIRECTORY = r"""() => {
    const hide = () => [...document.querySelectorAll("code")]
        .filter(code => code.textContent.startsWith("DEMO_DIR="))
        .forEach(code => code.textContent = code.textContent.replace(/^.*? --demo/, "rmqcluster --demo"));
    const observer = new MutationObserver(hide);
    observer.observe(document.body, { subtree: true, childList: true, characterData: true });
    hide();
    return observer;
}"""
RECORD_VIEWS = """() => {
    const views = [], main = document.querySelector("main");
    const text = selector => [...main.querySelectorAll(selector)].map(part => part.textContent).join("");
    new MutationObserver(() => views.push({
        at: Date.now() / 1000,
        headline: text("h1"),
        signs: text(".members li > i"),
        to_do: text(".acts .do"),
        figures: text(".members, #queues"),
    })).observe(main, { subtree: true, childList: true, characterData: true });
    return views;
}"""


@dataclass(frozen=True)
class View:
    """What the page showed at one moment."""

    at: float  # Unix seconds
    headline: str
    signs: str  # those of the cards
    to_do: str
    figures: str  # the cards and the queues


def record_views(page: Page) -> Callable[[], list[View]]:
    """Return a function that lists all that the page has shown from now on, however briefly."""
    views = page.evaluate_handle(RECORD_VIEWS)
    return lambda: [View(**view) for view in views.json_value()]


def await_verdict(page: Page, word: str) -> None:
    expect(page.locator("h1")).to_contain_text(word)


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


def picture(page: Page, name: str, first: str = "header", last: str = "#now") -> None:
    """With SCREENSHOTS=1, take a picture for the manual, from the `first` of these selectors to the `last`."""
    if os.environ.get("SCREENSHOTS"):
        observer = page.evaluate_handle(HIDE_DIRECTORY)
        top = page.locator(first).evaluate("part => part.getBoundingClientRect().top + scrollY") - MARGIN
        bottom = page.locator(last).evaluate("part => part.getBoundingClientRect().bottom + scrollY") + MARGIN
        clip = {"x": 0, "y": top, "width": VIEWPORT["width"], "height": bottom - top, "scale": 1}
        shot = {"format": "webp", "quality": 50, "clip": clip, "captureBeyondViewport": True}
        data = base64.b64decode(page.context.new_cdp_session(page).send("Page.captureScreenshot", shot)["data"])
        observer.evaluate("observer => observer.disconnect()")
        await_refreshes(page, 2)
        assert len(data) < PICTURE_BYTES_MAX
        (ASSETS / f"page-{name}.webp").write_bytes(data)
    photograph(page, name)


def photograph(page: Page, name: str) -> None:
    """With PHONE_SCREENSHOTS=DIRECTORY, save the whole page there, at a phone's width."""
    if directory := os.environ.get("PHONE_SCREENSHOTS"):
        before = page.viewport_size or PHONE
        page.set_viewport_size(PHONE)
        page.screenshot(path=Path(directory) / f"{name}.png", full_page=True)
        page.set_viewport_size(before)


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
