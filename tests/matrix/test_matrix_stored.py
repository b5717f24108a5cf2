"""Row K17: what an earlier release stored opens after an update, and the programs of its manual still run.

That release's own code writes everything, on one demo of one member. Each test can run alone, but together they need
this order. The journey updates three members under load, `test_migration_update` has the journal of a migration, and
`test_matrix_stored_messages` has restore points and backups with messages.
"""

import json
from dataclasses import dataclass
from pathlib import Path

import pytest

from rmqcluster import __version__
from rmqcluster.client import Server, Servers
from rmqcluster.cluster.core.queues.helpers import JOURNAL
from rmqcluster.cluster.core.versions import is_older
from rmqcluster.deploy.demo import tasks
from rmqcluster.deploy.demo.state import APP_ROLE, HOST
from rmqcluster.operate.transfer.content import RawMessage, join_field, join_properties
from rmqcluster.operate.transfer.mover import Mover
from tests.matrix import released_rig as released
from tests.support import frameworks_rig as frameworks
from tests.support.clusters.demo_checks import logs_with_bugs, releases_of_members
from tests.support.clusters.demo_site import DemoSite
from tests.support.clusters.typed_demo import TypedDemo
from tests.support.common import PATIENCE_SECONDS, wait_until
from tests.support.conversion_rig import assert_nothing_is_left, kill_at
from tests.support.frameworks_rig import sentry  # noqa: F401 - a fixture
from tests.support.lived_in import CLASSIC, EVERYTHING, PASSWORD, QUORUM, USER, VHOST
from tests.support.migration_rig import fill, take
from tests.support.released_demo import demo_of
from tests.support.released_shop import MadeByHand, Manual
from tests.support.released_values import ShopWithKeys, ShopWithValues
from tests.support.releases import PREVIOUS_VERSION, RELEASE_0_18, ROOT, checked_out, install_this_code, on_demo, python

pytestmark = [pytest.mark.release, pytest.mark.timeout(1800), pytest.mark.xdist_group("stored")]
RELEASES = {
    "0.9.1": ("a4d8dd7a", ShopWithValues, ["../fog.zip"]),
    "0.14.0": ("5bd46867", ShopWithKeys, ["../backups", "--keep", "3"]),
    "0.15.0": ("a227bcef", ShopWithKeys, ["../backups", "--keep", "3"]),
    "0.16.0": ("a848b054", ShopWithKeys, ["../backups", "--keep", "3"]),
    "0.17.0": ("6c543570", ShopWithKeys, ["../backups", "--keep", "3"]),
    "0.18.2": (RELEASE_0_18, ShopWithKeys, ["../backups", "--keep", "3"]),
    "0.19.0": ("6e3c367a", ShopWithKeys, ["../backups", "--keep", "3", "--no-messages"]),
}
DEPOT, BACKLOG = "depot", 5000  # a virtual host of its own, since an unfinished conversion keeps its clients out
POLICY = {"vhost": "/fog", "name": "brief", "pattern": "^brief$", "definition": {"message-ttl": 1000}}
MARK = {"name": "rmqcluster_classic", "value": {VHOST: ["ma*"]}}
HEADERS = join_field(b"bytes", b"x", b"\0\xff") + join_field(b"int16", b"s", b"\xff\xfe")
EXPORTED = [
    RawMessage(b"", b"parcels", join_properties({"headers": HEADERS, "delivery_mode": b"\2"}), bytes(range(256))),
    RawMessage(b"", b"parcels", join_properties({"delivery_mode": b"\2", "message_id": b"7"}), "größe".encode()),
]


@dataclass(frozen=True)
class UpdatedDemo:
    demo: TypedDemo
    installed: Path  # the release's manual and examples, with this checkout's package
    shop: ShopWithValues
    by_hand: MadeByHand
    backup: str
    version: str


@pytest.fixture(scope="module", params=RELEASES)
def updated(request):
    version = request.param
    commit, shop_class, backup_arguments = RELEASES[version]
    with checked_out(commit) as release, checked_out(commit) as installed, demo_of(installed, 1) as demo:
        manual = Manual(release)
        shop, by_hand = shop_class(release, manual, demo.top / "shop"), MadeByHand(demo.servers, demo.management)
        demo.cwd = shop.place
        assert version in demo.run("--version")
        by_hand.move_in()
        apply_definitions(demo, release)
        demo.run(on_demo(release), "app", *shop.modules, "--secrets", "secrets")
        shop.open(tasks.url_as(demo.state, tasks.APP_USER, released.secret(demo, APP_ROLE)), tasks.url(demo.state))
        python(release, released.settings(demo), "-c", manual.program("# An application, with pika") + released.GIVE_UP)
        export_messages(demo)
        demo.run("--demo", "backup", *backup_arguments)
        interrupt_conversion(demo)
        assert releases_of_members(demo.state) == [version]

        install_this_code(installed)
        if version != PREVIOUS_VERSION:  # Its members cannot run beside ours.
            demo.run("--demo", "down", "--yes")
        demo.run("--demo", "up", "--yes")
        assert releases_of_members(demo.state) == [__version__]
        yield UpdatedDemo(demo, installed, shop, by_hand, backup_arguments[0], version)
        assert logs_with_bugs(demo.directory) == []


def as_user(demo, vhost):
    return Servers([Server(HOST, demo.state.node(1).amqp_port, USER, PASSWORD, vhost)])


def apply_definitions(demo, release):
    file = demo.directory / "definitions.json"
    definitions = json.loads(file.read_text())
    definitions.setdefault("policies", []).append(POLICY)
    definitions.setdefault("global_parameters", []).append(MARK)
    file.write_text(json.dumps(definitions))
    demo.run(on_demo(release), "up", "--yes")


def export_messages(demo):
    with demo.home.channel() as channel:
        channel.queue_declare("parcels", durable=True, arguments=QUORUM | {"x-delivery-limit": 10**9})
    with Mover(as_user(demo, VHOST)) as mover:
        mover.put("parcels", EXPORTED)
    demo.run("--demo", "messages", "export", "parcels", "../parcels.jsonl", "--vhost", VHOST, "--remove")


def interrupt_conversion(demo):
    demo.home.api("PUT", f"vhosts/{DEPOT}", {})
    for user in (USER, demo.servers().listed[0].user):
        demo.home.api("PUT", f"permissions/{DEPOT}/{user}", EVERYTHING)
    demo.home.api("PUT", f"queues/{DEPOT}/bulk", {"durable": True, "arguments": CLASSIC})
    demo.home.api("POST", f"bindings/{DEPOT}/e/amq.direct/q/bulk", {"routing_key": "crates"})
    fill(as_user(demo, DEPOT), "bulk", BACKLOG)
    kill_at(DemoSite(demo), f"{DEPOT}: replacing", "convert", "--vhost", DEPOT, "bulk", "--yes")
    assert demo.home.api("GET", f"global-parameters/{JOURNAL}")["value"]["queues"]


def test_k17_its_interrupted_conversion_is_finished_by_up(updated):
    demo = updated.demo

    assert demo.home.api("GET", f"queues/{DEPOT}/bulk")["type"] == "quorum"
    assert [row["routing_key"] for row in demo.home.api("GET", f"bindings/{DEPOT}/e/amq.direct/q/bulk")] == ["crates"]
    assert take(as_user(demo, DEPOT), "bulk")[0] == list(range(BACKLOG))
    assert_nothing_is_left(demo)


def test_k17_its_applied_definitions_are_remembered(updated):
    """Only the record of what was applied tells a leftover from a policy that was made by hand."""
    assert "already running" in updated.demo.run("--demo", "up")
    with updated.demo.edited("definitions.json", lambda text: text.replace(json.dumps([POLICY]), "[]")):
        plan = updated.demo.run("--demo", "up", "--plan")

    assert "leftover: policy /fog brief" in plan
    assert "everything" not in plan


def test_k17_its_mark_keeps_a_queue_classic(updated):
    assert "marked as classic on purpose" in updated.demo.run("--demo", "convert", "--all", "--yes")
    updated.by_hand.assert_intact()


def test_k17_its_export_is_imported(updated):
    updated.demo.run("--demo", "messages", "import", "parcels", "../parcels.jsonl", "--vhost", VHOST)

    messages = []
    with Mover(as_user(updated.demo, VHOST)) as mover:
        mover.take("parcels", messages.append, lambda _: None)
    assert [(message.routing_key, message.properties, bytes(message.body)) for message in messages] == [
        (message.routing_key, message.properties, message.body) for message in EXPORTED
    ]


def test_k17_its_tasks_extended_values_and_side_tables_are_read(updated):
    updated.shop.assert_as_opened(ROOT)


def test_k17_its_backup_is_restored(updated):
    updated.by_hand.remove()
    updated.shop.empty_side_tables()

    updated.demo.run("--demo", "restore", updated.backup, "--yes")

    updated.by_hand.assert_restored()
    updated.shop.assert_as_opened(ROOT)


def test_k17_its_programs_run(updated):
    demo, manual = updated.demo, Manual(updated.installed)
    updated.shop.run_the_manuals_programs(ROOT)
    released.run_publishers_and_consumers(demo, manual)
    released.run_instances(demo, manual)
    released.run_celery(demo, manual)
    if updated.version not in ("0.9.1", "0.14.0"):
        released.run_shortest_application(demo, manual)


@pytest.fixture
def served(updated, sentry, tmp_path, monkeypatch):  # noqa: F811
    """Serves one of the release's examples by the commands of the release's page."""
    if is_older(updated.version, "0.19.0"):
        pages = {"billing": updated.installed / "docs/django.md", "notes": updated.installed / "docs/fastapi.md"}
        for page in pages.values():  # the changelog's step for an earlier spelling
            page.write_text(page.read_text().replace("rmqcluster demo ", "rmqcluster --demo "))
    else:
        pages = {name: updated.installed / "tests/examples" / name / "README.md" for name in ("billing", "notes")}
    monkeypatch.setattr(frameworks, "ROOT", updated.installed)
    monkeypatch.setattr(frameworks, "PAGES", pages)
    return lambda name: frameworks.served(updated.demo, name, sentry, tmp_path)


def test_k17_its_django_example_runs(served):
    with served("billing") as ask:
        invoice, issued = ask("/invoices", "net=100.10")["id"], {"gross": "119.12", "status": "issued"}
        wait_until(lambda: ask(f"/invoices/{invoice}") == issued, PATIENCE_SECONDS, "the invoice is issued")
        reminder = ask(f"/invoices/{invoice}/remind", "-")["id"]
        wait_until(lambda: ask(f"/reminders/{reminder}")["status"] == "SUCCESSFUL", PATIENCE_SECONDS, "a reminder")


def test_k17_its_fastapi_example_runs(served):
    with served("notes") as ask:
        note = ask("/notes", '"to be or not to be"', "application/json")
        assert ask(f"/notes/{note}/summary") == {"note": note, "words": {"to": 2, "be": 2, "or": 1, "not": 1}}
