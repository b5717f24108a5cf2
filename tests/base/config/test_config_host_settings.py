"""Which settings a member on a plain host gets, and the commands that are typed there."""

import os
from pathlib import Path
from unittest.mock import Mock

import pytest

from rmqcluster.access.session import Session
from rmqcluster.base.config import host_settings
from rmqcluster.base.config.host_settings import CREDENTIAL, LOCAL_FILE, handed_over, settings_file
from rmqcluster.base.config.systemd_syntax import disagreements, systemd_values
from rmqcluster.errors import ConfigurationError
from tests.support.systemd.syntax_cases import SYSTEMD_READS


@pytest.fixture
def host_file(tmp_path, monkeypatch):
    path = tmp_path / "host.env"
    path.write_text("REDIS_HOST=of-the-host\n")
    monkeypatch.setattr(host_settings, "HOST_FILE", path)
    monkeypatch.chdir(tmp_path)
    return path


def test_a_command_in_any_directory_reads_the_hosts_settings(host_file, monkeypatch):
    monkeypatch.setattr(os, "environ", {"RMQCLUSTER_LOG": "json"})
    assert Session().settings.redis.host == "of-the-host"
    LOCAL_FILE.write_text("DEBUG=1\n")
    assert Session().settings.redis.host == "of-the-host"


def test_settings_of_its_own_are_not_mixed_with_the_hosts(host_file):
    assert settings_file({"REDIS_URL_FILE": "/elsewhere"}) == LOCAL_FILE
    LOCAL_FILE.write_text("MQ_ADMIN_USER=other\n")
    assert settings_file({}) == LOCAL_FILE


def test_a_user_who_may_not_read_them_is_told_so(host_file, monkeypatch):
    monkeypatch.setattr(host_settings, "HOST_FILE", Mock(Path, open=Mock(side_effect=PermissionError)))
    with pytest.raises(ConfigurationError, match="use sudo"):
        settings_file({})


def test_the_service_reads_its_file_as_commands_do(tmp_path):
    environ = {"CREDENTIALS_DIRECTORY": str(tmp_path)}
    assert handed_over(environ) == handed_over({}) == {}

    (tmp_path / CREDENTIAL).write_text("export A=1\nB=3 # members\nC=pa\\ss\nD=\n")
    assert handed_over(environ) == {"A": "1", "B": "3", "C": "pa\\ss", "D": ""}

    (tmp_path / CREDENTIAL).write_text("A=1\nB='open\n")
    with pytest.raises(ConfigurationError, match=r"\.env: line 2 is not NAME=value"):
        handed_over(environ)


@pytest.mark.parametrize(("content", "value"), SYSTEMD_READS.items())
def test_what_systemd_reads(content, value):
    assert systemd_values(content.encode()).get("X") == value


def test_only_lines_that_are_read_differently_are_named_and_no_value_is_shown():
    content = b"A='can\\ary #'\nexport B=canary\nC=canary # c\nD=canary\\1\n; canary here\nexport E=1\nE=2\n"

    problems = disagreements(content, ".env")

    assert [problem.split()[2] for problem in problems] == ["2", "3", "4", "5"]
    assert "canary" not in str(problems)
