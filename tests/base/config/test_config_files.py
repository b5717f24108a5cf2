"""The readers of users' files: encodings, limits, and secrets that were saved on Windows."""

import os
from pathlib import Path

import pytest

from rmqcluster.base.config.files import read_text
from rmqcluster.base.config.load import load
from rmqcluster.base.config.secrets import read_secret_file
from rmqcluster.base.strict_json import parse_json
from rmqcluster.broker.definitions import reading
from rmqcluster.client import configured
from rmqcluster.deploy.swarm.compose.stack_contents import resolve_environment
from rmqcluster.errors import ConfigurationError
from rmqcluster.tasks.storage.database import configured_database
from tests.base.config.config_rig import accepted, refused


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
@pytest.mark.parametrize("end", ["\n", "\r\n", "\r"])
def test_every_editor_gives_the_same_text(tmp_path: Path, encoding: str, end: str):
    (tmp_path / "file").write_bytes(f"é{end}😀{end}".encode(encoding))
    assert read_text(tmp_path / "file") == "é\n😀\n"


def test_what_is_no_text_file_is_refused_by_name(tmp_path: Path):
    os.mkfifo(tmp_path / "pipe")
    (tmp_path / "latin").write_bytes(b"a\n\xe9")
    (tmp_path / "wide").write_bytes("ab".encode("utf-16"))
    (tmp_path / "appended").write_bytes("a\n".encode("utf-8-sig") + "b".encode("utf-16-le"))
    with (tmp_path / "huge").open("wb") as sparse:
        sparse.truncate(2**30)
    causes = {"pipe": "not a regular", "latin": "line 2 is not UTF-8", "huge": "larger than 1 MiB"}
    causes |= {"wide": "line 1 is not UTF-8 text; save the file as UTF-8", "appended": "line 2 contains a NUL"}
    for name, words in (causes | {"gone": "does not exist", "": "is a directory"}).items():
        with pytest.raises(ConfigurationError, match=f"{name}.* {words}"):
            read_text(tmp_path / name)


@pytest.mark.parametrize(("text", "cause"), [("", "is empty"), ("// note\n{}", "no comments"), ('{"a": 1,}', "commas")])
def test_a_definitions_file_that_is_no_json_is_refused_with_the_likely_cause(tmp_path: Path, text: str, cause: str):
    (tmp_path / "definitions.json").write_text(text)
    with pytest.raises(ConfigurationError, match=f"definitions.json: not JSON, line 1 .*{cause}"):
        reading.load(tmp_path / "definitions.json")


def test_what_docker_takes_into_the_values_of_an_env_file_is_a_warning(tmp_path: Path):
    (tmp_path / "app.env").write_text("A=1 # why\nB=2 \nC=#3\n")
    service, warnings = {"env_file": [{"path": "app.env"}], "environment": {}}, []
    resolve_environment(service, tmp_path, {}, warnings)

    assert service["environment"] == {"A": "1 # why", "B": "2 ", "C": "#3"}
    assert [warning.split(": ")[1] for warning in warnings] == ["line 1", "line 2"]


def test_json_has_a_depth_limit_and_may_refuse_duplicate_keys():
    assert parse_json("[" * 100 + "]" * 100)
    for depth in (101, 1000, 100_000):
        with pytest.raises(ValueError, match="limit is 100"):
            parse_json("[" * depth + "]" * depth)
    assert parse_json('{"a": 1, "a": 2}') == {"a": 2}
    with pytest.raises(ValueError, match='"a" appears twice in the object named "q"'):
        parse_json('[{"name": "q", "a": 1, "a": 2}]', unique_keys=True)


@pytest.mark.parametrize("content", [b"pw\n", b"pw\r\n", b"pw\r", b"\xef\xbb\xbfpw", b"\xef\xbb\xbfpw\r\n"])
def test_a_secret_from_windows_has_one_value_and_a_warning(tmp_path: Path, content: bytes, caplog):
    file = tmp_path / "secret"
    file.write_bytes(content)
    file.chmod(0o600)
    servers = configured({"RMQCLUSTER_SERVERS": "amqp://a,amqp://b", "RMQCLUSTER_PASSWORD_FILE": str(file)}, None)
    servers.choose()
    value, warning = read_secret_file(file)

    assert value == load({"RABBITMQ_ERLANG_COOKIE_FILE": str(file)}, None).cookie.value == "pw"
    assert {(one.host, one.password) for one in servers.found} == {("a", "pw"), ("b", "pw")}
    assert "password=pw " in f"{configured_database({'POSTGRES_PASSWORD_FILE': str(file)}, None)} "
    assert caplog.messages == ([] if content == b"pw\n" else [warning] * 2)
    assert content == b"pw\n" or "set the password there without it" in warning


def test_members_take_the_virtual_host_unless_an_application_owns_it():
    own = {"MQ_APP1_USER": "shop", "MQ_APP1_PASS": "x", "MQ_APP1_VHOST": "shop"}
    assert accepted({**own, "RMQCLUSTER_VHOST": "prod"}).vhost == "prod"
    settings = accepted({**own, "RMQCLUSTER_VHOST": "shop"})
    assert (settings.vhost, len(settings.warnings)) == ("/fog", 1)
    assert "removed from every cluster" in refused({"RMQCLUSTER_VHOST": "rmqcluster-founding"})
