"""Which of a cluster's files are sealed, and how they come back."""

import gzip
import os
import stat
import tarfile
from io import BytesIO

import pytest

from rmqcluster.base import atomic
from rmqcluster.deploy.backups import sealing
from rmqcluster.deploy.backups.cluster_files import gather
from rmqcluster.deploy.backups.keys import BackupKeys, Undecryptable, encrypt_to
from rmqcluster.errors import CommandFailed, ConfigurationError, OperationRefused

KEYS = BackupKeys.generate()


def put(path, content, mode=0o600):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(content if isinstance(content, bytes) else content.encode())
    path.chmod(mode)


@pytest.fixture
def shop(tmp_path):
    place = tmp_path / "shop"
    put(place / ".env", "# ours\nMQ_APP1_PASS=canary\n")
    put(place / "tls/ca.key", "the CA's key")
    put(place / "tls/ca.pem", "the CA", 0o644)
    put(place / "rabbitmq.conf", "log.console = true\n")
    put(place / "notes.txt", "unrelated")
    return place


def gathered(place, **options):
    paths = ["tls", "rabbitmq.conf", "advanced.config", *options.pop("paths", ())]
    return gather(place, place / ".env", KEYS.points, paths=paths, **options)


def listing(place):
    paths = (path for path in place.rglob("*") if path.is_file())
    return {str(path.relative_to(place)): (path.read_bytes(), stat.S_IMODE(path.stat().st_mode)) for path in paths}


def test_the_named_files_come_back_with_their_modes(shop, tmp_path):
    sealed = sealing.seal(gathered(shop), KEYS.without_directory_key())
    sealing.unseal(sealed, KEYS).write(tmp_path / "new")

    assert listing(tmp_path / "new") == {name: file for name, file in listing(shop).items() if name != "notes.txt"}
    assert b"canary" not in sealed


def test_only_the_directorys_key_opens_it(shop):
    sealed = sealing.seal(gathered(shop), KEYS)

    with pytest.raises(Undecryptable):
        KEYS.points.decrypt(sealed)
    with pytest.raises(ConfigurationError, match=r"Use your copy of backup\.key"):
        sealing.unseal(sealed, KEYS.without_directory_key())
    with pytest.raises(Undecryptable, match="the saved directory cannot be opened"):
        sealing.unseal(sealed, BackupKeys.generate())
    with pytest.raises(Undecryptable):
        sealing.unseal(sealed[:-1], KEYS)


def test_keys_backups_and_large_files_in_a_named_folder_stay_out(shop):
    put(shop / "tls/copy", KEYS.as_text())
    put(shop / "backup-points.key", KEYS.without_directory_key().as_text())
    put(shop / "tls/monday.zip", f"rmqcluster backup format 2 sha256 {'0' * 64}")
    put(shop / "tls/.ca.key.17.new", "half")
    put(shop / "tls/film", bytes(2**20 + 1))

    cluster = gathered(shop, paths=["backup-points.key"])

    assert sorted(cluster.files) == [".env", "rabbitmq.conf", "tls/ca.key", "tls/ca.pem"]
    assert ["tls/film" in reason for reason in cluster.left_out] == [True]


def test_files_from_elsewhere_move_into_the_directory(shop, tmp_path):
    put(tmp_path / "certbot/archive/1.pem", "public")
    (tmp_path / "certbot/live.pem").symlink_to("archive/1.pem")
    put(tmp_path / "app/secrets/api_key", "key")
    put(tmp_path / "other.conf", "conf")
    values = {"CERT": f"{tmp_path}/certbot/live.pem", "SECRETS": "../app/secrets", "CA": f"{shop}/tls/ca.pem"}
    values["CONF"] = "./rabbitmq.conf"

    cluster = gathered(shop, settings=values, path_settings=[*values, "UNSET"], paths=["../other.conf"])
    cluster.write(new := tmp_path / "deep/new")

    assert (new / cluster.settings["CERT"]).read_text() == "public"
    assert (new / cluster.settings["SECRETS"] / "api_key").read_text() == "key"
    assert (cluster.settings["CA"], cluster.settings["CONF"]) == ("tls/ca.pem", "./rabbitmq.conf")
    assert (new / f"outside-files{tmp_path}/other.conf").read_text() == "conf"
    assert os.listdir(tmp_path / "deep") == ["new"]


def test_the_fingerprint_follows_the_content_and_nothing_else(shop):
    def fingerprint(keys=KEYS, **options):
        return sealing.fingerprint(gathered(shop, **options), keys)

    before = fingerprint()
    planned = fingerprint(settings={"RMQCLUSTER_SIZE": "5"})
    put(shop / "notes.txt", "more")
    put(shop / ".env", "TLS=\nMQ_APP1_PASS='canary'  # reworded\n")
    assert fingerprint() == fingerprint(KEYS.without_directory_key()) == before

    put(shop / ".env", "RMQCLUSTER_SIZE=5\nMQ_APP1_PASS=canary\n")
    assert fingerprint() == planned != before
    put(shop / "tls/ca.key", "another")
    assert len({before, planned, fingerprint(), fingerprint(BackupKeys.generate())}) == 4


def test_what_does_not_fit_is_named(shop):
    put(shop / "tls/noise", os.urandom(20_000))
    put(shop / "rabbitmq.conf", "#" * 100_000)

    cluster = sealing.fitting(gathered(shop), KEYS, 10 * 1024)

    assert "rabbitmq.conf" in cluster.files
    assert cluster.left_out == ("tls/noise does not fit: all files together may have 10 KiB, compressed",)


@pytest.mark.parametrize("name", [".env", "tls/ca.key", "tls"])
def test_nothing_is_written_beside_another_clusters_file(shop, tmp_path, name):
    put(tmp_path / "new" / name, "another")

    with pytest.raises(OperationRefused, match=f"has another {name}"):
        gathered(shop).write(tmp_path / "new")
    assert list(listing(tmp_path / "new")) == [name]


def test_nothing_is_written_through_a_link(shop, tmp_path):
    (tmp_path / "elsewhere").mkdir()
    (tmp_path / "new").mkdir()
    (tmp_path / "new/tls").symlink_to(tmp_path / "elsewhere")

    assert gathered(shop).conflicts(tmp_path / "new") == ["tls/ca.key", "tls/ca.pem"]


def test_an_interrupted_write_leaves_no_env_and_is_continued(shop, tmp_path, monkeypatch):
    cluster, write_file = gathered(shop), atomic.write_file

    def until_full(path, *arguments):
        if path.name == "ca.pem":
            raise OSError(28, "No space left on device")
        write_file(path, *arguments)

    with monkeypatch.context() as patched:
        patched.setattr(atomic, "write_file", until_full)
        with pytest.raises(CommandFailed, match="No space left"):
            cluster.write(tmp_path / "new")
    assert sorted(listing(tmp_path / "new")) == ["rabbitmq.conf", "tls/ca.key"]
    cluster.write(tmp_path / "new")
    assert listing(tmp_path / "new").keys() == cluster.files.keys()


@pytest.mark.parametrize(
    ("name", "kind"),
    [("../x", tarfile.REGTYPE), ("/x", tarfile.REGTYPE), ("a/./b", tarfile.REGTYPE), ("x", tarfile.SYMTYPE)],
)
def test_an_entry_that_could_leave_the_directory_is_refused(name, kind):
    packed = BytesIO()
    with tarfile.open(fileobj=packed, mode="w") as archive:
        archive.addfile(tarfile.TarInfo(".env"))
        entry = tarfile.TarInfo(name)
        entry.type = kind
        archive.addfile(entry)

    with pytest.raises(Undecryptable, match="is not a file of a cluster's directory"):
        sealing.unseal(encrypt_to(KEYS.directory_recipient, gzip.compress(packed.getvalue())), KEYS)
