"""What `git add .` takes of a stack's directory."""

import os
import subprocess
import tempfile
from pathlib import Path

import pytest

from rmqcluster.cli.maintain import backup
from rmqcluster.deploy.demo import acts, layout
from rmqcluster.deploy.swarm.deploy import rotation
from rmqcluster.deploy.swarm.project import directory, gitignore

TOP = Path(__file__).parents[4]
PRIVATE = [
    *(".env.bak", ".env~", "prod.env", ".k2j4.env", "..previous.env.12.new", "tls/own.key", "secrets/api_key"),
    *("backup.zip", ".backup.zip.new", "backups/monday", "postgres.sql", "postgres.tar", ".demo/secrets/cookie"),
]


@pytest.fixture(autouse=True)
def no_configuration_of_git(monkeypatch, tmp_path):
    for name in [name for name in os.environ if name.startswith("GIT_")]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("GIT_CONFIG_GLOBAL", os.devnull)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))


def added():
    subprocess.run("git init -q && git add .", shell=True, check=True)
    return set(subprocess.check_output(["git", "ls-files", "-z"], text=True).split("\0")[:-1])


def write(*names, text=""):
    for name in names:
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Path(name).write_text(text)


@pytest.mark.parametrize("place", [".", "deploy/fog"])
def test_git_takes_the_stacks_files_and_no_secret(run, place):
    run("init", place)
    write(*(Path(place, name) for name in PRIVATE))
    rotation.store(Path(place, ".env"), {"REDIS_PASS": "another"})

    assert added() == {str(Path(place, name)) for name in (*directory.names(), ".gitignore")}


def test_names_of_the_users_choice_are_covered(run):
    write("monday [1] ", text="rmqcluster backup format 1 sha256 " + "0" * 64)
    write("keys/api_key", "certificates/own", "tls/__init__.py")
    run("init", ".", ENV_FILE="prod", WORKER_SECRETS="keys", TLS_KEY="certificates/own")
    rotation.store(Path("prod"), {"REDIS_PASS": "another"})

    assert added() == {*directory.names(), ".gitignore", "tls/__init__.py"}


@pytest.mark.ci
@pytest.mark.parametrize("before", [b"build", b"\xef\xbb\xbf# \xe9\r\nbuild\r\n", b"build\n!.env\n"])
def test_an_existing_file_is_completed_once(run, before):
    write("build/a", "mine.zip")
    Path(".gitignore").write_bytes(b"!/*.zip\n" + before)
    _, out, _ = run("init", ".")
    after = Path(".gitignore").read_bytes()

    assert ".gitignore keeps secrets out of git; added: *.env" in out
    assert after.startswith(b"!/*.zip\n" + before)
    assert added() == {*directory.names(), ".gitignore", "mine.zip"}
    assert ".gitignore" not in run("init", "--overwrite", ".")[1]
    assert Path(".gitignore").read_bytes() == after


@pytest.mark.ci
def test_secrets_that_git_has_already_are_named(run):
    run("init", ".")
    Path(".gitignore").unlink()
    assert ".env" in added()

    assert "warning: git does not ignore .env. " in run("init", ".")[1]


@pytest.mark.parametrize(
    "make", [Path.mkdir, lambda path: path.symlink_to("../shared"), lambda path: path.write_text("a", "utf-16")]
)
def test_a_file_that_git_cannot_read_gets_a_warning(run, make):
    make(Path(".gitignore"))
    code, out, _ = run("init", ".")

    assert (code, Path(".env").exists(), Path("../shared").exists()) == (0, True, False)
    assert "warning: .gitignore was not changed" in out


@pytest.mark.ci
@pytest.mark.parametrize("words", [["init"], ["backup", "old/monday"]])
def test_the_directory_of_an_earlier_release_gets_one(run, server, monkeypatch, words):
    run("init", ".")
    Path(".gitignore").unlink()
    monkeypatch.setattr(backup, "run_backup", lambda site, file, *_, **__: write(file) or 0)

    assert run(*words, **server.environment)[0] == 0
    assert added() == {*directory.names(), ".gitignore"}


@pytest.mark.erlang
@pytest.mark.redis
def test_git_takes_nothing_of_a_demo(monkeypatch):
    with tempfile.TemporaryDirectory() as name:
        Path(name).chmod(0o755)
        monkeypatch.chdir(name)
        acts.create(Path("demo"), 1, layout.find_owner(), {})

        assert (Path("demo/secrets/cookie").exists(), added()) == (True, set())


def test_a_checkout_has_the_same_patterns():
    assert set(gitignore.PATTERNS) <= set((TOP / ".gitignore").read_text().splitlines())
