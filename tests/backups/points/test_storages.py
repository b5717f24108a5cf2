"""Each storage keeps the same promises, on a real file system, MinIO and sshd."""

import os
import ssl
import subprocess
import sys
import threading
import traceback
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from rmqcluster.backups.storing.points.objects import Damaged
from rmqcluster.backups.storing.points.writer import PointWriter
from rmqcluster.destinations.directory import DirectoryDestination
from rmqcluster.destinations.disk_reserve import DiskSpace
from rmqcluster.destinations.patience import STUCK_MAX, CallStalled, Patience
from rmqcluster.destinations.registry import configured_destination, open_storage
from rmqcluster.destinations.storage import Storage, StorageFailed, StorageFull
from rmqcluster.errors import ConfigurationError
from tests.backups.points.rig import KEY
from tests.support.certificates import Authority
from tests.support.common import PATIENCE_SECONDS, child_process, wait_until
from tests.support.points import add_point, records, records_of, restored
from tests.support.receivers import Webhook
from tests.support.storage_servers import StorageServer, s3_server, sftp_server, small_disk, ssh_key

SERVERS = {"s3": s3_server, "sftp": sftp_server}
REMOTE = [pytest.param(kind, marks=pytest.mark.slow) for kind in SERVERS]
BACKLOG = {"orders": {1: os.urandom(300_000), 2: b"second"}}
MIB = 2**20
WRITE_FOREVER = """
import os
from rmqcluster.base.config.settings import Secret
from rmqcluster.destinations.registry import configured_destination
from rmqcluster.deploy.backups.keys import BackupKey
from rmqcluster.backups.storing.points import draft
from rmqcluster.destinations.registry import open_storage
from rmqcluster.backups.storing.points.writer import PointWriter
from tests.support.points import add_point
draft.PACK_BYTES = 1  # one pack for each message
writer = PointWriter(open_storage(configured_destination(os.environ)), BackupKey(Secret(os.environ["KEY"])))
while True:
    backlog = {"orders": {int.from_bytes(os.urandom(7)): os.urandom(300_000) for _ in range(3)}}
    print(add_point(writer, backlog).number, flush=True)
    writer.expire()
"""


@pytest.fixture(scope="module")
def s3(tmp_path_factory: pytest.TempPathFactory) -> Iterator[StorageServer]:
    with s3_server(tmp_path_factory.mktemp("s3")) as server:
        yield server


@pytest.fixture(scope="module")
def sftp(tmp_path_factory: pytest.TempPathFactory) -> Iterator[StorageServer]:
    with sftp_server(tmp_path_factory.mktemp("sftp")) as server:
        yield server


@pytest.fixture(params=["directory", *REMOTE])
def storage(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Storage]:
    if request.param == "directory":
        destination = DirectoryDestination(tmp_path / "new" / "points")
    else:
        destination = request.getfixturevalue(request.param).destination(f"{tmp_path.name}/deeper")
    with closing(open_storage(destination)) as storage:
        yield storage


def failure_of(storage: Storage) -> str:
    """Return all that a log could show about a write which fails."""
    with closing(storage), pytest.raises(StorageFailed) as caught:
        storage.put("packs/a", b"data")
    return "".join(traceback.format_exception(caught.value))


def test_objects_are_written_replaced_listed_and_deleted(storage: Storage) -> None:
    large = os.urandom(9 * MIB + 1)
    assert (storage.get("packs/a"), storage.list("packs")) == (None, {})

    for name, data in (("packs/a", b"old"), ("packs/a", large), ("packs/b", b""), ("packs2/c", b"c"), ("top", b"t")):
        storage.put(name, data)

    assert storage.list("packs") == {"packs/a": len(large), "packs/b": 0}
    assert [storage.get(name) for name in ("packs/a", "packs/b", "top")] == [large, b"", b"t"]
    for _ in range(2):
        storage.delete("packs/a")
    assert storage.list("packs") == {"packs/b": 0}
    assert storage.list("unfinished") == {}


def test_only_one_of_many_claims_a_name(storage: Storage) -> None:
    with ThreadPoolExecutor(12) as pool:
        results = list(pool.map(lambda number: storage.put_if_absent("points/1", b"%d" % number), range(12)))

    assert results.count(True) == 1
    assert storage.get("points/1") == b"%d" % results.index(True)
    assert storage.list("unfinished") == {}


@pytest.mark.slow
def test_a_listing_has_more_than_one_page(storage: Storage) -> None:
    names = {f"packs/{number}" for number in range(1100)}
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(lambda name: storage.put(name, b"x"), names))

    assert storage.list("packs").keys() == names


def test_points_restore(storage: Storage) -> None:
    for _ in range(2):
        writer = PointWriter(storage, KEY)
        add_point(writer, BACKLOG)
        writer.expire()

    assert restored(storage, KEY) == dict.fromkeys((1, 2), records(BACKLOG))


@pytest.mark.parametrize("kind", ["directory", REMOTE[1]])
def test_half_written_files_are_removed_and_no_others(
    kind: str, request: pytest.FixtureRequest, tmp_path: Path
) -> None:
    server = request.getfixturevalue(kind) if kind in SERVERS else None
    path = server.data / "shop" / "halves" if server else tmp_path
    others = [path / "unfinished" / "notes.txt", path / "packs" / "0000000001-mine", path / "points" / "README"]
    half = path / "unfinished" / "packs-0000000001-0123456789abcdef.0123456789abcdef"
    for file in (*others, half):
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text("something")

    with closing(open_storage(server.destination("halves") if server else DirectoryDestination(path))) as storage:
        writer = PointWriter(storage, KEY)
        add_point(writer, BACKLOG)
        writer.expire()

    assert not half.exists()
    assert all(file.exists() for file in others)


@pytest.mark.parametrize("kind", REMOTE)
@pytest.mark.parametrize("fault", ["stop", "freeze"])
def test_a_server_that_is_away_or_hangs_costs_only_its_points(kind: str, fault: str, tmp_path: Path) -> None:
    with SERVERS[kind](tmp_path) as server, closing(open_storage(server.destination(), patience_seconds=3)) as storage:
        writer = PointWriter(storage, KEY)
        add_point(writer, BACKLOG)

        getattr(server, fault)()
        for attempt in (writer.begin, lambda: storage.put("x", b"x"), lambda: storage.list("packs")):
            with pytest.raises(StorageFailed) as caught:
                attempt()
            assert not isinstance(caught.value, StorageFull)
        server.start() if fault == "stop" else server.thaw()

        add_point(writer, BACKLOG)
        assert restored(storage, KEY) == dict.fromkeys((1, 2), records(BACKLOG))


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["directory", *SERVERS])
def test_a_full_disk_keeps_its_points_and_gets_its_room_back(kind: str, tmp_path: Path) -> None:
    @contextmanager
    def destination() -> Iterator[object]:
        if kind == "directory":
            yield DirectoryDestination(tmp_path / "data")
        else:
            with SERVERS[kind](tmp_path) as server:
                yield server.destination()

    with small_disk(tmp_path / "data", 64 * MIB), destination() as place, closing(open_storage(place)) as storage:
        writer = PointWriter(storage, KEY)
        add_point(writer, BACKLOG)
        before = storage.list("packs")

        with pytest.raises(StorageFull, match="full"):
            add_point(writer, {"flood": {index: os.urandom(MIB) for index in range(100)}})
        writer.expire()

        assert storage.list("packs") == before
        assert restored(storage, KEY) == {1: records(BACKLOG)}


@pytest.mark.slow
def test_a_pack_that_rots_on_the_s3_servers_disk_is_stored_again(s3: StorageServer) -> None:
    storage = open_storage(s3.destination("rotten"), patience_seconds=10)
    add_point(PointWriter(storage, KEY), BACKLOG)
    largest = max(s3.data.glob("vault/shop/rotten/packs/**/*.*"), key=lambda path: path.stat().st_size)
    with largest.open("r+b") as file:
        file.seek(200_000)
        file.write(b"rot" * 10)
    writer = PointWriter(storage, KEY)

    add_point(writer, BACKLOG)

    assert records_of(writer.repository.point(2)) == records(BACKLOG)
    with pytest.raises(Damaged, match="packs/0000000001"):
        records_of(writer.repository.point(1))


@pytest.mark.slow
def test_sftp_tells_how_much_room_is_left(tmp_path: Path) -> None:
    with small_disk(tmp_path / "data", 4 * MIB), sftp_server(tmp_path) as server:
        storage = open_storage(server.destination())
        assert storage.spare_bytes() is None  # Its directory does not exist yet.
        storage.put("packs/a", bytes(MIB))
        assert storage.spare_bytes() == 3 * MIB
        storage.close()


@pytest.mark.slow
def test_sftp_notices_a_failed_write_in_the_middle_of_a_file(tmp_path: Path) -> None:
    with small_disk(tmp_path / "data", MIB), sftp_server(tmp_path) as server:
        storage = open_storage(server.destination())
        for size in (MIB + 1, 2 * MIB, 8 * MIB):
            with pytest.raises(StorageFull):
                storage.put("packs/a", bytes(size))
        storage.close()

        assert not [path for path in server.data.rglob("*") if path.is_file()]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("change", "advice"),
    [
        ({"BACKUP_S3_SECRET": "a-wrong-secret"}, "SignatureDoesNotMatch. Check BACKUP_S3_KEY_ID and BACKUP_S3_SECRET"),
        ({"BACKUP_S3_KEY_ID": "a-wrong-id"}, "InvalidAccessKeyId. Check BACKUP_S3_KEY_ID"),
        ({"BACKUP_TO": "s3://absent/shop"}, "NoSuchBucket. Create the bucket"),
    ],
)
def test_s3_says_what_is_wrong_without_the_login(s3: StorageServer, change: dict[str, str], advice: str) -> None:
    storage = open_storage(s3.destination(**change))
    settings = s3.settings | change

    text = failure_of(storage)

    assert advice in text
    assert settings["BACKUP_S3_KEY_ID"] not in text
    assert settings["BACKUP_S3_SECRET"] not in text
    for read in (storage.get, storage.list):  # Such a bucket must not look empty.
        with pytest.raises(StorageFailed, match=advice):
            read("points")


@pytest.mark.slow
def test_s3_ignores_the_operators_own_aws_settings(s3: StorageServer, monkeypatch: pytest.MonkeyPatch) -> None:
    elsewhere = f"{s3.settings['BACKUP_S3_ENDPOINT']}/elsewhere"
    for name in ("AWS_ENDPOINT", "AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3"):
        monkeypatch.setenv(name, elsewhere)
    for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN", "AWS_REGION"):
        monkeypatch.setenv(name, "other")
    storage = open_storage(s3.destination("environment"))

    storage.put("a", b"data")

    assert storage.get("a") == b"data"


@pytest.mark.slow
def test_sftp_sends_nothing_to_a_server_with_another_key(tmp_path: Path) -> None:
    with sftp_server(tmp_path, options=["LogLevel DEBUG1"]) as server:
        for kind, problem in (("ed25519", "shows the key SHA256:"), ("ecdsa", "has no key of the type")):
            other = Path(f"{ssh_key(tmp_path / kind, kind)}.pub").read_text()
            assert problem in failure_of(open_storage(server.destination(BACKUP_SSH_HOST_KEY=other)))

        assert "userauth-request" not in server.log.read_text()


@pytest.mark.slow
def test_sftp_says_that_a_login_was_refused(sftp: StorageServer, tmp_path: Path) -> None:
    storage = open_storage(sftp.destination(BACKUP_SSH_KEY_FILE=str(ssh_key(tmp_path / "other"))))

    assert "has not accepted the login" in failure_of(storage)


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["rsa", "ecdsa"])
def test_sftp_takes_other_keys_and_a_server_with_one_channel(kind: str, tmp_path: Path) -> None:
    for name in ("host_key", "user_key"):
        ssh_key(tmp_path / name, kind)
    options = ["MaxSessions 1", f"HostKey {ssh_key(tmp_path / 'preferred')}"]

    with sftp_server(tmp_path, options=options) as server, closing(open_storage(server.destination())) as storage:
        for _ in range(10):
            add_point(PointWriter(storage, KEY), BACKLOG)

        assert len(restored(storage, KEY)) == 10


@pytest.mark.slow
def test_an_unusable_private_key_is_explained(sftp: StorageServer, tmp_path: Path) -> None:
    locked = ssh_key(tmp_path / "locked", passphrase="open sesame")

    for path, problem in (
        (locked, "has a passphrase"),
        (f"{locked}.pub", "is not a private key"),
        ("/absent", "absent"),
    ):
        with pytest.raises(ConfigurationError, match=problem):
            open_storage(sftp.destination(BACKUP_SSH_KEY_FILE=str(path)))


def test_an_operator_can_read_what_the_services_user_has_written(tmp_path: Path) -> None:
    before = os.umask(0o022)
    try:
        open_storage(DirectoryDestination(tmp_path)).put("points/1", b"encrypted")
    finally:
        os.umask(before)

    assert [(tmp_path / name).stat().st_mode & 0o777 for name in ("points", "points/1")] == [0o755, 0o644]


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["directory", *SERVERS])
def test_a_writer_that_is_really_killed_loses_no_point(
    kind: str, request: pytest.FixtureRequest, tmp_path: Path
) -> None:
    settings = {"BACKUP_TO": str(tmp_path)} if kind == "directory" else dict(request.getfixturevalue(kind).settings)
    settings["BACKUP_TO"] += "/killed"
    environment = os.environ | settings | {"KEY": KEY.identity.value}

    with closing(open_storage(configured_destination(settings))) as storage:
        for _ in range(5):
            with child_process([sys.executable, "-c", WRITE_FOREVER], env=environment, stdout=subprocess.PIPE) as child:
                number = int(child.stdout.readline())
                packs = storage.list("packs").keys()
                wait_until(lambda packs=packs: storage.list("packs").keys() - packs, PATIENCE_SECONDS, "it uploads")
                child.kill()
            found = restored(storage, KEY)
            assert number in found
            assert {len(messages["orders"]) for messages in found.values()} == {3}
        PointWriter(storage, KEY).expire()

        assert len(storage.list("packs")) == 3 * len(restored(storage, KEY))
        assert storage.list("unfinished") == {}


def test_s3_trusts_a_private_ca_only_if_it_is_given(tmp_path: Path) -> None:
    authority, other = (Authority(tmp_path, name) for name in ("ca", "other"))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*authority.sign("server", "DNS:localhost"))

    def failure_with(*trusted: Authority) -> str:
        settings = {"BACKUP_TO": "s3://vault", "BACKUP_S3_KEY_ID": "id", "BACKUP_S3_SECRET": "hushed"}
        settings["BACKUP_S3_ENDPOINT"] = f"https://localhost:{server.port}"
        settings["BACKUP_S3_CA"] = " ".join(word for each in trusted for word in each.certificate.read_text().split())
        with pytest.raises(StorageFailed) as caught:
            open_storage(configured_destination(settings)).get("format.json")
        return str(caught.value)

    with Webhook(403, context) as server:
        assert all("BACKUP_S3_CA" in failure for failure in (failure_with(), failure_with(other)))
        assert server.calls == []
        failure_with(other, authority)
        assert set(server.calls) == {"/vault/format.json"}


def test_a_directory_syncs_a_file_before_it_has_its_name(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    storage = open_storage(DirectoryDestination(tmp_path))
    storage.put("points/0", b"creates the folders")
    synced = []

    def note(descriptor: int) -> None:
        path = Path(f"/proc/self/fd/{descriptor}").readlink()
        synced.append((path.relative_to(tmp_path).parts[0], (tmp_path / "points/1").exists()))

    monkeypatch.setattr(os, "fsync", note)
    storage.put_if_absent("points/1", b"data")

    assert synced == [("unfinished", False), ("points", True)]


def test_a_directory_leaves_a_member_on_its_disk_clear_of_the_alarm(tmp_path: Path) -> None:
    free_bytes = open_storage(DirectoryDestination(tmp_path)).spare_bytes()
    here, elsewhere = (
        DiskSpace(node="rabbit@a", free_bytes=free, limit_bytes=free_bytes) for free in (free_bytes, 2**60)
    )

    open_storage(DirectoryDestination(tmp_path), lambda: [elsewhere]).put("a", b"data")
    with pytest.raises(StorageFull, match="must stay free"):
        open_storage(DirectoryDestination(tmp_path), lambda: [elsewhere, here]).put("b", b"data")


def test_a_write_that_hangs_is_given_up_and_never_appears(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for folder in ("points", "unfinished"):
        (tmp_path / folder).mkdir()
    is_hanging, woken = threading.Event(), threading.Event()
    monkeypatch.setattr(os, "fsync", lambda _: (is_hanging.set(), woken.wait(PATIENCE_SECONDS)))
    storage = open_storage(DirectoryDestination(tmp_path), patience_seconds=0.05)

    def hangs() -> bool:
        with pytest.raises(StorageFailed, match="has not answered"):
            storage.put_if_absent("points/1", b"data")
        return is_hanging.is_set()

    wait_until(hangs, PATIENCE_SECONDS, "the write reaches its sync")
    woken.set()

    wait_until(lambda: not list(tmp_path.glob("unfinished/*")), PATIENCE_SECONDS, "the write has ended")
    assert not list(tmp_path.glob("points/*"))


def test_calls_that_hang_do_not_pile_up() -> None:
    patience, woken, started = Patience(0.001), threading.Event(), threading.Semaphore(0)

    for _ in range(STUCK_MAX):
        with pytest.raises(CallStalled, match="has not answered for"):
            patience.run(lambda _: woken.wait(PATIENCE_SECONDS))
    with pytest.raises(CallStalled, match="earlier requests"):
        patience.run(lambda _: started.release())
    woken.set()

    assert not started.acquire(blocking=False)
