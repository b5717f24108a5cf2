"""What can be told of compose.dev.yml and stack.yml without an engine."""

import os
import re
import subprocess
from pathlib import Path
from typing import Any

import pytest
from ruamel.yaml import YAML

from rmqcluster import __version__, assets
from rmqcluster.base.config import table
from tests.support.swarm.checkouts import clone_as_on_windows
from tests.support.swarm.images import OFFICIAL_IMAGES

TOP = Path(__file__).parents[2]
DEV = "compose.dev.yml"
STACK = "stack.yml"
MEMBERS = ("rabbitmq1", "rabbitmq2", "rabbitmq3")
OF_NEW_STACK = dict(re.findall(r"(?m)^(\w+)=(.+)$", (TOP / ".env.example").read_text()))
both = pytest.mark.parametrize("file", [DEV, STACK])


def services(file: str) -> Any:
    return YAML(typ="safe").load(TOP / file)["services"]


def test_each_release_makes_compose_build_its_own_image() -> None:
    assert services(DEV)["secrets"]["image"].startswith(f"rmqcluster-dev:{__version__}-")


@both
def test_every_container_rotates_its_log(file: str) -> None:
    for service in services(file).values():
        assert service["logging"] == {"driver": "json-file", "options": {"max-size": "10m", "max-file": "3"}}


@both
def test_members_have_the_settings_of_a_new_stack_and_no_fixed_secret(file: str) -> None:
    wanted = {name: value for name, value in OF_NEW_STACK.items() if name.startswith(("RMQCLUSTER_", "MQ_APP"))}
    for member in MEMBERS:
        environment = services(file)[member]["environment"]
        assert environment.items() >= (wanted | {"RMQCLUSTER_QUORUM_VHOSTS": "all"}).items()
        assert [name for name in environment if name.startswith("RMQCLUSTER_") and not table.is_known(name)] == []
        assert [name for name in environment if name.endswith(("PASS", "COOKIE", "TOKEN"))] == []


@both
def test_members_keep_their_name_their_volume_and_the_liveness_check(file: str) -> None:
    for member in MEMBERS:
        service = services(file)[member]
        assert (service["hostname"], service["volumes"][0]) == (member, f"{member}:/var/lib/rabbitmq")
        assert service.get("healthcheck") == ({"interval": "1m"} if file == DEV else None)


@pytest.mark.parametrize("file", [DEV, STACK, "docs/swarm.md"])
def test_the_default_images_are_those_of_a_new_stack(file: str) -> None:
    defaults = dict(re.findall(r"\$\{(?:DEV_)?(\w+_(?:IMAGE|BASE)):-(.*?)\}", (TOP / file).read_text()))

    assert defaults
    assert defaults.items() <= OFFICIAL_IMAGES.items()
    assert OFFICIAL_IMAGES["RABBITMQ_BASE"] == f"rabbitmq:{OF_NEW_STACK['RABBITMQ_SERIES']}-management"


def test_a_bare_docker_build_has_the_base_of_a_new_stack() -> None:
    assert re.findall(r"(?m)^ARG BASE=(.*)$", (TOP / "Dockerfile").read_text()) == [OFFICIAL_IMAGES["RABBITMQ_BASE"]]


@both
def test_members_get_time_to_stop(file: str) -> None:
    assert [services(file)[member].get("stop_grace_period") for member in MEMBERS] == ["55s"] * 3


def test_an_application_beside_the_cluster_gets_only_its_url(tmp_path: Path) -> None:
    """The generator's script runs here with a directory in place of each volume."""
    [recipe] = re.findall(r"(?s)```yaml\n(include:.*?)```", (TOP / "docs/install.md").read_text())
    [mount] = YAML(typ="safe").load(recipe)["services"]["shop"]["volumes"]
    generator = YAML().load(TOP / "compose.include.yml")["services"]["rabbitmq-secrets"]
    directories = {target: tmp_path / name for name, target in (volume.split(":") for volume in generator["volumes"])}
    for directory in directories.values():
        directory.mkdir()
    variables = {name: str(directories.get(value, value)) for name, value in generator["environment"].items()}
    script = services(DEV)["secrets"]["command"][0].replace("$$", "$")

    subprocess.run(["sh", "-ec", script], cwd=directories["/var/lib/rabbitmq"], env=os.environ | variables, check=True)

    password = (tmp_path / "rabbitmq-secrets/app1_pass").read_text().strip()
    files = {file.name: file.read_text() for file in (tmp_path / mount.partition(":")[0]).iterdir()}
    assert files == {"container_amqp_url": f"amqp://app1:{password}@rabbitmq-proxy:5672/app1\n"}


@both
def test_init_does_not_hand_them_out(file: str) -> None:
    assert not (assets.ROOT / file).exists()


def test_compose_publishes_on_loopback_only() -> None:
    ports = [port for service in services(DEV).values() for port in service.get("ports", ())]

    assert {port.partition(":")[0] for port in ports} == {"127.0.0.1"}


def test_compose_reads_no_variable_of_a_stack() -> None:
    names = set(re.findall(r"(?<!\$)\$\{?(\w+)", (TOP / DEV).read_text()))

    assert {name for name in names if not name.startswith("DEV_")} == {"COMPOSE_PROJECT_NAME"}


@pytest.mark.ci
def test_a_checkout_on_windows_has_the_same_bytes(tmp_path: Path) -> None:
    clone = clone_as_on_windows(tmp_path)
    files = [file.relative_to(clone) for file in clone.rglob("*") if file.is_file() and ".git" not in file.parts]
    regular = [file for file in files if not (TOP / file).is_symlink()]

    assert Path("image/install-python.sh") in regular
    assert [file for file in regular if (clone / file).read_bytes() != (TOP / file).read_bytes()] == []
