"""The stack's images, built once per Debian suite by an engine of our own and handed to hosts as links to its layers.

The suite is `sid`, `trixie` or `bookworm` for stand-ins from Debian packages, or `official` for the images of a new
stack, which no stand-in ever replaces. A second run builds only what has changed since. The building engine is on the
machine's own network and touches neither its packet filter nor an engine that runs there already.

All checkouts on a machine build in one store, and each keeps links to the state that its own build left.
"""

import fcntl
import hashlib
import shutil
import subprocess
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from rmqcluster.deploy.demo import downloads
from tests.support import releases
from tests.support.swarm import engine_suite
from tests.support.swarm.engine import Engine, end_leftover
from tests.support.swarm.engine_suite import SHARED

PROJECT = Path(__file__).parents[3]
CACHE = PROJECT / ".swarm-test"
DEFAULT_SUITE, OFFICIAL = "sid", "official"
# scripts/images.sh fails if it cannot pull an image that was named.
OFFICIAL_IMAGES = {
    "RABBITMQ_BASE": "rabbitmq:4.4-management",
    "REDIS_IMAGE": "redis:8-alpine",
    "POSTGRES_IMAGE": "postgres:18-alpine",
    "PROXY_IMAGE": "haproxy:3.2-alpine",
}
SERIES_BY_SUITE = {"sid": "4.3", "trixie": "4.0", "bookworm": "3.10", OFFICIAL: "4.4"}
OLDER_SERIES = ("4.1", "4.2")  # from conda-forge's builds
IMAGE = "rmqcluster:latest"
OFFLINE_BASE = "rmqcluster/offline-base:latest"
SCHEDULER_IMAGE = "rmqcluster-scheduler"
BACKUP_IMAGE = "rmqcluster-backup:latest"
BUILD_SECONDS = 1200.0
# Of an engine's data: what is never changed in place, except containerd's databases.
LAYERS = ("containerd",) if engine_suite.SUITE else ("image", "overlay2")
ON_MACHINE_NETWORK = ("--bridge", "none", "--iptables=false", "--ip-forward=false", "--ip-masq=false")
BUILDER = {
    "DOCKER_BUILDKIT": "1" if engine_suite.SUITE else "0",
    "BUILDX_NO_DEFAULT_ATTESTATIONS": "1",
    "BUILD_NETWORK": "host",
}


@dataclass(frozen=True, slots=True)
class Images:
    """`names` are the stack's variables: RABBITMQ_BASE, REDIS_IMAGE, POSTGRES_IMAGE, PROXY_IMAGE and IMAGE."""

    suite: str
    names: dict[str, str]

    def give(self, host: Engine) -> None:
        """An engine that has not started yet finds all images (and what they were built from) when it does."""
        with _alone(CACHE / _store(self.suite)) as own:
            _copy_layers(own / "data", host.data)


def member_on(series: str) -> str:
    """The name of the members' image on one of the older series that `build` was asked for."""
    return f"rmqcluster:rabbitmq-{series}"


def tag_member(hosts: Iterable[Engine], series: str | None, tag: str = IMAGE) -> None:
    """On these hosts, `tag` now names the members' image on that series; None is the suite's own RabbitMQ."""
    for host in hosts:
        host.docker("tag", member_on(series or "newest"), tag)


def build(suite: str, older: Iterable[str] = (), *, with_offline_base: bool = False) -> Images:
    """Raises AssertionError with the words of what failed. Needs root, and for stand-ins a Debian mirror.

    `older` are series of RabbitMQ on which the members' image is built as well, for `tag_member`.
    `with_offline_base` adds `OFFLINE_BASE`, on which the hosts can build that image themselves.
    """
    with _alone(SHARED / _store(suite)) as store:
        end_leftover(store)
        engine = Engine("images", store, ON_MACHINE_NETWORK)
        try:
            engine.start()
            names = _build(engine, suite)
            for series in older:
                _build_older(engine, suite, series)
            if with_offline_base:
                file = "tests/support/swarm/offline.Dockerfile"
                arguments = [f"BASE={names['RABBITMQ_BASE']}"]
                for name, commit in {"RELEASED_LOCK": releases.PREVIOUS, "EARLIER_LOCK": releases.RELEASE_0_18}.items():
                    arguments.append(f"{name}={releases.text_of(commit, 'requirements/image.txt')}")
                _docker_build(engine, OFFLINE_BASE, file, arguments, PROJECT)
            engine.docker("image", "prune", "--force", seconds=BUILD_SECONDS)  # those that these replaced
            engine.stop()
        finally:
            engine.kill()
        with _alone(CACHE / _store(suite)) as own:
            shutil.rmtree(own / "data", ignore_errors=True)
            _copy_layers(engine.data, own / "data")
    return Images(suite, names)


def _build(engine: Engine, suite: str) -> dict[str, str]:
    variables = BUILDER | ({**OFFICIAL_IMAGES, "STANDIN": ""} if suite == OFFICIAL else {"STANDIN": suite})
    said = _succeed(engine, [str(PROJECT / "scripts" / "images.sh")], variables)
    names = dict(line.split("=", 1) for line in said.splitlines())
    named = "no" if suite == OFFICIAL else "yes"  # as scripts/build.sh says, which then builds the same image
    _build_stages(engine, IMAGE, "Dockerfile", f"BASE={names['RABBITMQ_BASE']}", f"BASE_WAS_NAMED={named}")
    engine.docker("tag", IMAGE, member_on("newest"))
    _build_stages(engine, f"{SCHEDULER_IMAGE}:latest", "image/scheduler.Dockerfile", f"MEMBER={IMAGE}")
    _build_stages(engine, BACKUP_IMAGE, "image/backup.Dockerfile", f"MEMBER={IMAGE}")
    return {**names, "IMAGE": IMAGE}


def _build_older(engine: Engine, suite: str, series: str) -> None:
    base = f"rabbitmq:{series}-management"
    if suite != OFFICIAL:
        base, prefix = f"rmqcluster/standin-rabbitmq:conda-{series}", downloads.install(series, print)
        file, made_from = "tests/support/swarm/conda.Dockerfile", '{{index .Config.Labels "conda-dockerfile"}}'
        digest = hashlib.sha256((PROJECT / file).read_bytes()).hexdigest()
        if engine.run("docker", "image", "inspect", "--format", made_from, base).stdout.strip() != digest:
            arguments = [f"DEBIAN=rmqcluster/standin-debian:{suite}", f"PREFIX={prefix}"]
            _docker_build(engine, base, file, arguments, prefix, f"--label=conda-dockerfile={digest}")
    _build_stages(engine, member_on(series), "Dockerfile", f"BASE={base}")


def _build_stages(engine: Engine, tag: str, file: str, *arguments: str) -> None:
    """The build stage gets a name too, or it would be cleared away and built again."""
    _docker_build(engine, f"{tag}-build", file, arguments, PROJECT, "--target", "build")
    _docker_build(engine, tag, file, arguments, PROJECT)


def _docker_build(engine: Engine, tag: str, file: str, arguments: Iterable[str], context: Path, *more: str) -> None:
    command = ["docker", "build", "--quiet", "--network", "host", "--tag", tag, "--file", str(PROJECT / file), *more]
    if not _is_official(engine):
        command.insert(0, str(PROJECT / "scripts" / "with-logins.sh"))
    _succeed(engine, [*command, *(f"--build-arg={one}" for one in arguments), str(context)], BUILDER)


def _is_official(engine: Engine) -> bool:
    return engine.directory.name == _store(OFFICIAL)


def _copy_layers(source: Path, target: Path) -> None:
    target.mkdir(parents=True, exist_ok=True)
    link = ["--link"] if source.stat().st_dev == target.stat().st_dev else []
    layers = [str(source / part) for part in LAYERS]
    subprocess.run(["cp", "--archive", *link, *layers, str(target)], timeout=BUILD_SECONDS, check=True)
    for copy in list(target.glob("containerd/daemon/*/*.db")):
        copy.unlink()
        shutil.copy(source / copy.relative_to(target), copy)


def _store(suite: str) -> str:
    return f"{suite}-on-{engine_suite.SUITE}" if engine_suite.SUITE else suite


def _succeed(engine: Engine, command: list[str], variables: dict[str, str]) -> str:
    done = engine.run(*command, seconds=BUILD_SECONDS, environment=variables)
    if done.returncode != 0:
        raise AssertionError(f"{' '.join(command)}\n{done.stdout}{done.stderr}")
    return done.stdout


@contextmanager
def _alone(store: Path) -> Iterator[Path]:
    """A directory of images, which no other run uses in the meantime; it is freed when its holder dies."""
    store.mkdir(parents=True, exist_ok=True)
    with (store / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield store
