"""The commands of docs/swarm.md on three blank hosts, and what `up` refuses before it starts anything."""

import json
import os
import re
import subprocess
import sysconfig
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from tests.support.common import PATIENCE_SECONDS, wait_until
from tests.support.receivers import Webhook
from tests.support.swarm import engine_suite
from tests.support.swarm.hosts import FILTER, Host
from tests.support.swarm.images import BUILDER, IMAGE, PROJECT, Images
from tests.support.swarm.swarms import Swarm
from tests.swarm.documented_shell import Shell
from tests.swarm.typed import Terminal

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1500)]
PAGE = (PROJECT / "docs/swarm.md").read_text().partition("## A plain stack")[0]
PORTS = re.findall(r"(\d+)/(tcp|udp)", (PROJECT / "docs/plan.md").read_text())
REGISTRY = "127.0.0.1:5000"


class BlankHosts(Swarm):
    """Engines in no Swarm, between which only the ports that the manual names are open."""

    def _form(self) -> None:
        rules = [
            "-m conntrack --ctstate ESTABLISHED -j ACCEPT",
            *(f"-p {protocol} --dport {port} -j ACCEPT" for port, protocol in PORTS),
            "-j DROP",
        ]
        for host in self.hosts:
            host.await_answer()
            others = ",".join(other.address for other in self.hosts if other is not host)
            with host.on_its_network():
                for rule in rules:
                    subprocess.run([*FILTER, "-A", "INPUT", "-s", others, *rule.split()], check=True, timeout=60)


@contextmanager
def registry(host: Host, directory: Path) -> Iterator[None]:
    """Serve the images in `directory` on the host's loopback, where Docker asks for no certificate."""
    configuration = directory / f"registry-{host.name}.yml"
    storage = {"filesystem": {"rootdirectory": str(directory / "registry")}}
    log = {"level": "error", "accesslog": {"disabled": True}}
    configuration.write_text(json.dumps({"version": "0.1", "storage": storage, "log": log, "http": {"addr": REGISTRY}}))
    with host.on_its_network():
        server = subprocess.Popen(["docker-registry", "serve", str(configuration)])
    with server:
        try:
            yield
        finally:
            server.kill()


@pytest.mark.skipif(bool(engine_suite.SUITE), reason="the hosts get pip only from the classic builder's cache")
def test_the_page_leads_to_a_message_a_backup_and_a_notification(images: Images, tmp_path: Path) -> None:
    found_swarm, join, init, notify_url, deploy, message, backup, notify = re.findall(r"(?ms)^```sh\n(.*?)^```$", PAGE)
    assert len((init + deploy).splitlines()) <= 4
    home = tmp_path / "home"
    home.mkdir()
    with BlankHosts(3, images) as swarm, Webhook(host=swarm.bridge_address) as webhook, ExitStack() as registries:
        first, *others = swarm.hosts
        for host in swarm.hosts:
            registries.enter_context(registry(host, tmp_path))
        variables = {
            **BUILDER,
            **images.names,
            "PATH": f"{sysconfig.get_path('scripts')}:{os.environ['PATH']}",
            "PYTHONPATH": str(PROJECT),
            "NETWORK_MTU": "1450",
            "ADDRESS": first.address,
            "REPOSITORY": f"{REGISTRY}/mq",
            "WEBHOOK": webhook.url,
        }
        token = Shell(first, home, variables).type(found_swarm).splitlines()[-1]
        for host in others:
            Shell(host, home, {"ADDRESS": host.address, "FIRST_ADDRESS": first.address, "TOKEN": token}).type(join)
        Shell(first, home, variables).type(init, notify_url, deploy)
        shell = Shell(first, home / "fog", variables)

        assert tuple(swarm.host_of(f"fog_rabbitmq{number}") for number in (1, 2, 3)) == swarm.hosts
        assert f"{REGISTRY}/mq/rmqcluster@" in others[0].docker("image", "inspect", *_images_of_containers(others[0]))
        assert shell.type(message).split() == ["confirmed"] * 3
        wait_until(lambda: "MESSAGES" in shell.type(f"{backup.strip()} || true"), PATIENCE_SECONDS, "a point is made")
        shell.type(notify)
        assert "test" in [post["event"] for post in webhook.posts]
        assert "up to date" in shell.type("rmqcluster up --plan")
        host, container = swarm.container("fog_rabbitmq2")
        assert "1400" in host.docker("exec", container, "sh", "-c", "cat /sys/class/net/*/mtu").split()


def _images_of_containers(host: Host) -> list[str]:
    return host.docker("inspect", "--format={{.Image}}", *host.docker("ps", "--quiet").split()).split()


def test_an_old_network_an_old_volume_and_a_missing_image_are_refused(images: Images, tmp_path: Path) -> None:
    """The network is as `down` leaves it, and the manager that is asked has no container on it."""
    with Swarm(3, images) as swarm:
        first, second, third = swarm.hosts
        terminal = Terminal(first, tmp_path)

        def follow(steps: list[str]) -> None:
            for step in steps:
                Terminal(swarm.host(step.partition("# on ")[2] or first.name), tmp_path).type(step)

        create_network = "docker network create -d overlay --attachable --label com.docker.stack.namespace=fog"
        terminal.type(
            f"{create_network} fog-network; rmqcluster init --no-production --no-tasks; echo NETWORK_MTU=1450 >>.env"
        )
        sleeper = ["--detach", "--no-healthcheck", "--network=fog-network", "--entrypoint=sleep", IMAGE, "infinity"]
        placement = [f"--constraint=node.hostname=={second.name}", "--endpoint-mode=dnsrr", "--no-resolve-image"]
        first.docker("service", "create", "--name=shop", *placement, *sleeper)
        third.docker("run", *sleeper)

        refusal = terminal.type("rmqcluster up", code=1)
        assert "(MTU: not set -> 1450)" in refusal
        steps = re.findall(r"(?m)^ +(docker .*)$", refusal)
        assert len(steps) == 4
        follow(steps[:2])
        terminal.type("rmqcluster down", answer="y\n")
        assert "fog-network" not in first.docker("network", "ls")
        terminal.type(f"{create_network} --opt com.docker.network.driver.mtu=1450 fog-network")
        follow(steps[2:])

        second.docker("volume", "create", "fog_rabbitmq2_data")
        terminal.type("sed -i 's/^  rabbitmq2_data:/& {driver_opts: {type: tmpfs, device: tmpfs}}/' compose.yml")
        first.docker("commit", first.docker("create", images.names["REDIS_IMAGE"]), "only-here")
        refusal = terminal.type("REDIS_IMAGE=only-here rmqcluster up", code=1)
        assert "the volume fog_rabbitmq2_data on manager2 differs" in refusal
        assert re.findall(r"docker save (.*) \| ssh (\w+)", refusal) == [
            ("only-here", "manager2"),
            ("only-here", "manager3"),
        ]
        assert first.docker("service", "ls", "--format={{.Name}}") == "shop"
