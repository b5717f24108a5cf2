"""A cluster as `init --hosts` writes it backs itself up, through a mistake, the loss of a host, and the loss of all."""

import http.client
import json
import shutil
import ssl
import time
from base64 import b64encode
from contextlib import closing

import pytest

from rmqcluster.base.retry import Retry
from rmqcluster.cluster.core.points import POINTS_PARAMETER
from rmqcluster.deploy.hosts import layout
from tests.hosts import systemd_rig
from tests.support.clusters.network import OUTSIDE
from tests.support.common import PATIENCE_SECONDS, wait_until
from tests.support.counted_site import LETTER_COUNT, LETTERS, CountedSite
from tests.support.storage_servers import s3_server, sftp_server
from tests.support.systemd.files import PROJECT
from tests.support.systemd.testbed import systemd_hosts
from tests.support.systemd.workstation import Workstation, install

pytestmark = [pytest.mark.broker, pytest.mark.slow, pytest.mark.timeout(2400)]

NAMES, BLANK = ("mq1", "mq2", "mq3"), ("fresh1", "fresh2", "fresh3")
POINT_SECONDS = 2 * PATIENCE_SECONDS  # a point may first have to wait for another host to take over
POLL_SECONDS = 2.0


def addresses(testbed, names):
    """The hosts are given by address, so that their certificates fit for clients that cannot resolve their names."""
    return [testbed.hosts[name].address for name in names]


def deployed(testbed, tmp_path, **settings):
    """Return the operator's machine, with backup.key moved away as `up` advises, and the applications."""
    shop = Workstation(testbed, install(tmp_path), tmp_path / "shop")
    shop.type("init", "--hosts", ",".join(addresses(testbed, NAMES)))
    shop.set(**settings)
    assert f"Keep their key elsewhere:  {shop.directory}/backup.key" in shop.type("up")
    shutil.move(shop.directory / "backup.key", tmp_path)
    password = shop.project.variables["MQ_APP1_PASS"]
    urls = [f"amqps://app1:{password}@{address}:5671/app1" for address in addresses(testbed, NAMES)]
    return shop, CountedSite(urls, shop.directory / "tls/ca.pem")


def record(shop):
    """Return what the working instance of the service has last told the brokers, or {}."""
    login = b64encode(f"admin:{shop.project.variables['MQ_ADMIN_PASS']}".encode()).decode()
    context = ssl.create_default_context(cafile=shop.directory / "tls/ca.pem")
    address = next(host.address for host in shop.hosts.values() if host.is_on and host.address in shop.project.hosts)
    with closing(http.client.HTTPSConnection(address, 15671, timeout=PATIENCE_SECONDS, context=context)) as api:
        api.request("GET", f"/api/global-parameters/{POINTS_PARAMETER}", headers={"Authorization": f"Basic {login}"})
        return json.loads(json.load(api.getresponse()).get("value") or "{}")


def await_point(shop, place=""):
    """Return the record once it has a point that was begun after this call, and whose place begins like this."""
    began_at = time.time()

    def has_point():
        point = record(shop).get("last")
        return point and point["at"] > began_at and point["place"].startswith(place)

    assert Retry(POINT_SECONDS, POLL_SECONDS).until(has_point), (
        record(shop),
        shop.start("logs", "backup").stdout.read(),
    )
    print(time.strftime("%T"), found := record(shop))
    assert found["last"]["gaps"] == []
    return found


def undo_a_purge(shop, site):
    site.purge_letters()
    assert f"done: {LETTER_COUNT} messages" in shop.type("restore", "--queue", LETTERS, "--yes")
    site.assert_letters()


def invocations(shop, unit):
    script = f"systemctl show --value --property=InvocationID {unit}"
    return {name: host.type(script) for name, host in shop.hosts.items() if host.is_on}


@pytest.mark.parametrize(("server", "every_seconds"), [(s3_server, ""), (sftp_server, "10")], ids=["s3", "sftp"])
def test_blank_hosts_serve_the_applications_of_a_lost_site(tmp_path, server, every_seconds):
    with (
        systemd_hosts([*NAMES, *BLANK]) as testbed,
        server(tmp_path / "vault", testbed.network.address(OUTSIDE)) as storage,
    ):
        login = dict(storage.settings)
        address = login.pop("BACKUP_TO")
        shop, site = deployed(testbed, tmp_path, BACKUP_EVERY_SECONDS=every_seconds, **storage.settings)
        with site.traffic():
            working = await_point(shop)["host"]
            testbed.hosts[working].power_off()
            assert await_point(shop)["host"] != working
            undo_a_purge(shop, site)
            site.await_promise()
            site.lose(lambda: [testbed.hosts[name].power_off() for name in NAMES])
        shutil.rmtree(shop.directory)

        shop = Workstation(testbed, shop.installed, tmp_path / "again", login)
        blank = addresses(testbed, BLANK)
        shop.type("restore", "--from", address, "--key", "../backup.key", "--hosts", ",".join(blank), "--yes")

        assert await_point(shop)["host"] in BLANK
        site.assert_restored([f"{host}:5671" for host in blank], tmp_path)


def test_local_points_undo_a_purge_and_the_service_follows_the_operators_changes(tmp_path):
    with systemd_hosts(NAMES) as testbed:
        shop, site = deployed(testbed, tmp_path, BACKUP_EVERY_SECONDS="10")
        working = testbed.hosts[await_point(shop)["host"]]
        assert "up to date" in shop.type("up")
        secrets = f"{layout.BACKUP_HOME}/{{*.env,*.key}} /run/credentials/{layout.BACKUP_UNIT}/* {layout.LOCAL_POINTS}"
        readable = f'for path in {secrets}; do test -e "$path"; runuser -u rabbitmq -- test ! -r "$path"; done'
        working.type(readable)
        assert "pyrage" not in working.type("cat /proc/$(systemctl show --value --property=MainPID rmqcluster)/maps")

        with site.traffic():
            wait_until(lambda: record(shop).get("copy"), POINT_SECONDS, "another host has copied a point")
            assert f"{working.name}:{layout.LOCAL_POINTS}" in shop.type("backup", "list", "--queue", LETTERS, "--json")
            undo_a_purge(shop, site)
            shop.type("rotate", "cookie", "MQ_ADMIN_PASS", "--yes")
        await_point(shop)

        absent = testbed.hosts["mq3"]
        absent.power_off()
        members = invocations(shop, layout.UNIT)
        shop.set(BACKUP_TO="/srv/points")
        assert "the backup service is changed on the hosts that answer" in shop.type("up", code=1)
        await_point(shop, "/srv/points")
        assert ":/srv/points" in shop.type("backup", "list", code=1)
        assert invocations(shop, layout.UNIT) == members

        absent.power_on()
        shop.type("wait", "--whole")
        assert absent.type(f"systemctl is-active {layout.BACKUP_UNIT}").strip() == "active"
        shop.set(BACKUP="0", BACKUP_TO="")
        assert "remove the backup service" in shop.type("up")
        wait_until(lambda: "restore point" not in shop.type("status"), PATIENCE_SECONDS, "it is not missed")
        shop.type("clean", "--name", "shop")
        working.type(f"test ! -e {layout.LOCAL_POINTS.parent}; test ! -e {layout.HOME}; test ! -e {layout.RELEASES}")


def test_the_manuals_lines_make_points_on_a_host_that_was_set_up_by_hand():
    section = (PROJECT / "docs/hosts.md").read_text().partition("### Make restore points")[2].partition("###")[0]
    with systemd_hosts(["mq1"]) as testbed:
        host = testbed.hosts["mq1"]
        systemd_rig.install(host)
        settings = "RMQCLUSTER_SIZE=1\nMQ_ADMIN_USER=admin\nMQ_ADMIN_PASS=admin-secret\nBACKUP=1\n"
        systemd_rig.write_settings(host, systemd_rig.SETTINGS + settings)
        host.type(f"{systemd_rig.INSTALL_UNIT}; systemctl start rmqcluster; {systemd_rig.WHOLE}")

        host.type("".join(section.split("```")[1::2]))

        has_point = Retry(POINT_SECONDS, POLL_SECONDS).until(lambda: host.run("rmqcluster backup list").returncode == 0)
        assert has_point, host.journal(layout.BACKUP_UNIT)
        print(host.type("rmqcluster backup list; rmqcluster status; systemctl restart rmqcluster-backup"))
