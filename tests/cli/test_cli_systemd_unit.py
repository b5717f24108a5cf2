"""The unit that `systemd-unit` prints, as systemd reads it."""

import shutil
import subprocess
import sys

import pytest

from rmqcluster.base.config import host_settings
from rmqcluster.cli.main import run
from rmqcluster.errors import ExitCode


def printed(capsys):
    assert run(["systemd-unit"]) == 0
    return capsys.readouterr()


@pytest.mark.skipif(shutil.which("systemd-analyze") is None, reason="needs systemd-analyze")
@pytest.mark.parametrize("directory", ["venv", "100% my venv"])
def test_systemd_finds_nothing_wrong(directory, tmp_path, monkeypatch, capsys):
    """It only warns of an unknown key or an invalid value, and it checks that the program exists."""
    python, unit = tmp_path / directory / "python", tmp_path / "rmqcluster.service"
    python.parent.mkdir()
    python.symlink_to(sys.executable)
    monkeypatch.setattr(sys, "executable", str(python))
    unit.write_text(printed(capsys).out)

    def verify():
        done = subprocess.run(["systemd-analyze", "verify", unit], capture_output=True, text=True, timeout=60)
        return done.returncode, [line for line in done.stderr.splitlines() if unit.name in line]

    assert verify() == (0, [])
    python.unlink()
    assert verify()[0] != 0


def test_only_what_needs_an_operator_is_not_restarted(capsys):
    final = (ExitCode.USAGE, ExitCode.IDENTITY, ExitCode.CONFIGURATION)

    assert f"\nRestartPreventExitStatus={' '.join(str(int(code)) for code in final)}\n" in printed(capsys).out


def test_an_installation_in_a_home_directory_is_pointed_out(monkeypatch, capsys):
    monkeypatch.setattr(sys, "executable", "/root/.local/pipx/venvs/rmqcluster/bin/python")
    said = printed(capsys)

    assert "ExecStart=/root/.local/pipx/venvs/rmqcluster/bin/python -P -m rmqcluster entrypoint\n" in said.out
    assert "cannot read /root/.local/pipx" in said.err


def test_it_waits_for_the_mount_of_the_data_directory(tmp_path, monkeypatch, capsys):
    monkeypatch.setattr(host_settings, "HOST_FILE", tmp_path / ".env")
    assert "\nRequiresMountsFor=/var/lib/rabbitmq\n" in printed(capsys).out

    host_settings.HOST_FILE.write_text("RABBITMQ_MNESIA_BASE='/data/100% rabbit'\n")

    assert '\nRequiresMountsFor="/data/100%% rabbit" /var/lib/rabbitmq\n' in printed(capsys).out
