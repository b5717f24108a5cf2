"""Edits of what Docker cannot change in place: networks, volumes, a service's mode, and a config's drivers."""

# ruff: noqa: F811 - fixtures
import pytest

from rmqcluster.base.process.programs import Completed
from rmqcluster.deploy.swarm import host_job
from rmqcluster.deploy.swarm.deploy.platform import Probe
from rmqcluster.deploy.swarm.engine import containers
from rmqcluster.deploy.swarm.facts import NetworkGuest
from rmqcluster.deploy.swarm.project.wanted import Project
from rmqcluster.deploy.swarm.project.wiring import MTU_OPTION
from rmqcluster.errors import ConfigurationError, OperationRefused
from tests.deploy.swarm.deploy.rollout_rig import operator, swarm  # noqa: F401 - fixtures
from tests.deploy.swarm.stack_fakes import node
from tests.deploy.swarm.stack_places import GIVEN, add, edit, made

pytestmark = pytest.mark.ci
ATTACHABLE = "    attachable: true\n"
ON_DATA_DISK = {"type": "none", "o": "bind", "device": "/data"}


def refusal(operator, **variables):
    with pytest.raises(OperationRefused) as refused:
        operator.up(**variables)
    assert operator.swarm.changes == []
    return str(refused.value)


@pytest.mark.parametrize(
    ("line", "difference"),
    [
        ('driver_opts: {encrypted: ""}', 'driver_opts.encrypted: not set -> ""'),
        (f"driver_opts: {{{MTU_OPTION}: 1400}}", "MTU: not set -> 1400"),
        ("internal: true", "internal: false -> true"),
        ("labels: [team=shop]", "labels.team: not set -> shop"),
        ("ipam: {config: [{subnet: 10.9.0.0/24}]}", 'ipam.config: ["10.0.1.0/24"] -> ["10.9.0.0/24"]'),
    ],
)
def test_an_edit_is_refused_for_as_long_as_the_old_network_exists(operator, swarm, line, difference):
    edit(operator.place / "compose.yml", ATTACHABLE, f"{ATTACHABLE}    {line}\n")
    assert f"({difference})" in refusal(operator)

    swarm.there.clear()  # `down` has kept the network
    assert f"({difference})" in refusal(operator)

    swarm.live_networks.clear()
    assert "deploy rabbitmq1" in operator.up()
    assert operator.up() == []


def test_the_steps_name_what_is_attached_without_asking_the_cluster(operator, swarm, monkeypatch):
    monkeypatch.setattr(Probe, "invoke", lambda *_: pytest.fail("the overlay is broken"))
    swarm.attached = [NetworkGuest("shop_web", aliases=("web",)), NetworkGuest("visitor", "manager2")]

    assert [line.strip() for line in refusal(operator, NETWORK_MTU="1450").splitlines()[-5:]] == [
        "docker service update --detach --network-rm fog-network shop_web",
        "docker network disconnect fog-network visitor  # on manager2",
        "rmqcluster down && rmqcluster up",
        "docker service update --detach --network-add name=fog-network,alias=web shop_web",
        "docker network connect fog-network visitor  # on manager2",
    ]


def test_a_move_to_another_network_names_what_stays_behind(operator, swarm):
    swarm.attached = [NetworkGuest("shop_web")]
    assert "attach them to the new network: shop_web" in refusal(operator, NETWORK="other")


def test_an_edit_that_an_earlier_release_ignored_is_found_and_can_be_undone(operator, swarm):
    swarm.hosts = (node("manager1", labels={"manager-master": "true"}),)  # where the fake runs PostgreSQL
    swarm.there.clear()
    swarm.live_networks.clear()
    operator.up(NETWORK_MTU="1450")
    assert "MTU: 1450 -> not set" in refusal(operator)

    del swarm.live_networks["fog-network"]["Options"][MTU_OPTION]
    assert "MTU: not set -> 1450" in refusal(operator, NETWORK_MTU="1450")
    operator.up()
    assert operator.up() == []


def test_the_mtu_reaches_every_overlay_even_with_the_files_of_an_earlier_release(tmp_path):
    add(
        made(tmp_path, released=True),
        services="web: {image: web}\n  api: {image: api, networks: [outer, inner]}",
        networks='outer: {external: true}\n  inner: {driver_opts: {encrypted: ""}}',
    )
    networks = Project(tmp_path, GIVEN | {"NETWORK_MTU": "1450"}).render()["networks"]

    assert {key: network.get("driver_opts") for key, network in networks.items()} == {
        "fog-network": {MTU_OPTION: "1450"},
        "default": {MTU_OPTION: "1450"},
        "inner": {MTU_OPTION: "1450", "encrypted": ""},
        "outer": None,
    }
    assert Project(tmp_path, GIVEN | {"NETWORK_MTU": ""}).render() == Project(tmp_path, GIVEN).render()


@pytest.mark.parametrize("value", ["0", "575", "65536", "1450.5", "auto"])
def test_an_impossible_mtu_is_refused(tmp_path, value):
    with pytest.raises(ConfigurationError, match=r"NETWORK_MTU: .* is not allowed"):
        Project(made(tmp_path), GIVEN | {"NETWORK_MTU": value}).render()


def test_a_renamed_volume_is_applied_unless_data_would_stay_behind(operator):
    edit(operator.place / "compose.yml", "  redis_data:\n", "  redis_data: {name: cache}\n")
    assert operator.up() == ["deploy redis"]

    edit(operator.place / "compose.yml", "  rabbitmq2_data:\n", "  rabbitmq2_data: {name: fast}\n")
    assert "fog_rabbitmq2_data -> fast: rabbitmq2 would leave its data behind" in refusal(operator)


def test_a_volumes_options_are_compared_on_its_hosts(operator, monkeypatch):
    answers = {
        "id-manager1": (200, {"Driver": "local", "Options": ON_DATA_DISK, "Labels": None}),
        "id-manager2": (200, {"Driver": "local", "Options": None, "Labels": None}),
        "id-manager3": (404, None),
    }

    def on_hosts(engine, stack, image, argv, seconds, only):
        monkeypatch.setattr(host_job, "_ask", lambda *_: answers[only[0]])
        return {only[0]: Completed(host_job.compare_volume(*argv[-2:]))}

    monkeypatch.setattr(containers, "on_hosts", on_hosts)
    edit(operator.place / "compose.yml", "  redis_data:\n", f"  redis_data: {{driver_opts: {ON_DATA_DISK}}}\n")
    [problem] = refusal(operator).splitlines()[1:]
    assert "the volume fog_redis_data on manager2 differs" in problem

    answers["id-manager2"] = (500, None)
    assert operator.up() == []
    assert "fog_redis_data on manager2 is as declared is unknown" in "\n".join(operator.said)


def test_another_mode_or_template_driver_is_refused(operator):
    add(operator.place, services="web: {image: web}")
    operator.up()
    compose = operator.place / "compose.yml"
    edit(compose, "{image: web}", "{image: web, deploy: {mode: global}}")
    edit(compose, "    file: ./redis.conf\n", "    file: ./redis.conf\n    template_driver: golang\n")

    message = refusal(operator)
    assert "docker service rm fog_web && rmqcluster up" in message
    assert "configs.redis_conf: Docker cannot change" in message
