"""`.env` as people save and type it: read, edited, and shared with an application."""

import os
import random
import stat
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from rmqcluster.base.config import env_file
from rmqcluster.client import configured
from rmqcluster.deploy.swarm.project import environment
from rmqcluster.errors import ConfigurationError
from tests.base.config.config_rig import accepted, refused

SEEDS = range(30)
CHARACTERS = "ab1 #$='\"\\\n\t/é€\u2028"


def any_value(chance: random.Random) -> str:
    return "".join(chance.choices(CHARACTERS, k=chance.randrange(7)))


def any_line(chance: random.Random, name: str, value: str) -> str:
    escaped = value.replace("\\", "\\\\")
    forms = ["'" + escaped.replace("'", "\\'") + "'", '"' + escaped.replace('"', '\\"') + '"']
    if value == value.strip() and not set(value) & set("\n#") and not value.startswith(("'", '"')):
        forms += [value] * 3
    before = chance.choice(("", "", "  ", "\t", "export ", "\n", "# it's a comment\n", f"#{name}=old\n"))
    after = chance.choice(("", "", "  ", " # a note", "\t# A='b'"))
    return f"{before}{name}{chance.choice(('=', '=', ' = ', '= '))}{chance.choice(forms)}{after}"


def any_file(chance: random.Random) -> tuple[bytes, dict[str, str]]:
    pairs = [(f"N{chance.randrange(8)}", any_value(chance)) for _ in range(chance.randrange(8))]
    text = "\n".join(any_line(chance, *pair) for pair in pairs) + chance.choice(("", "\n", "\n\n"))
    encoding = chance.choice(("utf-8", "utf-8-sig"))
    return text.replace("\n", chance.choice(("\n", "\r\n", "\r"))).encode(encoding), dict(pairs)


@pytest.fixture
def path(tmp_path: Path) -> Path:
    (tmp_path / ".env").touch(0o600)
    return tmp_path / ".env"


@pytest.mark.parametrize("seed", SEEDS)
def test_the_form_of_a_file_never_changes_its_values(seed: int):
    chance = random.Random(seed)
    for _ in range(50):
        content, values = any_file(chance)
        found = env_file.parse(content, ".env")
        assert (found.values, found.bad_lines) == (values, ()), content


@pytest.mark.ci
@pytest.mark.parametrize("seed", SEEDS)
def test_an_edit_changes_its_variables_and_nothing_else(seed: int):
    chance = random.Random(seed)
    for _ in range(50):
        content, values = any_file(chance)
        wanted = {f"N{chance.randrange(10)}": any_value(chance) + chance.choice(("", "\r")) for _ in range(2)}
        changed = env_file.with_values(content, ".env", wanted)

        assert env_file.parse(changed, ".env").values == values | wanted, content
        assert env_file.with_values(changed, ".env", wanted) == changed
        assert wanted.keys() & values.keys() or changed.startswith(content)
        assert changed.count(b"# a note") == content.count(b"# a note")


@pytest.mark.parametrize("seed", SEEDS)
def test_a_damaged_file_is_read_or_refused_without_showing_it(path: Path, seed: int):
    chance = random.Random(seed)
    for _ in range(30):
        content = bytearray(b"A_PASS='canary'\nexport B_PASS=\"canary\" # x\nC_PASS=canary\n")
        for _ in range(3):
            at = chance.randrange(len(content))
            content[at : at + chance.randrange(2)] = bytes(
                chance.choices(b"'\"\\\n\r =:#\0\xff", k=chance.randrange(2))
            )
        path.write_bytes(content)
        try:
            said = " ".join(environment.read_with_warnings(path, {})[1])
        except ConfigurationError as error:
            said = str(error)
            assert str(path) in said
        assert "canary" not in said


@pytest.mark.parametrize(
    "line",
    [
        *("RMQCLUSTER_SIZE:5", "RMQCLUSTER_SIZE: 5", "RMQCLUSTER_SIZE 5", "RMQCLUSTER_SIZE:=5", "RMQCLUSTER_SIZE='5"),
        *("set RMQCLUSTER_SIZE=5", "$env:RMQCLUSTER_SIZE=5", "- RMQCLUSTER_SIZE=5", "REDIS_PASS:canary=="),
    ],
)
@pytest.mark.parametrize("role", ["member", "client"])
def test_a_line_that_is_no_assignment_is_named(path: Path, line: str, role: str):
    path.write_text(f"A=1\n\n# a comment\n\n{line}\n")
    said = refused({}, path, role=role)

    assert f"{path}: line 5 is not NAME=value" in said
    assert "canary" not in said


def test_what_editors_and_shell_scripts_leave_behind(path: Path):
    path.write_bytes(b"# Gr\xc3\xb6\xc3\x9fe\r\nA=1\r\nexport A\r\n\xef\xbb\xbfB=2\r\n")
    assert environment.read(path, {}) == {"A": "1", "B": "2"}
    path.write_bytes(b"A=1\nB=gr\xf6\xdfe\n")
    assert "line 2 is not UTF-8" in refused({}, path)
    path.write_bytes("A=1\n".encode("utf-16-le"))
    assert "save the file as UTF-8" in refused({}, path)


def test_a_line_that_hardly_means_what_it_says_is_a_warning(path: Path):
    path.write_text("rmqcluster_size=5\nREDIS_PASS=\u201ccanary\u201d\n")
    lower, quotes = accepted({}, path).warnings

    assert lower.endswith("write RMQCLUSTER_SIZE")
    assert "typographic quotes" in quotes
    assert "canary" not in quotes


def test_the_limit_is_stated(path: Path):
    path.write_text("# padding\n" * 28_000)
    assert "larger than 256 KiB" in refused({}, path)


@pytest.mark.parametrize("other", [b"just words", b"REDIS_URL: x", b'TITLE="open', b"[section]"])
def test_an_applications_own_lines_do_not_stop_the_library(path: Path, other: bytes):
    path.write_bytes(other + b'\nRMQCLUSTER_SERVERS="amqp://a"\n')
    assert [one.host for one in configured({}, path).listed] == ["a"]


def test_a_bad_line_of_the_librarys_own_does_unless_the_environment_has_the_setting(path: Path):
    path.write_text("just words\nRMQCLUSTER_SERVERS: amqp://a\n")
    with pytest.raises(ConfigurationError, match=r"^RMQCLUSTER_SERVERS: .* line 2 is not"):
        configured({}, path)
    assert configured({"RMQCLUSTER_SERVERS": "amqp://b"}, path).listed[0].host == "b"


@pytest.mark.parametrize("encoding", ["cp1252", "utf-16"])
def test_a_file_in_another_encoding_is_skipped_only_if_it_has_none_of_our_settings(path: Path, encoding: str):
    path.write_text("TITLE=café\n", encoding)
    assert configured({"RMQCLUSTER_SERVERS": "amqp://b"}, path).listed[0].host == "b"
    path.write_text("RMQCLUSTER_VHOST=shop # café\n", encoding)
    with pytest.raises(ConfigurationError, match="line 1 is not UTF-8 text; save the file as UTF-8"):
        configured({"RMQCLUSTER_SERVERS": "amqp://b"}, path)


def test_a_directory_is_no_env_file(path: Path):
    path.unlink()
    path.mkdir()
    assert configured({}, path).listed[0].host == "rabbitmq"
    with pytest.raises(ConfigurationError, match="is a directory"):
        environment.read(path, {})


def test_an_unreadable_file_stops_the_library_only_without_settings_in_the_environment(path: Path, caplog):
    path.unlink()
    os.mkfifo(path)
    with pytest.raises(ConfigurationError, match="not a regular file"):
        configured({}, path)
    assert configured({"RMQCLUSTER_SERVERS": "amqp://b"}, path).listed[0].host == "b"
    assert "only the environment is used" in caplog.text


@pytest.mark.parametrize(
    ("before", "after"),
    [
        (b"\xef\xbb\xbfexport N = '3' # caf\xc3\xa9\r\nB=1", b"\xef\xbb\xbfexport N = '5' # caf\xc3\xa9\r\nB=1"),
        (b"#N=3\r\nB=1", b"#N=3\r\nB=1\r\nN=5\r\n"),
        (b"N=1\n\nN=3  # why\n", b"N=1\n\nN=5  # why\n"),
        (b"N= # why\n", b"N='5' # why\n"),
        (b"N='a\nb'\nB='\nN=3\n'\n", b"N='5'\nB='\nN=3\n'\n"),
    ],
)
def test_set_value_keeps_everything_else(path: Path, before: bytes, after: bytes):
    path.write_bytes(before)
    path.chmod(0o640)
    link = path.with_name("link")
    link.symlink_to(path)
    environment.set_value(link, "N", "5")

    assert (path.read_bytes(), stat.S_IMODE(path.stat().st_mode), link.is_symlink()) == (after, 0o640, True)
    assert set(path.parent.iterdir()) == {path, link}


def test_a_file_with_a_bad_line_is_not_edited(path: Path):
    path.write_text("A='open\n")
    with pytest.raises(ConfigurationError, match="line 1"):
        environment.set_value(path, "N", "5")
    assert path.read_text() == "A='open\n"


def test_editors_at_the_same_time_lose_nothing(path: Path):
    wanted = {f"N{number}": "5" for number in range(8)}
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(lambda name: environment.set_value(path, name, "5"), wanted))
    assert environment.read(path, {}) == wanted


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_missing_secrets_are_filled_in_where_they_stand(path: Path, encoding: str):
    text = "export A_PASS={} # first\r\nB_PASS={}\r\nOWN='a\u2028b'\r\n"
    path.write_bytes(text.format("", '""').encode(encoding))
    environment.complete(path, ["A_PASS", "B_PASS"])
    values = environment.read(path, {})

    assert path.read_bytes() == text.format(f"'{values['A_PASS']}'", f'"{values["B_PASS"]}"').encode(encoding)
    assert environment.read_with_warnings(path, {})[1] == []
    assert len(values["A_PASS"]) == len(values["B_PASS"]) == 32


def test_a_secret_in_the_file_is_never_replaced(path: Path):
    path.write_text("A_PASS=in-use\n")
    assert environment.complete(path, ["A_PASS"]) == []
    assert path.read_text() == "A_PASS=in-use\n"
