"""The history and the last restore point in a browser, from a real HTTP server with a prepared past."""

import re
import time
from dataclasses import replace

import pytest
from playwright.sync_api import Browser, Page, expect

from rmqcluster.cluster.core.points import Gap, GapKind, LastPoint, PointsRecord
from rmqcluster.cluster.core.progress import COPY, WorkProgress
from rmqcluster.cluster.core.risks import BackupFacts
from tests.page.page_checks import PHONE, assert_everybody_can_use, await_refreshes, titles
from tests.page.served_member import ServedMember
from tests.support.builders.history_builder import (
    OPERATOR,
    all_serve,
    command,
    event,
    loss,
    loss_event,
    note,
    power_cut,
    restart_step,
)
from tests.support.builders.shown_reports import HOSTILE
from tests.support.builders.status_builder import A, B, C, said, store

HOUR = 3600


@pytest.fixture
def address(member: ServedMember) -> str:
    return member.address


def test_a_rolling_restart_is_one_entry_with_three_short_planned_stops(page: Page, member: ServedMember) -> None:
    steps = [*restart_step(1000, A), *restart_step(1020, B), *restart_step(1040, C), note(1060)]
    member.remember([*all_serve(), *power_cut(100, B), *steps, command(1062, "restart", "done", 63)], now=1200)

    expect(titles(page)).to_have_text(["ann@laptop restarted the members in turn", "b crashed"])
    *rows, _ = [row.get_attribute("aria-label") or "" for row in page.locator(".hour").get_by_role("img").all()]
    assert [len(re.findall(r"Z to \S+Z planned", row)) for row in rows] == [1, 1, 1]
    assert "until now" not in "".join(rows)
    assert page.locator(".hour .failure").count() == 1
    assert_everybody_can_use(page)


def test_the_last_hour_can_be_seen_and_read(page: Page, member: ServedMember) -> None:
    """A row for each member and one for the cluster, each with its words for those who cannot see it."""
    too_old = power_cut(100, A)
    member.remember([*all_serve(), *too_old, *power_cut(HOUR, B), event(HOUR + 600, OPERATOR, "pause")], now=1.5 * HOUR)
    expect(page.locator(".hour use")).to_have_count(2)
    a, b, c, cluster = [row.get_attribute("aria-label") or "" for row in page.locator(".hour").get_by_role("img").all()]

    assert (a, c) == ("a: nothing is recorded", "c: nothing is recorded")
    assert b.endswith("member failed: b crashed")
    assert "planned stop or change: ann@laptop paused the automatic actions" in cluster


@pytest.mark.parametrize("end", [[command(1025, "restart", "interrupted", 26)], []], ids=["Ctrl-C", "killed"])
def test_an_interrupted_restart_stays_unfinished_until_a_rollout_ends(
    page: Page, member: ServedMember, end: list
) -> None:
    member.remember([*all_serve(), *restart_step(1000, A), note(1020), *end], now=1200)

    expect(page.locator("header")).to_contain_text(re.compile("UNFINISHED.*restart"))
    expect(page).to_have_title("✓ healthy, unfinished change - rmqcluster")
    expect(page.locator("#history")).to_contain_text("unfinished after")
    for place in (".acts", "#history"):
        expect(page.locator(f"{place} .do code")).to_have_text(["rmqcluster up --plan", "rmqcluster up"])

    member.remember([command(1200, "up", "done", 30)], now=1200)
    expect(page).to_have_title("✓ healthy - rmqcluster")


def test_a_tap_unfolds_details_which_stay_open_and_in_place(browser: Browser, member: ServedMember) -> None:
    member.remember([*all_serve(), *power_cut(100, B), *power_cut(HOUR, C)], now=2 * HOUR)
    with browser.new_context(viewport=PHONE, has_touch=True, is_mobile=True) as phone:
        page = phone.new_page()
        page.goto(member.address)
        entry = page.locator("#history li", has_text="b crashed")
        expect(entry.locator("time").first).to_have_text(re.compile(r"\d{4}-\d\d-\d\d \d\d:\d\d:\d\dZ"))
        detail = entry.get_by_text("no heartbeat")
        expect(detail).to_be_hidden()
        entry.locator("summary").tap()
        entry.evaluate("entry => entry.scrollIntoView()")

        def top() -> float:
            return entry.evaluate("entry => entry.getBoundingClientRect().top")

        member.remember([loss_event(loss(0))], now=1)
        expect(titles(page)).to_have_count(3)
        await_refreshes(page, 2)
        assert (page.locator("details[open]").count(), detail.is_visible(), abs(top()) < 2) == (1, True, True)

        page.reload()
        await_refreshes(page, 2)
        assert (page.locator("details[open]").count(), detail.is_visible(), abs(top()) < 50) == (1, True, True)


def test_older_incidents_are_pages_to_read(page: Page, member: ServedMember) -> None:
    cuts = [event for hour in range(1, 61) for event in power_cut(hour * HOUR, B)]
    member.remember([*all_serve(), *cuts], now=61 * HOUR)
    expect(titles(page)).to_have_count(10)

    page.get_by_role("link", name="All incidents").click()
    expect(titles(page)).to_have_count(50)
    page.get_by_role("link", name="Older").click()
    expect(titles(page)).to_have_text(["b crashed"] * 10)
    expect(page.get_by_role("link", name="Older")).to_have_count(0)
    assert_everybody_can_use(page)


def test_a_hostile_queue_name_stays_text_and_its_restore_is_copied(page: Page, member: ServedMember) -> None:
    member.remember([*all_serve(), loss_event(loss(10, queue=f"ran `x` {HOSTILE}"))], now=100)
    page.context.grant_permissions(["clipboard-read"])

    for path in ("", "history.html"):
        page.goto(member.address + path)
        expect(titles(page)).to_contain_text("ran `x` <img src=x")
        page.locator("#history button").click()
        command_line = page.locator("#history .do code").text_content() or ""
        assert command_line.startswith("rmqcluster restore --queue ")
        assert page.evaluate("navigator.clipboard.readText()") == command_line
        expect(page.locator("img")).to_have_count(0)
        assert_everybody_can_use(page)


def test_the_last_restore_point_says_where_it_is_and_what_it_lacks(page: Page, member: ServedMember) -> None:
    expect(page.locator("#backup")).to_contain_text("unknown")
    now = time.time()
    last = LastPoint(7, now - 40, "<b>manager1", True, (Gap(GapKind.CLASSIC, queues=2, messages=300),))
    facts = BackupFacts(points=PointsRecord("manager1", "i", 60, now, now - HOUR, last, now - 40))
    member.observe(store({A: said(A, backups=facts), B: said(B), C: said(C)}, written={A: now}))

    expect(page.locator("#backup")).to_contain_text("only on host <b>manager1")
    expect(page.locator("#backup")).to_contain_text("it lacks 300 messages of 2 classic queues")
    expect(page.get_by_text("last restore point")).to_have_count(1)


def test_the_bar_of_a_copy_differs_from_that_of_a_heartbeat(page: Page, member: ServedMember) -> None:
    copy = WorkProgress(C, COPY, done=1, total=4)
    member.observe(store({A: replace(said(A), progress=(copy,)), B: said(B), C: said(C)}))
    bars = page.locator(".members li").last.locator("rect")
    expect(bars).to_have_count(2)

    of_copy, of_heartbeat = bars.evaluate_all(
        "bars => bars.map(bar => [getComputedStyle(bar).fill, bar.getBoundingClientRect().height])"
    )
    assert of_copy[0] != of_heartbeat[0]
    assert of_copy[1] > 2 * of_heartbeat[1]
