"""What `.env` alone changes in the stack, with the files of today and of an earlier release."""

import re

import pytest

from rmqcluster.deploy.swarm.compose import stack_file
from rmqcluster.deploy.swarm.project import environment, settings
from rmqcluster.deploy.swarm.project import wanted as project
from rmqcluster.deploy.swarm.project.wanted import Project, brokers
from rmqcluster.errors import ConfigurationError
from tests.deploy.swarm.stack_places import GIVEN, assert_docker_takes, edit, made
from tests.support.public_ca import PublicCa

EVERYTHING = GIVEN | {"TASKS": "1", "PUBLISH": "on"}


@pytest.fixture(params=[False, True], ids=["today", "released"])
def place(tmp_path, request):
    return made(tmp_path, released=request.param)


def checked(place, **variables):
    """The project, its stack, and the environment of each service."""
    mine = Project(place, EVERYTHING | variables)
    stack = mine.render()
    settings.check(mine, stack)
    assert "canary" not in stack_file.text(stack_file.marked(stack))
    return mine, stack, {name: one["environment"] for name, one in stack["services"].items()}


def beginning(found, start):
    return {name: value for name, value in found.items() if name.startswith(start)}


def test_brokers_and_redis_only(place):
    (place / "postgresql.conf").unlink()
    mine, stack, given = checked(place, POSTGRES="no", TASKS="off", POSTGRES_PASS="")

    assert list(stack["services"]) == ["rabbitmq1", "rabbitmq2", "rabbitmq3", "redis"]
    assert (mine.has_redis, mine.has_postgres, mine.without_secrets()) == (True, False, [])
    assert "POSTGRES_HOST" not in given["rabbitmq1"]
    with pytest.raises(ConfigurationError, match="TASKS=1 needs PostgreSQL"):
        mine.having({"TASKS": "1"}).render()


def test_switching_tasks_changes_no_broker(place):
    with_them, without = (Project(place, GIVEN | {"TASKS": word}).render() for word in ("yes", "no"))
    assert with_them["services"]["rabbitmq1"] == without["services"]["rabbitmq1"]


@pytest.mark.ci
def test_no_fog_anywhere(place):
    mine, stack, given = checked(place, STACK="shop", NETWORK="shop-net", RMQCLUSTER_VHOST="a/b", RMQCLUSTER_SIZE="5")
    marked = stack_file.marked(stack)

    assert stack["networks"]["fog-network"]["name"] == "shop-net"
    assert "fog" not in re.sub(r'(?m)^ *"fog-network":', "", stack_file.text(marked))  # the key stays in the file
    assert {name for name, one in given.items() if one.get("RMQCLUSTER_VHOST") != "a/b"} == {"redis", "postgres"}
    without_own_vhost = project.Project(place, {**mine.variables, "MQ_APP1_VHOST": ""})
    assert project.amqp_url(without_own_vhost, place / ".env", "h:1").endswith("@h:1/a%2Fb")
    for name, one in marked["services"].items():
        label = one["deploy"]["labels"][stack_file.RENDERED_LABEL]
        assert stack_file.differences(stack_file.described(stack, name), label) == []


PASSWORD, URL = {"REDIS_PASS_FILE": "/run/secrets/redis_pass"}, {"REDIS_URL_FILE": "/run/secrets/redis_url"}


@pytest.mark.ci
@pytest.mark.parametrize(
    ("variables", "expected"),
    [
        ({"REDIS_URL": "rediss://u:canary@cache:6380/2"}, URL),
        ({"REDIS_URL": "redis://cache", "REDIS_USER": "u"}, URL | PASSWORD | {"REDIS_USER": "u"}),
        ({"REDIS_HOST": "cache", "REDIS_PORT": "7000"}, PASSWORD | {"REDIS_HOST": "cache", "REDIS_PORT": "7000"}),
        ({"REDIS_HOST": "cache", "REDIS_PASS": ""}, {"REDIS_HOST": "cache"}),
    ],
)
def test_an_external_redis(place, variables, expected):
    mine, stack, given = checked(place, REDIS_ADMIN_PASS="", **variables)

    assert ("redis" in stack["services"], mine.has_redis, mine.without_secrets()) == (False, False, [])
    assert beginning(given["rabbitmq3"], "REDIS_") == expected
    assert mine.secrets().keys() == {one["name"] for one in stack["secrets"].values()}
    assert (variables.get("REDIS_URL") in mine.secrets().values()) is ("REDIS_URL" in variables)


@pytest.mark.ci
def test_an_external_postgres(place):
    mine, stack, given = checked(place, POSTGRES_HOST="db", POSTGRES_PORT="6432", POSTGRES_PASSWORD="canary-db")
    assert ("postgres" in stack["services"], mine.has_postgres) == (False, False)
    assert beginning(given["rabbitmq1"], "POSTGRES_") == {"POSTGRES_HOST": "db", "POSTGRES_PORT": "6432"}
    assert beginning(given["rabbitmq1"], "POSTGRES_").items() < given["scheduler"].items()
    assert given["scheduler"]["POSTGRES_PASSWORD_FILE"] == "/run/secrets/postgres_password"
    assert stack["services"]["scheduler"]["secrets"] == ["mq_scheduler_pass", "postgres_password"]

    mine, stack, given = checked(place, RMQCLUSTER_DATABASE_URL="postgresql://u:canary@db/tasks", POSTGRES_PASS="")
    assert ("postgres" in stack["services"], mine.without_secrets()) == (False, [])
    assert beginning(given["scheduler"], "POSTGRES_") == {}
    assert given["scheduler"]["RMQCLUSTER_DATABASE_URL_FILE"] == "/run/secrets/rmqcluster_database_url"


@pytest.mark.parametrize(
    "variables",
    [
        {"REDIS_HOST": "redis", "REDIS_PORT": "6379", "REDIS_USER": "rmqcluster", "POSTGRES_HOST": "postgres"},
        {"REDIS_HOST": "127.0.0.1", "POSTGRES_HOST": "localhost", "RMQCLUSTER_VHOST": "/fog"},
        {"REDIS_URL": "redis://u:p@fog_redis:6379", "RMQCLUSTER_DATABASE_URL": "postgresql://u:p@postgres/db"},
    ],
)
def test_an_env_that_names_the_stacks_own_servers_keeps_them(place, variables):
    assert Project(place, EVERYTHING | variables).render() == Project(place, EVERYTHING).render()


@pytest.mark.parametrize(
    "line",
    [
        *("PUBLISH=maybe", "TASKS=2", "SINGLE_HOST=si", "POSTGRES=external", "BROKER_MEMORY=lots", "REDIS_MEMORY=2"),
        *("RABBITMQ1_CONSOLE_PORT=70000", "RABBITMQ5_AMQP_PORT=x", "REDIS_PUBLISHED_PORT=-1", "BROKER_NOFILE=many"),
        *("WORKER_SMALL_CPUS=two", "RABBITMQ4_PLACEMENT=host4", "REDIS_HOST=a b", "IMAGE=My Image"),
        *("RMQCLUSTER_SILENCE_SECONDS=soon", "WORKER_LARGE_SLOTS=some", "RMQCLUSTER_TASKS_RETENTION_DAYS=0"),
    ],
)
def test_a_bad_value_is_refused_by_name(tmp_path, line):
    name, value = line.split("=")
    with pytest.raises(ConfigurationError, match=f'^{name}: "{value}" is not allowed; give '):
        checked(made(tmp_path), RMQCLUSTER_SIZE="5", **{name: value})


@pytest.mark.ci
def test_streams_advertise_what_is_published(place):
    edit(place / "enabled_plugins", "[", "[%% rabbitmq_stream,\n")
    assert "5552" not in stack_file.text(checked(place)[1])

    edit(place / "enabled_plugins", "%% ", "")
    own = {"RABBITMQ2_ADVERTISED_HOST": "mq2.example", "RABBITMQ5_STREAM_PORT": "6000"}
    mine, stack, given = checked(place, RMQCLUSTER_SIZE="5", **own)
    for name, port in zip(brokers(stack), (5552, 5553, 5554, 5555, 6000), strict=True):
        assert {"target": 5552, "published": port, "protocol": "tcp", "mode": "host"} in stack["services"][name][
            "ports"
        ]
        assert beginning(given[name], "RMQCLUSTER_ADVERTISED_") == {
            "RMQCLUSTER_ADVERTISED_HOST": "mq2.example" if name == "rabbitmq2" else "{{.Node.Hostname}}",
            "RMQCLUSTER_ADVERTISED_STREAM_PORT": str(port),
        }
    assert "ADVERTISED" not in stack_file.text(mine.having({"PUBLISH": "no"}).render())
    assert_docker_takes(stack, place)


@pytest.mark.slow
def test_no_setting_of_the_example_is_ignored_in_silence(tmp_path):
    """Set to another value, each changes what is deployed, or is refused, or is named in a warning."""
    place = made(tmp_path)
    environment.write(place / ".env.example", place / ".env", {"TLS": "0"})  # only `up` adds TLS to a stack
    written, before = (place / ".env").read_text(), project.find(place, {})
    assert before.warnings == ()
    plain = before.render()
    shown = dict(re.findall(r"^#([A-Z][A-Z0-9_]*)=(.*)$", (place / ".env.example").read_text(), re.MULTILINE))
    assert len(shown) > 100
    other = {"SINGLE_HOST": "1", "PUBLISH": "1", "POSTGRES": "no", "RMQCLUSTER_SIZE": "5"}
    for name in shown.keys() - {"REGISTRY", "RABBITMQ_BASE"}:  # `build` reads these
        value = other.get(name) or {"PLACEMENT": "node.id == x", "MEMORY": "77M"}.get(name.split("_")[-1], "77")
        (place / ".env").write_text(f"{written}{name}={value}\n")
        try:
            mine = project.find(place, {})
            takes_effect = mine.render() != plain
        except ConfigurationError as refusal:
            assert name in str(refusal)  # noqa: PT017
        else:
            assert takes_effect != any(line.startswith(f"{name}: not used, ") for line in mine.warnings), name


@pytest.mark.parametrize(
    ("line", "why"),
    [
        ("RABBITMQ5_PLACEMENT=node.id == x", "the stack has no such member (its size is 3)"),
        ("RABBITMQ1_AMQP_PORT=1", "it needs PUBLISH=1"),
        ("WORKER_SMALL_SLOTS=9", "TASKS is off"),
        ("REDIS_PORT=7000", "the stack has its own redis; only a host outside it replaces that"),
        ("MQ_ADMIN_PASS_FILE=/x", "the stack takes the value itself, from MQ_ADMIN_PASS"),
        ("RABBITMQ_NODE_PORT=5673", "the stack is built on its default; to change that, edit compose.yml"),
    ],
)
def test_a_warning_says_why(tmp_path, line, why):
    (made(tmp_path) / ".env").touch(0o600)
    (tmp_path / ".env").write_text(f"{line}\nREDIS_HOST=redis\nMY_OWN=1\n")
    assert project.find(tmp_path, {}).warnings == (f"{line.partition('=')[0]}: not used, {why}",)


@pytest.mark.parametrize("line", ["export MQ_ADMIN_PASS=word", "MQ_ADMIN_PASS='word'", "MQ_ADMIN_PASS=wo/rd"])
def test_the_url_never_gets_a_wrong_password(tmp_path, line):
    (tmp_path / ".env").write_text(f"{line}\n")
    url = project.amqp_url(project.find(tmp_path, {}), tmp_path / ".env", "h:1")
    assert url == "amqp://admin:<MQ_ADMIN_PASS, percent-encoded>@h:1/%2Ffog"


@pytest.mark.ci
def test_an_applications_own_vhost_stays_its_own(place):
    """The members refuse to share it, so schedulers and workers would look for their queues in the wrong one."""
    own = {"MQ_APP1_VHOST": "shop"}
    mine, stack, _ = checked(place, RMQCLUSTER_VHOST="shop", **own)
    assert (mine.vhost, stack) == ("/fog", checked(place, **own)[1])

    (place / ".env").touch(0o600)
    (place / ".env").write_text("".join(f"{name}={value}\n" for name, value in mine.variables.items()))
    (warning,) = project.find(place, {}).warnings
    assert warning.startswith("RMQCLUSTER_VHOST: not used, MQ_APP1_VHOST gives that virtual host to one application")


def test_a_misspelt_name_is_a_warning_and_a_foreign_one_is_not(tmp_path):
    meant = {"TASK": "TASKS", "publish": "PUBLISH", "RABBITMQ_SERIE": "RABBITMQ_SERIES", "SINGLEHOST": "SINGLE_HOST"}
    foreign = ("REDIS_DB", "DEBUG", "PG_USER", "POSTGRES_SCHEMA", "DATABASE_URL", "APP_IMAGE")
    (made(tmp_path) / ".env").touch(0o600)
    (tmp_path / ".env").write_text("".join(f"{name}=x\n" for name in (*meant, *foreign)))

    expected = tuple(f"{name}: not used; did you mean {right}?" for name, right in meant.items())
    assert project.find(tmp_path, {}).warnings == expected


def test_only_members_get_the_urls_of_notifications_and_only_as_secrets(place):
    urls = dict.fromkeys(("RMQCLUSTER_NOTIFY_URL", "RMQCLUSTER_HEARTBEAT_URL"), "https://chat/canary")
    before = Project(place, EVERYTHING).render()
    unset = dict.fromkeys(urls, "") | {"RMQCLUSTER_CONNECTIONS_MAX": "", "RMQCLUSTER_WARNING_PATIENCE": "1"}
    assert Project(place, EVERYTHING | unset).render() == before

    _, stack, given = checked(place, **urls, RMQCLUSTER_CONNECTIONS_MAX="900")
    assert {name for name in given if stack["services"][name] != before["services"][name]} == set(brokers(stack))
    assert given["rabbitmq1"].items() - before["services"]["rabbitmq1"]["environment"].items() == {
        ("RMQCLUSTER_CONNECTIONS_MAX", "900"),
        *((f"{name}_FILE", f"/run/secrets/{name.lower()}") for name in urls),
    }


@pytest.mark.ci
def test_the_members_get_the_ca_for_notifications_and_follow_its_changes(place):
    secret_names = set()
    for _ in range(2):
        ca = PublicCa(place / "ca")
        _, stack, given = checked(place, RMQCLUSTER_NOTIFY_CA="ca/root.pem")
        secret_names.add(stack["secrets"]["rmqcluster_notify_ca"]["name"])
    assert len(secret_names) == 2
    for name in brokers(stack):
        assert given[name]["RMQCLUSTER_NOTIFY_CA"] == "/run/secrets/rmqcluster_notify_ca"
        assert "rmqcluster_notify_ca" in stack_file.sources(stack["services"][name], "secrets")
    ca.root.write_text("something else")
    with pytest.raises(ConfigurationError, match="no certificate in PEM format"):
        checked(place, RMQCLUSTER_NOTIFY_CA=str(ca.root))


def test_ssl_cert_file_is_answered_with_the_setting_that_reaches_the_members(tmp_path):
    (made(tmp_path) / ".env").touch(0o600)
    (tmp_path / ".env").write_text("SSL_CERT_FILE=/ca.pem\n")
    [warning] = project.find(tmp_path, {}).warnings
    assert "set RMQCLUSTER_NOTIFY_CA" in warning
