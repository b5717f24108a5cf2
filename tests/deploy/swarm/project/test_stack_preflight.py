"""What has to be there before the stack is deployed: images, hosts and their labels."""

from typing import Any

import pytest

from rmqcluster.deploy.swarm.facts import Image
from rmqcluster.deploy.swarm.images import names as images
from rmqcluster.deploy.swarm.project import preflight
from rmqcluster.deploy.swarm.project.preflight import Prerequisite
from tests.deploy.swarm.stack_fakes import node

MASTER, REP1, REP2 = "manager-master", "manager-rep1", "manager-rep2"
THREE = (
    node("manager1", labels={MASTER: "true"}),
    node("manager2", labels={REP1: "true"}),
    node("manager3", labels={REP2: "true"}),
)
ALL_IMAGES = {
    "rmqcluster:latest": Image("sha256:1"),
    "redis:8-alpine": Image("sha256:2"),
    "postgres:18-alpine": Image("sha256:3"),
}


def services(*constraints: str) -> dict[str, Any]:
    """A service for each constraint."""
    return {f"s{n}": {"deploy": {"placement": {"constraints": [c]}}} for n, c in enumerate(constraints)}


LABELS = services(*(f"node.labels.{label} == true" for label in (MASTER, REP1, REP2, MASTER)), "node.role == manager")


@pytest.mark.parametrize(
    ("constraint", "expected"),
    [
        ("node.id == id-manager1", True),
        ("node.id != id-manager1", False),
        ("node.hostname == manager1", True),
        ("node.hostname==other", False),
        ("node.role == manager", True),
        ("node.role == worker", False),
        ("node.role != worker", True),
        ("node.role == Manager", True),
        ("node.labels.zone == a", True),
        ("node.labels.zone == b", False),
        ("node.labels.zone != b", True),
        ("node.labels.other == a", False),
        ("node.labels.other != a", True),
        ("node.platform.os == windows", True),
        ("engine.labels.x == y", True),
        ("no constraint", True),
    ],
)
def test_a_constraint_means_what_it_means_to_swarm(constraint: str, expected: bool) -> None:
    """Ids, names, roles and labels are compared as Swarm does; what is not known here counts as fulfilled."""
    assert preflight.fulfils(node("manager1", labels={"zone": "a"}), [constraint]) is expected


def test_every_constraint_counts() -> None:
    """A node fulfils a placement when it fulfils all of it."""
    here = node("manager1", labels={"zone": "a"})

    assert preflight.fulfils(here, [])
    assert not preflight.fulfils(here, ["node.role == manager", "node.labels.zone == b"])


def test_labelled_hosts_lack_nothing() -> None:
    """With the three labels there is a place for everything."""
    assert preflight.placements(LABELS, THREE) == []


def test_three_fresh_hosts_get_a_label_each() -> None:
    """The commands that are told, typed as they stand, put one label on each host; equal problems are reported once."""
    fresh = tuple(map(node, ("manager1", "manager2", "manager3")))

    assert [prerequisite.fix for prerequisite in preflight.placements(LABELS, fresh)] == [
        "docker node update --label-add manager-master=true manager1",
        "docker node update --label-add manager-rep1=true manager2",
        "docker node update --label-add manager-rep2=true manager3",
    ]


def test_a_label_is_for_a_host_that_has_none() -> None:
    """Workers, hosts that are not ready and hosts with a label are not named; when nobody is left, a person chooses."""
    hosts = (THREE[0], node("manager2", state="down"), node("worker1", is_manager=False), node("manager3"))

    assert [prerequisite.fix.rpartition(" ")[2] for prerequisite in preflight.placements(LABELS, hosts)] == [
        "manager3",
        "HOST",
    ]


@pytest.mark.parametrize(
    ("changes", "what", "fix"),
    [
        ({"state": "down"}, "it is down", "docker node ls  (start that host)"),
        ({"takes_tasks": False}, "it takes no tasks", "docker node update --availability active manager2"),
    ],
)
def test_a_host_that_is_there_and_not_ready_is_named(changes: dict[str, Any], what: str, fix: str) -> None:
    """A host that is down, or drained, is reported with what brings it back: its label is not missing."""
    hosts = (THREE[0], node("manager2", labels={REP1: "true"}, **changes), THREE[2])

    (prerequisite,) = preflight.placements(LABELS, hosts)
    assert prerequisite.what == f"manager2 (node.labels.{REP1} == true) is not ready: {what}"
    assert prerequisite.fix == fix


def test_one_ready_host_is_enough() -> None:
    """A host that is down does not matter while another one fulfils the same placement."""
    hosts = (*THREE, node("manager4", state="down", labels={MASTER: "true"}))

    assert preflight.placements(LABELS, hosts) == []


def test_one_host_is_told_of_its_variable() -> None:
    """On a Swarm of one host without labels the fix is SINGLE_HOST=1, and nothing else is reported."""
    (prerequisite,) = preflight.placements(LABELS, (node("manager1"),))

    assert prerequisite.fix == "SINGLE_HOST=1 rmqcluster up"


def test_one_host_with_the_variable_is_told_of_its_labels() -> None:
    """Who set SINGLE_HOST and asks for a label is told of the label: the variable would not help again."""
    found = preflight.placements(services("node.labels.zone == a"), (node("manager1"),), single_host=True)

    assert found == [
        Prerequisite("no node with node.labels.zone == a", "docker node update --label-add zone=a manager1"),
    ]


def test_one_host_is_one_manager() -> None:
    """With several the services would be on several, and not stay where their data is; workers take none of them."""
    assert preflight.one_host((node("manager1"), node("worker1", is_manager=False))) == []

    (prerequisite,) = preflight.one_host(THREE)
    assert prerequisite.what.endswith("this one has manager1, manager2, manager3")


def test_one_host_that_is_drained_is_told_so() -> None:
    """One host with the labels that takes no tasks needs no variable, but to take tasks."""
    drained = node("manager1", takes_tasks=False, labels=dict.fromkeys((MASTER, REP1, REP2), "true"))

    assert {prerequisite.fix for prerequisite in preflight.placements(LABELS, (drained,))} == {
        "docker node update --availability active manager1"
    }


def test_a_placement_without_a_label_is_mended_in_dotenv() -> None:
    """A host name that no host has is no label to add."""
    (prerequisite,) = preflight.placements(services("node.hostname == gone"), THREE)

    assert prerequisite == Prerequisite(
        "no node with node.hostname == gone", "docker node ls  (and fix the placement in .env)"
    )


@pytest.mark.parametrize(
    ("stack", "owners", "fixes"),
    [
        ("fog", [], []),
        ("fog-2_b", ["fog-2_b"], []),
        ("my.stack", [], ["STACK=fog rmqcluster up"]),
        ("-fog", [], ["STACK=fog rmqcluster up"]),
        ("f" * 29, [], ["STACK=fog rmqcluster up"]),
        ("two", ["fog"], ["FOG_NETWORK=two-network rmqcluster up"]),
        ("two", [""], ["FOG_NETWORK=two-network rmqcluster up"]),
    ],
)
def test_names_that_docker_would_refuse_are_told(stack: str, owners: list[str], fixes: list[str]) -> None:
    """The stack's, where a service or a secret could not be called so, and the network's, when another one has it."""
    assert [
        prerequisite.fix.partition("  ")[0] for prerequisite in preflight.names(stack, "fog-network", owners)
    ] == fixes


@pytest.mark.parametrize(
    ("second_port", "held", "taken", "missing"),
    [
        (2, {}, {}, []),
        (2, {}, {("10.0.0.1", 2)}, ["port 2, which b publishes, is taken on manager1"]),
        (2, {"b": [2]}, {("10.0.0.1", 2)}, []),
        (1, {}, {}, ["port 1, which b publishes, is taken on manager1"]),
    ],
)
def test_a_port_that_is_taken_is_told(second_port: int, held: Any, taken: Any, missing: list[str]) -> None:
    """By anybody but the service itself, also by another one of the stack on the same host."""
    one_host = {"placement": {"constraints": ["node.hostname == manager1"]}}
    two = {name: {"deploy": one_host, "ports": [{"published": port}]} for name, port in (("a", 1), ("b", second_port))}

    found = preflight.ports(two, THREE, held, lambda host, port: (host, port) in taken)
    assert [prerequisite.what for prerequisite in found] == missing


def test_a_port_that_is_free_somewhere_is_no_lack() -> None:
    """A service that may run on several hosts is placed where its port is free."""
    anywhere = {"a": {"deploy": {}, "ports": [{"published": 1}]}}
    hosts = (node("manager1", address="0.0.0.0"), node("manager2"))

    assert preflight.ports(anywhere, hosts, {}, lambda host, port: host == "127.0.0.1") == []
    assert len(preflight.ports(anywhere, hosts, {}, lambda host, port: True)) == 1


def test_secrets_and_images_are_told_with_their_mends() -> None:
    """All secrets are told at once; each image with the command that makes it."""
    assert preflight.secrets([]) == []
    assert "A_PASS, B_PASS" in preflight.secrets(["A_PASS", "B_PASS"])[0].what
    assert [prerequisite.fix.split("  ")[0] for prerequisite in preflight.images(["a (IMAGE)", "b (REDIS_IMAGE)"])] == [
        "rmqcluster build"
    ] * 2


def test_other_managers_have_to_load_what_is_in_no_registry() -> None:
    """A command for each other manager with all images; none on one host, and none without such images."""
    words = preflight.to_load(["a:1", "b:1"], THREE, "id-manager1").splitlines()[1:]

    assert "same image store" in words.pop()
    assert words == [f"  docker save a:1 b:1 | ssh {host} docker load" for host in ("manager2", "manager3")]
    assert preflight.to_load([], THREE, "id-manager1") == ""
    assert preflight.to_load(["a:1"], THREE[:1], "id-manager1") == ""


def test_local_images_are_named_by_their_id() -> None:
    """What no registry has means the same on every host by its id, and needs loading there."""
    chosen, missing = images.choose({}, ALL_IMAGES.get)

    assert missing == []
    assert [(one.reference, one.is_local) for one in chosen] == [(f"sha256:{n}", True) for n in (1, 2, 3)]


def test_official_images_come_before_stand_ins() -> None:
    """A stand-in is taken where the official one is not there, and is known to be one."""
    there = {**ALL_IMAGES, "rmqcluster/standin-redis:sid": Image("sha256:4")}
    first = {one.variable: one for one in images.choose({}, there.get)[0]}["REDIS_IMAGE"]
    del there["redis:8-alpine"]
    second = {one.variable: one for one in images.choose({}, there.get)[0]}["REDIS_IMAGE"]

    assert (first.name, first.is_standin) == ("redis:8-alpine", False)
    assert (second.name, second.is_standin) == ("rmqcluster/standin-redis:sid", True)


def test_an_image_that_is_asked_for_is_the_only_one() -> None:
    """A variable that names an image which is not there is a lack, whatever else is there."""
    chosen, missing = images.choose({"REDIS_IMAGE": "mine:1"}, ALL_IMAGES.get)

    assert missing == ["mine:1 (REDIS_IMAGE)"]
    assert [one.variable for one in chosen] == ["IMAGE", "POSTGRES_IMAGE"]


@pytest.mark.parametrize(
    ("name", "digests", "registry", "expected"),
    [
        ("redis:8", ("mirror:5000/redis@sha256:a", "redis@sha256:b"), "", "redis@sha256:b"),
        ("docker.io/library/redis:8", ("mirror:5000/redis@sha256:a", "redis@sha256:b"), "", "redis@sha256:b"),
        ("mirror:5000/redis", ("redis@sha256:b", "mirror:5000/redis@sha256:a"), "", "mirror:5000/redis@sha256:a"),
        ("redis@sha256:b", ("mirror:5000/redis@sha256:b", "redis@sha256:b"), "", "redis@sha256:b"),
        ("redis:8", ("old:5000/redis@sha256:a", "new:5000/redis@sha256:b"), "new:5000/", "new:5000/redis@sha256:b"),
        ("redis:8", ("mirror:5000/redis@sha256:a",), "", "mirror:5000/redis@sha256:a"),
    ],
)
def test_an_image_of_a_registry_is_named_by_its_digest_there(
    name: str, digests: tuple[str, ...], registry: str, expected: str
) -> None:
    """The repository that was asked for comes first, then the one that was pushed to, then any that has it."""
    variables = {"REDIS_IMAGE": name, "REGISTRY": registry}
    chosen, _ = images.choose(variables, lambda asked: Image("sha256:9", digests) if asked == name else None)

    assert [(one.reference, one.is_local) for one in chosen] == [(expected, False)]


def test_services_of_the_user_need_only_the_hosts_that_they_run_on():
    nowhere = {"placement": {"constraints": ["node.labels.gpu == true"]}}
    idle = {"a": {"deploy": nowhere | {"replicas": 0}}, "b": {"deploy": nowhere | {"mode": "global"}}, "c": {}}
    assert preflight.placements(idle, THREE) == []
    (missing,) = preflight.placements({"a": {"deploy": nowhere}}, THREE[:1])
    assert missing.fix == "docker node update --label-add gpu=true HOST"


@pytest.mark.parametrize(
    ("port", "deploy", "words"),
    [
        ({"published": 80, "mode": "ingress"}, {}, "is taken on manager2"),
        ({"published": 80, "mode": "host"}, {"mode": "global"}, "is taken on manager2"),
        ({"published": 81, "mode": "host"}, {"replicas": 4}, "each of the 4 replicas"),
        ({"published": 80, "mode": "host"}, {"replicas": 2}, ""),
        ({"published": 80, "mode": "ingress", "protocol": "udp"}, {}, ""),
        ({"target": 80, "mode": "ingress"}, {}, ""),
    ],
)
def test_ports_of_every_kind(port, deploy, words):
    hosts = [node(f"manager{n}", address=f"10.0.0.{n}") for n in (1, 2, 3)]
    app = {"app": {"ports": [port], "deploy": deploy}}
    found = preflight.ports(app, hosts, {}, lambda host, number: (host, number) == ("10.0.0.2", 80))
    assert [words in one.what for one in found] == [True] * bool(words)


def test_what_is_external_has_to_exist():
    secrets = {key: {"external": True, "name": key} for key in ("lost", "there", "ours", "unused")}
    app = {"secrets": ["lost", "there", "ours"], "networks": {"edge": None}}
    stack = {"services": {"app": app}, "secrets": secrets, "configs": {}, "networks": {"edge": {"external": True}}}
    found = preflight.externals(stack, ["ours"], lambda kind, name: (kind, name) == ("secret", "there"))
    assert [one.fix for one in found] == [
        "docker secret create lost FILE",
        "docker network create --driver overlay edge",
    ]


@pytest.mark.parametrize(
    ("variables", "is_own"),
    [
        ({"REDIS_HOST": "10.0.0.1"}, True),
        ({"REDIS_URL": "redis://u:canary@manager2:6379/0"}, True),
        ({"REDIS_HOST": "10.0.0.1", "REDIS_PORT": "7000"}, False),
        ({"REDIS_HOST": "10.9.9.9"}, False),
    ],
)
def test_the_published_redis_is_not_an_external_one(variables, is_own):
    found = preflight.own_servers(variables, {"redis": [6379]}, THREE)
    assert len(found) == is_own
    assert "canary" not in str(found)
