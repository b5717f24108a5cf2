"""Which images `build` takes, by a `docker` that has nothing and can pull nothing."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.common import PATIENCE_SECONDS

pytestmark = pytest.mark.ci

TOP = Path(__file__).parents[4]
PASSWORD = "made-up-password"
INDEX, PROXY = f"https://me:{PASSWORD}@index.invalid/simple", f"http://me:{PASSWORD}@proxy.invalid:3128"
OPEN_PROXY = "http://open.invalid:3128"
WITH_PIP = ("scheduler", "backup", "project", "requirements")
needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="only root makes a stand-in")
DOCKER = """#!/bin/sh
echo "BUILDKIT=$DOCKER_BUILDKIT $*" >>"$0.asked"
[ "$1" != build ] || echo "$PIP_INDEX_URL $http_proxy" >>"$0.logins"
case "$1 $2" in
  "version " | "build "*) exit 0 ;;
  "buildx version") exit "${BUILDX_CODE:-1}" ;;
  "run "*) case $* in *grep*) echo "${CREDENTIALS_IN:-}" ;; *apk*) echo "${APK:-}" ;;
    *) echo 4.3.6 ;; esac; exit 0 ;;
  "import "*) cat >"$0.layer"; exit 0 ;;
  "${STACK_HAS:-nothing} ls") case $* in *namespace=fog) echo fog_rabbitmq1 ;; esac; exit 0 ;;
  "image inspect") case $* in *rmqcluster.base*) echo "${LAST_BASE:-}"; exit 0 ;;
    *here* | *Size* | *${HAS:-here}*) echo 1; exit 0 ;; esac ;;
  "pull -q") echo "denied: log in first" >&2 ;;
esac
exit 1
"""


@pytest.fixture
def programs(tmp_path: Path) -> Path:
    """In front of the real ones; no stand-in can be made."""
    for name, text in (("docker", DOCKER), ("debootstrap", "#!/bin/sh\nexit 1\n")):
        (tmp_path / name).write_text(text)
        (tmp_path / name).chmod(0o755)
    return tmp_path


def images(programs: Path, **variables: str) -> "subprocess.CompletedProcess[str]":
    environment = {"PATH": f"{programs}:/usr/sbin:/usr/bin:/sbin:/bin", "TMPDIR": str(programs), **variables}
    argv = [str(TOP / "scripts" / "images.sh"), "redis"]
    return subprocess.run(argv, capture_output=True, text=True, timeout=PATIENCE_SECONDS, check=False, env=environment)


def test_an_image_that_is_here_is_taken(programs: Path) -> None:
    """Nothing is pulled for it."""
    done = images(programs, REDIS_IMAGE="here:1")

    assert (done.returncode, done.stdout) == (0, "REDIS_IMAGE=here:1\n")


def test_an_image_that_is_asked_for_has_no_stand_in(programs: Path) -> None:
    """Another version would be met by the data of the one that was named: it ends with the reason instead."""
    done = images(programs, REDIS_IMAGE="mine:1")

    assert (done.returncode, done.stdout) == (1, "")
    assert "mine:1 is not here and cannot be pulled: denied: log in first" in done.stderr
    assert "no image for REDIS_IMAGE; load one, or set it to one that is there" in done.stderr
    assert "stand-in" not in done.stderr


@pytest.mark.parametrize(
    "host", [{}, {"HAS": "redis:sid"}, {"HAS": "redis:sid", "STACK_HAS": "volume", "STACK": "another"}]
)
def test_a_new_stack_gets_no_stand_in_unasked(programs: Path, host: dict[str, str]) -> None:
    done = images(programs, **host)

    assert (done.returncode, done.stdout) == (1, "")
    assert "redis:8-alpine is not here and cannot be pulled: denied: log in first" in done.stderr
    assert "STANDIN=sid" in done.stderr
    assert "debootstrap" not in done.stderr


@pytest.mark.parametrize("trace", ["service", "volume"])
def test_an_existing_stack_keeps_its_stand_in(programs: Path, trace: str) -> None:
    done = images(programs, HAS="redis:trixie", STACK_HAS=trace)

    assert done.stdout == "REDIS_IMAGE=rmqcluster/standin-redis:trixie\n"


@pytest.mark.parametrize(("last_base", "code"), [("rmqcluster/standin-rabbitmq:trixie", 0), ("rabbitmq:4.3", 1)])
def test_members_keep_the_base_of_their_last_build(programs: Path, last_base: str, code: int) -> None:
    result, _, asked = build(programs, "", HAS="standin-rabbitmq", STACK_HAS="service", LAST_BASE=last_base)

    assert (result, re.findall(r" BASE=(\S+)", asked)) == (code, [] if code else [last_base])


@pytest.fixture
def logins(programs: Path) -> dict[str, str]:
    """The variables of a machine whose index and proxy need a login, and on which a stand-in can be made."""
    (programs / "debootstrap").write_text('#!/bin/sh\nmkdir -p "$3/etc/apt/apt.conf.d" "$3/usr/sbin"\n')
    (programs / "apt.conf").write_text(f'Acquire::http::Proxy "{PROXY}";\nAcquire::https::Proxy "{OPEN_PROXY}";\n')
    return {"PIP_INDEX_URL": INDEX, "APT_CONFIG": str(programs / "apt.conf")}


@needs_root
def test_a_stand_in_is_built_with_the_logins_but_does_not_keep_them(programs: Path, logins: dict[str, str]) -> None:
    done = images(programs, STANDIN="sid", **logins)

    assert done.returncode == 0, done.stderr
    layer = (programs / "docker.layer").read_text(errors="replace")
    assert OPEN_PROXY in layer
    assert PASSWORD not in layer + done.stderr + (programs / "docker.asked").read_text()
    assert (programs / "docker.logins").read_text() == f"{INDEX} {PROXY}\n"


@needs_root
def test_a_mirror_with_a_login_is_refused(programs: Path, logins: dict[str, str]) -> None:
    done = images(programs, STANDIN="sid", DEBIAN_MIRROR=f"http://me:{PASSWORD}@mirror.invalid/", **logins)

    assert (done.returncode, (programs / "docker.layer").exists()) == (78, False)
    assert "DEBIAN_MIRROR has a login" in done.stderr
    assert PASSWORD not in done.stderr


def test_nothing_is_built_on_a_stand_in_that_holds_credentials(programs: Path) -> None:
    line = "RABBITMQ_BASE=rmqcluster/standin-rabbitmq:trixie"
    code, said, asked = build(programs, line, HAS="standin-rabbitmq", CREDENTIALS_IN="/etc/pip.conf")

    assert (code, " build " in asked) == (78, False)
    assert "replace those credentials, delete the images that were pushed, and build once with STANDIN=trixie" in said


@pytest.mark.parametrize("file", ["Dockerfile", *(f"image/{name}.Dockerfile" for name in WITH_PIP)])
def test_only_a_stage_that_is_thrown_away_knows_the_index(file: str) -> None:
    *_, with_pip, result = (TOP / file).read_text().split("\nFROM ")

    assert with_pip.index("\nARG PIP_INDEX_URL\n") < with_pip.index("pip install")
    assert "PIP_INDEX_URL" not in result


@needs_root
def test_a_package_for_the_host_is_announced_first(programs: Path) -> None:
    (programs / "debootstrap").rename(programs / "apt-get")
    for name in ("bash", "dirname", "sha256sum", "cut", "cat", "mktemp", "tail"):
        (programs / name).symlink_to(shutil.which(name))
    said = images(programs, PATH=str(programs), STANDIN="trixie").stderr

    assert said.index("debootstrap, which will now be installed on this host") < said.index("failed: apt-get")


def build(programs: Path, text: str, **variables: str) -> tuple[int, str, str]:
    """The exit code, what it said, and what `docker` was asked."""
    (programs / "env").write_text(f"REDIS_IMAGE=here:2\nPOSTGRES_IMAGE=here:3\nPROXY_IMAGE=here:4\n{text}\n")
    (programs / "docker.asked").touch()
    environment = {"PATH": f"{programs}:/usr/bin:/bin", "ENV_FILE": str(programs / "env"), "TMPDIR": str(programs)}
    environment |= {"BUILD_PYTHON": sys.executable, "HAS": "management", **variables}
    done = subprocess.run([TOP / "scripts/build.sh"], capture_output=True, text=True, timeout=60, env=environment)
    return done.returncode, done.stderr, (programs / "docker.asked").read_text()


@pytest.mark.parametrize(
    "lines",
    [
        "IMAGE='a:1'\nTASKS=True",
        '#IMAGE=b\nIMAGE="a:1"  \nTASKS=1 # with workers',
        "export IMAGE=a:1\r\nexport TASKS=yes\r",
    ],
)
def test_build_reads_dotenv_as_up_does(programs: Path, lines: str) -> None:
    code, said, _ = build(programs, f"{lines}\nRABBITMQ_BASE=here:1")

    assert code == 0, said
    assert "build: building a:1 on here:1\n" in said
    assert "build: building rmqcluster-scheduler:latest\n" in said


def test_without_tasks_their_images_are_left_out(programs: Path) -> None:
    code, said, asked = build(programs, "TASKS=no\nPOSTGRES=no")

    assert code == 0, said
    assert (asked.count(" build "), "scheduler" in asked, "here:3" in asked) == (1, False, False)


def test_the_backup_service_gets_an_image_when_it_is_wanted(programs: Path) -> None:
    code, said, asked = build(programs, "BACKUP=1\nIMAGE=a:1\nREGISTRY=")

    assert code == 0, said
    assert "--file image/backup.Dockerfile --build-arg MEMBER=a:1 --tag rmqcluster-backup:latest " in asked


def test_beside_members_on_alpine_it_is_built_on_ubuntu(programs: Path) -> None:
    """One of its libraries has no wheel for musl."""
    code, said, asked = build(programs, "BACKUP_TO=s3://vault/shop", APK="/sbin/apk")

    assert code == 0, said
    assert "BASE=rabbitmq:4.3-management --tag rmqcluster-backup-base:latest " in asked
    assert "MEMBER=rmqcluster-backup-base:latest --tag rmqcluster-backup:latest " in asked


def test_a_value_is_never_run(programs: Path) -> None:
    _, said, _ = build(programs, "RABBITMQ_BASE='here$(echo b); echo c'")

    assert "on here$(echo b); echo c\n" in said


def test_an_external_server_needs_no_image(programs: Path) -> None:
    code, said, asked = build(programs, "REDIS_HOST=redis.example\nPOSTGRES_HOST=postgres.example")

    assert code == 0, said
    assert "here:" not in asked


@pytest.mark.parametrize(
    ("line", "base", "named"),
    [
        ("", "rabbitmq:4.1-management-alpine", "no"),
        ("RABBITMQ_SERIES=4.3", "rabbitmq:4.3-management-alpine", "no"),
        ("RABBITMQ_SERIES=4.3\nRABBITMQ_VARIANT=ubuntu", "rabbitmq:4.3-management", "no"),
        ("RABBITMQ_VARIANT=ubuntu", "rabbitmq:4.1-management", "no"),
        ("RABBITMQ_SERIES=4.2\nRABBITMQ_VARIANT=alpine", "rabbitmq:4.2-management-alpine", "no"),
        ("RABBITMQ_SERIES=4.3\nRABBITMQ_BASE=here:1", "here:1", "yes"),
    ],
)
def test_the_base_follows_dotenv(programs: Path, line: str, base: str, named: str) -> None:
    """A file from before there was a series keeps its meaning."""
    assert f"BASE={base} --build-arg BASE_WAS_NAMED={named} " in build(programs, line)[2]


def test_a_stand_in_of_another_series_is_announced(programs: Path) -> None:
    code, said, _ = build(programs, "RABBITMQ_SERIES=4.2", HAS="rabbitmq:sid", STACK_HAS="service")

    assert code == 0
    assert "it has RabbitMQ 4.3.6\nbuild: warning: that is not RABBITMQ_SERIES=4.2" in said


def test_a_wrong_series_builds_nothing(programs: Path) -> None:
    code, said, asked = build(programs, "RABBITMQ_SERIES=latest")

    assert (code, asked) == (78, "")
    assert "RABBITMQ_SERIES: 'latest' is not a series" in said


def test_a_new_stack_is_on_ubuntu(programs: Path) -> None:
    assert "BASE=rabbitmq:4.4-management " in build(programs, (TOP / ".env.example").read_text())[2]


@pytest.mark.parametrize("beside", ["", "RABBITMQ_BASE=here:1"])
def test_a_wrong_variant_builds_nothing(programs: Path, beside: str) -> None:
    code, said, asked = build(programs, f"RABBITMQ_VARIANT=debian\n{beside}")

    assert (code, asked) == (78, "")
    assert "RABBITMQ_VARIANT: 'debian' is not a variant; give ubuntu or alpine" in said


def test_a_variant_beside_a_base_is_pointed_out(programs: Path) -> None:
    code, said, asked = build(programs, "RABBITMQ_VARIANT=ubuntu\nRABBITMQ_BASE=here:1")

    assert code == 0
    assert "RABBITMQ_VARIANT=ubuntu is not used: RABBITMQ_BASE wins" in said
    assert "BASE=here:1 " in asked


@pytest.mark.parametrize(
    ("given", "used"), [({"BUILDX_CODE": "0"}, 1), ({}, 0), ({"BUILDX_CODE": "0", "DOCKER_BUILDKIT": "0"}, 0)]
)
def test_buildkit_is_used_where_it_exists(programs: Path, given: dict[str, str], used: int) -> None:
    assert f"BUILDKIT={used} build " in build(programs, "", **given)[2]
