"""The status advises no step that loses a plugin's data, and names what has one copy."""

from dataclasses import replace

import pytest

from rmqcluster.base.config.settings import Secret
from rmqcluster.cluster.core.queues.plugin_data import MnesiaPlugin, PluginData, PluginTable
from rmqcluster.cluster.status.model import Verdict
from rmqcluster.cluster.store import codec, fields
from rmqcluster.supervisor.api.page.document import page_html
from tests.support.builders.flags_by_series import FLAGS
from tests.support.builders.status_builder import A, B, C, said, status, store

TABLE = PluginTable(C, "kept", 50, frozenset({C}))
FILLED = PluginData((TABLE,), (MnesiaPlugin(C, "keeper", True),))


def upgraded(data, flags=FLAGS["4.1"]):
    members = {node: said(node, version="4.2.5", flags=flags) for node in (A, B, C)}
    return status(store(members | {A: replace(members[A], plugin_data=data)}))


@pytest.mark.parametrize(
    ("data", "advice"),
    [
        (PluginData(), "to end the upgrade: rmqcluster finalize"),
        (replace(FILLED, tables=(replace(TABLE, rows=0),)), "to end the upgrade: rmqcluster finalize"),
        (FILLED, "rmqcluster finalize --keep-mnesia"),
        (PluginData(unread=frozenset({C})), "rmqcluster finalize --plan"),
        (None, "rmqcluster finalize --plan"),
    ],
)
def test_the_move_to_khepri_is_advised_only_if_it_is_known_to_lose_nothing(data, advice):
    found = upgraded(data)

    assert (found.verdict, [do[-len(advice) :] for do in found.do]) == (Verdict.HEALTHY, [advice])


def test_with_only_khepri_left_it_says_what_is_in_the_way():
    found = upgraded(FILLED, FLAGS["4.1"] | {"rabbitmq_4.2.0"})
    page = page_html(found, A, (), 15, 0, outside=False)

    assert ("finalize" in page, "stop the publishers" in page) == (False, True)
    assert f"data of plugins has one copy only: 50 rows in the Mnesia table kept on {C}" in found.notes


def test_it_travels_in_an_announcement():
    data = replace(FILLED, tables=(TABLE, replace(TABLE, rows=None, in_mnesia=False)), unread=frozenset({B}))
    raw = codec.sign("key", said(A, plugin_data=data), None, Secret("c"))

    assert codec.unsigned(raw, fields.announcement).plugin_data == data
