"""A cluster, and a browser that has the status page of one member open."""

import shutil
import time
from collections.abc import Iterator

import pytest
from playwright.sync_api import Browser, Page, sync_playwright

from rmqcluster.base.config.settings import Secret
from rmqcluster.cluster.core.records import Event
from rmqcluster.cluster.status.format import utc
from rmqcluster.cluster.store.events import to_fields
from rmqcluster.deploy.demo.tcp_ports import free_ports
from tests.page.page_checks import VIEWPORT, WATCHING
from tests.page.served_member import ServedMember
from tests.support.builders.remark_builder import older_event
from tests.support.clusters.cluster import Cluster
from tests.support.clusters.shared import pytest_runtest_makereport, shared  # noqa: F401 - the first is a hook

EVENTS = "rabbitmq:events"


def formed_with_a_past() -> Cluster:
    """Three members whose history begins an hour ago: the stream keeps what it had before they started."""
    made = Cluster()
    try:
        made.redis_start()
        with made.redis() as client:
            for minutes_ago, event in past(made.name(1), made.name(2), made.name(3)):
                fields = to_fields(event, EVENTS, Secret(made.secret("cookie")))
                at = time.time() - 60 * minutes_ago
                client.xadd(EVENTS, dict(zip(fields[::2], fields[1::2], strict=True)), id=f"{at * 1000:.0f}-0")
        made.start(1, 2)
        made.start(WATCHING, extra={"RMQCLUSTER_HTTP_LOGIN_PORT": str(free_ports(1)[0])})
        made.await_members()
    except BaseException:
        made.close()
        raise
    return made


def past(a: str, b: str, c: str) -> list[tuple[float, Event]]:
    """Minutes ago, oldest first: a crash, a pause, a lost member and its return."""
    pause = f"until {utc(time.time() - 60 * 22)} by operator ann@manager1 pid 7: new switch"
    return [
        (50, older_event(a, "TakeLease", "the monitor lease is mine", epoch=2)),
        (47, older_event(c, "crash", "the broker exited: killed by SIGKILL")),
        (46, older_event(c, "boot", "its broker has exited: it boots again with its data")),
        (45, older_event(f"monitor {a}", "operation", "rebalance", operation="one")),
        (44, older_event(a, "done", "4 queue leaders were moved", operation="one")),
        (33, older_event("operator ann@manager1 pid 7", "pause", pause)),
        (15, older_event(a, "RemoveMember", f"LOST {b}: no heartbeat, and the brokers do not see it")),
        (14.9, older_event(a, "SetMaster", f"master {a} (was {b})", epoch=2)),
        (9, older_event(b, "boot", "it boots with its data")),
        (8, older_event(f"monitor {a}", "operation", "rebalance", operation="two")),
        (7.5, older_event(a, "done", "5 queue leaders were moved", operation="two")),
    ]


@pytest.fixture
def formed(request: pytest.FixtureRequest) -> Cluster:
    """Shared by all tests: each leaves it as it found it."""
    return shared(request, formed_with_a_past)


@pytest.fixture
def member() -> Iterator[ServedMember]:
    served = ServedMember()
    yield served
    served.kill()


@pytest.fixture(scope="session")
def browser() -> Iterator[Browser]:
    with sync_playwright() as playwright:
        started = playwright.chromium.launch(executable_path=shutil.which("chromium"))
        yield started
        started.close()


@pytest.fixture
def address(formed: Cluster) -> str:
    """Of the page, once all three members serve."""
    formed.heal()
    return f"http://{formed.address(WATCHING)}:{formed.demo.node(WATCHING).http_port}/"


@pytest.fixture
def page(browser: Browser, address: str) -> Iterator[Page]:
    """Open and healthy. The test fails if its script does, or if the policy stopped anything."""
    context = browser.new_context(viewport=VIEWPORT)
    opened, troubles = context.new_page(), []
    opened.on("pageerror", lambda error: troubles.append(str(error)))
    opened.on("console", lambda said: "Security Policy" in said.text and troubles.append(said.text))
    opened.goto(address)
    opened.locator("h1", has_text="HEALTHY").wait_for()
    yield opened
    context.close()
    assert troubles == []
