"""`migrate` from a stock broker into the shared cluster."""

import http.client
import json
import os
import stat
from zipfile import ZipFile

import pytest

from rmqcluster.broker.definitions import reading
from rmqcluster.broker.version import find_scripts
from rmqcluster.cluster.core.versions import is_older
from rmqcluster.deploy.demo.state import HOST
from rmqcluster.errors import ExitCode
from rmqcluster.operate.transfer.mover import Mover
from tests.support import lived_in, stock
from tests.support import migration_rig as rig
from tests.support.common import PATIENCE_SECONDS, wait_until
from tests.support.migration_rig import PASSWORD, USER, VHOST

pytestmark = pytest.mark.broker


@pytest.fixture
def api(formed):
    if is_older(find_scripts(formed.environment(1)).version, "3.13"):
        pytest.skip("migrations need RabbitMQ 3.13")
    formed.heal()
    port = formed.demo.node(1).management_port
    api = lived_in.LivedIn(formed.servers, lambda: http.client.HTTPConnection(HOST, port, timeout=60)).api
    yield api
    api("DELETE", f"vhosts/{VHOST}")
    api("DELETE", f"users/{USER}")


@pytest.mark.slow
def test_a_vhost_moves_in_with_its_backlog(formed, api, tmp_path, monkeypatch):
    environment, own = formed.environment, formed.servers().listed[0]

    def migrate(*words, password=stock.PASSWORD, code=0):
        monkeypatch.setattr(formed, "environment", lambda n: environment(n) | {"RMQCLUSTER_SOURCE_PASSWORD": password})
        done = formed.asked(1, "migrate", *words)
        monkeypatch.undo()
        assert done.returncode == code, done.stdout + done.stderr
        return done.stdout + done.stderr if code else done.stdout

    with stock.stock_brokers(find_scripts(os.environ)) as source:
        rig.furnish(source)
        source.api("DELETE", f"permissions/{VHOST}/{stock.USER}")  # an administrator needs none
        old, new = source.servers(VHOST, USER, PASSWORD), rig.as_user([(own.host, own.port)])
        rig.fill(old, rig.BULK, 3000)
        begin = ("--from", source.url, "--vhost", VHOST)
        itself = f"http://{own.user}@{HOST}:{formed.demo.node(2).management_port}"
        closed = f"amqp://{HOST}:{source.amqps[0]}"
        assert "does not accept" in migrate(*begin, password="wrong", code=ExitCode.UNREACHABLE)
        assert "cannot be reached" in migrate(*begin, "--amqp", closed, code=ExitCode.UNREACHABLE)
        assert "cluster itself" in migrate("--from", itself, password=own.password, code=ExitCode.DEGRADED)

        migrate(*begin, "--yes", "--write-definitions", str(tmp_path / "moved.json"))
        with Mover(old) as mover:
            wait_until(lambda: not mover.count(rig.BULK), PATIENCE_SECONDS, "forwarding")
        formed.ask(1, "backup", str(tmp_path / "backup.zip"), "--only", "definitions")
        assert "migration from" in formed.cli(1, "status").stdout
        late = {"vhost": VHOST, "source": "amq.topic", "destination": "left", "destination_type": "queue"}
        source.api("POST", "definitions", {"bindings": [late | {"routing_key": "late"}]})
        source.api("PUT", f"users/{USER}", {"password": PASSWORD, "tags": "management"})
        before = {
            name: [row for row in rows if "migration" not in row] for name, rows in rig.own_definitions(source).items()
        }
        refusal = migrate("--finish", code=ExitCode.DEGRADED)
        assert f"not copied yet: account {USER}, binding {VHOST} amq.topic -> left (late)." in refusal
        migrate("--yes")
        finished = json.loads(migrate("--finish", "--json"))

        assert rig.own_definitions(source) == before
    assert {row["name"]: row["forwarded"] for row in finished["queues"] if row["forwarded"]} == {rig.BULK: 3000}
    assert rig.take(new, rig.BULK) == (list(range(3000)), 0)
    assert stat.S_IMODE((tmp_path / "moved.json").stat().st_mode) == 0o600
    assert len(reading.load(tmp_path / "moved.json")["queues"]) == len(api("GET", f"queues/{VHOST}?disable_stats=true"))
    with ZipFile(tmp_path / "backup.zip") as backup:
        assert b"migration" not in backup.read("definitions.json")
    rig.assert_nothing_is_left(api)
