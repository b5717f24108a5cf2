"""Xref against the RabbitMQ and Erlang of the members' image. No broker is started."""

from pathlib import Path

import pytest

from scripts import xref

CHECK = "cp /given/*.erl . && escript /check.escript /opt/rabbitmq/plugins"


@pytest.mark.timeout(900)
def test_every_call_exists_or_is_guarded(single, images, tmp_path: Path) -> None:
    xref.write_modules(tmp_path)
    volumes = [f"--volume={tmp_path}:/given:ro", f"--volume={xref.ESCRIPT}:/check.escript:ro"]
    run = ["run", "--rm", "--network=none", "--user=root", "--workdir=/tmp", "--entrypoint=sh", *volumes]
    shell = [*run, images.names["IMAGE"], "-c"]
    version = single.manager.docker(*shell, "echo /opt/rabbitmq/plugins/rabbit-*").partition("-")[2]
    undefined = xref.parse_calls(single.manager.docker(*shell, CHECK, seconds=xref.SECONDS))

    assert xref.problems(undefined, xref.guarded_calls(version)) == []
