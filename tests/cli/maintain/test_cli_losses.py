"""What two real brokers tell of the queues that go with one of them."""

import json
from types import SimpleNamespace
from typing import Any

import pytest

from rmqcluster.broker.account import MONITOR_USER
from rmqcluster.cluster.core.model import Announcement, BrokerPhase, DiskKind, Purpose, StoreView, View
from rmqcluster.cluster.core.records import Boot
from rmqcluster.operate.losses import PLUGINS_UNSEEN, UNSEEN, losses
from tests.support.broker_rig import rigs
from tests.support.common import PATIENCE_SECONDS, wait_until

pytestmark = pytest.mark.broker


def queue(name: str, vhost: str, **arguments: object) -> dict[str, object]:
    named = {key.replace("_", "-"): value for key, value in arguments.items()}
    return {"name": name, "vhost": vhost, "durable": True, "auto_delete": False, "arguments": named}


def definitions() -> bytes:
    quorum = {"x_queue_type": "quorum"}
    nothing = dict.fromkeys(("configure", "write", "read"), "^$")
    made = {
        "vhosts": [{"name": "/seen"}, {"name": "/unseen"}],
        "permissions": [{"user": MONITOR_USER, "vhost": "/seen", **nothing}],
        "queues": [
            queue("classic", "/seen"),
            queue("sole", "/seen", **quorum, x_quorum_initial_group_size=1),
            queue("pair", "/seen", **quorum, x_quorum_initial_group_size=2),
            queue("classic", "/unseen"),
        ],
    }
    return json.dumps(made).encode()


@pytest.mark.slow
def test_h3_queues_of_a_node_that_is_given_up(monkeypatch: pytest.MonkeyPatch) -> None:
    """They are named while it runs and after it died, as far as they are shown; the list is never called complete."""
    # An answer that comes late is reported as none, which is right and not what is looked at here.
    monkeypatch.setattr("rmqcluster.operate.losses.READ_SECONDS", PATIENCE_SECONDS)
    with rigs(2) as [one, two]:  # of two, the one that is left goes on answering
        one.start_ready()
        two.start_ready(Boot(Purpose.JOIN, "c1", one.settings.node))
        two.ctl.import_definitions(definitions())
        names = frozenset((one.settings.node, two.settings.node))
        said = Announcement(
            node=one.settings.node,
            instance="i",
            disk=DiskKind.DATA,
            broker=BrokerPhase.READY,
            view=View(names, names),
        )
        view = StoreView(members=names, master=one.settings.node, announcements={one.settings.node: said})
        own = {one.settings.node: f"127.0.0.1:{one.settings.management_port}"}
        session: Any = SimpleNamespace(settings=one.settings, brokers=own)
        gone = frozenset((two.settings.node,))
        before = losses(session, view, gone)
        two.process.kill()
        two.until(BrokerPhase.DOWN)
        # A broker that has not noticed the death yet may list the dead one's queues neither as running nor as down.
        after = wait_until(
            lambda: (told := losses(session, view, gone)).dying and told, PATIENCE_SECONDS, "the dead node's queues"
        )

    assert before.dying == ("classic /seen classic", "quorum /seen sole")
    assert after.dying[0] == "classic /seen classic"
    assert "quorum /seen pair" not in after.dying
    assert before.sentences[-2:] == after.sentences[-2:] == (UNSEEN, PLUGINS_UNSEEN)  # no lease holder has looked
