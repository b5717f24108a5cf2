"""Which cluster a command means follows from its options, the files and the variables."""

import shutil
from pathlib import Path

import pytest

from rmqcluster.cluster.core.hosts import STACK_VARIABLE
from rmqcluster.errors import ConfigurationError, WrongArgument
from rmqcluster.operate.targets.choice import Endpoint, Named, TheDemo, TheSettings, TheStack, chosen, this_stack

COMPOSE = Path(__file__).parents[3] / "compose.yml"
COOKIE = "RABBITMQ_ERLANG_COOKIE=secret\n"


@pytest.fixture
def elsewhere(tmp_path):
    (tmp_path / "elsewhere").mkdir()
    return tmp_path / "elsewhere"


@pytest.fixture
def stack(tmp_path):
    (tmp_path / "fog").mkdir()
    shutil.copy(COMPOSE, tmp_path / "fog")
    return tmp_path / "fog"


def choice(directory, environ=None, endpoint=Endpoint.REDIS, **named):
    return chosen(Named(**named), endpoint, directory, environ or {})


def test_the_demo_is_chosen_only_by_its_option(stack, elsewhere):
    (elsewhere / ".demo").mkdir()

    assert choice(stack, {"REDIS_HOST": "far"}, demo=True) == TheDemo()
    assert choice(elsewhere) == TheSettings()


@pytest.mark.parametrize("dotenv", [None, COOKIE, "REDIS_HOST=redis\n", "REDIS_URL=redis://:x@redis:6379\n"])
def test_a_stacks_directory_means_the_stack_with_or_without_its_env_file(stack, dotenv):
    if dotenv:
        (stack / ".env").write_text(dotenv)

    assert choice(stack) == TheStack(stack)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("line_end", ["\n", "\r\n", "\r"], ids=ascii)
def test_a_stacks_file_is_recognised_however_an_editor_saved_it(stack, line_end, encoding):
    (stack / "compose.yml").write_text(COMPOSE.read_text(), encoding, newline=line_end)

    assert choice(stack) == TheStack(stack)


def test_a_stacks_file_with_a_wrong_byte_still_means_the_stack(stack):
    (stack / "compose.yml").write_bytes(b"# caf\xe9\0\n" + COMPOSE.read_bytes())

    assert choice(stack) == TheStack(stack)


@pytest.mark.parametrize("encoding", ["cp1252", "utf-16"])
def test_an_env_file_in_another_encoding_never_means_the_default_stack(stack, encoding):
    (stack / ".env").write_text("STACK=shop # café\n", encoding)

    with pytest.raises(ConfigurationError, match="save the file as UTF-8"):
        choice(stack)


def test_the_file_of_an_earlier_release_means_the_stack(stack):
    shutil.copy(COMPOSE.parent / "tests/deploy/swarm/released/compose.yml", stack)

    assert choice(stack) == TheStack(stack)


def test_members_in_a_plain_file_are_no_stack(elsewhere):
    (elsewhere / "compose.yml").write_text("services:\n  rabbitmq1:\n    image: rmqcluster\n")

    assert choice(elsewhere) == TheSettings()


def test_an_applications_compose_file_is_no_stack(elsewhere):
    (elsewhere / "compose.yml").write_text("services:\n  web:\n    command: rmqcluster worker\n")

    assert choice(elsewhere) == TheSettings()


@pytest.mark.parametrize("in_file", [True, False])
@pytest.mark.parametrize(
    ("name", "value"),
    [("REDIS_HOST", "10.0.0.5"), ("REDIS_URL", "redis://far:6379"), ("REDIS_URL", "redis://[broken")],
)
def test_a_redis_outside_the_stack_wins_over_the_directory_but_not_over_the_option(stack, name, value, in_file):
    environ = {} if in_file else {name: value}
    (stack / ".env").write_text(f"{name}={value}\n" if in_file else "")

    assert choice(stack, environ) == TheSettings(name)
    assert choice(stack, environ, stack=".") == TheStack(stack, option="--stack .")
    assert this_stack(stack, environ) == TheStack(stack, option="--stack .")


@pytest.mark.parametrize(
    ("endpoint", "name", "value"),
    [
        (Endpoint.DATABASE, "RMQCLUSTER_DATABASE_URL", "postgresql://far/tasks"),
        (Endpoint.BROKERS, "RMQCLUSTER_SERVERS", "amqp://far"),
    ],
)
def test_another_setting_wins_only_for_the_commands_that_use_it(stack, endpoint, name, value):
    assert choice(stack, {name: value}, endpoint) == TheSettings(name)
    assert choice(stack, {name: value}) == TheStack(stack)


def test_the_option_names_a_directory_or_a_stack(stack, elsewhere):
    assert choice(elsewhere, stack=str(stack)) == TheStack(stack, option=f"--stack {stack}")
    assert choice(elsewhere, stack="shop") == TheStack(None, "shop", "--stack shop")


def test_a_stack_has_the_files_of_this_directory_only_if_they_are_its_own(stack):
    assert choice(stack, stack="fog").directory == stack
    assert choice(stack, stack="shop").directory is None


def test_the_variable_names_the_stack_of_this_directory_also_with_the_option(stack):
    assert choice(stack, {"STACK": "shop"}, stack=".") == TheStack(stack, option="--stack .")


def test_the_variable_names_a_stack_only_where_no_setting_names_a_cluster(elsewhere):
    assert choice(elsewhere, {"STACK": "shop"}) == TheStack(None, "shop")
    assert choice(elsewhere, {"STACK": "heroku-24", "REDIS_HOST": "redis"}) == TheSettings()


def test_inside_a_stack_its_settings_count(stack):
    assert choice(stack, {STACK_VARIABLE: "fog"}) == TheSettings()


@pytest.mark.parametrize(
    ("named", "environ", "message"),
    [
        ({"demo": True, "stack": "fog"}, {}, "both the demo and a stack"),
        ({"stack": "fog"}, {"STACK": "shop"}, "the variable STACK names shop"),
        ({"stack": "no/such"}, {}, "neither a stack's name nor a directory"),
        ({"stack": ""}, {}, "neither a stack's name nor a directory"),
        ({}, {"TARGET": "demo"}, "TARGET=demo names the demo"),
        ({"stack": "shop"}, {STACK_VARIABLE: "fog"}, "inside stack fog"),
        ({}, {"ENV_FILE": "other.env", "REDIS_HOST": "far"}, "ENV_FILE names a stack"),
    ],
)
def test_choices_that_contradict_each_other_are_refused(stack, named, environ, message):
    for name in (".env", "other.env"):
        (stack / name).write_text(COOKIE)

    with pytest.raises(WrongArgument, match=message):
        choice(stack, environ, **named)


def test_a_word_that_is_a_name_and_another_stacks_directory_is_refused(stack):
    (stack / ".env").write_text("STACK=shop\n")

    with pytest.raises(WrongArgument, match=r"give --stack \./fog"):
        choice(stack.parent, stack="fog")
    assert choice(stack.parent, stack="./fog").directory == stack
