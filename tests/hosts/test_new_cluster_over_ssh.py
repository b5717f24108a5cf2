"""Hosts as `init` writes them: the lines that `up` prints, and the extension of short-lived certificates."""

import shutil
from pathlib import Path

import pytest

from tests.support.printed_lines import assert_clients_work, closing, exported
from tests.support.short_lived import PROGRAM
from tests.support.swarm.images import PROJECT
from tests.support.systemd.testbed import systemd_hosts
from tests.support.systemd.workstation import Workstation, install
from tests.support.unconfigured_programs import run_unconfigured_programs

pytestmark = [pytest.mark.slow, pytest.mark.broker, pytest.mark.timeout(1800)]

NAMES = ("mq1", "mq2", "mq3")


def resolving_the_hosts(shop: Workstation, file: Path) -> list[str]:
    """Return a command that runs another with the hosts' names in an /etc/hosts of its own."""
    file.write_text("".join(f"{host.address} {name}\n" for name, host in shop.hosts.items()))
    return ["unshare", "--mount", "sh", "-ec", 'mount --bind "$0" /etc/hosts; exec "$@"', str(file)]


def test_the_printed_lines_work_and_short_lived_certificates_are_extended(tmp_path: Path) -> None:
    with systemd_hosts(NAMES) as testbed:
        shop = Workstation(testbed, install(tmp_path), tmp_path / "shop")
        shop.type("init", "--hosts", ",".join(NAMES))
        usual_program, shop.program = shop.program, ["-c", f"import sys; sys.path.append({str(PROJECT)!r}){PROGRAM}"]
        shop.type("up")
        shop.program = usual_program
        old_ca = Path(shutil.copy(shop.directory / "tls/ca.pem", tmp_path))

        output = shop.type("up")

        assert "give them the new" in output
        assert old_ca.read_bytes() != (shop.directory / "tls/ca.pem").read_bytes()
        assert "certificates valid 36" in shop.type("status")
        assert_clients_work(closing(output), shop.directory, resolving_the_hosts(shop, tmp_path / "hosts"))


@pytest.mark.release
def test_ordinary_programs_work_and_survive_a_wiped_member(tmp_path: Path) -> None:
    with systemd_hosts(NAMES) as testbed:
        shop = Workstation(testbed, install(tmp_path), tmp_path / "shop")
        shop.type("init", "--hosts", ",".join(NAMES))
        variables = exported(closing(shop.type("up")), shop.directory)
        assert variables["AMQP_URL"].startswith("amqps://")
        assert "would be safer" not in shop.type("up", "--plan")

        def wipe_the_first_member() -> None:
            shop.hosts["mq1"].type(
                "systemctl stop rmqcluster && rm -r /var/lib/rabbitmq/mnesia/* && systemctl start --no-block rmqcluster"
            )
            shop.type("wait", "--whole")

        run_unconfigured_programs(variables, wipe_the_first_member, resolving_the_hosts(shop, tmp_path / "hosts"))
