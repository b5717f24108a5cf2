"""A cluster, and a browser that has the status page of one member open."""

import shutil
from collections.abc import Iterator

import pytest
from playwright.sync_api import Browser, Page, expect, sync_playwright

from rmqcluster.deploy.demo.tcp_ports import free_ports
from tests.page.page_checks import PATIENCE_MS, VIEWPORT, WATCHING, await_verdict
from tests.page.served_member import ServedMember
from tests.support.clusters.cluster import Cluster
from tests.support.clusters.shared import pytest_runtest_makereport, shared  # noqa: F401 - the first is a hook

expect.set_options(timeout=PATIENCE_MS)


def formed_with_a_login_port() -> Cluster:
    made = Cluster()
    try:
        made.redis_start()
        made.start(1, 2)
        made.start(WATCHING, extra={"RMQCLUSTER_HTTP_LOGIN_PORT": str(free_ports(1)[0])})
        made.await_members()
    except BaseException:
        made.close()
        raise
    return made


@pytest.fixture
def formed(request: pytest.FixtureRequest) -> Cluster:
    """Shared by all tests: each leaves it as it found it."""
    return shared(request, formed_with_a_login_port)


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
    await_verdict(opened, "HEALTHY")
    yield opened
    context.close()
    assert troubles == []
