"""The page never shows more than is known now, whatever happens to its member, the network or the tab."""

import re
import time
from collections.abc import Iterator
from dataclasses import replace
from itertools import count
from pathlib import Path

import pytest
from playwright.sync_api import Browser, Page, expect

from rmqcluster.base.config.settings import TlsMode, TlsSettings
from rmqcluster.cluster.core.progress import COPY, WorkProgress
from rmqcluster.deploy.demo.tcp_ports import free_ports
from rmqcluster.deploy.pki import local
from rmqcluster.deploy.pki.model import Leaf
from tests.page.page_checks import assert_everybody_can_use, await_refreshes, await_verdict, signs
from tests.page.served_member import ServedMember, healthy
from tests.support.builders.history_builder import all_serve, loss, loss_event
from tests.support.builders.scenes import TOKEN, settings
from tests.support.builders.status_builder import A, B, C, said, store, view, without_c
from tests.support.common import PATIENCE_SECONDS

# Headless Chromium hides no tab, so this does what a browser does then.
SET_HIDDEN = """isHidden => {
    Object.defineProperty(document, "hidden", { value: isHidden, configurable: true });
    document.dispatchEvent(new Event("visibilitychange"));
    return [document.title, document.querySelector("h1").textContent];
}"""


@pytest.fixture
def address(member: ServedMember) -> str:
    return member.address


def assert_nothing_is_claimed(page: Page, cause: str = "no answer") -> None:
    expect(page.get_by_role("alert")).to_contain_text(cause)
    assert page.locator("h1").inner_text().startswith("UNKNOWN")
    assert page.title() == "? unknown - rmqcluster"
    assert signs(page) == ["?", "?", "?"]
    assert "heartbeat" not in page.locator(".members").inner_text()
    expect(page.get_by_role("alert")).to_contain_text(re.compile(r"since \d{4}-\d\d-\d\d \d\d:\d\d:\d\dZ"))


def test_the_page_of_a_dead_member_claims_nothing_until_that_is_back(page: Page, member: ServedMember) -> None:
    member.kill()
    assert_nothing_is_claimed(page)
    links = [link.get_attribute("href") for link in page.locator(".do a").all()]
    assert links == ["http://b:15680/", "http://c:15680/"]
    assert_everybody_can_use(page)

    member.start()
    assert_nothing_is_claimed(page, "starting")

    member.finish_starting()
    await_verdict(page, "HEALTHY")
    expect(page.get_by_role("alert")).to_be_empty()
    expect(page.locator(".members")).to_contain_text("leads 10 queues")
    assert signs(page) == ["✓", "✓", "✓"]


def test_a_member_that_hangs_is_as_unknown_as_a_dead_one(page: Page, member: ServedMember) -> None:
    member.server.delay_seconds = 30
    assert_nothing_is_claimed(page)


def test_a_hidden_tab_has_no_verdict_and_shows_no_old_one_on_return(page: Page, member: ServedMember) -> None:
    title, _ = page.evaluate(SET_HIDDEN, True)
    assert title == "rmqcluster"

    member.observe(without_c())
    page.clock.set_fixed_time(page.evaluate("Date.now() / 1000") + 600)
    title, headline = page.evaluate(SET_HIDDEN, False)
    assert "healthy" not in f"{title} {headline}".lower()
    await_verdict(page, "DEGRADED")
    expect(page).to_have_title("! degraded - rmqcluster")


@pytest.mark.parametrize("seconds", [1.2, 2.5])
def test_late_answers_are_shown(page: Page, member: ServedMember, seconds: float) -> None:
    member.server.delay_seconds = seconds
    await_refreshes(page, 1)
    member.observe(without_c())

    await_verdict(page, "DEGRADED")


@pytest.mark.parametrize(("view_of_b", "expected"), [((A, B, C), ["?", "✓", "?"]), ((A, B), ["✓", "✓", "?"])])
def test_just_after_a_kill_the_dead_member_has_no_tick_and_nothing_is_advised(
    page: Page, member: ServedMember, view_of_b: tuple[str, ...], expected: list[str]
) -> None:
    """Its last heartbeat, in which it sees everybody, is still in Redis."""
    member.observe(store({A: said(A, view(A, B)), B: said(B, view(*view_of_b)), C: said(C)}))
    await_verdict(page, "DEGRADED")

    assert signs(page) == expected
    expect(page.locator(".do dd")).to_have_text("nothing")


def test_after_a_thaw_the_cards_and_the_queues_agree_with_the_headline(page: Page, member: ServedMember) -> None:
    """The broker's statistics still miss the replicas."""
    member.online = [A, B]
    member.observe(without_c())
    expect(page.locator(".members li").last).to_contain_text("10 replicas do not run")
    member.queue_count = 1
    expect(page.locator(".members li").last).to_contain_text("1 replica does not run")
    expect(page.get_by_text("leads 1 queue", exact=True)).to_be_visible()

    member.observe(healthy())
    await_verdict(page, "HEALTHY")
    assert "replica" not in page.locator("main").inner_text()
    expect(page.locator("#queues")).to_contain_text("none of 1 queue,")
    assert "replica" not in page.locator("main").inner_text()


def test_a_dead_member_runs_no_replica_whatever_the_statistics_still_say(page: Page, member: ServedMember) -> None:
    member.observe(without_c())

    expect(page.locator(".members li").last).to_contain_text("10 replicas do not run")
    expect(page.locator(".members li").last.get_by_role("link", name="console")).to_have_count(0)


def test_a_status_that_keeps_changing_does_not_hold_up_the_queues(page: Page, member: ServedMember) -> None:
    expect(page.locator("#queues")).to_contain_text("none of 10 queues")
    member.queue_count = 11
    deadline = time.monotonic() + PATIENCE_SECONDS
    copied = count()

    while "none of 11 queues" not in page.locator("#queues").inner_text():
        assert time.monotonic() < deadline
        copy = WorkProgress(C, COPY, done=next(copied), total=1_000_000)
        with page.expect_request("**/?refresh"):
            member.observe(store({A: replace(said(A), progress=(copy,)), B: said(B), C: said(C)}))


@pytest.fixture
def guarded(tmp_path: Path) -> Iterator[ServedMember]:
    files = local.ensure(tmp_path, [Leaf("member", ("127.0.0.1",))])["member"]
    tls = TlsSettings(TlsMode.BOTH, files.ca, files.cert, files.key)
    served = ServedMember(replace(settings(), http_login_port=free_ports(1)[0], tls=tls))
    yield served
    served.kill()


def test_behind_the_login_and_tls_it_is_the_same_page(browser: Browser, guarded: ServedMember) -> None:
    port = guarded.settings.http_login_port
    guarded.remember([*all_serve(), loss_event(loss(10, account="shop"))], now=100)
    with browser.new_context(ignore_https_errors=True) as stranger:
        paths = ("", "history.html")
        assert [stranger.request.get(f"https://127.0.0.1:{port}/{path}").status for path in paths] == [401, 401]

    with browser.new_context(ignore_https_errors=True, http_credentials={"username": "a", "password": TOKEN}) as known:
        page = known.new_page()
        page.goto(f"https://127.0.0.1:{port}/")
        expect(page.locator("#queues")).to_contain_text("counted by")
        guarded.observe(without_c())
        await_verdict(page, "DEGRADED")
        page.get_by_role("link", name="All incidents").click()
        expect(page.locator("main")).to_contain_text("shop purged 20,500 messages")
        page.get_by_role("link", name="status").click()
        await_verdict(page, "DEGRADED")

        guarded.kill()
        assert_nothing_is_claimed(page)
        expect(page.locator(".do a").first).to_have_attribute("href", f"https://b:{port}/")


def test_it_stays_current_with_the_login_in_its_address(browser: Browser, guarded: ServedMember) -> None:
    """That is how a wall display logs in. A browser refuses to fetch anything relative to such an address."""
    with browser.new_context(ignore_https_errors=True) as display:
        page = display.new_page()
        page.goto(f"https://a:{TOKEN}@127.0.0.1:{guarded.settings.http_login_port}/")
        guarded.observe(without_c())

        await_verdict(page, "DEGRADED")
        expect(page.locator("#queues")).to_contain_text("counted by")
