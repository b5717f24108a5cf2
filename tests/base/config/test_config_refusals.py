"""Which settings are refused or warned of, and in which words."""

import re
from pathlib import Path

import pytest

from rmqcluster.broker.conf.generated import FOUNDING_VHOST
from tests.base.config.config_rig import CANARY, accepted, refused

BAD = [
    ("RMQCLUSTER_SIZE", "0"),
    ("RMQCLUSTER_SIZE", "three"),
    ("RMQCLUSTER_SIZE", "-1"),
    ("RMQCLUSTER_SIZE", "3.0"),
    ("RMQCLUSTER_SIZE", "٣"),
    ("RMQCLUSTER_HEARTBEAT_SECONDS", "0"),
    ("RMQCLUSTER_HEARTBEAT_SECONDS", "nan"),
    ("RMQCLUSTER_HEARTBEAT_SECONDS", "5x"),
    ("RMQCLUSTER_TTL_SECONDS", "2.9"),
    ("RMQCLUSTER_TTL_SECONDS", "1e9"),
    ("RMQCLUSTER_REDIS_WAIT_SECONDS", "inf"),
    ("RMQCLUSTER_MASTER_WAIT_SECONDS", "-1"),
    ("RMQCLUSTER_STOP_SECONDS", "0"),
    ("RMQCLUSTER_PEER_TIMEOUT_SECONDS", "0.1"),
    ("RMQCLUSTER_SETTLE_SECONDS", " "),
    ("RMQCLUSTER_PREFIX", "a b"),
    ("RMQCLUSTER_PREFIX", "rabbitmq:"),
    ("RMQCLUSTER_PREFIX", "rabbit*"),
    ("RMQCLUSTER_JOIN", "auto"),
    ("RMQCLUSTER_LOG", "JSON"),
    ("RMQCLUSTER_HTTP_BIND", "everywhere"),
    ("RMQCLUSTER_HTTP_PORT", "65536"),
    ("RMQCLUSTER_MANAGEMENT_PORT", "0"),
    ("RMQCLUSTER_DEFINITIONS", "definitions.json"),
    ("RMQCLUSTER_HOST_ID", "{{.Node.ID}}"),
    ("RABBITMQ_NODE_PORT", "amqp"),
    ("RABBITMQ_MNESIA_BASE", "mnesia"),
    ("RABBITMQ_CONFIG_FILES", "conf.d"),
    ("RABBITMQ_CONFIG_FILES", "/etc/*/conf.d"),
    ("RABBITMQ_CONFIG_FILES", "/etc/rabbitmq/**"),
    ("RABBITMQ_CONFIG_FILES", "/etc/rabbitmq/{a,b}.conf"),
    ("RABBITMQ_NODENAME", "-rf@host"),
    ("RABBITMQ_NODENAME", "rabbit@-host"),
    ("RABBITMQ_NODENAME", "rabbit@"),
    ("RABBITMQ_NODENAME", "@host"),
    ("RABBITMQ_NODENAME", "rabbit@a@b"),
    ("RABBITMQ_NODENAME", "Rabbit@host"),
    ("RABBITMQ_NODENAME", "rabbit@host\n"),
    ("RABBITMQ_NODENAME", "rabbit@host;reboot"),
    ("RABBITMQ_NODENAME", "rabbit@" + "h" * 300),
    ("ERL_EPMD_PORT", "x"),
    ("RABBITMQ_USE_LONGNAME", "maybe"),
    ("REDIS_PORT", "x"),
    ("REDIS_HOST", "redis:6379"),
    ("REDIS_HOST", "-h"),
]


@pytest.mark.parametrize(("name", "value"), BAD)
def test_bad_value_names_variable_value_and_what_is_allowed(name: str, value: str):
    """A bad value is refused in one line: the variable, the value made printable, what to give."""
    text = refused({name: value})

    assert re.match(rf"{name}: \".+\" is not allowed; give .+", text)
    assert "\n" not in text


BAD_SECRETS = [
    ("RABBITMQ_ERLANG_COOKIE", f"{CANARY} with space"),
    ("RABBITMQ_ERLANG_COOKIE", CANARY * 30),
    ("RABBITMQ_ERLANG_COOKIE", f"{CANARY}é"),
    ("REDIS_URL", f"http://u:{CANARY}@redis"),
    ("REDIS_URL", f"redis://u:{CANARY}@"),
    ("REDIS_URL", f"redis://u:{CANARY}@redis:99999"),
    ("REDIS_URL", f"redis://u:{CANARY}@[redis"),
    ("REDIS_URL", CANARY),
]


@pytest.mark.parametrize(("name", "value"), BAD_SECRETS)
def test_bad_secret_is_refused_without_being_shown(name: str, value: str):
    """A secret's value never enters an error text."""
    text = refused({name: value})

    assert text.startswith(f"{name}: ")
    assert "give" in text
    assert CANARY not in text


def test_all_problems_are_told_at_once():
    """An operator fixes everything in one go: every problem is a line of its own."""
    text = refused(
        {
            "RMQCLUSTER_SIZE": "x",
            "REDIS_PORT": "y",
            "MQ_ADMIN_USER": "admin",
            "RMQCLUSTER_SIEZ": "3",
            "RABBITMQ_ERLANG_COOKIE": "",
        }
    )

    assert sorted(line.split(":")[0] for line in text.splitlines()) == [
        "MQ_ADMIN_USER",
        "RABBITMQ_ERLANG_COOKIE",
        "REDIS_PORT",
        "RMQCLUSTER_SIEZ",
        "RMQCLUSTER_SIZE",
    ]


def test_unknown_name_of_ours_is_refused_with_the_nearest(tmp_path: Path):
    """A misspelt RMQCLUSTER_ name is refused wherever it stands; other programs' names are not ours to judge."""
    dotenv = tmp_path / ".env"
    dotenv.write_text("RMQCLUSTER_TTL_SECOND=9\nPOSTGRES_USER=fog\n")

    assert "did you mean RMQCLUSTER_TTL_SECONDS?" in refused({}, dotenv)
    assert "no such setting; remove it" in refused({"RMQCLUSTER_ZZZZZZZZZZZZZZZZZZ": "1"})
    assert "RMQCLUSTER_SIZE_FILE: no such setting" in refused({"RMQCLUSTER_SIZE_FILE": "/x"})
    assert "did you mean RMQCLUSTER_SIZE?" in refused({"RMQCLUSTER_SIEZ": "3"}, role="client")
    assert "did you mean MQ_NODE4_WORKER?" in accepted({"MQ_NODE4_WORKERS": "w"}).warnings[0]
    for cut, whole in {"TTL": "TTL_SECONDS", "HEARTBEAT": "HEARTBEAT_SECONDS", "STOP": "STOP_SECONDS"}.items():
        assert f"did you mean RMQCLUSTER_{whole}?" in refused({f"RMQCLUSTER_{cut}": "9"})


@pytest.mark.parametrize("name", ["RABBITMQ_DEFAULT_PASS_FILE", "RABBITMQ_DEFAULT_USER_FILE"])
def test_names_that_the_image_refuses_are_refused_with_ours(name: str):
    """RabbitMQ's image dies of these names; the message names the setting to use instead."""
    assert "use MQ_ADMIN" in refused({name: "/run/secrets/x"})


DEFAULT_LOGIN = {"RABBITMQ_DEFAULT_USER": "ada", "RABBITMQ_DEFAULT_PASS": CANARY}


@pytest.mark.parametrize("vhost", ["", "shop", "/fog"])
def test_the_default_account_of_the_image_is_known_but_is_none_of_ours(vhost):
    settings = accepted(DEFAULT_LOGIN | {"RABBITMQ_DEFAULT_VHOST": vhost})

    assert [(account.name, account.vhost) for account in settings.known_accounts] == [("ada", vhost or "/")]
    assert (settings.accounts, settings.warnings, settings.variables) == ((), (), ())
    assert CANARY not in repr(settings)


@pytest.mark.parametrize(
    ("others", "reason"),
    [
        ({"MQ_ADMIN_USER": "admin", "MQ_ADMIN_PASS": "x"}, "MQ_ADMIN_USER is given"),
        ({"MQ_APP1_USER": "ada", "MQ_APP1_PASS": "x"}, "another account's name"),
        ({"RABBITMQ_DEFAULT_PASS": ""}, "give both"),
        ({"RABBITMQ_DEFAULT_PASS": f"{CANARY}\udce9"}, "not UTF-8"),
        ({"RABBITMQ_DEFAULT_USER": "guest"}, "is removed"),
        ({"RABBITMQ_DEFAULT_USER": "rmqcluster-monitor"}, "own account"),
        ({"RABBITMQ_DEFAULT_USER": "a\nb"}, "has to be"),
        ({"RABBITMQ_DEFAULT_VHOST": "rmqcluster-founding"}, "is reserved"),
    ],
)
def test_an_unusable_default_account_keeps_no_member_from_starting(others, reason):
    settings = accepted(DEFAULT_LOGIN | others)
    [warning] = settings.warnings

    assert settings.default_account is None
    assert reason in warning
    assert CANARY not in warning


def test_default_account_of_the_image_is_not_used():
    """With a password alone, the image would create guest."""
    warnings = accepted({"RABBITMQ_DEFAULT_PASS": CANARY}).warnings

    assert any(warning.startswith("RABBITMQ_DEFAULT_PASS: not used") for warning in warnings)
    assert CANARY not in "".join(warnings)


def test_ttl_needs_three_heartbeats():
    """Three beats are enough, a little less is not, and the message does the sum."""
    assert accepted({"RMQCLUSTER_HEARTBEAT_SECONDS": "0.1", "RMQCLUSTER_TTL_SECONDS": "0.3"})
    text = refused({"RMQCLUSTER_HEARTBEAT_SECONDS": "30", "RMQCLUSTER_TTL_SECONDS": "89"})
    assert "90 with RMQCLUSTER_HEARTBEAT_SECONDS=30" in text


def test_even_size_is_a_warning():
    """An even size works but buys nothing."""
    assert any("odd" in warning for warning in accepted({"RMQCLUSTER_SIZE": "4"}).warnings)
    assert accepted({"RMQCLUSTER_SIZE": "5"}).warnings == ()


def test_two_listeners_on_one_port_are_refused():
    """A port given twice is found at start, not when the second listener fails."""
    assert "also RABBITMQ_NODE_PORT" in refused({"RMQCLUSTER_HTTP_PORT": "5672"})


def test_accounts_come_in_pairs_with_their_own_names():
    """A user without a password, a password without a user, a name used twice and a reserved one are refused."""
    assert "MQ_ADMIN_USER: has no password" in refused({"MQ_ADMIN_USER": "admin"})
    text = refused({"MQ_NODE1_PASS": CANARY})
    assert "MQ_NODE1_PASS: belongs to no account; give MQ_NODE1_WORKER" in text
    assert CANARY not in text
    twice = {"MQ_NODE1_WORKER": "w", "MQ_NODE1_PASS": "a", "MQ_NODE3_WORKER": "w", "MQ_NODE3_PASS": "b"}
    assert refused(twice).startswith('MQ_NODE3_WORKER: "w" is also')
    for name in ("rmqcluster-monitor", "guest"):
        text = refused({"MQ_ADMIN_USER": name, "MQ_ADMIN_PASS": CANARY})
        assert text.startswith(f'MQ_ADMIN_USER: "{name}" is ')
        assert CANARY not in text


@pytest.mark.parametrize("name", ["tasks", "results", "bus", "amq", "scheduler", "system", "shop.orders"])
def test_an_application_cannot_own_what_is_not_its_own(name: str):
    """It owns what begins with its name and a dot: that may be neither the cluster's nor another application's."""
    text = refused({"MQ_APP1_USER": name, "MQ_APP1_PASS": CANARY})
    assert text.startswith(f'MQ_APP1_USER: "{name}" would own')
    assert CANARY not in text
    assert accepted({"MQ_NODE1_WORKER": name, "MQ_NODE1_PASS": CANARY}).accounts[0].name == name


def test_member_needs_a_cookie():
    """Without a cookie nothing starts, and the message says where to put it."""
    assert "RABBITMQ_ERLANG_COOKIE_FILE" in refused({"RABBITMQ_ERLANG_COOKIE": ""})


@pytest.mark.parametrize("vhost", ["/fog", FOUNDING_VHOST, "a b", "a:b", "-p", ".."])
def test_an_application_cannot_own_a_reserved_or_malformed_vhost(vhost):
    """With full rights in the shared one it could read every task."""
    text = refused({"MQ_APP2_USER": "shop", "MQ_APP2_PASS": CANARY, "MQ_APP2_VHOST": vhost})
    assert text.startswith(f'MQ_APP2_VHOST: "{vhost}" is ')


def test_an_own_vhost_needs_its_account():
    """A wrong number would otherwise go unnoticed."""
    assert refused({"MQ_APP2_VHOST": "shop"}) == "MQ_APP2_VHOST: belongs to no account; give MQ_APP2_USER too"
