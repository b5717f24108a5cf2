"""A real demo, changed only by typed commands, as its page shows it on a phone.

With PHONE_SCREENSHOTS=DIRECTORY, whole pages are photographed on the way.
"""

import os
import re
import signal
import subprocess
from collections.abc import Iterator

import pytest
from playwright.sync_api import Browser, Page, expect

from rmqcluster.deploy.demo import backups
from rmqcluster.deploy.demo.state import HOST
from tests.page.page_checks import (
    PHONE,
    assert_everybody_can_use,
    await_verdict,
    photograph,
    record_views,
    signs,
    titles,
)
from tests.support import night
from tests.support.clusters.typed_demo import COMMAND_SECONDS, TypedDemo, typed_demo
from tests.support.common import PATIENCE_SECONDS, wait_until

pytestmark = [pytest.mark.broker, pytest.mark.slow, pytest.mark.timeout(1800)]


@pytest.fixture(scope="module")
def demo() -> Iterator[TypedDemo]:
    with typed_demo(3, backup_settings=backups.OF_NEW_DEMO) as made:
        made.environment |= backups.OF_NEW_DEMO
        yield made


@pytest.fixture
def page(browser: Browser, demo: TypedDemo) -> Iterator[Page]:
    """That of the first member."""
    night.await_health(demo)
    with browser.new_context(viewport=PHONE, has_touch=True, is_mobile=True) as phone:
        opened = phone.new_page()
        opened.goto(f"http://{HOST}:{demo.state.node(1).http_port}/")
        await_verdict(opened, "HEALTHY")
        yield opened


def test_the_page_alone_tells_the_night_in_order(page: Page, demo: TypedDemo) -> None:
    """It is open all night, so it also outlives the restart of its own member."""
    night.live_through_a_night(demo)
    await_verdict(page, "HEALTHY")
    expect(page.locator("#backup")).to_contain_text(re.compile("last restore point.*only on host"))
    photograph(page, "morning")

    newest_first = [re.compile(re.escape(words)) for _, words in reversed(night.NIGHT)]
    expect(titles(page)).to_contain_text(newest_first)
    expect(page.locator("header")).to_contain_text("4 failures or losses in the last 24 hours")
    expect(page.locator("#history .do code")).to_contain_text(f"restore --queue {night.QUEUE}")
    *rows, _ = [row.get_attribute("aria-label") or "" for row in page.locator(".hour").get_by_role("img").all()]
    assert [len(re.findall(r"Z to \S+Z planned", row)) for row in rows] == [1, 1, 1]
    assert "until now" not in "".join(rows)

    for summary in page.locator("#history summary").all():
        summary.tap()
    photograph(page, "morning-unfolded")
    assert_everybody_can_use(page)
    page.get_by_role("link", name="All incidents").tap()
    expect(titles(page)).to_contain_text(newest_first)
    photograph(page, "history")


def test_a_killed_member_gets_the_command_of_status_and_no_false_advice(page: Page, demo: TypedDemo) -> None:
    views = record_views(page)
    demo.run("--demo", "kill", "3")
    command = page.locator(".acts .do code").first
    expect(command).to_contain_text("--demo start 3")
    photograph(page, "lost-member")

    assert not [view for view in views() if "network" in view.to_do or re.match("(.[^✓]|[^✓].)✓", view.signs)]
    assert "--demo start 3" in demo.run("--demo", "status", code=1)
    new_terminal = {"PATH": os.defpath}
    subprocess.run(["sh", "-c", command.inner_text()], env=new_terminal, timeout=COMMAND_SECONDS, check=True)
    await_verdict(page, "HEALTHY")


def test_the_page_of_a_killed_member_leads_to_the_others(page: Page, demo: TypedDemo) -> None:
    demo.run("--demo", "kill", "1")
    await_verdict(page, "UNKNOWN")
    assert signs(page) == ["?", "?", "?"]
    photograph(page, "own-member-killed")

    page.get_by_role("link", name="rmq2@localhost").tap()
    await_verdict(page, "DEGRADED")
    demo.run("--demo", "start", "1")


def test_an_interrupted_restart_is_shown_as_unfinished(page: Page, demo: TypedDemo) -> None:
    with demo.running("--demo", "restart", "--yes") as (restart, output):
        wait_until(lambda: "step 2 of 3" in output(), PATIENCE_SECONDS, "the first member is back")
        restart.send_signal(signal.SIGINT)
        restart.wait(PATIENCE_SECONDS)

    expect(page.locator("header")).to_contain_text(re.compile("UNFINISHED.*rolling restart"))
    photograph(page, "interrupted-restart")
