"""A password with an unescaped / or @ is refused in every URL, and never shown."""

import pytest

from rmqcluster.base.config.load import load
from rmqcluster.client.servers import configured
from rmqcluster.errors import ConfigurationError, WrongArgument
from rmqcluster.operate.migration.addresses import api_address
from rmqcluster.tasks.storage.database import full_address

READERS = {
    "amqp": lambda url: configured({"RMQCLUSTER_SERVERS": url}, None),
    "dns+amqps": lambda url: configured({"RMQCLUSTER_SERVERS": url}, None),
    "redis": lambda url: load({"REDIS_URL": url}, None, role="client"),
    "postgresql": lambda url: full_address(url, "test"),
    "https": api_address,
}


@pytest.mark.parametrize("scheme", READERS)
@pytest.mark.parametrize(
    "rest", ["u:12/s3cr@host", "u:/s3cr@host/0", "u:s3cr/x@host", "u:12/s3cr/y@host:1/0", "u:p@s3cr/x@host:1/0"]
)
def test_a_slash_in_a_password_does_not_make_the_user_a_host(scheme, rest):
    with pytest.raises((ConfigurationError, WrongArgument)) as refusal:
        READERS[scheme](f"{scheme}://{rest}")

    assert "s3cr" not in str(refusal.value)


def test_libpq_does_not_get_a_piece_of_a_password_as_the_host():
    with pytest.raises(ConfigurationError, match="%40 for @"):
        READERS["postgresql"]("postgresql://u:p@s3cr@host/db")


@pytest.mark.parametrize("url", ["amqp://u:p@host/team@corp", "amqp://host/team@corp", "amqp://host:1/team%40corp"])
def test_a_vhost_may_have_an_at_sign(url):
    assert [(server.host, server.vhost) for server in READERS["amqp"](url).listed] == [("host", "team@corp")]


@pytest.mark.parametrize(
    "url", ["postgresql://host:1/db?user=me@corp", "postgresql://u:12%2Fx@host/db", "host=host password=a:1/b@c@d"]
)
def test_other_addresses_of_postgresql_stay(url):
    assert "host=host" in READERS["postgresql"](url)
