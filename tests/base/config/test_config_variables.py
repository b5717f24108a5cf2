"""RabbitMQ's and Erlang's own variables: each is understood, harmless or refused, here and in rabbitmq-env.conf."""

import os
import re
import struct
import zlib
from pathlib import Path

import pytest

from rmqcluster.base.config import variables
from rmqcluster.base.config.load import load
from rmqcluster.base.config.settings import Settings
from rmqcluster.base.config.table import KNOWN_NAMES
from rmqcluster.broker.conf.decided_keys import DECIDED
from rmqcluster.broker.conf.env import broker_environment, tool_environment
from rmqcluster.broker.version import find_scripts
from rmqcluster.deploy.demo.state import MARKER
from rmqcluster.errors import ConfigurationError

COOKIE = {"RABBITMQ_ERLANG_COOKIE": "COOKIE"}
NAME = re.compile(r"\b(?:RABBITMQ|ERL)_[A-Z0-9_]+\b")
SETS = (variables.HARMLESS, variables.SERVER_ONLY, variables.NOT_FOR_BROKERS, variables.NOT_USED, variables.REFUSED)


def accepted(environ: dict[str, str], dotenv: Path | None = None) -> Settings:
    return load({"RABBITMQ_CONF_ENV_FILE": "/dev/null", **COOKIE, **environ}, dotenv)


def refused(environ: dict[str, str]) -> str:
    with pytest.raises(ConfigurationError) as caught:
        accepted(environ)
    return str(caught.value)


def in_file(directory: Path, content: str) -> dict[str, str]:
    (directory / "env.conf").write_text(content)
    return {"RABBITMQ_CONF_ENV_FILE": str(directory / "env.conf")}


@pytest.mark.erlang
def test_the_table_knows_every_variable_of_the_installed_rabbitmq() -> None:
    """A name in the scripts of a new version, or in the module that reads the environment, may not be missing here."""
    scripts = find_scripts(os.environ).directory
    mentioned = {name for script in scripts.iterdir() for name in NAME.findall(script.read_text())}
    (module,) = (scripts.parent / "plugins").glob("rabbit_common-*/ebin/rabbit_env.beam")
    mentioned |= set(NAME.findall(literals(module.read_bytes())))

    assert {"RABBITMQ_QUORUM_DIR", "RABBITMQ_SERVER_START_ARGS"} <= mentioned  # one of each source
    assert sorted(mentioned.difference(KNOWN_NAMES, *SETS)) == []


def literals(beam: bytes) -> str:
    """The constants of a compiled Erlang module."""
    start = beam.index(b"LitT") + 4
    size, unpacked_size = struct.unpack(">II", beam[start : start + 8])
    table = beam[start + 8 : start + 4 + size]
    return (zlib.decompress(table) if unpacked_size else table).decode("latin-1")  # Erlang 28 stopped compressing it


def test_each_variable_has_one_fate() -> None:
    """No name stands in two places of the table."""
    names = [name for one in (KNOWN_NAMES, *SETS) for name in one]
    assert sorted(names) == sorted(set(names))


@pytest.mark.parametrize("name", sorted(variables.REFUSED))
def test_what_moves_data_or_identity_is_refused_in_the_environment_and_in_the_file(name: str, tmp_path: Path) -> None:
    """The message has the variable, in the file also its place; a command that only reads is warned."""
    assert refused({name: "/elsewhere"}).startswith(f"{name}: ")
    unprefixed = name.removeprefix("RABBITMQ_")
    file = in_file(tmp_path, f"# {unprefixed}=/a comment\n\nexport LOG=debug {unprefixed}=/elsewhere\n")
    assert refused(file).startswith(f"{tmp_path}/env.conf line 3: {unprefixed}: ")
    assert any(name in warning for warning in load({name: "/elsewhere"}, None, role="client").warnings)


@pytest.mark.parametrize("name", sorted(variables.ARGUMENTS))
def test_arguments_of_the_vm_may_tune_it_and_not_move_it(name: str, tmp_path: Path) -> None:
    """A flag that names the node, or sets what rabbitmq.conf is for, is refused without the secret behind it."""
    assert accepted({name: "+S 2:2 -kernel inet_dist_use_interface {127,0,0,1} -proto_dist inet_tls"})
    for flag in ("-setcookie", "-sname", "-mnesia", "-ra"):
        text = refused({name: f"+S 2:2 {flag} canary"})
        assert text.startswith(f"{name}: {flag} is refused")
        assert "canary" not in text
        assert f"line 2: {name}: {flag}" in refused(
            in_file(tmp_path, f'LOG=info\n{name}="+S 2:2 \\\n  {flag} canary"\n')
        )


def test_arguments_set_for_rabbitmq_what_its_files_may_set() -> None:
    """Many set its limits and its log so. What is decided for the files is refused here too, wherever it stands."""
    name, harmless = "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS", "-rabbit log [{console,[{level,debug}]}] disk_free_limit 1"
    assert accepted({name: f"{harmless} -rabbitmq_management path_prefix '\"/mq\"'"})
    terms = {term for one in DECIDED for term in one.terms if term.startswith("rabbit")}
    assert terms
    for application, key in (term.split(".") for term in sorted(terms)):
        text = refused({name: f"+S 2 {harmless} -{application} x 1 {key} canary"})
        assert text == f"{name}: -{application} {key} is refused: rmqcluster decides that; remove it"


def test_the_file_may_not_contradict_the_settings(tmp_path: Path) -> None:
    """What rmqcluster reads too belongs in the environment; an account of the file would exist before the commit."""
    text = refused(
        in_file(tmp_path, "NODENAME=rabbit@other\nRABBITMQ_NODE_PORT=5673\nDEFAULT_USER=x; DEFAULT_PASS=x\nHOME=/x")
    )

    assert [line.split(": ")[:2] for line in text.splitlines()] == [
        [f"{tmp_path}/env.conf line 1", "NODENAME"],
        [f"{tmp_path}/env.conf line 2", "RABBITMQ_NODE_PORT"],
        [f"{tmp_path}/env.conf line 3", "DEFAULT_USER"],
        [f"{tmp_path}/env.conf line 3", "DEFAULT_PASS"],
        [f"{tmp_path}/env.conf line 4", "HOME"],
    ]
    harmless = (
        "ulimit -n 65536\nHOSTNAME=$(hostname)\nNODE_IP_ADDRESS=10.0.0.1\nSERVER_ERL_ARGS='+S 2:2'\n#MNESIA_DIR=/x"
    )
    assert accepted(in_file(tmp_path, harmless)).warnings == ()


def test_the_failure_case_quotes_real_messages(tmp_path: Path) -> None:
    """docs/troubleshooting.md shows what an operator really reads."""
    document = (Path(__file__).parents[3] / "docs" / "troubleshooting.md").read_text()
    file = in_file(tmp_path, "\n\nNODENAME=hare")
    for line in refused({"RABBITMQ_MNESIA_DIR": "/data", **file}).splitlines():
        assert line.replace(f"{tmp_path}/env.conf", variables.ENV_FILE) in document


def test_what_no_broker_reads_is_left_out_and_reported_once() -> None:
    """The rest reaches broker and tools as it is given, from .env as well."""
    settings = accepted(
        {"RABBITMQ_SSL_CACERTFILE": "/x", "ERL_ODD": "1", "RABBITMQ_LOG": "debug", "RABBITMQ_HOME": "/"}
    )
    (warning,) = settings.warnings

    assert warning.startswith("ERL_ODD, RABBITMQ_SSL_CACERTFILE: not passed on")
    for environment in (tool_environment(settings, {}), broker_environment(settings, {}, Path("/c"), None)):
        assert environment["RABBITMQ_LOG"] == "debug"
        assert not {"RABBITMQ_SSL_CACERTFILE", "ERL_ODD", "RABBITMQ_HOME"} & environment.keys()


def test_variables_in_dotenv_reach_the_broker(tmp_path: Path) -> None:
    """The environment first, then .env, as for every setting."""
    (tmp_path / ".env").write_text("RABBITMQ_DIST_PORT=25673\nRABBITMQ_LOG=info\n")
    settings = accepted({"RABBITMQ_LOG": "debug"}, tmp_path / ".env")
    environment = broker_environment(settings, {}, Path("/c"), None)

    assert (environment["RABBITMQ_DIST_PORT"], environment["RABBITMQ_LOG"]) == ("25673", "debug")


def test_long_names_are_those_with_a_dot() -> None:
    """RABBITMQ_USE_LONGNAME completes a name with the whole host name, and is refused where the name contradicts."""
    long = {**COOKIE, "RABBITMQ_USE_LONGNAME": "true"}

    assert load(long, None, hostname="box.example").node == "rabbit@box.example"
    with pytest.raises(
        ConfigurationError, match="RABBITMQ_USE_LONGNAME: does not fit the node name rabbit@box; give a"
    ):
        load(long, None, hostname="box")
    assert accepted({"RABBITMQ_USE_LONGNAME": "1", "RABBITMQ_NODENAME": "mq@a.b"}).warnings == ()


def test_the_demo_finds_its_brokers_again() -> None:
    """Their environment carries its mark, or `demo kill` and `demo down` would leave them running."""
    assert MARKER in variables.HARMLESS


@pytest.mark.parametrize(
    ("node", "line", "advice"),
    [
        ("rabbit@mq1.example.org", "USE_LONGNAME=true", ""),
        ("rabbit@mq1.example.org", 'export RABBITMQ_NODENAME="rabbit@mq1.example.org" # ours', ""),
        ("", "NODENAME=rabbit USE_LONGNAME='false' NODE_PORT=5672 MNESIA_BASE=/var/lib/rabbitmq/mnesia", ""),
        ("", "CONFIG_FILE=/etc/rabbitmq/rabbitmq.conf", ""),
        ("", "RABBITMQ_CONFIG_FILE=/etc/rabbitmq/rabbitmq.conf", "in the environment instead"),
        ("", "USE_LONGNAME=true", "set RABBITMQ_NODENAME to match"),
        ("rabbit@mq1.example.org", "USE_LONGNAME=false", "set RABBITMQ_NODENAME to match"),
        ("rabbit@mq2", "NODENAME=rabbit", "keep it, and give RABBITMQ_NODENAME the same value"),
        ("", "NODENAME=rabbit@$(hostname -s)", "write out its value"),
    ],
)
def test_the_file_may_repeat_the_settings(node: str, line: str, advice: str, tmp_path: Path) -> None:
    environ = {"RABBITMQ_NODENAME": node, **COOKIE, **in_file(tmp_path, line)}
    if advice:
        with pytest.raises(ConfigurationError, match=advice):
            load(environ, None, hostname="mq1")
    else:
        assert load(environ, None, hostname="mq1").warnings == ()
