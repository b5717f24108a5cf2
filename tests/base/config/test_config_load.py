"""What is read from where, and what the example file shows of it."""

import os
import re
from dataclasses import fields
from pathlib import Path
from urllib.parse import quote

import pytest

from rmqcluster.base.config.load import load
from rmqcluster.base.config.settings import Paths, RedisSettings, Settings
from rmqcluster.base.config.sources import Reader
from rmqcluster.base.config.table import KNOWN_NAMES, ROWS, SETTINGS
from rmqcluster.cluster.core.model import JoinMode, Policy
from rmqcluster.cluster.store.address import read_address
from tests.base.config.config_rig import CANARY, MINIMAL, accepted, refused

TOP = Path(__file__).parents[3]


def test_defaults_are_those_of_the_records():
    """With only a cookie given, every value is the default that the settings records name."""
    settings = load(MINIMAL, None, hostname="rabbitmq1.fog.example")

    assert settings.node == "rabbit@rabbitmq1"
    assert settings.host == "rabbitmq1"
    assert settings.policy == Policy()
    assert settings.paths == Paths()
    assert settings.redis == RedisSettings()
    bare = Settings(node=settings.node, cookie=settings.cookie)
    assert settings == bare


@pytest.mark.parametrize(("peer_timeout", "grace_seconds"), [("1.5", 1.5), ("2m", 120.0), ("0", 60.0)])
def test_the_peer_timeout_is_the_grace_period_of_the_rules(peer_timeout: str, grace_seconds: float):
    """Without one, the rules wait as long as RabbitMQ does by default."""
    assert accepted({"RMQCLUSTER_PEER_TIMEOUT_SECONDS": peer_timeout}).policy.grace_seconds == grace_seconds


def test_environment_wins_over_dotenv(tmp_path: Path):
    """The environment is asked first, then .env; a name set to nothing in the environment hides .env."""
    dotenv = tmp_path / ".env"
    dotenv.write_text("REDIS_HOST=from-file\nREDIS_PORT=7000\nREDIS_USER=from-file\n")
    settings = accepted({"REDIS_HOST": "from-env", "REDIS_USER": ""}, dotenv)

    assert (settings.redis.host, settings.redis.port, settings.redis.user) == ("from-env", 7000, None)


def test_dotenv_values_are_literal_and_stay_out_of_the_environment(tmp_path: Path):
    """A $ in .env has no meaning, and loading never changes os.environ."""
    dotenv = tmp_path / ".env"
    dotenv.write_text("HOME_SWEET=x\nREDIS_PASS='a${HOME}b'\nexport REDIS_USER=\"fog\" # the user\n")
    dotenv.chmod(0o600)
    before = dict(os.environ)
    settings = accepted({}, dotenv)

    assert settings.redis.password is not None
    assert settings.redis.password.value == "a${HOME}b"
    assert settings.redis.user == "fog"
    assert dict(os.environ) == before
    assert settings.warnings == ()


def test_missing_dotenv_is_fine_and_a_broken_one_is_not(tmp_path: Path):
    """No .env is the normal case; a line that cannot be understood is named, not skipped."""
    assert accepted({}, tmp_path / ".env").prefix == "rabbitmq"
    dotenv = tmp_path / ".env"
    dotenv.write_text(f"REDIS_HOST=a\nREDIS_PASS='{CANARY}\n")
    text = refused({}, dotenv)

    assert "line 2" in text
    assert CANARY not in text


def test_dotenv_with_secrets_for_everybody_is_a_warning(tmp_path: Path):
    """A .env that holds a secret and that other users can read is reported, without its content."""
    dotenv = tmp_path / ".env"
    dotenv.write_text(f"REDIS_PASS={CANARY}\n")
    dotenv.chmod(0o644)
    (warning,) = accepted({}, dotenv).warnings

    assert str(dotenv) in warning
    assert "chmod 600" in warning
    assert CANARY not in warning


def test_everything_can_be_set():
    """Each setting lands in the field that it names."""
    settings = accepted(
        {
            "REDIS_HOST": "10.0.0.9",
            "REDIS_PORT": "6380",
            "REDIS_USER": "fog",
            "REDIS_PASS": "p",
            "RABBITMQ_NODENAME": "mq@node-1.example.org",
            "MQ_ADMIN_USER": "admin",
            "MQ_ADMIN_PASS": "a",
            "MQ_NODE2_WORKER": "worker2",
            "MQ_NODE2_PASS": "w",
            "RMQCLUSTER_SIZE": "5",
            "RMQCLUSTER_PREFIX": "rabbitmq:fog",
            "RMQCLUSTER_HEARTBEAT_SECONDS": "0.5",
            "RMQCLUSTER_TTL_SECONDS": "1.5",
            "RMQCLUSTER_REDIS_WAIT_SECONDS": "1",
            "RMQCLUSTER_MASTER_WAIT_SECONDS": "2",
            "RMQCLUSTER_SETTLE_SECONDS": "3",
            "RMQCLUSTER_STOP_SECONDS": "4",
            "RMQCLUSTER_JOIN": "rabbitmqctl",
            "RMQCLUSTER_HTTP_BIND": "127.0.0.1",
            "RMQCLUSTER_HTTP_PORT": "1",
            "RMQCLUSTER_HTTP_TOKEN": "sixteen-or-more!",
            "RMQCLUSTER_MANAGEMENT_PORT": "2",
            "RMQCLUSTER_DEFINITIONS": "/d.json",
            "RMQCLUSTER_HOST_ID": "x2f",
            "RMQCLUSTER_LOG": "json",
            "RABBITMQ_NODE_PORT": "3",
            "RABBITMQ_MNESIA_BASE": "/data/mnesia",
            "RABBITMQ_CONFIG_FILE": "/c",
            "RABBITMQ_CONFIG_FILES": "/c.d",
            "RABBITMQ_ENABLED_PLUGINS_FILE": "/p",
        }
    )

    assert (settings.redis.host, settings.redis.port, settings.redis.user) == ("10.0.0.9", 6380, "fog")
    assert settings.node == "mq@node-1.example.org"
    assert settings.policy == Policy(5, 0.5, 1.5, 1, 2, 4, 3, JoinMode.RABBITMQCTL)
    assert settings.paths == Paths(
        Path("/data/mnesia"), Path("/data"), Path("/c"), Path("/c.d"), Path("/p"), Path("/d.json")
    )
    assert [(a.name, a.password.value, str(a.rights)) for a in settings.accounts] == [
        ("admin", "a", "administrator"),
        ("worker2", "w", "worker"),
    ]
    assert (settings.http_bind, settings.http_port, settings.management_port, settings.amqp_port) == (
        *("127.0.0.1", 1),
        *(2, 3),
    )
    assert settings.http_token is not None
    assert settings.http_token.value == "sixteen-or-more!"
    assert (settings.prefix, settings.host_id, settings.log) == ("rabbitmq:fog", "x2f", "json")
    assert settings.warnings == ()


@pytest.mark.parametrize(
    "url",
    [
        "redis://redis",
        "redis://:p@redis:6379/0",
        "rediss://u:p%40@[fd00::1]:6380/1?x=y",
        "redis+sentinel://a:26379,b:26379/mymaster",
    ],
)
def test_redis_url_of_each_kind_is_taken_as_it_is(url: str):
    """The three schemes of the contract pass, and host and port given beside them are reported as unused."""
    settings = accepted({"REDIS_URL": url, "REDIS_HOST": "other"})

    assert settings.redis.url is not None
    assert settings.redis.url.value == url
    assert any(warning.startswith("REDIS_HOST: not used") for warning in settings.warnings)


@pytest.mark.parametrize("character", [*map(chr, range(32, 127)), "é", "\uff0f", "\u2100"])
def test_no_character_of_a_password_leads_to_another_host(character: str):
    """As it is, it is either taken as the password that it is or refused unseen; percent-encoded it always works."""
    for password in (f"12{character}xy", f"{character}xy", f"12{character}"):
        given = {"REDIS_URL": f"redis://fog:{password}@redis:6380/0"}
        if character in "#/?[] \uff0f\u2100":
            text = refused(given)
            assert "percent-encode" in text
            assert not re.search("12|xy", text)
        else:
            assert login_and_place(accepted(given)) == (password, ("redis", 6380))
        encoded = {"REDIS_URL": f"redis://fog:{quote(password, safe='')}@redis:6380/0"}
        assert login_and_place(accepted(encoded)) == (password, ("redis", 6380))


def login_and_place(settings: Settings) -> tuple[str, tuple[str, int]]:
    assert settings.redis.address == "redis:6380"
    address = read_address(settings.redis)
    assert address.login.password is not None
    return address.login.password.value, address.places[0]


def test_node_name_without_host_gets_the_short_host_name():
    """As RabbitMQ completes it; a given host part, short or long, is kept."""
    assert load({**MINIMAL, "RABBITMQ_NODENAME": "mq"}, None, hostname="box.example").node == "mq@box"
    assert accepted({"RABBITMQ_NODENAME": "mq@a.b.c"}).node == "mq@a.b.c"
    assert "from this host's name" in refused({}, hostname="bad host")


def test_any_number_of_workers_and_applications():
    """Numbers need not follow each other; each account has the rights of its kind, its password from a file or not."""
    accounts = accepted(
        {
            **{f"MQ_NODE{n}_WORKER": f"w{n}" for n in (1, 2, 10, 400)},
            **{f"MQ_NODE{n}_PASS": CANARY for n in (1, 2, 10, 400)},
            "MQ_APP7_USER": "shop",
            "MQ_APP7_PASS": CANARY,
            "MQ_SCHEDULER_USER": "s",
            "MQ_SCHEDULER_PASS": CANARY,
        }
    ).accounts

    assert [(one.name, str(one.rights)) for one in accounts] == [
        ("s", "scheduler"),
        *((f"w{n}", "worker") for n in (1, 2, 10, 400)),
        ("shop", "application"),
    ]


def test_client_needs_neither_cookie_nor_node_name(tmp_path: Path):
    """Commands that only read need Redis and the policy; a member's bad setting is a warning to them."""
    settings = load({"REDIS_HOST": "r"}, None, role="client", hostname="bad host")
    assert (settings.redis.host, bool(settings.cookie)) == ("r", False)

    settings = load(
        {"RABBITMQ_ERLANG_COOKIE_FILE": str(tmp_path / "gone"), "RABBITMQ_NODENAME": "-x"}, None, role="client"
    )
    assert not settings.cookie
    assert {warning.split(":")[0] for warning in settings.warnings} == {
        "RABBITMQ_ERLANG_COOKIE",
        "RABBITMQ_NODENAME",
    }
    assert "REDIS_PORT" in refused({"REDIS_PORT": "x"}, role="client")


def test_no_secret_shows_in_the_settings():
    """Printing the settings or one of their parts shows no secret."""
    secrets = {setting.name.replace("<n>", "1"): CANARY for setting in SETTINGS if setting.secret}
    secrets |= {"REDIS_URL": f"redis://u:{CANARY}@redis:1", "RMQCLUSTER_HTTP_TOKEN": f"{CANARY}-of-sixteen"}
    secrets |= dict.fromkeys(("RMQCLUSTER_NOTIFY_URL", "RMQCLUSTER_HEARTBEAT_URL"), f"https://chat/{CANARY}")
    users = {"MQ_ADMIN_USER": "a", "MQ_NODE1_WORKER": "b", "MQ_SCHEDULER_USER": "c", "MQ_APP1_USER": "d"}
    settings = accepted({**secrets, **users})

    assert len(settings.accounts) == 4
    assert CANARY not in repr(settings)
    assert CANARY not in "".join(f"{getattr(settings, field.name)}" for field in fields(settings))
    assert settings.redis.address == "redis:1"


def stack_variables() -> dict[str, str]:
    """The variables of the stack's files with their defaults; what `make up` computes is in nobody's hand."""
    text = "".join((TOP / name).read_text() for name in ("compose.yml", "compose.publish.yml", "compose.tasks.yml"))
    found = re.findall(r"\$\{([A-Z][A-Z0-9_]*)(?::-([^}]*))?[:}]?", text)
    return {name: default for name, default in found if not name.startswith(("HASH_", "REDIS_DEFAULT_"))}


def test_env_example_names_all_known_settings():
    """The example file explains every setting once; tests/assets/test_stack_files.py checks that it invents none."""
    names = re.findall(r"^#?([A-Z][A-Z0-9_]*)=", (TOP / ".env.example").read_text(), re.MULTILINE)

    def general(name: str) -> str:
        return re.sub(r"^(MQ_NODE|MQ_APP)[0-9]", r"\1<n>", name)

    assert len(set(names)) == len(names)
    assert set(map(general, names)) >= KNOWN_NAMES


def test_env_example_shows_the_stacks_defaults():
    """A default in compose.yml is the one that the example file shows."""
    shown = dict(re.findall(r"^#?([A-Z][A-Z0-9_]*)=(.*)$", (TOP / ".env.example").read_text(), re.MULTILINE))

    for name, default in stack_variables().items():
        assert default in ("", shown[name]), name


def test_env_example_shows_the_defaults():
    """A default in the example file is the default of the table, and the file loads once a cookie is in it."""
    text = (TOP / ".env.example").read_text()
    shown = dict(re.findall(r"^#?([A-Z][A-Z0-9_]*)=(.*)$", text, re.MULTILINE))

    for setting in ROWS.values():
        if setting.default is not None:
            assert (setting.name, shown[setting.name]) == (setting.name, setting.default)


def test_env_example_lacks_only_its_secrets(tmp_path: Path):
    """A copy of the example file with every empty place filled in is a good .env: six accounts, all else default."""
    dotenv = tmp_path / ".env"
    dotenv.write_text(
        re.sub(r"^(\w+)=$", r"\1=filled-with-sixteen", (TOP / ".env.example").read_text(), flags=re.MULTILINE)
    )
    dotenv.chmod(0o600)
    settings = load({}, dotenv)

    assert settings.policy == Policy(replicas_max=7)
    assert len(settings.accounts) == 6
    assert settings.warnings == ()


@pytest.mark.parametrize("url", [f"postgresql://u:{CANARY}@h/db", f"u:/{CANARY}@h", f"host=h password={CANARY}"])
def test_a_refused_value_is_not_quoted_if_it_has_a_password(url):
    row = ROWS["RMQCLUSTER_WORKER_DATABASE"]
    reader = Reader({row.name: url}, None, lenient=False)
    reader.optional(row)

    [problem] = reader.problems
    assert "the value (not shown) is not allowed" in problem
    assert CANARY not in problem
