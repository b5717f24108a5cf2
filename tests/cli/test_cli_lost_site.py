"""`restore` in an empty directory: what it writes, deploys and refuses. Deploying and restoring are stand-ins here."""

import io
import os
from contextlib import nullcontext
from datetime import UTC, datetime, timedelta
from pathlib import Path
from types import SimpleNamespace

import pytest

from rmqcluster.backups.model.contents import Inventory
from rmqcluster.backups.model.manifest import Manifest
from rmqcluster.backups.restoring import new_site
from rmqcluster.backups.storing.files import archive
from rmqcluster.backups.storing.points.writer import PointWriter
from rmqcluster.base.process.programs import Completed
from rmqcluster.broker.definitions.desired import with_hash
from rmqcluster.cli.main import run
from rmqcluster.cli.maintain import lost_site, restore, restore_progress
from rmqcluster.cli.maintain.backup_site import destination_at
from rmqcluster.cli.maintain.passwords_for_points import leave_passwords
from rmqcluster.cli.runner import RunOptions
from rmqcluster.cluster.core.points import PASSWORDS_PARAMETER
from rmqcluster.deploy.backups import sealing
from rmqcluster.deploy.backups.cluster_files import ClusterFiles, SavedFile
from rmqcluster.deploy.backups.keys import BackupKeys, read_keys
from rmqcluster.deploy.backups.service_setup import BackupSetup
from rmqcluster.deploy.hosts.backups import BackupsNotDeployed
from rmqcluster.deploy.rollout.model import RolloutPlan, Step, StepKind
from rmqcluster.deploy.swarm import host_job
from rmqcluster.deploy.swarm.engine import containers
from rmqcluster.deploy.swarm.facts import Image
from rmqcluster.deploy.swarm.project import directory, wanted
from rmqcluster.destinations.registry import open_storage
from rmqcluster.destinations.s3 import S3Destination
from rmqcluster.errors import NotRunning, OperationRefused
from tests.support import points

AT = datetime(2026, 3, 1, 3, 17, tzinfo=UTC)
DEPLOY = lost_site._deploy
OVER_SSH = b"MEMBER_HOSTS=a,b,c\nREDIS_ON=a\nRMQCLUSTER_SIZE=3\nCLUSTER_ID=old\nMQ_APP1_PASS=kept\n"


def files(dotenv):
    return ClusterFiles({".env": SavedFile(dotenv), "tls/ca.key": SavedFile(b"the old CA")})


def written():
    return ClusterFiles({".env": SavedFile(Path(".env").read_bytes())}).settings


def back_up(path, keys, saved, definitions):
    manifest = Manifest(AT, "lost", "0.19.0", "4.2.5", None)
    sealed = sealing.seal(saved, keys)
    with path.open("w+b") as file:
        archive.write(file, manifest, Inventory(definitions, {}), None, key=keys.points, sealed_directory=sealed)


@pytest.fixture
def site(tmp_path, monkeypatch):
    """A backup and its key beside an empty directory, in which the test works."""
    for name in [name for name in os.environ if name.startswith(("RMQCLUSTER_", "RABBITMQ_", "MQ_", "REDIS_"))]:
        monkeypatch.delenv(name)
    keys = BackupKeys.generate()
    (tmp_path / "backup.key").write_text(keys.as_text())
    back_up(tmp_path / "b.zip", keys, files(OVER_SSH), {"users": [{"name": "admin"}]})
    (tmp_path / "new").mkdir()
    monkeypatch.chdir(tmp_path / "new")
    steps = []
    monkeypatch.setattr(lost_site, "_deploy", lambda *_: steps.append("deploy"))
    monkeypatch.setattr(restore, "run_restore", lambda *_, **__: steps.append("restore") or 0)
    monkeypatch.setattr(lost_site, "site_of", lambda _: SimpleNamespace(contents=lambda: Inventory({}, {})))
    monkeypatch.setattr("rmqcluster.operate.targets.over_ssh.SshTarget.running_releases", lambda _: {})
    return SimpleNamespace(keys=keys, steps=steps, words=["restore", "../b.zip", "--key", "../backup.key"])


def test_the_saved_directory_comes_back_for_the_new_hosts(site):
    assert run([*site.words, "--hosts", "root@x,y,z", "--yes"]) == 0

    settings = written()
    assert settings.pop("CLUSTER_ID") != "old"
    assert settings == {"MEMBER_HOSTS": "root@x,y,z", "REDIS_ON": "x", "MQ_APP1_PASS": "kept"}
    assert Path("tls/ca.key").read_bytes() == b"the old CA"
    assert read_keys(Path("backup.key")) == site.keys
    assert (site.steps, restore_progress.MARK.exists()) == (["deploy", "restore"], False)


@pytest.mark.parametrize("more", [["--plan"], [], ["--yes", "--hosts", "x,y"], ["--yes", "--json"]])
def test_a_plan_a_missing_consent_or_a_mistake_writes_nothing(site, more, monkeypatch):
    monkeypatch.setattr("sys.stdin", io.StringIO("n\n"))
    assert (run([*site.words, *more]) == 0) == (more == ["--plan"])
    assert (list(Path().iterdir()), site.steps) == ([], [])


def test_the_same_command_continues_with_the_same_directory_and_only_once(site, monkeypatch):
    def fail(*_):
        raise NotRunning("a host is away")

    with monkeypatch.context() as patch:
        patch.setattr(lost_site, "_deploy", fail)
        assert run([*site.words, "--yes"]) != 0
    first = written()
    assert restore_progress.begun_from()[0] == "2026-03-01T03:17:00+00:00"

    assert run([*site.words, "--yes"]) == run([*site.words, "--yes"]) == 0
    assert (written(), site.steps) == (first, ["deploy", "restore", "restore"])


def left_by_rollout(keys, dotenv, kind=StepKind.DEFINE):
    """Return the definitions that a rollout of this `.env` declares before its first step."""
    declared = {}
    target = SimpleNamespace(ask=lambda request: declared.update(request.argument))
    setup = BackupSetup(Path(), None, keys, False, files(dotenv))
    leave_passwords(target, setup, RolloutPlan(steps=(Step(kind, (), ""),)))
    return declared


@pytest.mark.parametrize("in_effect", [("old", "old"), ("new", "old"), ("new", "new")])
def test_an_interrupted_rotation_comes_back_with_the_passwords_that_were_valid(site, in_effect):
    dotenv = "MEMBER_HOSTS=a\nMQ_APP1_USER=app\nMQ_APP1_PASS={0}\nMQ_NODE1_WORKER=worker\nMQ_NODE1_PASS={0}\n"
    users = [
        with_hash({"name": name, "password": password})
        for name, password in zip(("app", "worker"), in_effect, strict=True)
    ]
    left = left_by_rollout(site.keys, dotenv.format("new").encode())
    assert "MQ_" not in str(left)
    back_up(Path("../b.zip"), site.keys, files(dotenv.format("old").encode()), {"users": users, **left})

    assert run([*site.words, "--yes"]) == 0

    assert (written()["MQ_APP1_PASS"], written()["MQ_NODE1_PASS"]) == in_effect


@pytest.mark.parametrize("value", ["text", {"sealed": 1}, {"sealed": "?"}, {"sealed": "AAAA"}])
def test_unreadable_next_passwords_do_not_hold_up_the_restore(site, value):
    definitions = {"users": [{"name": "admin"}], "global_parameters": [{"name": PASSWORDS_PARAMETER, "value": value}]}
    back_up(Path("../b.zip"), site.keys, files(OVER_SSH), definitions)
    assert (run([*site.words, "--yes"]), written()["MQ_APP1_PASS"]) == (0, "kept")


def test_a_rollout_that_changes_no_account_leaves_no_passwords():
    assert left_by_rollout(BackupKeys.generate(), OVER_SSH, StepKind.DEPLOY) == {}


@pytest.fixture
def swarm(site, monkeypatch):
    """A backup of a stack, and a Swarm of two hosts on which it is not deployed."""
    swarm = SimpleNamespace(services={}, with_volumes=set(), cluster_id="new", mark={}, deployed=[])
    directory.copy(directory.names(), Path("../old"))
    saved = {name: SavedFile(Path("../old", name).read_bytes()) for name in directory.names()}
    saved |= {".env": SavedFile(b"STACK=shop\n")}
    swarm.saved = saved
    back_up(Path("../b.zip"), site.keys, ClusterFiles(saved), {"users": [{"name": "admin"}]})
    nodes = [SimpleNamespace(id=name, name=name) for name in ("here", "there")]
    engine = SimpleNamespace(
        nodes=lambda: nodes, services=lambda _: swarm.services, image=lambda _: Image("sha256:1"), close=lambda: None
    )

    def on_hosts(_engine, _stack, _image, argv, _seconds):
        assert argv[-1].endswith("=shop")
        return {node.id: Completed(0 if node.id in swarm.with_volumes else host_job.NO_VOLUME) for node in nodes}

    def contents():
        return SimpleNamespace(cluster_id=swarm.cluster_id, parameter=lambda _: swarm.mark)

    def up(_options, _shape):
        site.steps.append("up")
        swarm.deployed.append(set(wanted.find(Path(), {}).render()["services"]))
        return 0

    deployment = swarm.deployment = SimpleNamespace(build=lambda: 0, up=up)
    monkeypatch.setattr(lost_site, "_deploy", DEPLOY)
    monkeypatch.setattr(lost_site, "Engine", lambda _: engine)
    monkeypatch.setattr(lost_site, "deployment_of", lambda _: deployment)
    monkeypatch.setattr(lost_site, "site_of", lambda _: SimpleNamespace(contents=contents))
    monkeypatch.setattr(containers, "on_hosts", on_hosts)
    monkeypatch.setattr("rmqcluster.operate.targets.stack.StackTarget.running_releases", lambda _: {})
    return swarm


def test_a_blank_swarm_gets_the_saved_stack(site, swarm):
    assert (run([*site.words, "--yes"]), site.steps) == (0, ["up", "restore"])


def with_services(saved, lines, settings=b""):
    compose = saved["compose.yml"].content.replace(b"\nservices:\n", b"\nservices:\n" + lines)
    compose = compose.replace(b"\nsecrets:\n", b"\nsecrets:\n  ca: {file: tls/shop/ca-and-public.pem}\n")
    more = {"compose.yml": compose, "tls/shop/ca.pem": b"the old CA", ".env": saved[".env"].content + settings}
    return ClusterFiles(saved | {name: SavedFile(content) for name, content in more.items()})


def test_an_application_of_the_stack_starts_after_the_restore_with_the_trust_file_that_it_names(site, swarm):
    saved = with_services(swarm.saved, b"  shop: {image: shop, secrets: [ca]}\n")
    back_up(Path("../b.zip"), site.keys, saved, {"users": [{"name": "admin"}]})

    assert (run([*site.words, "--yes"]), site.steps) == (0, ["up", "restore", "up"])

    assert swarm.deployed[1] ^ swarm.deployed[0] == {"shop"} <= swarm.deployed[1]
    assert Path("tls/shop/ca-and-public.pem").read_bytes().startswith(b"the old CA")


@pytest.mark.parametrize(
    ("setting", "is_needed"),
    [(b"REDIS_HOST=store", True), (b"REDIS_URL=redis://a:b@shop_store:1/0", True), (b"REDIS_HOST=far", False)],
)
def test_a_service_that_the_cluster_needs_is_not_held_back(site, swarm, setting, is_needed):
    saved = with_services(swarm.saved, b"  store: {image: redis}\n", setting + b"\n")
    back_up(Path("../b.zip"), site.keys, saved, {"users": [{"name": "admin"}]})

    assert (run([*site.words, "--yes"]), "store" in swarm.deployed[0]) == (0, is_needed)


@pytest.fixture
def vault(site, swarm, monkeypatch):
    """The old site's points. `restored` has the backlog of each point that was restored."""
    storage = open_storage(destination_at("../vault"))
    Path("../vault").mkdir()
    writer = PointWriter(storage, site.keys.points)

    def add(backlog, saved=swarm.saved):
        directory = sealing.seal(ClusterFiles(saved), site.keys)
        return points.add_point(writer, {"orders": dict(enumerate(backlog, 1))}, directory=directory)

    def run_restore(_site, source, *_, **__):
        restored.append(points.records_of(source.backup)["orders"])
        return 0

    restored = []
    monkeypatch.setattr(restore, "run_restore", run_restore)
    words = ["restore", "--from", "../vault", "--key", "../backup.key", "--yes"]
    return SimpleNamespace(add=add, restored=restored, words=words)


def fail_to_deploy(swarm, vault, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(swarm.deployment, "build", lambda: 1)
        assert run(vault.words) != 0


def test_a_later_attempt_takes_the_point_that_is_then_the_newest(swarm, vault, monkeypatch):
    vault.add([b"early"])
    fail_to_deploy(swarm, vault, monkeypatch)
    vault.add([b"early", b"late"])

    assert (run(vault.words), vault.restored) == (0, [[b"early", b"late"]])


@pytest.mark.parametrize("obstacle", ["other files", "half restored"])
def test_a_later_attempt_leaves_a_newer_point_behind_only_if_it_is_told_to(swarm, vault, monkeypatch, capsys, obstacle):
    first = vault.add([b"early"])
    fail_to_deploy(swarm, vault, monkeypatch)
    if obstacle == "half restored":
        swarm.mark = {"of": "shop", "at": int(first.at.timestamp())}
    changed = {".env": SavedFile(b"STACK=shop\nMQ_APP1_PASS=rotated\n")} if obstacle == "other files" else {}
    vault.add([b"early", b"late"], swarm.saved | changed)

    assert (run(vault.words), vault.restored) == (1, [])

    said = capsys.readouterr().err
    assert obstacle in said
    assert (run([*vault.words, *said.split()[-2:]]), vault.restored) == (0, [[b"early"]])


def test_a_half_restored_point_that_is_still_the_newest_is_continued(swarm, vault, monkeypatch):
    swarm.mark = {"of": "shop", "at": int(vault.add([b"early"]).at.timestamp())}
    fail_to_deploy(swarm, vault, monkeypatch)

    assert (run(vault.words), vault.restored) == (0, [[b"early"]])


def test_nothing_is_deployed_while_the_old_site_makes_points(swarm, vault, capsys):
    vault.add([b"early"])
    swarm.deployment.build = lambda: vault.add([b"early", b"late"]) and 0

    assert (run(vault.words), swarm.deployed, vault.restored) == (1, [], [])
    assert "still runs" in capsys.readouterr().err


def test_a_stack_that_is_down_is_neither_started_nor_restored_into(site, swarm, capsys):
    swarm.with_volumes = {"there"}

    assert (run([*site.words, "--yes"]), site.steps) == (1, [])

    assert "stack shop still has volumes on there" in capsys.readouterr().err
    assert not restore_progress.MARK.exists()


def test_old_data_that_has_started_unnoticed_is_not_restored_into(site, swarm, capsys):
    swarm.cluster_id = "lost"

    assert (run([*site.words, "--yes"]), site.steps) == (1, ["up"])

    assert "has started with its own data" in capsys.readouterr().err
    assert not restore_progress.MARK.exists()


def test_a_present_env_is_never_replaced(site):
    Path(".env").write_text("MEMBER_HOSTS=mine\n")
    assert run([*site.words, "--yes"]) == 0
    assert (Path(".env").read_text(), site.steps) == ("MEMBER_HOSTS=mine\n", ["restore"])


def test_a_stack_forgets_only_its_placements_on_nodes_that_are_gone():
    lines = ["A_PLACEMENT='node.hostname == gone'", "B_PLACEMENT=node.hostname==here", "C_PLACEMENT=node.role==manager"]
    assert new_site.on_swarm(files("\n".join(lines).encode()), {"here"}).settings.keys() == {
        "B_PLACEMENT",
        "C_PLACEMENT",
    }


def test_the_login_that_has_worked_replaces_the_saved_one():
    saved = files(b"BACKUP_TO=s3://old\nBACKUP_S3_ENDPOINT=https://old\nBACKUP_S3_SECRET=revoked\n")
    settings = new_site.with_destination(
        saved, S3Destination, "s3://new", {"BACKUP_S3_SECRET": "a 'new' $one"}, b""
    ).settings
    assert settings == {"BACKUP_TO": "s3://new", "BACKUP_S3_SECRET": "a 'new' $one"}


def test_a_cluster_that_still_makes_points_is_not_restored_a_second_time():
    def listed(number, cluster_id):
        summary = SimpleNamespace(number=number, cluster_id=cluster_id)
        return SimpleNamespace(points=[SimpleNamespace(summary=summary, label="a point")])

    lost_site._check_source_is_lost(listed(7, "old"), listed(7, "old"))
    lost_site._check_source_is_lost(listed(7, "old"), listed(8, "restored"))
    with pytest.raises(OperationRefused, match="still runs"):
        lost_site._check_source_is_lost(listed(7, "old"), listed(8, "old"))


def test_a_backup_service_that_cannot_be_deployed_does_not_hold_up_the_restore(tmp_path, monkeypatch, capsys):
    def up(*_):
        raise BackupsNotDeployed("pip cannot download pyrage")

    monkeypatch.chdir(tmp_path)
    lost_site._deploy(SimpleNamespace(up=up), RunOptions(yes=True), True, lambda: None)

    assert "warning: pip cannot download pyrage" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("is_first_attempt", "has_images", "steps"),
    [(True, True, ["build", "up"]), (False, False, ["build", "up"]), (False, True, ["up"])],
)
def test_a_later_attempt_keeps_the_images_that_the_other_hosts_have_loaded(
    tmp_path, monkeypatch, is_first_attempt, has_images, steps
):
    monkeypatch.chdir(tmp_path)
    directory.copy(directory.names(), tmp_path)
    Path(".env").touch()
    image = Image("sha256:1") if has_images else None
    engine = SimpleNamespace(image=lambda _: image, services=lambda _: {"rabbitmq1": 1}, close=lambda: None)
    monkeypatch.setattr(lost_site, "Engine", lambda _: engine)
    done = []
    deployment = SimpleNamespace(build=lambda: done.append("build"), up=lambda *_: done.append("up"))

    lost_site._deploy(deployment, RunOptions(yes=True), is_first_attempt, lambda: None)

    assert done == steps


@pytest.mark.parametrize(("deployed", "is_refused"), [("shop", True), ("other", False)])
def test_a_stack_that_is_deployed_is_not_taken_for_blank_hosts(monkeypatch, deployed, is_refused):
    engine = SimpleNamespace(
        nodes=tuple, services=lambda stack: {"rabbitmq1": 1} if stack == deployed else {}, close=lambda: None
    )
    monkeypatch.setattr(lost_site, "Engine", lambda _: engine)
    with pytest.raises(OperationRefused, match="stack shop is deployed") if is_refused else nullcontext():
        assert lost_site._for_these_hosts(files(b"STACK=shop\n"), None).settings == {"STACK": "shop"}


def test_a_restore_that_another_command_has_ended_is_not_continued(site, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(restore_progress, "end", lambda: None)
        run([*site.words, "--yes"])
    source = SimpleNamespace(backup=SimpleNamespace(directory=None))
    monkeypatch.setattr(restore.WantedBackup, "opened", lambda *_, **__: nullcontext(SimpleNamespace(source=source)))

    for more, is_unfinished in ((["--plan"], True), (["--only", "tasks"], True), ([], False)):
        assert (run(["restore", *more]), restore_progress.MARK.exists()) == (0, is_unfinished)


@pytest.mark.parametrize(("age", "deployment", "seconds"), [(30, 5, 85), (30, 200, 0), (3600, 5, 0)])
def test_a_quick_deployment_waits_for_the_next_point_of_a_cluster_that_may_run(age, deployment, seconds):
    assert lost_site._seconds_to_watch(datetime.now(UTC) - timedelta(seconds=age), 60, deployment) == seconds
