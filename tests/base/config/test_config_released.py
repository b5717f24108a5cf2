"""Configurations that an earlier release ran with still start."""

import pytest

from rmqcluster.base.config.settings import Secret
from rmqcluster.cluster.store.address import Login, read_address
from tests.base.config.config_rig import CANARY, accepted


@pytest.mark.parametrize(("heartbeat", "ttl"), [("5", 15), ("1.1", 3.3), ("1", 3), ("0.2", 3), ("3600", 10800)])
def test_the_default_ttl_follows_the_heartbeat(heartbeat, ttl):
    """Three heartbeats, but never less than the default; `/config` shows the value in use."""
    settings = accepted({"RMQCLUSTER_HEARTBEAT_SECONDS": heartbeat})
    assert settings.policy.ttl_seconds == ttl
    assert dict(settings.effective)["RMQCLUSTER_TTL_SECONDS"] == str(ttl)


def test_a_short_http_token_is_ignored_with_a_warning():
    """It could be guessed, so it opens nothing; that is no reason to keep a broker down."""
    settings = accepted({"RMQCLUSTER_HTTP_TOKEN": CANARY})
    [warning] = settings.warnings
    assert settings.http_token is None
    assert "16 characters" in warning
    assert CANARY not in warning


@pytest.mark.parametrize("password", ["100%", "pässword", "a@b"])
def test_an_unambiguous_password_in_the_redis_url_needs_no_encoding(password):
    """None of these can be mistaken for a host."""
    address = read_address(accepted({"REDIS_URL": f"redis://:{password}@redis"}).redis)
    assert (address.places, address.login.password) == ((("redis", 6379),), Secret(password))


@pytest.mark.parametrize("other", [{"REDIS_PASS": CANARY}, {"REDIS_USER": "other", "REDIS_PASS": CANARY}])
def test_the_login_in_the_redis_url_wins(other):
    """`init` always writes a REDIS_PASS."""
    settings = accepted({"REDIS_URL": "redis://me:secret@redis", **other})
    assert read_address(settings.redis).login == Login("me", Secret("secret"))
    assert [warning.partition(":")[0] for warning in settings.warnings] == list(other)
    assert CANARY not in str(settings.warnings)


def test_a_dot_in_the_node_name_wins_over_short_names():
    """Erlang has no short name with a dot."""
    settings = accepted({"RABBITMQ_USE_LONGNAME": "false", "RABBITMQ_NODENAME": "mq@a.b"})
    assert settings.node == "mq@a.b"
    assert settings.warnings[0].startswith("RABBITMQ_USE_LONGNAME: not used")


def test_a_configuration_directory_may_have_any_name(tmp_path):
    """Brackets are only refused in a pattern."""
    directory = tmp_path / "conf[1].d"
    directory.mkdir()
    assert accepted({"RABBITMQ_CONFIG_FILES": str(directory)}).paths.config_files == directory
