"""Whose connections RabbitMQ closes when permissions are imported or removed."""

import pytest

from rmqcluster.broker.definitions.disconnections import closes_connections, disconnections

RIGHTS = {"user": "blog", "vhost": "shop", "configure": "", "write": "^a", "read": "^a"}
TOPIC = {"user": "blog", "vhost": "shop", "exchange": "amq.topic", "write": "^a", "read": "^a"}
PRESENT = {"users": [{"name": "blog"}], "permissions": [RIGHTS], "topic_permissions": [TOPIC]}


@pytest.mark.parametrize("version", ["4.3.9", "4.3.10", "4.3", "4.4.2", "4.5.0", "5.0.0", "", None])
def test_versions_that_close_connections_or_may(version):
    assert closes_connections(version)


@pytest.mark.parametrize("version", ["3.13.7", "4.2.9", "4.3.8", "4.4.0", "4.4.1"])
def test_versions_that_close_none(version):
    assert disconnections(version, PRESENT, {"permissions": [RIGHTS | {"read": ""}]}, {"permissions": [RIGHTS]}) == []


@pytest.mark.parametrize(
    ("imported", "removed"),
    [
        ({"permissions": [RIGHTS | {"read": ""}]}, {}),
        ({"permissions": [RIGHTS | {"configure": ".*"}]}, {}),
        ({"topic_permissions": [TOPIC | {"write": ".*"}]}, {}),
        ({"topic_permissions": [TOPIC | {"exchange": "events"}]}, {}),
        ({"permissions": [RIGHTS | {"read": ""}], "topic_permissions": [TOPIC | {"read": ""}]}, {}),
        ({}, {"permissions": [RIGHTS]}),
    ],
)
def test_changes_that_disconnect_the_account(imported, removed):
    assert disconnections("4.4.2", PRESENT, imported, removed) == [("blog", "shop")]


@pytest.mark.parametrize(
    ("imported", "removed"),
    [
        (PRESENT, {}),
        ({"users": [{"name": "blog", "password_hash": "new", "tags": ["monitoring"]}]}, {}),
        ({"permissions": [RIGHTS | {"vhost": "new"}], "topic_permissions": [TOPIC | {"vhost": "new"}]}, {}),
        ({}, {"topic_permissions": [TOPIC]}),
    ],
)
def test_changes_that_disconnect_nobody(imported, removed):
    assert disconnections("4.4.2", PRESENT, imported, removed) == []
