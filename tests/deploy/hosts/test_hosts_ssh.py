"""The connection to a real agent. A script in place of ssh hands its last argument to a local shell, as sshd would."""

import json
import os
import sys
from contextlib import closing
from pathlib import Path

import pytest

from rmqcluster.base.process import programs
from rmqcluster.deploy.hosts import layout, login_shell, release
from rmqcluster.deploy.hosts.ssh import SshHost
from rmqcluster.errors import CommandFailed, PlatformUnavailable
from tests.support.common import PATIENCE_SECONDS

pytestmark = pytest.mark.ci

LOGIN = 'for command; do :; done; printf "Welcome" >&{}; exec sh -c "$command"'


@pytest.fixture(scope="module")
def packed(tmp_path_factory):
    return release.PackedRelease(release.running().files, tmp_path_factory.mktemp("releases"))


@pytest.fixture
def program(tmp_path, monkeypatch):
    """Return a function that puts a script on PATH."""

    def write(name, script):
        (tmp_path / name).write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / name).chmod(0o755)

    path = f"{tmp_path}:{Path(sys.executable).parent}:{os.defpath}"
    monkeypatch.setenv("PATH", path)
    monkeypatch.setitem(layout.ENVIRONMENT, "PATH", path)
    write("ssh", LOGIN.format(1))
    write("id", "echo 0")
    return write


@pytest.fixture
def host(packed, program):
    with closing(SshHost("mq1", packed)) as host:
        yield host


def test_a_transfer_that_breaks_off_leaves_nothing_and_the_next_request_connects_again(host, packed, program):
    program("ssh", 'for command; do :; done; head -c 100000 | sh -c "$command"; exit 255')
    with pytest.raises(PlatformUnavailable, match="mq1 is unreachable"):
        host.call("ping")
    assert list(packed.directory.parent.iterdir()) == []

    program("ssh", LOGIN.format(1))

    assert host.call("unresolved", []) == []
    assert list(packed.directory.parent.iterdir()) == [packed.directory]
    with pytest.raises(CommandFailed, match=r"^mq1: "):
        host.call("put", str(packed.directory / "missing"), {"file": b"\xff"})


def test_arguments_and_variables_stay_text(host, tmp_path):
    text = 'it\'s "$(echo a)" `echo b`; *\n\\ !!'
    script = "import json, os, sys; print(json.dumps([sys.argv[1], os.environ['VALUE']]))"
    argv = host.python(["-c", script, text], {"VALUE": text}, str(tmp_path))

    assert json.loads(programs.run(argv, PATIENCE_SECONDS).out) == [text, text]
    assert argv[-3:-1] == ["--", "mq1"]
    assert not set(argv[-1]) & set("\\\n!"), "fish or csh would change these"
    assert not any("HostKey" in word or "KnownHosts" in word for word in argv)


def test_a_user_without_sudo_is_told_so(host, program):
    program("id", "echo 1000")
    program("sudo", 'echo "sudo $1: a password is required" >&2; exit 1')

    with pytest.raises(PlatformUnavailable, match="as root or with `sudo -n`, but: sudo -n: a password is required"):
        host.call("ping")


def test_what_the_login_shell_prints_is_left_out(host, program, tmp_path):
    program("ssh", f"seq 100000; echo no locale >&2; {LOGIN.format(1)}")
    script = "import sys; sys.stdout.buffer.write(sys.stdin.buffer.read()); sys.exit('its error')"
    text = f"{login_shell.MARK}\n" * 100_000

    result = programs.run(host.python(["-c", script], {}, str(tmp_path)), PATIENCE_SECONDS, text=text)

    assert (result.code, result.out, result.err) == (1, text, "its error\n")


def test_the_output_of_a_login_that_runs_no_command_is_the_error(host, program):
    program("ssh", "echo This account is currently not available.; exit 1")

    result = programs.run(host.python(["-V"], {}), PATIENCE_SECONDS)

    assert (result.code, result.out, result.err) == (1, "", "This account is currently not available.\n")


def test_a_newer_python_is_found_beside_an_old_python3(host, program, tmp_path):
    program("python3", "exit 1")
    program("python3.11", "exit 1")
    program("python3.12", f'export CHOSEN=3.12; exec {sys.executable} "$@"')
    argv = host.python(["-c", "import os; print(os.environ['CHOSEN'])"], {}, str(tmp_path))

    assert programs.run(argv, PATIENCE_SECONDS).out == "3.12\n"
    assert host.call("unresolved", []) == []


def test_a_host_without_a_recent_python_is_told_so(host, program):
    for name in ("python3", *(f"python3.{minor}" for minor in range(11, 31))):
        program(name, "exit 1")

    with pytest.raises(PlatformUnavailable, match=r"^mq1: it has no Python 3\.11 or newer"):
        host.call("ping")


@pytest.mark.usefixtures("program")
def test_a_release_that_cannot_be_stored_is_not_blamed_on_sudo(packed, tmp_path):
    (tmp_path / "opt").touch()
    homeless = release.PackedRelease(packed.files, tmp_path / "opt" / "releases")

    with closing(SshHost("mq1", homeless)) as host, pytest.raises(PlatformUnavailable) as refusal:
        host.call("ping")

    assert str(refusal.value).startswith(f"mq1: rmqcluster cannot be copied to {tmp_path}/opt/releases: Not a dir")
