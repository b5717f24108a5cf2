"""The readers of users' files: encodings, limits, and secrets that were saved on Windows."""

import os
from pathlib import Path

import pytest

from rmqcluster.base.config.files import read_text
from rmqcluster.base.config.load import load
from rmqcluster.base.config.secrets import read_secret_file, spellings
from rmqcluster.base.strict_json import parse_json
from rmqcluster.client import configured
from rmqcluster.errors import ConfigurationError
from tests.base.config.config_rig import accepted, refused


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("end", ["\n", "\r\n", "\r"])
def test_every_editor_gives_the_same_text(tmp_path: Path, encoding: str, end: str):
    (tmp_path / "file").write_bytes(f"é{end}😀{end}".encode(encoding))
    assert read_text(tmp_path / "file") == "é\n😀\n"


def test_what_is_no_text_file_is_refused_by_name(tmp_path: Path):
    os.mkfifo(tmp_path / "pipe")
    (tmp_path / "latin").write_bytes(b"a\n\xe9")
    (tmp_path / "cut").write_bytes("ab".encode("utf-16")[:-1])
    with (tmp_path / "huge").open("wb") as sparse:
        sparse.truncate(2**30)
    causes = {"pipe": "not a regular", "latin": "line 2 is not UTF-8", "cut": "not UTF-8", "huge": "larger than 1 MiB"}
    for name, words in (causes | {"gone": "does not exist", "": "is a directory"}).items():
        with pytest.raises(ConfigurationError, match=f"{name}.* {words}"):
            read_text(tmp_path / name)


def test_json_has_a_depth_limit_and_may_refuse_duplicate_keys():
    assert parse_json("[" * 100 + "]" * 100)
    for depth in (101, 1000, 100_000):
        with pytest.raises(ValueError, match="limit is 100"):
            parse_json("[" * depth + "]" * depth)
    assert parse_json('{"a": 1, "a": 2}') == {"a": 2}
    with pytest.raises(ValueError, match='"a" appears twice in the object named "q"'):
        parse_json('[{"name": "q", "a": 1, "a": 2}]', unique_keys=True)


@pytest.mark.parametrize(
    ("content", "tried"),
    [
        (b"pw\n", ("pw",)),
        (b"pw\r\n", ("pw", "pw\r")),
        (b"pw\r", ("pw", "pw\r")),
        (b"\xef\xbb\xbfpw\r\n", ("pw", "\ufeffpw\r")),
        ("pw\r\n".encode("utf-16"), ("pw",)),
    ],
)
def test_a_secret_from_windows(tmp_path: Path, content: bytes, tried: tuple[str, ...]):
    """The value is the secret alone; the longer one is tried second, as another way into the same server."""
    file = tmp_path / "secret"
    file.write_bytes(content)
    servers = configured({"RMQCLUSTER_SERVERS": "amqp://a,amqp://b", "RMQCLUSTER_PASSWORD_FILE": str(file)}, None)
    servers.choose()

    assert spellings(read_secret_file(file)[0]) == tried
    assert load({"RABBITMQ_ERLANG_COOKIE_FILE": str(file)}, None).cookie.value == "pw"
    assert [one.password for one in servers.listed] == ["pw", "pw"]
    assert {(one.host, one.password) for one in servers.found} == {(host, one) for host in "ab" for one in tried}
    servers.worked(next(one for one in servers.found if one.password == tried[-1]))
    chosen = [servers.choose()[0] for _ in range(60)]
    assert {(one.host, one.password) for one in chosen} == {("a", tried[-1]), ("b", tried[-1])}


def test_members_take_the_virtual_host_unless_an_application_owns_it():
    own = {"MQ_APP1_USER": "shop", "MQ_APP1_PASS": "x", "MQ_APP1_VHOST": "shop"}
    assert accepted({**own, "RMQCLUSTER_VHOST": "prod"}).vhost == "prod"
    settings = accepted({**own, "RMQCLUSTER_VHOST": "shop"})
    assert (settings.vhost, len(settings.warnings)) == ("/fog", 1)
    assert "removed from every cluster" in refused({"RMQCLUSTER_VHOST": "rmqcluster-founding"})
