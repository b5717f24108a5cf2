"""What the image and the stack's files promise, as far as reading them tells."""

import re
from importlib import metadata
from pathlib import Path

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from rmqcluster.base.config import table
from rmqcluster.deploy.swarm.project import backup_wiring, proxy_wiring, wiring, worker_wiring
from rmqcluster.deploy.swarm.project.unused_settings import OF_COMMANDS

# Without a dash, which some versions of `docker stack deploy` take for the start of a default.
WHERE_TO_GO = "this file is for rmqcluster up. For Compose use compose.dev.yml, see docs/install.md#docker-compose"
TOP = Path(__file__).parents[2]


def _pinned(name: str) -> dict[str, set[str]]:
    """Each requirement of a lock with its hashes."""
    text = (TOP / "requirements" / name).read_text()
    blocks = re.findall(r"^([a-z0-9-]+==\S+)(?: ;[^\\]+?)?((?: \\\n +--hash=\S+)+)", text, re.M)
    return {requirement: set(re.findall(r"--hash=(\S+)", hashes)) for requirement, hashes in blocks}


def test_the_image_gets_what_the_runtime_is_tested_with() -> None:
    """The image's lock is the runtime's without what only the deploying side and rich's Markdown need."""
    image, runtime = _pinned("image.txt"), _pinned("runtime.txt")
    left_out = {name.split("==")[0] for name in runtime.keys() - image.keys()}

    assert image.items() <= runtime.items()
    assert left_out == {
        *("docker", "requests", "urllib3", "certifi", "charset-normalizer", "idna", "ruamel-yaml", "packaging"),
        "pywin32",
        *("markdown-it-py", "mdurl", "pygments"),
        *("cryptography", "cffi", "pycparser"),
        *("obstore", "pyrage", "paramiko", "bcrypt", "invoke", "pynacl", "typing-extensions"),
    }


def test_the_backup_service_gets_what_is_tested() -> None:
    """Its lock is installed without dependencies, so it has to name all that its libraries need."""
    backup, image = _pinned("backup.txt"), _pinned("image.txt")
    names = {name.split("==")[0] for name in backup}
    needed = {
        canonicalize_name(requirement.name)
        for name in names
        for requirement in map(Requirement, metadata.requires(name) or ())
        if requirement.marker is None or requirement.marker.evaluate({"extra": ""})
    }

    assert backup.items() <= (_pinned("runtime.txt") | _pinned("tasks.txt")).items()
    assert needed | {"obstore", "paramiko", "psycopg", "pyrage"} <= names | {name.split("==")[0] for name in image}


def test_the_site_is_built_with_what_is_there() -> None:
    """Its lock changes no version of the development tools, in whose environment it is installed."""
    docs, dev = _pinned("docs.txt"), _pinned("dev.txt")
    shared = {name.split("==")[0] for name in docs} & {name.split("==")[0] for name in dev}

    assert {name for name in docs if name.split("==")[0] in shared} <= dev.keys()


def test_the_demo_installs_a_part_of_what_the_tests_run_on() -> None:
    """Both share .venv, and whichever is installed second must change no version."""
    demo = {**_pinned("runtime.txt"), **_pinned("tasks.txt"), **_pinned("build.txt")}

    assert demo.keys() < _pinned("dev.txt").keys()


def test_each_secret_is_named_after_its_variable() -> None:
    """Secrets come from outside under a name with a hash; none is in an environment, a command or a file of ours."""
    text = (TOP / "compose.yml").read_text()
    declared = re.findall(r"^  (\w+): \{external: true, name: \"(.*)\"\}$", text, re.M)

    assert len(declared) == 5
    for key, name in declared:
        assert name == f"${{STACK:-fog}}_{key}_${{HASH_{key.upper()}:-}}"
    assert set(re.findall(r"_FILE: /run/secrets/(\w+)", text)) == {key for key, _ in declared}
    assert not re.findall(r"(?:PASS|PASSWORD|COOKIE|TOKEN): ", text)


def test_each_config_is_named_after_its_content() -> None:
    """A changed file is a new config, so that the deployment is an update and no error."""
    text = (TOP / "compose.yml").read_text()
    declared = re.findall(r"^  (\w+):\n    name: (.*)\n    file: (\S+)$", text, re.M)

    assert len(declared) == 7
    for key, name, file in declared:
        if_unset = f"?{WHERE_TO_GO}" if key == "rabbitmq_conf" else "-"
        assert name == f"${{STACK:-fog}}_{key}_${{HASH_{key.upper()}:{if_unset}}}"
        assert (TOP / file).is_file()


def test_only_the_consoles_are_published() -> None:
    """AMQP, Redis, PostgreSQL and the status page are on the hosts only for who asks for it; the page with a login."""
    published = re.compile(r"target: (\d+), published: \"\$\{\w+:-(\d+)\}\", protocol: tcp, mode: host")

    assert published.findall((TOP / "compose.yml").read_text()) == [("15672", p) for p in ("15672", "15673", "15674")]
    asked_for = published.findall((TOP / "compose.publish.yml").read_text())
    assert asked_for == [
        *(("5672", "5672"), ("15681", "15680"), ("5672", "5673"), ("15681", "15681"), ("5672", "5674")),
        *(("15681", "15682"), ("6379", "6379"), ("5432", "5432")),
    ]


def test_the_example_has_every_variable_of_the_stack_and_invents_none() -> None:
    """Beside the settings of the table, it lists exactly what the stack's files and the commands read."""
    listed = set(re.findall(r"^#?([A-Z][A-Z0-9_]*)=", (TOP / ".env.example").read_text(), re.M))
    text = "".join((TOP / name).read_text() for name in ("compose.yml", "compose.publish.yml", "compose.tasks.yml"))
    read = set(re.findall(r"\$\{(?!HASH_)(\w+)", text)) | {*OF_COMMANDS, "POSTGRES_PASS", "REDIS_ADMIN_PASS"}
    read |= {f"RABBITMQ{n}_{what}" for n in (1, 2, 3) for what in ("STREAM_PORT", "ADVERTISED_HOST")}
    read |= {wiring.APP_PASS, worker_wiring.APP, worker_wiring.APP_FROM, worker_wiring.SECRETS, worker_wiring.ENV_FILE}
    read |= {"RABBITMQ1_AMQPS_PORT", "RABBITMQ1_TLS_CONSOLE_PORT", "REDIS_TLS_PUBLISHED_PORT"}
    read |= {"RABBITMQ1_MQTT_PORT", "RABBITMQ1_MQTT_TLS_PORT"}
    read |= {proxy_wiring.IMAGE, proxy_wiring.PLACEMENT}
    read |= {backup_wiring.IMAGE, backup_wiring.PLACEMENT, backup_wiring.MEMORY}
    read |= {f"PROXY_{protocol.upper()}{tls}_PORT" for protocol in proxy_wiring.HOST_PORTS for tls in ("", "S")}

    assert read <= listed
    assert [name for name in listed - read if not table.is_known(name)] == []
