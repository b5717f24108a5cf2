"""The backup service in a stack: what it gets, where it runs, and when it changes."""

import json
from types import SimpleNamespace

import pytest

from rmqcluster.deploy.backups import sealing
from rmqcluster.deploy.backups.keys import KEY_FILE, POINTS_KEY_FILE, parse_keys
from rmqcluster.deploy.swarm.compose import stack_file
from rmqcluster.deploy.swarm.deploy import backups, tls
from rmqcluster.deploy.swarm.facts import BACKUP, Node, Service
from rmqcluster.deploy.swarm.project import environment, publishing, wanted
from rmqcluster.deploy.swarm.project.backup_wiring import DIRECTORY, STANDBY
from rmqcluster.errors import ConfigurationError
from tests.deploy.swarm.stack_places import GIVEN, add, assert_docker_takes, made
from tests.support.certificates import Authority

ON_S3 = {"BACKUP_TO": "s3://vault/shop", "BACKUP_S3_KEY_ID": "canary-id", "BACKUP_S3_SECRET": "canary-secret"}
HOST_KEY = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAI" + "A" * 43
ON_SFTP = {"BACKUP_TO": "sftp://ada@vault/shop", "BACKUP_SSH_KEY_FILE": "vault", "BACKUP_SSH_HOST_KEY": HOST_KEY}
LABELS = ("manager-master", "manager-rep1", "manager-rep2")


class Swarm:
    """What the code asks of an engine. Deploying records the services' labels, as Swarm does."""

    def __init__(self, managers=3):
        self.deployed = {}
        self.volumes = []
        self.api = SimpleNamespace(volumes=lambda: {"Volumes": [{"Name": name} for name in self.volumes]})
        self._nodes = [
            Node(f"n{number}", f"host{number}", number < managers, "ready", True, f"10.0.0.{number}", {label: "true"})
            for number, label in enumerate(LABELS)
        ]

    def services(self, stack):
        return self.deployed

    def nodes(self):
        return self._nodes

    def prepare(self, place, edits=None, **environ):
        project = wanted.find(place, environ).having(edits or {})
        return backups.settled(tls.settled(project, self), project, self)

    def deploy(self, project):
        project.backups.setup.store_keys()
        stack = project.render()
        for name, service in stack_file.marked(stack)["services"].items():
            secrets = [{"File": {"Name": DIRECTORY}, "SecretName": stack["secrets"][DIRECTORY]["name"]}]
            spec = {"TaskTemplate": {"ContainerSpec": {"Secrets": secrets}}}
            self.deployed[name] = Service(name, name, "", 1, service["deploy"]["labels"], "", "", "", spec=spec)

    def changed(self, project):
        stack = project.render()
        labels = {name: service.labels[stack_file.RENDERED_LABEL] for name, service in self.deployed.items()}
        return [
            name
            for name in stack["services"]
            if stack_file.differences(stack_file.described(stack, name), labels.get(name)) != []
        ]


def directory(place, *, released=False, **variables):
    made(place, released=released)
    (place / ".env").touch(0o600)
    environment.set_values(place / ".env", {**GIVEN, "BACKUP": "1", **variables})
    return place


@pytest.mark.ci
@pytest.mark.parametrize("released", [False, True], ids=["today", "released"])
def test_the_service_gets_only_the_secrets_that_it_needs(tmp_path, released):
    project = Swarm().prepare(directory(tmp_path, released=released, TASKS="1", TLS="1", PUBLISH="1", **ON_S3))
    stack = project.render()
    service = stack["services"].pop(BACKUP)

    assert sorted(stack_file.sources(service, "secrets")) == [
        *("backup_directory", "backup_identity", "backup_s3_key_id", "backup_s3_secret", "mq_admin_pass"),
        *("postgres_pass", "rabbitmq_erlang_cookie", "tls_broker_cert", "tls_broker_key", "tls_ca"),
    ]
    assert service["environment"].items() >= {"RMQCLUSTER_TLS": "only", "PGSSLMODE": "verify-full"}.items()
    assert service["networks"] == {"fog-network": None}
    assert "backup" not in json.dumps(stack["services"]).lower()
    text = stack_file.text(stack_file.marked(project.render()))
    assert "canary" not in text
    assert "AGE-SECRET-KEY" not in text
    assert_docker_takes(project.render(), tmp_path)


def test_swarm_never_gets_the_directorys_key(tmp_path):
    project = Swarm().prepare(directory(tmp_path))
    keys = project.backups.setup.keys
    identity, sealed = project.backups.secrets("fog").values()

    assert parse_keys(identity.decode(), "secret") == keys.without_directory_key()
    assert sealing.unseal(sealed, keys).settings["MQ_APP1_PASS"] == GIVEN["MQ_APP1_PASS"]


def test_switching_it_on_changes_no_other_service(tmp_path):
    place, swarm = directory(tmp_path, TASKS="1", **ON_S3), Swarm()
    with_it, without = (swarm.prepare(place, BACKUP=word).render()["services"] for word in ("1", "0"))

    assert with_it == without | {BACKUP: with_it[BACKUP]}


def test_only_a_changed_directory_restarts_it(tmp_path):
    place, swarm = directory(tmp_path), Swarm()
    swarm.deploy(swarm.prepare(place))
    publishing.record(place / ".env", GIVEN, print)
    (place / KEY_FILE).unlink()
    (place / "notes.txt").write_text("unrelated")
    assert swarm.changed(swarm.prepare(place, TERM="dumb")) == []

    (place / "monitoring/alerts.yml").write_text("groups: []\n")
    project = swarm.prepare(place)
    assert swarm.changed(project) == [BACKUP]
    assert swarm.changed(backups.with_deployed_directory(project, swarm)) == []


def test_a_rotation_seals_the_values_that_it_is_about_to_write(tmp_path):
    place, swarm, edits = directory(tmp_path), Swarm(), {"MQ_APP1_PASS": "rotated"}
    swarm.deploy(project := swarm.prepare(place, edits))
    environment.set_values(place / ".env", edits)

    assert project.backups.setup.files.settings["MQ_APP1_PASS"] == "rotated"
    assert swarm.changed(swarm.prepare(place)) == []


@pytest.mark.ci
def test_the_sealed_directory_deploys_the_same_stack(tmp_path):
    """That holds with settings from the shell, and with files from elsewhere, which are lost with the site."""
    (tmp_path / "app/keys").mkdir(parents=True)
    (tmp_path / "app/keys/api_key").write_text("canary")
    place = directory(tmp_path / "old", TASKS="1", TLS="1", WORKER_SECRETS="../app/keys")
    (place / "own.conf").write_text("mine")
    add(place, configs="own: {file: ./own.conf}")
    swarm = Swarm()
    swarm.deploy(project := swarm.prepare(place, STACK="shop", MQ_ADMIN_PASS="from-the-shell", PROXY="web:3128"))
    setup = project.backups.setup

    sealing.unseal(setup.sealed(), setup.keys).write(new := tmp_path / "new/place")
    (place / KEY_FILE).rename(new / KEY_FILE)

    assert swarm.changed(swarm.prepare(new)) == []


def test_a_key_is_never_replaced_under_a_running_service(tmp_path):
    place, swarm = directory(tmp_path), Swarm()
    swarm.deploy(project := swarm.prepare(place))
    swarm.volumes.append(project.render()["volumes"]["backup_points"]["name"])
    assert list(backups.warnings(swarm.prepare(place), swarm)) == []
    for name in (KEY_FILE, POINTS_KEY_FILE):
        (place / name).unlink()

    with pytest.raises(ConfigurationError, match="the backup service runs with a key that"):
        swarm.prepare(place)
    assert swarm.prepare(place, BACKUP="0").backups is None
    swarm.deployed.clear()
    again = swarm.prepare(place)
    assert [swarm.volumes[0] in warning for warning in backups.warnings(again, swarm)] == [True]
    assert again.render()["volumes"]["backup_points"]["name"] not in swarm.volumes


def test_with_one_manager_it_also_runs_beside_another_member(tmp_path):
    place = directory(tmp_path)
    services = Swarm(managers=1).prepare(place).render()["services"]

    assert services[STANDBY]["deploy"]["placement"] == services["rabbitmq2"]["deploy"]["placement"]
    peers = {services[name]["environment"]["BACKUP_PEERS"] for name in (BACKUP, STANDBY)}
    assert peers == {f"fog_{BACKUP},fog_{STANDBY}"}
    assert Swarm().prepare(place).render()["services"].keys() == services.keys() - {STANDBY}
    assert STANDBY not in Swarm(managers=1).prepare(place, SINGLE_HOST="1").render()["services"]
    assert STANDBY not in Swarm(managers=1).prepare(place, BACKUP_PLACEMENT="node.id != n1").render()["services"]


def test_the_service_gets_the_private_ca_of_s3(tmp_path):
    ca = " ".join(Authority(tmp_path, "ca").certificate.read_text().split())
    (tmp_path / "stack").mkdir()
    project = Swarm().prepare(directory(tmp_path / "stack", **ON_S3, BACKUP_S3_CA=ca))

    assert (project.render()["services"][BACKUP]["environment"]["BACKUP_S3_CA"], project.warnings) == (ca, ())


def test_the_key_for_sftp_is_a_secret_and_is_not_sealed(tmp_path):
    (directory(tmp_path, **ON_SFTP) / "vault").write_text("canary")
    project = Swarm().prepare(tmp_path)
    stack = project.render()

    assert stack["services"][BACKUP]["environment"]["BACKUP_SSH_KEY_FILE"] == "/run/secrets/backup_ssh_key"
    assert stack["secrets"]["backup_ssh_key"]["file"] == str(tmp_path / "vault")
    assert "vault" not in project.backups.setup.files.files
    assert project.warnings == ()


@pytest.mark.parametrize(
    ("change", "is_new"),
    [
        ({}, False),
        ({"BACKUP_EVERY_SECONDS": "10"}, False),
        ({"BACKUP_S3_SECRET": "x"}, True),
        ({"BACKUP_TO": "s3://bin"}, True),
    ],
)
def test_only_a_new_destination_or_login_is_tried(tmp_path, change, is_new):
    place, swarm = directory(tmp_path, **ON_S3), Swarm()
    assert backups.has_new_destination(swarm.prepare(place).render(), swarm.deployed)
    swarm.deploy(swarm.prepare(place))

    assert backups.has_new_destination(swarm.prepare(place, change).render(), swarm.deployed) is is_new


@pytest.mark.parametrize(
    ("variables", "refusal"),
    [
        ({"BACKUP_TO": "/mnt/backups"}, "would be another one on each host"),
        ({**ON_S3, "BACKUP_S3_ENDPOINT": "http://127.0.0.1:9000"}, "is its own container"),
        ({**ON_SFTP, "BACKUP_TO": "sftp://ada@localhost/shop"}, "is its own container"),
        (ON_SFTP, "BACKUP_SSH_KEY_FILE names no file"),
        ({"BACKUP_TO": "s3://vault"}, "Set BACKUP_S3_KEY_ID"),
        ({"BACKUP_EVERY_SECONDS": "1"}, "BACKUP_EVERY_SECONDS"),
    ],
)
def test_what_would_mislead_is_refused(tmp_path, variables, refusal):
    with pytest.raises(ConfigurationError, match=refusal):
        wanted.find(directory(tmp_path, **variables), {}).render()


def test_a_destination_beside_the_switch_that_is_off_is_pointed_out(tmp_path):
    warnings = wanted.find(directory(tmp_path, BACKUP="0", BACKUP_TO="s3://vault/shop"), {}).warnings

    assert warnings == ("BACKUP_TO: not used, BACKUP is off",)
