"""The connection to a real agent. A script in place of ssh hands its last argument to a local shell, as sshd would."""

import json
import os
import sys
from contextlib import closing
from pathlib import Path

import pytest

from rmqcluster.base.process import programs
from rmqcluster.deploy.hosts import layout, release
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


def test_arguments_and_variables_stay_text(host, program, tmp_path):
    program("ssh", LOGIN.format(2))
    text = 'it\'s "$(echo a)" `echo b`; *\n\\'
    script = "import json, os, sys; print(json.dumps([sys.argv[1], os.environ['VALUE']]))"
    argv = host.python(["-c", script, text], {"VALUE": text}, str(tmp_path))

    assert json.loads(programs.run(argv, PATIENCE_SECONDS).out) == [text, text]
    assert argv[-3:-1] == ["--", "mq1"]
    assert not any("HostKey" in word or "KnownHosts" in word for word in argv)


def test_a_user_without_sudo_is_told_so(host, program):
    program("id", "echo 1000")
    program("sudo", 'echo "sudo $1: a password is required" >&2; exit 1')

    with pytest.raises(PlatformUnavailable, match="as root or with `sudo -n`, but: sudo -n: a password is required"):
        host.call("ping")
