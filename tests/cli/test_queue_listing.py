"""`queues` sees every virtual host as the administrator, and says what it misses without that account."""

from types import SimpleNamespace

import pytest

from rmqcluster.base.config.settings import Account, Rights, Secret, Settings
from rmqcluster.broker.http import ManagementClient, ReplyLost
from rmqcluster.errors import BrokerRefused
from rmqcluster.operate.queue_listing import COUNTS_PATH, PARAMETERS_PATH, TOTAL_PATH, list_queues

PROVISIONED = [{"vhost": "/fog", "name": "tasks"}, {"vhost": "/fog", "name": "replies", "exclusive": True}]


def answer(client, path):
    is_admin = client.user == "admin"
    if (is_admin and client.password.value != "right") or (path == PARAMETERS_PATH and not is_admin):
        raise BrokerRefused("HTTP 401")
    if path == TOTAL_PATH:
        return {"object_totals": {"queues": 3}}
    if path == PARAMETERS_PATH:
        return [{"name": "rmqcluster_classic", "value": {"shop": ["*"]}}]
    return PROVISIONED + [{"vhost": "shop", "name": "mail"}] * is_admin


@pytest.mark.parametrize(
    ("password", "marked", "unseen"),
    [("right", {"tasks": False, "mail": True}, 0), ("outdated", {"tasks": False}, 1), (None, {"tasks": False}, 1)],
)
def test_what_is_listed(monkeypatch, password, marked, unseen):
    monkeypatch.setattr(ManagementClient, "get", answer)
    accounts = (Account("admin", Secret(password), Rights.ADMINISTRATOR),) if password else ()
    settings = Settings("rabbit@a", Secret("cookie"), accounts=accounts)
    listing = list_queues(SimpleNamespace(settings=settings, brokers={"rabbit@a": "127.0.0.1:1"}), None)
    assert ({queue.name: queue.on_purpose for queue in listing.queues}, listing.unseen) == (marked, unseen)


@pytest.mark.parametrize(("does_queue_hang", "ready"), [(False, 7), (True, None)])
def test_queues_are_listed_while_the_statistics_hang(monkeypatch, does_queue_hang, ready):
    def answer_without_statistics(client, path):
        if "disable_stats=true" not in path or (path == COUNTS_PATH and does_queue_hang):
            raise ReplyLost("timed out")
        if path == COUNTS_PATH:
            return [{"vhost": "/fog", "name": "tasks", "messages_ready": 7}]
        return answer(client, path)

    monkeypatch.setattr(ManagementClient, "get", answer_without_statistics)
    session = SimpleNamespace(settings=Settings("rabbit@a", Secret("cookie")), brokers={"rabbit@a": "127.0.0.1:1"})
    listing = list_queues(session, None)

    assert [(queue.name, queue.ready, queue.consumers) for queue in listing.queues] == [("tasks", ready, None)]
    assert listing.do_statistics_hang
