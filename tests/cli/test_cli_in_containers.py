"""Advice where Compose or a plain stack file runs the members."""

import pytest

from rmqcluster.base.config import container_setup
from rmqcluster.cli import main

DOCKERS_JOBS = ["up", "start", "kill", "restart", "down", "clean", "build", "render", "logs", "shell redis"]


@pytest.fixture
def refusal(monkeypatch, tmp_path, capsys):
    monkeypatch.chdir(tmp_path)

    def of(words):
        assert main.run(words.split()) != 0
        return capsys.readouterr().err

    return of


@pytest.fixture
def in_image(monkeypatch):
    monkeypatch.setattr(container_setup, "is_in_image", lambda: True)


@pytest.mark.parametrize("words", [*DOCKERS_JOBS, "scale 5", "rotate cookie", "app"])
def test_no_advice_is_for_a_host_or_for_up(in_image, refusal, words):
    said = refusal(words)

    assert "Compose or a plain stack file" in said
    assert ("docker compose" in said) == (words in DOCKERS_JOBS)
    assert not [wrong for wrong in ("systemctl", "systemd", "journalctl", "rmqcluster up") if wrong in said]


@pytest.mark.parametrize("setup", ["compose", "stack"])
def test_a_named_setup_gets_only_its_own_command(refusal, monkeypatch, setup):
    monkeypatch.setenv("RMQCLUSTER_SETUP", setup)
    said = refusal("up")

    assert [kind for kind in ("compose", "stack") if f"docker {kind}" in said] == [setup]


def test_the_directory_of_a_plain_file_counts_unless_a_setting_names_another_cluster(refusal, monkeypatch, tmp_path):
    (tmp_path / "compose.yml").write_text("services:\n  rabbitmq1:\n    image: rmqcluster\n")
    assert "docker compose up" in refusal("up")

    monkeypatch.setenv("REDIS_HOST", "127.0.0.1")
    assert "systemctl" in refusal("up")


@pytest.mark.parametrize(
    ("setup", "command"), [("compose", "docker compose exec SERVICE"), ("stack", "docker exec -it CONTAINER")]
)
def test_a_command_given_to_a_new_container_is_pointed_to_exec(refusal, monkeypatch, setup, command):
    monkeypatch.setenv("RMQCLUSTER_SETUP", setup)

    assert refusal("entrypoint rabbitmqctl -q status --help").endswith(f"  {command} rabbitmqctl -q status --help\n")
