"""`.env`: written once, read after the environment."""

import os
import re
import stat
import threading
from pathlib import Path

import pytest

from rmqcluster.deploy.swarm.project import environment
from rmqcluster.errors import ConfigurationError, OperationRefused
from tests.support.common import PATIENCE_SECONDS

TOP = Path(__file__).parents[4]
EXAMPLE = TOP / ".env.example"
SECRETS = {
    *(
        "POSTGRES_PASS",
        "POSTGRES_APP_PASS",
        "REDIS_PASS",
        "REDIS_ADMIN_PASS",
        "RABBITMQ_ERLANG_COOKIE",
        "MQ_ADMIN_PASS",
        "MQ_NODE1_PASS",
        "MQ_NODE2_PASS",
    ),
    *("MQ_NODE3_PASS", "MQ_SCHEDULER_PASS", "MQ_APP1_PASS", "RMQCLUSTER_HTTP_TOKEN"),
}


def test_every_empty_secret_is_filled_in(tmp_path: Path) -> None:
    """Each secret of the example has a long random value of its own; every other value stays as it is."""
    target = tmp_path / ".env"
    names = environment.write(EXAMPLE, target)
    values = environment.read(target, {})

    assert set(names) == SECRETS
    assert len({values[name] for name in SECRETS}) == len(SECRETS)
    assert min(len(values[name]) for name in SECRETS) >= 32
    assert values == environment.read(EXAMPLE, {}) | {name: values[name] for name in SECRETS}
    assert len(target.read_text().splitlines()) <= 50


def test_two_writings_have_nothing_in_common(tmp_path: Path) -> None:
    """No secret can be told from another installation's."""
    read = []
    for name in ("one", "two"):
        environment.write(EXAMPLE, tmp_path / name)
        read.append(environment.read(tmp_path / name, {}))

    assert not {read[0][name] for name in SECRETS} & {read[1][name] for name in SECRETS}


@pytest.mark.parametrize("mask", [0o000, 0o022])
def test_only_its_owner_can_read_it(tmp_path: Path, mask: int) -> None:
    """Mode 600, whatever the umask allows."""
    before = os.umask(mask)
    try:
        environment.write(EXAMPLE, tmp_path / ".env")
    finally:
        os.umask(before)

    assert stat.S_IMODE((tmp_path / ".env").stat().st_mode) == 0o600


@pytest.mark.parametrize("kind", ["file", "empty", "dangling link"])
def test_what_is_there_is_not_touched(tmp_path: Path, kind: str) -> None:
    """An `.env` of any kind is refused with its reason, and stays as it was."""
    target = tmp_path / ".env"
    if kind == "dangling link":
        target.symlink_to(tmp_path / "elsewhere")
    else:
        target.write_text("A=1\n" if kind == "file" else "")

    with pytest.raises(OperationRefused, match="was not changed"):
        environment.write(EXAMPLE, target)
    assert not (tmp_path / "elsewhere").exists()
    assert kind == "dangling link" or target.read_text() == ("A=1\n" if kind == "file" else "")


def test_of_many_writers_one_writes(tmp_path: Path) -> None:
    """Under a race one gets its values in, and everybody else is refused."""
    target, start = tmp_path / ".env", threading.Barrier(8)
    won: list[int] = []

    def one(number: int) -> None:
        start.wait(PATIENCE_SECONDS)
        try:
            environment.write(EXAMPLE, target)
        except OperationRefused:
            return
        won.append(number)

    threads = [threading.Thread(target=one, args=(number,)) for number in range(8)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(PATIENCE_SECONDS)

    assert len(won) == 1
    assert re.findall(r"(?m)^\w+=", target.read_text()) == re.findall(r"(?m)^\w+=", EXAMPLE.read_text())


def test_what_is_filled_in_already_stays(tmp_path: Path) -> None:
    """Only empty secrets get a value: not one that has one, no comment, and nothing that is no secret."""
    example = tmp_path / "example"
    example.write_text("A_PASS=mine\n#B_PASS=\nC_USER=\nD_TOKEN=\nE_PASS_FILE=\nF='a\n\n#b'\n")
    environment.write(example, tmp_path / ".env")
    lines = (tmp_path / ".env").read_text().splitlines()[2:]

    assert [*lines[:2], *lines[3:]] == ["A_PASS=mine", "C_USER=", "E_PASS_FILE=", "F='a", "", "#b'"]
    assert len(lines[2]) > len("D_TOKEN=") + 20


def test_what_is_missing_is_added(tmp_path: Path) -> None:
    """Random values for what is named, once; every value that is there stays, and the file is its owner's alone."""
    target = tmp_path / ".env"
    target.write_text("MQ_ADMIN_PASS=mine\nREDIS_PASS=\n# a word\nMQ_APP1_USER=shop")
    target.chmod(0o644)
    environment.complete(target, ["REDIS_PASS", "MQ_APP1_PASS"])
    values = environment.read(target, {})

    assert target.read_text() == (
        "MQ_ADMIN_PASS=mine\nREDIS_PASS={REDIS_PASS}\n# a word\nMQ_APP1_USER=shop\nMQ_APP1_PASS={MQ_APP1_PASS}\n"
    ).format(**values)
    assert len({values["REDIS_PASS"], values["MQ_APP1_PASS"]}) == 2
    assert min(map(len, (values["REDIS_PASS"], values["MQ_APP1_PASS"]))) >= 32
    assert stat.S_IMODE(target.stat().st_mode) == 0o600


def test_the_older_names_of_postgresqls_account_are_understood(tmp_path: Path) -> None:
    """PG_USER and PG_PASS count where the present names are not given."""
    (tmp_path / ".env").write_text("PG_USER=ann\nPG_PASS=old\nPOSTGRES_PASS=new\n")
    values = environment.read(tmp_path / ".env", {})

    assert (values["POSTGRES_USER"], values["POSTGRES_PASS"]) == ("ann", "new")


def test_what_is_odd_is_told(tmp_path: Path) -> None:
    """A password that ends at a #, a name that is nearly one of ours, and a file that others can read."""
    (tmp_path / ".env").write_text(
        "POSTGRES_PASS=canary #1\nMQ_APP2_PASSWORD=x\nMQ_ADMIN_PASS='a #b' # fine\nSTACK=a # fine\n"
    )
    (tmp_path / ".env").chmod(0o644)
    warnings = environment.read_with_warnings(tmp_path / ".env", {})[1]

    assert [words for words in warnings if "canary" in words] == []
    assert len(warnings) == 3
    assert warnings[0].startswith("POSTGRES_PASS in ")
    assert warnings[1].endswith(f"chmod 600 {tmp_path / '.env'}")
    assert warnings[2] == "MQ_APP2_PASSWORD: no such setting; did you mean MQ_APP2_PASS?"


def test_the_environment_comes_first(tmp_path: Path) -> None:
    """A variable of the environment hides the one of the file; the file gives the others."""
    (tmp_path / ".env").write_text("A=file\nB=file\nC='a b'\n")

    assert environment.read(tmp_path / ".env", {"A": "given", "D": "given"}) == {
        "A": "given",
        "B": "file",
        "C": "a b",
        "D": "given",
    }


def test_values_are_taken_as_they_are(tmp_path: Path) -> None:
    """A `$` in `.env` means nothing, so that a password may hold one."""
    (tmp_path / ".env").write_text("A=x\nB=$A-${A}\n")

    assert environment.read(tmp_path / ".env", {})["B"] == "$A-${A}"


@pytest.mark.parametrize(("text", "words"), [(None, "rmqcluster init"), ("just words\n", "line 1 is not NAME=value")])
def test_a_file_that_cannot_be_used_is_told(tmp_path: Path, text: str | None, words: str) -> None:
    """Without a usable `.env` the error says what to do."""
    if text is not None:
        (tmp_path / ".env").write_text(text)

    with pytest.raises(ConfigurationError, match=words):
        environment.read(tmp_path / ".env", {})


def test_the_example_has_to_be_there(tmp_path: Path) -> None:
    """In another directory nothing is written, and the error says where to go."""
    with pytest.raises(ConfigurationError, match="stack's directory"):
        environment.write(tmp_path / "none", tmp_path / ".env")
    assert not (tmp_path / ".env").exists()


@pytest.mark.ci
def test_only_a_new_stack_gets_a_variant(run) -> None:
    """An older one has its data under Alpine's user."""
    run("init", ".")
    new = Path(".env").read_text()
    Path(".env").write_text(re.sub(r"(?m)^(RABBITMQ_VARIANT|REDIS_PASS)=.*\n", "", new))
    _, out, _ = run("init", "--overwrite", ".")

    assert "\nRABBITMQ_VARIANT=ubuntu\n" in new
    assert "got random values for REDIS_PASS" in out
    assert "RABBITMQ_VARIANT" not in Path(".env").read_text()
