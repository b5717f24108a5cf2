"""The status page in a browser, while a real cluster loses and regains its parts.

With SCREENSHOTS=1 the pictures of the documentation are taken on the way.
"""

import json
import os
import re
import signal
import time
import urllib.request
from collections.abc import Callable

import pytest
from playwright.sync_api import Browser, HttpCredentials, Page, expect

from rmqcluster.client import Bus, BusSettings
from rmqcluster.cluster.core.model import Policy
from rmqcluster.cluster.status.format import short_name
from rmqcluster.deploy.demo import proc, tasks
from tests.page.page_checks import (
    FIRST_VIEW_BYTES_MAX,
    VIEWPORT,
    WATCHING,
    assert_everybody_can_use,
    await_refreshes,
    await_verdict,
    picture,
    record_views,
    titles,
)
from tests.support.clusters.cluster import Cluster

pytestmark = pytest.mark.alone

SEEN_SECONDS = 2.0  # from the death of a broker to the page that shows it
LOST_SECONDS = Policy().ttl_seconds + 2.0  # the same for a member that nobody is left to tell of
EVIL = "<img src=x onerror=document.title='hacked'>"


def card(page: Page, cluster: Cluster, number: int) -> str:
    """What the page says of this member."""
    return page.locator(".members li", has_text=cluster.name(number)).inner_text()


def seconds_until_degraded(page: Page, harm: Callable[[], None]) -> float:
    """The page itself notes the time, because Playwright looks at it only twice a second."""
    views = record_views(page)
    began_at = time.time()
    harm()
    await_verdict(page, "DEGRADED")
    return next(view.at for view in views() if view.at > began_at and "DEGRADED" in view.headline) - began_at


def assert_is_advised(command: str, cluster: Cluster, words: str) -> None:
    assert re.fullmatch(rf"DEMO_DIR={cluster.demo.directory} \S*rmqcluster --demo {words}", command)


def test_the_first_view_is_small_and_whole(browser: Browser, address: str, formed: Cluster) -> None:
    """All that it loads until it is complete, queue facts included, has at most 60 kB."""
    page = browser.new_page(viewport=VIEWPORT)
    received = []
    watching = page.context.new_cdp_session(page)
    watching.send("Network.enable")
    watching.on("Network.dataReceived", lambda part: received.append(part["dataLength"]))
    page.goto(address)
    expect(page.locator("#queues")).to_contain_text("counted by")
    loaded = sum(received)
    expect(page.locator(".members li")).to_contain_text([re.compile(r"heartbeat .* ago.*leads \d.*up \d")] * 3)
    await_verdict(page, "HEALTHY")
    expect(titles(page)).to_have_text(["The cluster was founded"])
    expect(page.locator("#warnings p")).to_have_text(["none"])
    expect(page.locator(".acts dd")).to_have_text(["nothing", "nothing"])
    picture(page, "healthy", last="#history")
    assert_everybody_can_use(page)
    page.close()

    print(f"the first view has {loaded} bytes")
    assert 0 < loaded <= FIRST_VIEW_BYTES_MAX


def test_a_killed_broker_is_shown_at_once(page: Page, formed: Cluster) -> None:
    """Its supervisor tells it: all pages show it within two seconds, and then its return by itself."""
    broker = formed.broker_pid(1)
    took = seconds_until_degraded(page, lambda: os.kill(broker, signal.SIGKILL))
    await_verdict(page, "HEALTHY")

    print(f"a killed broker was shown after {took:.2f} s")
    assert took < SEEN_SECONDS
    expect(titles(page).first).to_have_text("rmq1 crashed")


def test_a_lost_member_is_shown_until_it_returns(page: Page, formed: Cluster) -> None:
    """Within its heartbeat's life, with what follows and what to type; the keyboard reaches that and copies it."""
    page.context.grant_permissions(["clipboard-read"])
    took = seconds_until_degraded(page, lambda: formed.kill(2))
    print(f"a lost member was shown after {took:.2f} s")

    expect(page.locator("header")).to_contain_text(f"{formed.name(2)} LOST")
    expect(page.locator(".next")).to_contain_text("keeps its place")
    assert "lost" in card(page, formed, 2)
    row = page.get_by_role("img", name=re.compile(f"^{short_name(formed.name(2))}:"))
    expect(row).to_have_attribute("aria-label", re.compile("until now member failed"))
    expect(page.locator(".members")).to_contain_text("replicas do not run")
    expect(page.locator(".acts .do")).to_contain_text("--demo replace")  # once it lasts
    picture(page, "lost-member")
    assert_everybody_can_use(page)

    page.locator("header a").last.focus()
    page.keyboard.press("Tab")
    page.keyboard.press("Enter")
    await_refreshes(page, 2)
    assert page.evaluate("document.activeElement.nodeName") == "BUTTON"
    assert_is_advised(page.evaluate("navigator.clipboard.readText()"), formed, "start 2")

    formed.start(2)
    await_verdict(page, "HEALTHY")
    assert "no heartbeat" not in card(page, formed, 2)
    assert took < LOST_SECONDS


def test_a_held_disk_names_its_command(page: Page, formed: Cluster) -> None:
    """A member without its disk, on another host, waits: the page says so, why, and the one command."""
    formed.kill(2)
    formed.lose_disk(2)
    formed.start(2, extra={"RMQCLUSTER_HOST_ID": "another-host"})
    expect(page.locator("header")).to_contain_text(f"{formed.name(2)} HELD")

    assert "HELD" in card(page, formed, 2)
    assert "its disk was last on demo-host2" in page.locator("header").inner_text()
    assert_is_advised(page.locator(".acts .do code").first.inner_text(), formed, f"replace {formed.name(2)}")
    picture(page, "held-disk")


def test_without_redis_it_says_what_this_member_knows(page: Page, formed: Cluster) -> None:
    """The brokers serve and are shown to; heartbeats are unknown, not missing. It heals by itself."""
    expect(page.locator("#queues")).to_contain_text("none of")
    formed.redis_kill()
    await_verdict(page, "COORDINATION LOST")

    expect(page.locator("h1")).to_contain_text("Brokers 3 of 3 serve, clients unaffected")
    expect(page.locator(".members")).not_to_contain_text("no heartbeat")
    assert "heartbeat unknown" in card(page, formed, 1)
    assert_is_advised(page.locator(".acts .do code").first.inner_text(), formed, "up")
    picture(page, "redis-gone")
    formed.redis_start()
    await_verdict(page, "HEALTHY")


def test_after_a_thaw_nothing_contradicts_the_headline(page: Page, formed: Cluster) -> None:
    """The brokers' statistics go on missing its replicas for a while."""
    broker = formed.broker_pid(2)
    formed.pause_process(broker)
    try:
        expect(page.locator("#queues")).to_contain_text("no replica runs on rmq2")
        expect(page.locator(".members")).to_contain_text("replicas do not run")
        views = record_views(page)
    finally:
        formed.resume_process(broker)
    await_verdict(page, "HEALTHY")
    expect(page.locator("#queues")).to_contain_text("none of")

    healthy_figures = {view.figures for view in views() if "HEALTHY" in view.headline}
    assert healthy_figures
    assert not [figures for figures in healthy_figures if "replica" in figures]
    assert formed.broker_pid(2) == broker


def test_text_from_outside_is_text(page: Page, formed: Cluster) -> None:
    """Markup in the name of a queue and in the reason of a pause is shown, and does nothing."""
    with formed.channel(1) as channel:
        one_copy = {"x-queue-type": "quorum", "x-quorum-initial-group-size": 1}
        channel.queue_declare(EVIL, durable=True, arguments=one_copy)
        formed.ask(1, "pause", "--for", "60s", "--why", EVIL)
        expect(page.locator("header")).to_contain_text(EVIL)
        page.reload()
        expect(page.locator("#queues")).to_contain_text(EVIL)
        formed.ask(1, "resume")
        channel.queue_delete(EVIL)

    assert page.locator("img[src]").count() == 0
    assert "hacked" not in page.title()


def test_outside_it_asks_for_a_login(browser: Browser, address: str, formed: Cluster) -> None:
    """With the password it is the same page, as it changes; links to members' own addresses are left out."""
    with urllib.request.urlopen(f"{address}config") as answer:
        port = json.load(answer)["RMQCLUSTER_HTTP_LOGIN_PORT"]
    outside = f"http://{formed.address(WATCHING)}:{port}/"
    stranger, known = (browser.new_context(http_credentials=login) for login in (None, login_of(formed)))
    refused = stranger.request.get(outside).status
    page = known.new_page()
    page.goto(outside)
    expect(page.locator("#queues")).to_contain_text("counted by")
    links = page.locator("a[href^=http]").count()
    stranger.close()
    known.close()

    assert (refused, links) == (401, 0)


def test_tasks_and_instances_are_shown_while_there_are_any(page: Page, formed: Cluster) -> None:
    """An instance links to its console, and what it says of itself is text; without a scheduler no number stays."""
    expect(page.locator("#work")).to_be_hidden()
    formed.demo = tasks.start(formed.demo, formed.owner, lambda words: None)
    settings = BusSettings(formed.servers(user="app1", secret="application"))
    with Bus("shop-1", settings, version="2.4", console="https://shop.example/"):
        expect(page.locator("#tasks")).to_contain_text("workers: 2 small")
        expect(page.locator("#peers a")).to_have_attribute("href", "https://shop.example/")
        picture(page, "work", first="#work", last="#work")
        assert_everybody_can_use(page)
    with Bus("evil", settings, version=EVIL):
        expect(page.locator("#peers")).to_contain_text(EVIL)
    proc.end(tasks.processes(formed.demo), term_seconds=0)
    expect(page.locator("#tasks")).to_contain_text("no scheduler answers")
    expect(page.locator("#peers")).to_have_count(0)


def login_of(cluster: Cluster) -> HttpCredentials:
    return {"username": "anybody", "password": cluster.secret("http")}
