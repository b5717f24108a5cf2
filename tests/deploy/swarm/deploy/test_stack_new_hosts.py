"""What the first `up` does about three hosts: their labels, their memory and their images."""

# ruff: noqa: F811 - fixtures
import io

import pytest

from rmqcluster.deploy.swarm.project import new_hosts
from rmqcluster.deploy.swarm.project.new_hosts import GIB
from rmqcluster.deploy.swarm.project.wanted import Project
from tests.deploy.swarm.deploy.up_rig import swarm  # noqa: F401 - a fixture
from tests.deploy.swarm.stack_fakes import MANAGERS, node
from tests.deploy.swarm.stack_places import GIVEN, made

pytestmark = pytest.mark.ci
HOSTS = tuple(node(name, memory_bytes=4 * GIB) for name in MANAGERS)


@pytest.fixture
def unlabelled(swarm, monkeypatch):
    monkeypatch.delenv("SINGLE_HOST")
    swarm.hosts = HOSTS
    return swarm


def test_hosts_are_labelled_only_after_a_yes_and_if_there_is_no_data(unlabelled, run, monkeypatch):
    def stays_unlabelled(*options):
        code, _, err = run("up", *options)
        return code == 78 and "--label-add" in err and unlabelled.hosts == HOSTS

    answers = io.StringIO("n\ny\n")
    monkeypatch.setattr("sys.stdin", answers)
    assert stays_unlabelled()
    answers.isatty = lambda: True
    assert stays_unlabelled("--plan")
    assert stays_unlabelled("--yes", "--reclaim-volumes")
    unlabelled.volumes["fog_rabbitmq3_data"] = None
    assert stays_unlabelled("--yes")
    unlabelled.volumes.clear()
    assert stays_unlabelled()

    assert run("up")[0] == 0
    first, *others = new_hosts.LABELS
    assert [tuple(host.labels) for host in unlabelled.hosts] == [(*first, "rmqcluster.fog.postgres"), *others]


def test_labels_are_proposed_only_where_there_is_nothing_to_choose(tmp_path):
    project = Project(made(tmp_path), GIVEN)
    stack = project.render()
    large = node("a", memory_bytes=16 * GIB, labels={"zone": "a"})
    assert [host for host, _ in new_hosts.proposed_labels(stack, [large, *HOSTS[:2]])] == [*HOSTS[:2], large]

    for others in ([], [large, HOSTS[2]], [node("a", state="down")], [node("a", labels={"manager-rep1": "true"})]):
        assert new_hosts.proposed_labels(stack, [*HOSTS[:2], *others]) == []
    for variables in ({"RMQCLUSTER_SIZE": "5"}, {"RABBITMQ1_PLACEMENT": "node.hostname == manager2"}):
        assert new_hosts.proposed_labels(project.having(variables).render(), HOSTS) == []


def test_a_small_host_is_named_and_one_without_the_image_stops_the_deployment(unlabelled, run):
    unlabelled.image_trials = {"id-manager2": "rejected", "id-manager3": None}
    code, out, err = run("up", "--yes", TASKS="1")

    assert (code, unlabelled.changes) == (1, [])
    assert "manager3 has 4.0 GiB of memory, but the limits of its services add up to 8.0 (rabbitmq3 2, " in out
    assert out.count("of memory") == 1
    assert "manager2 cannot get rmqcluster:latest" in err
    assert "| ssh manager2 docker load" in err
    assert "manager3" not in err
    assert "manager3 did not tell which images it has" in out


def test_only_an_image_that_is_new_to_a_host_is_tried(unlabelled, run):
    assert run("up", "--yes")[0] == 0
    unlabelled.image_trials = {"id-manager2": "rejected"}
    assert run("up", "--plan", BROKER_MEMORY="3G")[0] == 0

    unlabelled.version = "4.2.6"
    assert "docker save rmqcluster:latest | ssh manager2 docker load" in run("up", "--plan")[2]
