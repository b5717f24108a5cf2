"""The user's own services in any Compose form: what Docker makes of them, and what is said before a change."""

import json
import random
import shutil
import subprocess
from contextlib import suppress

import pytest

from rmqcluster.deploy.swarm.compose import compose_yaml, stack_file
from rmqcluster.deploy.swarm.project import settings
from rmqcluster.deploy.swarm.project import wanted as project
from rmqcluster.deploy.swarm.project.wanted import Project
from rmqcluster.errors import ConfigurationError
from tests.deploy.swarm.stack_places import GIVEN, RELEASED, SECRETS, add, assert_docker_takes, edit, made
from tests.support.common import PATIENCE_SECONDS

pytestmark = pytest.mark.ci

MANY_FORMS = """
version: "3.9"
services:
  app:
    image: registry.example:5000/app:1
    command: sh -c 'echo $$HOME'
    labels: [a=b, c]
    environment: [A=b, "B=x=y", C=]
    env_file: app.env
    ports: ["80:80", 81, "82:83/udp", "90-91:92-93", "100-101:100"]
    volumes: ["data:/data:nocopy", "./here:/here:ro,rshared", /anonymous]
    secrets: [key, {source: other, target: o, mode: 0400}]
    networks: [edge]
    dns: 10.0.0.2
    extra_hosts: {db: 10.0.0.3}
    sysctls: [net.core.somaxconn=1024]
    ulimits: {nofile: {soft: 1, hard: 2}}
    healthcheck: {test: "true", interval: 1m30s}
    deploy: {labels: [d=e], replicas: 0, resources: {limits: {cpus: "0.5", memory: 1.5G}}}
volumes: {data: }
networks: {edge: {external: true}}
secrets: {key: {file: ./app.env}, other: {external: true}}
"""


@pytest.fixture
def place(tmp_path):
    return made(tmp_path)


def label(stack, name):
    return stack_file.marked(stack)["services"][name]["deploy"]["labels"][stack_file.RENDERED_LABEL]


def changes(before, now, name="app"):
    return stack_file.differences(stack_file.described(now, name), label(before, name))


def test_the_normal_form_means_to_docker_what_the_file_means(tmp_path):
    (tmp_path / "app.env").write_text("D=1\n")
    (tmp_path / "c.yml").write_text(MANY_FORMS)
    stack = stack_file.filled(stack_file.read(tmp_path / "c.yml"), {}, "c.yml")
    stack["services"]["app"]["env_file"] = ["app.env"]
    assert_docker_takes(stack, tmp_path)

    def loaded(text):
        argv = [shutil.which("docker"), "stack", "config", "-c", "-"]
        no_engine = {"DOCKER_HOST": f"unix://{tmp_path}/none"}
        return subprocess.check_output(
            argv, input=text, text=True, cwd=tmp_path, env=no_engine, timeout=PATIENCE_SECONDS
        )

    assert loaded(stack_file.text(stack)) == loaded(MANY_FORMS)


@pytest.mark.parametrize(
    ("short", "long"),
    [
        ("labels: [a=b], environment: [A=b]", "labels: {a: b}, environment: {A: b}"),
        ("ports: ['80:80']", "ports: [{target: 80, published: '80', protocol: tcp, mode: ingress, name: web}]"),
        ("ports: [22:22, 22:22]", "ports: [{target: 22, published: 22}]"),
        ("secrets: [{source: redis_pass, mode: 0400}]", "secrets: [{source: redis_pass, mode: 256}]"),
        ("secrets: [{source: redis_pass, mode: '${M:-0440}'}]", "secrets: [{source: redis_pass, mode: 0o440}]"),
        ("restart: no", "deploy: {restart_policy: {condition: none}}"),
        ("tty: yes, environment: {A: true, B: 2026-01-01}", "tty: true, environment: [A=true, B=2026-01-01]"),
        ("deploy: {replicas: '${N:-${M:-2}}'}, volumes: ", "deploy: {replicas: 2}, x-note: 1"),
        ("networks: [fog-network]", "networks: {fog-network: {}}"),
        ("ulimits: {core: 0}", "ulimits: {core: {soft: 0, hard: 0}}"),
        ("environment: [MQ_APP1_USER]", "environment: {MQ_APP1_USER: app1}"),
    ],
)
def test_two_forms_of_one_thing_are_the_same(place, short, long):
    add(place, services=f"app: {{image: x, {short} }}\n  same: {{image: x, {long} }}")
    stack = Project(place, GIVEN).render()

    assert stack["services"]["app"] == stack["services"]["same"]
    assert_docker_takes(stack, place)


@pytest.mark.parametrize(
    ("deploy", "tasks"),
    [("", 1), ("replicas: 0", 0), ("replicas: 9", 9), ("mode: global", None), ("mode: replicated-job", None)],
)
def test_a_service_of_any_mode(place, deploy, tasks):
    add(place, services=f"app: {{image: x, deploy: {{{deploy}}}}}")
    mine = Project(place, GIVEN)
    stack = mine.render()
    app = stack["services"]["app"]

    settings.check(mine, stack)
    assert (stack_file.role(app), stack_file.expected_tasks(app)) == ("", tasks)


@pytest.mark.parametrize("changed", ["key.pem", "a.conf", "b.conf", "app.env"])
def test_new_content_is_deployed(place, changed):
    add(
        place,
        services="app: {image: x, secrets: [tls, theirs], configs: [tls, named, shared], env_file: [app.env]}",
        secrets="tls: {file: key.pem}\n  theirs: {external: true}",
        configs=f"tls: {{file: a.conf}}\n  named: {{file: b.conf, name: {'n' * 64}}}\n"
        "  shared: {external: {name: s}}",
    )
    for name in ("key.pem", "a.conf", "b.conf", "app.env"):
        (place / name).write_text("A=1\n")
    mine = Project(place, GIVEN)
    before = mine.render()
    (place / changed).write_text("A=2\n")
    now = mine.render()

    assert len(changes(before, now)) == 1
    assert mine.without_secrets() == []
    assert (now["secrets"]["theirs"]["name"], now["configs"]["shared"]["name"]) == ("theirs", "s")
    assert all(len(one["name"]) <= 64 for one in now["configs"].values())
    assert_docker_takes(now, place)


def test_a_secret_from_a_variable(place):
    add(place, services="app: {image: x, secrets: [api]}", secrets="api: {environment: SHOP}")
    assert Project(place, GIVEN).without_secrets() == ["SHOP"]
    mine = Project(place, GIVEN | {"SHOP": "two\nlines"})
    stack = mine.render()

    settings.check(mine, stack)
    assert mine.secrets()[stack["secrets"]["api"]["name"]] == "two\nlines"


@pytest.mark.parametrize(
    "use",
    [
        "environment: {DB: 'user ${POSTGRES_PASS}'}",
        "environment: ['DB=${UNSET:-$POSTGRES_PASS}']",
        "environment: [POSTGRES_PASS]",
        "command: [run, '--with=$POSTGRES_PASS']",
        "healthcheck: {test: 'ask $POSTGRES_PASS'}",
        "env_file: app.env",
    ],
)
def test_a_secret_is_in_no_label_and_no_difference(place, use):
    add(place, services=f"app: {{image: x, {use}}}")

    def with_password(word):
        (place / "app.env").write_text(f"URL=amqp://u:{word}@h\n")
        return Project(place, GIVEN | {"POSTGRES_PASS": word}).render()

    before, now = with_password("canary-1"), with_password("canary-2")
    plain = json.dumps(stack_file.described(before, "app"))  # as earlier releases wrote it
    differences = [changes(before, now), stack_file.differences(stack_file.described(now, "app"), plain)]

    assert "canary-2" in stack_file.text(now)
    assert "canary" not in label(before, "app") + str(differences)
    assert list(map(len, differences)) == [1, 1]
    assert changes(before, before) == stack_file.differences(stack_file.described(before, "app"), plain) == []


def test_a_secret_that_only_an_old_label_has_is_not_shown():
    old = json.dumps({"image": "x", "environment": {"DB": SECRETS["POSTGRES_PASS"]}})
    (change,) = stack_file.differences({"image": "x"}, old, SECRETS.values())
    assert str(change) == "environment.DB: (secret) -> not set"


def test_what_an_earlier_release_deployed_lacks_only_the_volume_locks_and_the_grace_period(tmp_path):
    made(tmp_path, released=True)
    for one in stack_file.read(tmp_path / "compose.yml")["configs"].values():
        (tmp_path / one["file"]).write_text("# any\n")
    mine = Project(tmp_path, GIVEN | {"TASKS": "1", "PUBLISH": "1"})
    stack, labels = mine.render(), json.loads((RELEASED / "labels.json").read_text())
    for name in project.brokers(stack):
        assert stack["services"][name]["environment"].pop("RMQCLUSTER_TASKS") == "true"  # these definitions are empty

    expected = {name: ["entrypoint"] for name in ("redis", "postgres")}
    expected |= {name: ["environment.RMQCLUSTER_PEER_TIMEOUT_SECONDS"] for name in project.brokers(stack)}
    assert labels.keys() == stack["services"].keys()
    for name, old in labels.items():
        keys = [change.key for change in stack_file.differences(stack_file.described(stack, name), old)]
        assert keys == expected.get(name, []), name
    assert stack["services"]["postgres"]["healthcheck"]["test"][-4:] == ["-U", "scheduler", "-d", "schedulerdb"]
    larger = stack_file.described(mine.having({"RMQCLUSTER_SIZE": "5"}).render(), "rabbitmq1")
    assert ("environment.RMQCLUSTER_SIZE", "3", "5") in stack_file.differences(larger, labels["rabbitmq1"])


@pytest.mark.parametrize(
    ("service", "words"),
    [
        ("", "services.app: it has no image"),
        ("{image: x, enviroment: {}}", "services.app.enviroment: Swarm has no such key; did you mean environment"),
        ("{image: x, mem_limit: 1g}", "mem_limit: Swarm has no such key; use deploy.resources"),
        ("{image: x, secrets: [lost]}", "it uses lost, which is not among the file's secrets"),
        ("{image: x, volumes: ['lost:/a']}", "it uses lost, which is not among the file's volumes"),
        ("{image: x, ports: ['70000:80']}", "give ports from 1 to 65535"),
        ("{image: x, ports: ['127.0.0.1:80:80']}", "would publish the port on every interface"),
        ("{image: x, deploy: {mode: global, replicas: 2}}", "remove deploy.replicas"),
        ("{image: x, deploy: {placement: {constraints: [node.role = x]}}}", "give a constraint like"),
        ("{image: x, deploy: *deploy, ports: [{target: 1, mode: ingress}]}", "give mode: host"),
        ("{image: x, deploy: *deploy-broker}", "gives 4 members, not 3"),
        ("{image: x, env_file: lost.env}", "lost.env does not exist"),
        ("{image: x, environment: {A: [canary]}}", "environment.A: the value is not allowed; give text"),
        ("{image: x, environment: {A: canary, A: canary2}}", 'line {line}: found duplicate key "A"'),
        ("{image: x, environment: {A: canary$}}", "services.app.environment.A: a $ does not begin a variable"),
        ("{image: x, tty: $REDIS_PASS}", "REDIS_PASS: the value is not allowed"),
    ],
)
def test_what_swarm_would_refuse_is_refused_first(place, service, words):
    add(place, services=f"app: {service}")
    line = (place / "compose.yml").read_text().split("\n").index("services:") + 2
    with pytest.raises(ConfigurationError) as refusal:
        Project(place, GIVEN).render()

    assert words.format(line=line) in str(refusal.value)
    assert "canary" not in str(refusal.value)


def test_what_swarm_would_ignore_is_said(place):
    add(place, services="app: {image: x, depends_on: {redis: {condition: x}}, privileged: true, command: echo $NAME}")
    (place / ".env").touch(0o600)
    mine = project.find(place, GIVEN)

    assert [line.split(": ")[1] for line in mine.warnings] == [
        *("services.app.depends_on", "services.app.privileged", "services.app.command")
    ]
    assert_docker_takes(mine.render(), place)


def test_dockers_own_objection_comes_before_any_change(place):
    add(place, services="app: {image: x}")
    mine = Project(place, GIVEN)
    stack = mine.render()
    stack["services"]["app"]["no_such_key"] = 1
    if settings.objection("version: '3.9'\nservices: {a: 1}", place) is None:
        pytest.skip("no client with docker stack config")
    with pytest.raises(ConfigurationError, match=r"docker stack deploy would refuse the stack: .*no_such_key"):
        settings.check(mine, stack)


def test_a_file_saved_on_windows(place):
    before, path = Project(place, GIVEN).render(), place / "compose.yml"
    path.write_bytes(path.read_text().replace("\n", "\r\n").encode("utf-8-sig"))
    assert Project(place, GIVEN).render() == before


BOMB = "a0: &a0 [x, x]\n" + "".join(f"a{n + 1}: &a{n + 1} [*a{n}, *a{n}, *a{n}, *a{n}]\n" for n in range(30))
LADDER = "a0: &a0 []\n" + "".join(f"a{n + 1}: &a{n + 1} [*a{n}]\n" for n in range(200))


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("[" * 1000, "deeper than 40"),
        (LADDER + "]", "deeper than 40"),
        (BOMB, "more than 50000 values"),
        ("a: &a [*a]", "an alias needs an anchor that is complete"),
        ("#" * (compose_yaml.BYTES_MAX + 1), "larger than 256 KiB"),
        ("services: {a: {image: '" + "${A:-" * 1000 + "}" * 1000 + "'}}", "nested deeper than 20"),
    ],
    ids=["brackets", "ladder", "bomb", "circle", "size", "defaults"],
)
def test_past_a_limit_is_refused_quickly(tmp_path, text, words):
    """Reading on past the limit would find a syntax error in the first two, and never end for the bomb."""
    (tmp_path / "compose.yml").write_text(text)
    with pytest.raises(ConfigurationError, match=words):
        Project(tmp_path, {}).render()


def test_without_redis_and_postgres_in_the_file(place):
    text = (place / "compose.yml").read_text()
    edit(place / "compose.yml", text[text.index("  # May run on any manager") : text.index("\nnetworks:\n")], "")
    edit(place / "compose.yml", "REDIS_HOST: redis\n    REDIS_USER: rmqcluster", "REDIS_HOST: cache")
    mine = Project(place, GIVEN | {"PUBLISH": "1", "POSTGRES_PASS": ""})
    stack = mine.render()

    settings.check(mine, stack)
    assert (list(stack["services"]), mine.without_secrets()) == (["rabbitmq1", "rabbitmq2", "rabbitmq3"], [])


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(1, 12))])
def test_any_value_anywhere_is_taken_or_refused(place, seed):
    """Never a traceback; and Docker takes whatever is taken here."""
    chance, path = random.Random(seed), place / "compose.yml"
    (place / "app.env").write_text("D=1\n")
    whole = stack_file.merged(stack_file.read(path), compose_yaml.parse(MANY_FORMS, ""))
    odd = [None, "", "x", "a:b", 0, -1, 1.5, True, [], [None], ["x"], [[]], [{}], {}, {"x": None}, {"x": {"y": 1}}]
    for _ in range(8):
        inner = document = json.loads(json.dumps(whole))
        while True:
            key = chance.choice(list(inner) if isinstance(inner, dict) else range(len(inner)))
            if inner is document and chance.random() < 0.6:
                key = "services"
            if not inner[key] or not isinstance(inner[key], dict | list) or chance.random() < 0.15:
                break
            inner = inner[key]
        inner[key] = chance.choice(odd)
        path.write_text(json.dumps(document))
        with suppress(ConfigurationError):
            assert_docker_takes(Project(place, GIVEN).render(chance.choice([1, 3, 4])), place)
