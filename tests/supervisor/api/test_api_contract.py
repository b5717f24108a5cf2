"""The server keeps to its own OpenAPI document: schemathesis sends what the document allows, and what it does not."""

import time
from collections.abc import Iterator
from dataclasses import replace

import pytest
import schemathesis
from hypothesis import Phase, assume, given, settings
from schemathesis import BaseSchema, Case, GenerationMode

from rmqcluster.base.config.settings import Secret
from rmqcluster.cluster.core import bus_peers
from rmqcluster.cluster.core.records import Event
from rmqcluster.cluster.status.queue_problems import PATH
from rmqcluster.cluster.store import link_reports
from rmqcluster.supervisor.api import feed
from rmqcluster.supervisor.api.lookups import UPTIMES, lookups
from rmqcluster.supervisor.api.routes import ROUTES
from rmqcluster.supervisor.api.server import ApiServer
from rmqcluster.supervisor.api.witness import Witness
from tests.support.builders.scenes import TOKEN, Redis, snapshot
from tests.support.builders.scenes import settings as supervisor_settings
from tests.support.builders.shown_reports import NO_LINKS, troubled

EXAMPLES = 10
QUEUE = {"vhost": "/fog", "name": "q", "type": "quorum", "members": ["rabbit@a"], "online": []}
ANSWERS = {
    PATH: [QUEUE],
    bus_peers.PATH: {"items": [{"arguments": {bus_peers.ARGUMENT: {"name": "shop"}}}]},
    UPTIMES: [{"name": "rabbit@a", "running": True, "uptime": 1000}],
    "/tasks": {"tasks": {"waiting": 1}, "workers": {"small": 2}},
}


def ask(path: str, seconds: float) -> object:
    return ANSWERS[path]


@pytest.fixture(scope="module")
def described() -> Iterator[BaseSchema]:
    """A supervisor with something to show, whose streams end soon."""
    before, feed.STREAM_SECONDS = feed.STREAM_SECONDS, 0.01
    running = ApiServer(supervisor_settings())
    seen = snapshot(events=(Event("rabbit@a", "master", "moved", 850, 3, at=1.0, id="1-0"),))
    seen = replace(seen, said=replace(seen.said, site_phase="serving"))
    seen = replace(seen, workload=replace(troubled(), unchecked=(NO_LINKS,)))
    witness = Witness(lambda node: (), print)
    running.attach(lambda: replace(seen, tick_at=time.monotonic()), Redis(), lookups(ask, ask), witness.answer)
    running.serve_links(lambda nonce: link_reports.encode((), nonce, Secret("cookie")))
    running.start()
    yield schemathesis.openapi.from_url(f"http://127.0.0.1:{running.port}/openapi.json")
    running.stop()
    feed.STREAM_SECONDS = before


@pytest.mark.ci
# On Python 3.15, Hypothesis does not find the reference that it keeps to its own generator.
@pytest.mark.filterwarnings("ignore:It looks like `register_random` was passed")
@pytest.mark.parametrize(
    ("path", "mode"),
    [(path, GenerationMode.POSITIVE) for path in ROUTES]
    + [(path, GenerationMode.NEGATIVE) for path, route in ROUTES.items() if route.parameters],
)
def test_every_route_is_as_described(described: BaseSchema, path: str, mode: GenerationMode) -> None:
    """Status, type and document of each answer are those that `/openapi.json` has, and no request breaks a route."""
    operation, answered = described[path]["POST" if ROUTES[path].changes else "GET"], set[int]()

    @settings(max_examples=EXAMPLES, derandomize=True, database=None, deadline=None, phases=[Phase.generate])
    @given(case=operation.as_strategy(generation_mode=mode))
    def keeps_to_it(case: Case) -> None:
        assume(not any(value in ([], [[]], {}) for value in (case.query or {}).values()))  # it would not be sent
        answered.add(case.call_and_validate(headers={"Authorization": f"Bearer {TOKEN}"}).status_code)

    keeps_to_it()
    assert answered
    assert answered <= {200, *ROUTES[path].statuses}
