"""The Compose files on a real engine, built by BuildKit, with the commands of docs/install.md as they are written."""

import json
import os
import re
import shutil
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from ruamel.yaml import YAML

from tests.support import releases
from tests.support.common import PATIENCE_SECONDS, wait_until
from tests.support.doctor import assert_nothing_is_unknown
from tests.support.swarm import compose
from tests.support.swarm.checkouts import add_env_of_a_stack, clone_as_on_windows
from tests.support.swarm.engine import CGROUPS
from tests.support.swarm.hosts import Host
from tests.support.swarm.images import IMAGE, PROJECT, Images
from tests.swarm.documented_shell import LIST_QUEUES, STEP_SECONDS, Application, Shell, assert_replicated, blocks

pytestmark = pytest.mark.timeout(1800)
COMPOSE = "docker compose -f compose.dev.yml"
CURL = "curl -fsS --noproxy '*' --max-time 5"
RELEASED = "a227bcef"
LATER_RELEASES = (releases.RELEASE_0_18, releases.PREVIOUS)
SHARED_BYTES = 2 * 2**30
OWN_NAMES = ("redis", "proxy", "secrets", "ready")  # of an application
MQTT_ACCEPTED = b"\x20\x02\x00\x00"
both_versions = pytest.mark.parametrize("version", compose.VERSIONS)


@pytest.fixture
def host(images_to_build_on: Images) -> Iterator[Host]:
    with compose.plain_host(images_to_build_on) as engine:
        yield engine


def limit_memory(host: Host) -> int:
    """Give all containers one limit, where they can see it (cgroup v1). Return the bytes that they share."""
    if not (CGROUPS / "memory").is_dir():
        return os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    group = CGROUPS / "memory" / host.cgroup
    group.mkdir(exist_ok=True)
    (group / "memory.limit_in_bytes").write_text(str(SHARED_BYTES))
    return SHARED_BYTES


def await_page_and_console(shell: Shell, password: str) -> None:
    """Wait until the page comes, and the console that it links to takes a login."""

    def fetch(arguments: str) -> str:
        with shell.host.on_its_network():
            return shell.host.run("sh", "-c", f"{CURL} {arguments}").stdout

    page = wait_until(lambda: fetch("http://127.0.0.1:15680/"), STEP_SECONDS, "the status page answers")
    assert re.findall(r'href="(http[^"]*)"', page) == ["http://127.0.0.1:15672/"]
    whoami = f"-u admin:{password} http://127.0.0.1:15672/api/whoami"
    wait_until(lambda: "administrator" in fetch(whoami), STEP_SECONDS, "the console answers")


def first_answer(host: Host, port: int, request: bytes) -> bytes:
    with host.on_its_network(), socket.create_connection(("127.0.0.1", port), PATIENCE_SECONDS) as connection:
        connection.sendall(request)
        return connection.recv(4096)


def mqtt_login(user: str, password: str) -> bytes:
    protocol, *login = (len(text).to_bytes(2) + text.encode() for text in ("MQTT", "test", user, password))
    body = protocol + b"\x04\xc2\x00\x3c" + b"".join(login)  # 3.1.1, a clean session with a login, a keepalive of 60 s
    return bytes([0x10, len(body)]) + body


def assert_mqtt_and_stomp_log_in(shell: Shell) -> None:
    password = shell.type(f"{COMPOSE} exec rabbitmq1 cat /run/secrets/app1_pass")
    assert first_answer(shell.host, 1883, mqtt_login("app1:app1", password)) == MQTT_ACCEPTED
    stomp_login = f"CONNECT\naccept-version:1.2\nhost:app1\nlogin:app1\npasscode:{password}\n\n\0"
    assert first_answer(shell.host, 61613, stomp_login.encode()).startswith(b"CONNECTED")


def assert_a_second_checkout_has_its_own_image(shell: Shell) -> None:
    second = Shell(shell.host, clone_as_on_windows(shell.checkout.parent, "second"), shell.variables)
    plugins = "run --rm --no-deps --entrypoint cat secrets /etc/rabbitmq/enabled_plugins"
    assert "mqtt" not in second.type(f"{COMPOSE} -p second {plugins} | tail -n 1")
    assert "mqtt" in shell.type(f"{COMPOSE} {plugins}")


@pytest.mark.release
def test_the_shipped_compose_file(host: Host, images: Images, tmp_path: Path) -> None:
    shell = Shell(host, clone_as_on_windows(tmp_path), compose.client_variables(images))
    add_env_of_a_stack(shell.checkout)
    [refusal] = shell.type("docker compose up 2>&1 && exit 1").splitlines()
    assert "For Compose use compose.dev.yml" in refusal
    shared_bytes = limit_memory(host)
    shell.type(*blocks("Docker Compose"))
    application = Application(shell, "host")
    status = shell.type(*blocks("Look inside"))
    assert status.startswith("HEALTHY")
    password = status.split()[-1]
    await_page_and_console(shell, password)
    assert_nothing_is_unknown(lambda: shell.type(f"{COMPOSE} exec rabbitmq1 rmqcluster doctor"))
    watermark = shell.type(f"{COMPOSE} exec rabbitmq2 rabbitmqctl eval 'vm_memory_monitor:get_memory_limit().'")
    assert int(watermark) == pytest.approx(0.6 * shared_bytes / 3)
    refusal = shell.type(f"{COMPOSE} run --rm rabbitmq1 rabbitmqctl status 2>&1 && exit 1")
    assert "docker compose exec SERVICE rabbitmqctl status" in refusal

    shell.type(*blocks("MQTT and STOMP"))
    assert_mqtt_and_stomp_log_in(shell)
    assert shell.type(f"{COMPOSE} exec rabbitmq1 rmqcluster haproxy") == (PROJECT / "haproxy.cfg").read_text().strip()
    assert_a_second_checkout_has_its_own_image(shell)

    kill, bring_back = blocks("Kill a member")
    shell.type(kill.replace("rabbitmq2", "rabbitmq1"))  # the one whose page is shown
    application.goes_on()
    await_page_and_console(shell, password)
    assert host.docker("inspect", "--format={{.State.Status}}", "rmqcluster-dev-rabbitmq1-1") == "exited"
    shell.type(bring_back)
    assert_replicated(shell.type(f"{COMPOSE} exec rabbitmq1 {LIST_QUEUES}"))

    shell.type(*blocks("Wipe a member"))
    assert_replicated(shell.type(f"{COMPOSE} exec rabbitmq3 {LIST_QUEUES}"))

    shell.type(f"{COMPOSE} exec rabbitmq1 sh -c 'kill 1'")
    restarts = ("inspect", "--format={{.RestartCount}}", "rmqcluster-dev-rabbitmq1-1")
    wait_until(lambda: host.docker(*restarts) == "1", STEP_SECONDS, "a container that ends is restarted")
    application.goes_on()
    shell.type(f"{COMPOSE} exec rabbitmq2 rmqcluster wait --whole --timeout 600")

    shell.type(f"{COMPOSE} pause rabbitmq1")
    await_page_and_console(shell, password)
    shell.type(f"{COMPOSE} unpause rabbitmq1")

    stop, delete = blocks("Stop the cluster")
    shell.type(stop, *blocks("Docker Compose"))
    application.has_lost_nothing()  # with the first URL
    shell.type(delete)
    assert host.docker("volume", "ls", "--quiet", "--filter=name=rmqcluster-dev") == ""


@pytest.mark.parametrize(
    "commit", [RELEASED, *(pytest.param(commit, marks=pytest.mark.release) for commit in LATER_RELEASES)]
)
def test_a_released_project_keeps_its_messages_and_secrets(
    host: Host, images: Images, tmp_path: Path, commit: str
) -> None:
    shell = Shell(host, releases.unpack(commit, tmp_path / "checkout"), compose.client_variables(images))
    read_secrets = f"{COMPOSE} exec -w /run/secrets proxy cat cookie redis_pass admin_pass app1_pass amqp_url"
    shell.type(*blocks("Docker Compose"))
    secrets = shell.type(read_secrets)
    application = Application(shell, "host")

    shutil.copytree(clone_as_on_windows(tmp_path, "pulled"), shell.checkout, dirs_exist_ok=True, ignore=not_assets)
    shell.type(f"{COMPOSE} up --wait")  # over the running containers, whose ports move to another service

    assert shell.type(read_secrets) == secrets
    assert host.docker("ps", "--quiet", "--filter=ancestor=rmqcluster:dev") == ""
    assert_replicated(shell.type(f"{COMPOSE} exec rabbitmq1 {LIST_QUEUES}"))
    await_page_and_console(shell, secrets.split()[2])
    with host.on_its_network():
        assert "rabbitmq1" in shell.type(f"{CURL} http://$({COMPOSE} port rabbitmq1 15680)/")
    application.has_lost_nothing()


def not_assets(directory: str, _: list[str]) -> list[str]:
    """Leave out the package's links, through which a copy would overwrite the files at the top."""
    return ["assets"] if directory.endswith("/rmqcluster") else []


def write_application(directory: Path) -> None:
    """Write the manual's recipe, with services and volumes that have the names of compose.dev.yml's."""
    yaml = YAML(typ="safe")
    [recipe] = blocks("Beside an application", "yaml")
    file = yaml.load(recipe)
    file["services"]["shop"]["healthcheck"] = {"disable": True}  # that of the members' image, which has pika
    file["services"]["shop"]["volumes"].append("./shop.py:/var/lib/rabbitmq/shop.py:ro")
    file["services"]["shop"]["command"].append("publish")
    for name in OWN_NAMES:
        command = ["redis-server", "--protected-mode", "no"]
        file["services"][name] = {
            "image": "${DEV_REDIS_IMAGE:-redis}",
            "command": command,
            "volumes": [f"{name}:/data"],
        }
    file["volumes"] = {name: {} for name in OWN_NAMES}
    yaml.dump(file, directory / "compose.yml")
    shutil.copy(Path(__file__).with_name("numbered_messages.py"), directory / "shop.py")
    (directory / "shop.py").chmod(0o644)


def test_an_application_includes_the_shipped_file(host: Host, images: Images, tmp_path: Path) -> None:
    directory = tmp_path / "application"
    clone_as_on_windows(directory, "rmqcluster")
    write_application(directory)
    host.docker("tag", IMAGE, "shop")
    if not compose.can_build(compose.NEWEST_VERSION):
        host.run(
            "docker",
            "compose",
            "--project-directory",
            str(directory),
            "build",
            seconds=STEP_SECONDS,
            environment=compose.client_variables(images),
        ).check_returncode()
    shell = Shell(host, directory, compose.client_variables(images, compose.NEWEST_VERSION))

    shell.type("docker compose up --wait")

    confirmed = ("logs", "application-shop-1")
    wait_until(lambda: len(host.docker(*confirmed).split()) > 20, STEP_SECONDS, "messages are confirmed")
    assert shell.type("docker compose exec rabbitmq1 rmqcluster status").startswith("HEALTHY")
    assert_replicated(shell.type(f"docker compose exec rabbitmq1 {LIST_QUEUES}"))
    assert shell.type("docker compose exec shop ls /run/rabbitmq") == "container_amqp_url"
    assert host.docker("inspect", "--format={{.Config.StopTimeout}}", "application-rabbitmq1-1") == "55"
    assert shell.type("docker compose exec secrets redis-cli -h redis dbsize") == "0"
    assert shell.type("docker compose port rabbitmq-proxy 1883").startswith("127.0.0.1:")


def paste(shell: Shell, words: str, status_of: str = "rabbitmq1") -> str:
    """Wait until the status advises a command with these words, and type that as it is printed."""

    def advised() -> list[str]:
        return re.findall(
            rf"(?m)^ {{10}}(.* {words}.*)$", shell.type(f"{COMPOSE} exec {status_of} rmqcluster status || true")
        )

    return shell.type(wait_until(advised, STEP_SECONDS, f"{words} is advised")[0])


@pytest.mark.slow
def test_advised_commands_work_when_pasted(host: Host, images: Images, tmp_path: Path) -> None:
    """They are typed in the checkout, whose compose.yml is that of a stack."""
    shell = Shell(host, clone_as_on_windows(tmp_path), compose.client_variables(images))
    shell.type(f"{COMPOSE} up --wait")
    assert_nothing_is_unknown(lambda: shell.type(f"{COMPOSE} exec rabbitmq1 rmqcluster doctor"))

    shell.type(f"{COMPOSE} exec rabbitmq1 rmqcluster drain 2 --yes")
    assert "done" in paste(shell, "revive")

    shell.type(f"{COMPOSE} exec rabbitmq2 rabbitmqctl suspend_listeners")
    paste(shell, "resume_listeners")
    shell.type(f"{COMPOSE} exec rabbitmq2 rabbitmq-diagnostics check_port_connectivity")

    shell.type(f"{COMPOSE} kill rabbitmq3")
    assert "rabbit@rabbitmq3" in paste(shell, "logs")
    assert "rabbit@rabbitmq3" in paste(shell, "logs", "--env COMPOSE_PROJECT_NAME= rabbitmq1")
    paste(shell, "start")
    assert host.docker("inspect", "--format={{.State.Status}}", "rmqcluster-dev-rabbitmq3-1") == "running"


def model(version: str, directory: Path, *options: str, **variables: str) -> Any:
    """Return what Compose makes of the files. It needs no engine for that."""
    program = compose.client_directory(version) / "cli-plugins/docker-compose"
    command = [str(program), *options, "config", "--format=json"]
    return json.loads(subprocess.check_output(command, cwd=directory, env=variables, timeout=PATIENCE_SECONDS))


def fixed_ports(project: Any) -> set[tuple[str, str, int]]:
    ports = [port for service in project["services"].values() for port in service.get("ports", ())]
    return {(port["host_ip"], port["published"], port["target"]) for port in ports if port.get("published")}


def published_targets(service: Any) -> set[int]:
    return {port["target"] for port in service.get("ports", ())}


@pytest.mark.release
@both_versions
@pytest.mark.parametrize("ports", [{}, {"DEV_AMQP_PORT": "1", "DEV_STATUS_PORT": "2", "DEV_MANAGEMENT_PORT": "3"}])
def test_the_released_names_and_ports_stay(version: str, ports: dict[str, str], tmp_path: Path) -> None:
    """No fixed port is added either: it would collide where a second project runs."""
    released = model(version, releases.unpack(RELEASED, tmp_path), "--file=compose.dev.yml", **ports)
    current = model(version, PROJECT, "--file=compose.dev.yml", f"--env-file={os.devnull}", **ports)

    assert current["services"].keys() >= released["services"].keys()
    assert (current["volumes"], current["networks"]) == (released["volumes"], released["networks"])
    assert fixed_ports(current) == fixed_ports(released)
    for name, service in released["services"].items():
        assert published_targets(current["services"][name]) >= published_targets(service)
    assert "rabbitmq-web" in current["services"]["rabbitmq1"]["depends_on"]  # it has that member's fixed ports


@both_versions
def test_the_included_file_has_every_service_under_a_name_of_its_own(version: str, tmp_path: Path) -> None:
    (tmp_path / "rmqcluster").symlink_to(PROJECT)
    write_application(tmp_path)
    alone = model(version, PROJECT, "--file=compose.dev.yml", "--project-name=alone")["services"]
    services = model(version, tmp_path, "--project-name=shop")["services"]

    included = {name: service for name, service in services.items() if name not in ("shop", *OWN_NAMES)}
    assert sorted(name.removeprefix("rabbitmq-") for name in included) == sorted(
        name.removeprefix("rabbitmq-") for name in alone
    )
    for name, service in included.items():
        volumes = [volume["source"] for volume in service["volumes"] if volume["type"] == "volume"]
        assert all(used.startswith("rabbitmq") for used in (name, *volumes, *service.get("depends_on", ())))
    assert included["rabbitmq1"]["image"] != alone["rabbitmq1"]["image"]
