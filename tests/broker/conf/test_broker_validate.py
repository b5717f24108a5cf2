"""`rmqcluster validate` with the installed RabbitMQ's own parser. No broker starts."""

import json
import os
import shutil
import subprocess
import sys
import tempfile
import zipfile
from pathlib import Path

import pytest

from rmqcluster.broker.version import find_scripts
from rmqcluster.cluster.core.versions import is_older
from tests.support.builders.broker_given import REPOSITORY

pytestmark = pytest.mark.broker


@pytest.fixture
def home():
    """The shipped files, where the broker's user can read them."""
    with tempfile.TemporaryDirectory(prefix="rmqcluster-test-") as name:
        Path(name).chmod(0o755)
        for file in ("rabbitmq.conf", "enabled_plugins", "definitions.json"):
            shutil.copy(REPOSITORY / file, name)
        yield Path(name)


def validate(home, **changes):
    environment = {
        "PATH": os.environ["PATH"],
        "PYTHONPATH": f"{REPOSITORY}",
        "RABBITMQ_ERLANG_COOKIE": "a-cookie-that-is-long-enough",
        "RABBITMQ_MNESIA_BASE": str(home / "absent/mnesia"),
        "RABBITMQ_CONFIG_FILE": str(home / "rabbitmq.conf"),
        "RABBITMQ_CONFIG_FILES": str(home / "conf.d/*.conf"),
        "RABBITMQ_ADVANCED_CONFIG_FILE": str(home / "advanced.config"),
        "RABBITMQ_ENABLED_PLUGINS_FILE": str(home / "enabled_plugins"),
        "RMQCLUSTER_DEFINITIONS": str(home / "definitions.json"),
        **changes,
    }
    before = sorted(home.rglob("*"))
    argv = [sys.executable, "-m", "rmqcluster", "validate", "--json"]
    done = subprocess.run(argv, env=environment, cwd=home, capture_output=True, text=True, check=False)
    assert done.stderr == ""
    assert "canary" not in done.stdout
    assert sorted(home.rglob("*")) == before
    found = json.loads(done.stdout.replace(f"{home}/", ""))
    assert done.returncode == (78 if found["problems"] else 0)
    return found


def test_the_shipped_files_are_valid(home):
    assert validate(home) == {
        "rabbitmq": find_scripts(os.environ).version,
        "problems": [],
        "warnings": [],
        "of_plugins": [],
    }


def test_one_run_names_every_problem_with_its_place(home):
    file = "file" if is_older(find_scripts(os.environ).version, "4.3") else "PEM file"
    lines = {
        "connection_max = many": "connection_max = many: ",  # an alias from 4.3 on
        "heartbeat = sixty": 'heartbeat = sixty: "sixty" cannot be read as integer',
        "defualt_pass = canary": "this RabbitMQ has no setting defualt_pass; did you mean default_pass?",
        "listeners.tcp.1 = nowhere": "listeners.tcp.1 = nowhere: ",
        "ssl_options.cacertfile = /none": f"ssl_options.cacertfile = /none: {file} does not exist",
        "ssl_options.password = a$(canary)": "ssl_options.password: its $(…) names no setting",
    }
    (home / "rabbitmq.conf").write_text("\n".join([*lines, "mqtt.exchange = x", "channel_max = 5"]))
    (home / "advanced.config").write_text('[{rabbit, [{channel_max, 9},\n {a, b "canary"}]}].')
    (home / "enabled_plugins").write_text("[rabbitmq_managment].")
    (home / "definitions.json").write_text("{")
    found = validate(home, RMQCLUSTER_SIZE="3", RABBITMQ_ERLANG_COOKIE="")

    expected = [
        "RABBITMQ_ERLANG_COOKIE: required",
        "definitions.json: not JSON, line 1",
        "enabled_plugins line 1: there is no plugin rabbitmq_managment; did you mean rabbitmq_management?",
        "advanced.config line 2: syntax error",
        *(f"rabbitmq.conf line {number}: {said}" for number, said in enumerate(lines.values(), 1)),
    ]
    assert [one[: len(start)] for one, start in zip(found["problems"], expected, strict=True)] == expected
    assert found["of_plugins"] == [found["problems"][2]]
    assert found["warnings"][-3:] == [
        "enabled_plugins: rabbitmq_management is missing, and rmqcluster reads the brokers through it; add it",
        "rabbitmq.conf line 7: mqtt.exchange is not used; add rabbitmq_mqtt to enabled_plugins, or remove the line",
        "rabbitmq.conf line 8: channel_max is also set in advanced.config line 1, which wins; keep one",
    ]


@pytest.mark.slow
def test_the_settings_of_the_operators_own_plugin_are_checked(home):
    (home / "plugins").mkdir()
    with zipfile.ZipFile(home / "plugins/mine-1.0.ez", "w") as archive:
        archive.writestr("mine-1.0/ebin/mine.app", "{application, mine, [{applications, [rabbitmq_mqtt]}]}.")
        schema = '{mapping, "mine.size", "mine.size", [{datatype, integer}]}.\n'
        archive.writestr("mine-1.0/priv/schema/mine.schema", schema)
    (home / "enabled_plugins").write_text("[rabbitmq_management, mine].")
    (home / "rabbitmq.conf").write_text("mine.size = big\nmqtt.exchange = x\n")
    found = validate(home, RABBITMQ_PLUGINS_DIR=f"{find_scripts(os.environ).directory.parent}/plugins:{home}/plugins")

    assert [one.split(": ")[:2] for one in found["problems"]] == [["rabbitmq.conf line 1", "mine.size = big"]]
    assert found["warnings"] == []


@pytest.mark.slow
@pytest.mark.parametrize(
    ("line", "said"),
    [
        ("cluster_name = $(<absent)", "cluster_name: absent cannot be read"),
        ("auth_backends.1.nonsense = internal", "this RabbitMQ has no setting"),
    ],
)
def test_other_refusals_have_their_place(home, line, said):
    (home / "rabbitmq.conf").write_text(f"heartbeat = 5\n{line}\n")
    [problem] = validate(home)["problems"]
    assert problem.startswith(f"rabbitmq.conf line 2: {said}")


@pytest.mark.slow
def test_text_beyond_latin_1_is_refused_where_rabbitmq_cannot_read_it(home):
    (home / "rabbitmq.conf").write_text("heartbeat = 5\ncluster_name = 日本\n")
    found = validate(home)

    refusal = ["rabbitmq.conf line 2: cluster_name: this RabbitMQ cannot read the value"]
    expected = refusal if found["rabbitmq"].startswith("3.10.") else []
    assert [one.partition(";")[0] for one in found["problems"]] == expected


def test_without_rabbitmq_the_answer_is_still_json(home):
    found = validate(home, RMQCLUSTER_RABBITMQ_DIR=str(home), RMQCLUSTER_SIZE="many")
    assert found["rabbitmq"] is None
    assert [one.split(":")[0] for one in found["problems"]] == ["RMQCLUSTER_SIZE", "RMQCLUSTER_RABBITMQ_DIR"]
