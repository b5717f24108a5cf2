"""RMQCLUSTER_SERVERS as people type it."""

import pytest

from rmqcluster.client.servers import configured, configured_bus
from rmqcluster.errors import ConfigurationError


@pytest.mark.parametrize("between", [",", ", ", ";", " ; ", "\n", "\r\n", " ", ",\n  ", ",,", "\n# the second\n"])
@pytest.mark.parametrize("end", ["", ",", "\n"])
def test_any_separator_gives_two_servers(between: str, end: str) -> None:
    servers = configured({"RMQCLUSTER_SERVERS": f"amqp://u:p@a{between}amqps://u:q@b:1/v{end}"}, None)
    assert [(one.host, one.password, one.vhost) for one in servers.listed] == [("a", "p", "/fog"), ("b", "q", "v")]


@pytest.mark.parametrize("password", ["sec,ret", "sec;ret", "sec ret", "sec@ret"])
def test_a_separator_in_a_password_separates_nothing(password: str) -> None:
    servers = configured({"RMQCLUSTER_SERVERS": f"amqp://u:{password}@a,amqp://u:{password}@b"}, None)
    assert [(one.host, one.password) for one in servers.listed] == [("a", password), ("b", password)]


@pytest.mark.parametrize(
    "text",
    [
        *("amqp://u:canary", "amqp://u:canary/x@a", "amqp://u:x@canary#y@a", "u:canary@a", '"amqp://u:canary@a"'),
        *("amqp://a,b", "amqp://a;b", "amqp://a b", "amqp://a\nb", "amqp://a/v,b", "amqp://a,u:canary@b"),
        *("amqp://u:canary@a,u:canary@b", ","),
    ],
)
def test_a_refusal_names_the_setting_and_shows_nothing_of_its_value(text: str) -> None:
    with pytest.raises(ConfigurationError, match=r"^RMQCLUSTER_SERVERS: its value is not") as refused:
        configured({"RMQCLUSTER_SERVERS": text}, None)
    assert "canary" not in str(refused.value)


def test_a_refusal_names_the_entry() -> None:
    with pytest.raises(ConfigurationError, match=r"^RMQCLUSTER_BUS_URL: entry 2 is not"):
        configured_bus({"RMQCLUSTER_BUS_URL": "amqp://a,ampq://b"}, None)
