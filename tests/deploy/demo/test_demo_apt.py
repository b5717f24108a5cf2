"""The real apt, on a mirror in a directory that has a key of its own."""

import hashlib
import shutil
import subprocess
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from rmqcluster.deploy.demo import apt
from rmqcluster.errors import NotRunning

pytestmark = [
    pytest.mark.ci,
    pytest.mark.skipif(not all(map(shutil.which, ("apt-get", "gpg"))), reason="needs apt and GnuPG"),
]
CONTROL = """Package: rabbitmq-server
Version: 1:4.3.6-2
Architecture: all
Maintainer: nobody
Depends: adduser, erlang-base (>= 1:29.1.1+dfsg), erlang-ssl (>= 1:29.1.1+dfsg)
Description: a broker
"""
RELEASE = """Label: Debian
Suite: unstable
Date: Sat, 01 Jan 2022 00:00:00 UTC
Valid-Until: Sat, 08 Jan 2022 00:00:00 UTC
Architectures: {architecture}
Components: main
SHA256:
 {digest} {size} {path}
"""
# A machine that checks no signature but every date, prefers another suite, and has a hook.
MACHINE = """
Dir::Etc::parts "{top}/machine";
Dir::Etc::sourceparts "{top}/machine";
Dir::Etc::sourcelist "{top}/sources.list";
Dir::State::lists "{top}/machine";
Dir::Cache::pkgcache "{top}/machine/pkgcache.bin";
Acquire::AllowInsecureRepositories "true";
APT::Get::AllowUnauthenticated "true";
APT::Update::Pre-Invoke {{ "touch {top}/machine/hook"; }};
"""


def output(*argv):
    return subprocess.run(argv, capture_output=True, check=True).stdout


def sha256(path):
    return hashlib.sha256(path.read_bytes()).hexdigest()


@pytest.fixture(scope="module")
def original():
    """A frozen mirror, signed with `key.gpg`. Under root, apt reads it as another user."""
    with TemporaryDirectory() as name, TemporaryDirectory() as home:
        top = Path(name)
        (top / "files/DEBIAN").mkdir(0o755, parents=True)
        (top / "files/DEBIAN/control").write_text(CONTROL)
        (top / "files/usr/lib/rabbitmq").mkdir(parents=True)
        (top / "files/usr/lib/rabbitmq/content").write_text("the broker")
        package = top / "broker.deb"
        output("dpkg-deb", "--build", top / "files", package)
        architecture = output("dpkg", "--print-architecture").decode().strip()
        suite, path = top / "dists/unstable", f"main/binary-{architecture}/Packages"
        index = suite / path
        index.parent.mkdir(parents=True)
        index.write_text(f"{CONTROL}Filename: broker.deb\nSize: {package.stat().st_size}\nSHA256: {sha256(package)}\n")
        (suite / "Release").write_text(
            RELEASE.format(architecture=architecture, digest=sha256(index), size=index.stat().st_size, path=path)
        )
        gpg = ("gpg", "--homedir", home, "--batch", "--passphrase", "")
        try:
            for key in ("key", "other"):
                output(*gpg, "--quick-generate-key", key, "ed25519", "sign")
                output(*gpg, "--output", top / f"{key}.gpg", "--export", f"={key}")
            output(*gpg, "--local-user", "=key", "--output", suite / "InRelease", "--clearsign", suite / "Release")
        finally:
            output("gpgconf", "--homedir", home, "--kill", "gpg-agent")
        yield top


@pytest.fixture
def top(original, monkeypatch):
    with TemporaryDirectory() as name:
        top = shutil.copytree(original, Path(name), dirs_exist_ok=True)
        output("chmod", "-R", "a+rX", top)
        (top / "machine").mkdir()
        (top / "apt.conf").write_text(MACHINE.format(top=top))
        monkeypatch.setenv("APT_CONFIG", str(top / "apt.conf"))
        monkeypatch.delenv(apt.MIRROR_VARIABLE, raising=False)
        monkeypatch.setattr(apt, "KEYRING", top / "key.gpg")
        yield top


def test_a_frozen_mirrors_package_is_unpacked_and_the_machines_state_stays(top, tmp_path):
    package = apt.find_package(f"file:{top}", "unstable")
    apt.unpack(package, tmp_path / "rabbitmq")

    assert (package.version, package.erlang) == ("4.3.6", "29")
    assert (tmp_path / "rabbitmq/content").read_text() == "the broker"
    assert list((top / "machine").iterdir()) == []


def test_a_mirror_without_a_signature_is_refused(top):
    (top / "dists/unstable/InRelease").unlink()
    with pytest.raises(NotRunning, match="Debian unstable could not be read"):
        apt.find_package(f"file:{top}", "unstable")


def test_a_keyring_that_lacks_the_key_is_named(top, monkeypatch):
    monkeypatch.setattr(apt, "KEYRING", top / "other.gpg")
    with pytest.raises(NotRunning, match="update the package debian-archive-keyring"):
        apt.find_package(f"file:{top}", "unstable")


def test_a_changed_package_is_not_unpacked(top, tmp_path):
    package = apt.find_package(f"file:{top}", "unstable")
    (top / "files/usr/lib/rabbitmq/content").write_text("another one")
    output("dpkg-deb", "--build", top / "files", top / "broker.deb")

    with pytest.raises(NotRunning, match="apt-get failed"):
        apt.unpack(package, tmp_path / "rabbitmq")
    assert not (tmp_path / "rabbitmq").exists()


@pytest.mark.parametrize(("system", "mirror"), [("debian", "file:/debian/"), ("ubuntu", None)])
def test_the_mirror_is_found_before_the_machine_has_any_lists(top, monkeypatch, system, mirror):
    (top / "sources.list").write_text("deb file:/vendor mine stable\ndeb file:/debian mine main\n")
    monkeypatch.setattr(apt.platform, "freedesktop_os_release", lambda: {"ID": system, "VERSION_CODENAME": "mine"})

    assert apt.find_mirror() == mirror
    monkeypatch.setenv(apt.MIRROR_VARIABLE, "file:/named")
    assert apt.find_mirror() == "file:/named"
