"""Hosts lose their power, and the network is cut between members, or between members and Redis."""

import time

from rmqcluster.client.server import look_up
from tests.robustness.scene import Scene
from tests.support.common import PATIENCE_SECONDS, never, wait_until
from tests.support.drivers.driver import REDIS, Links

SEEN_SECONDS = 26.0  # a silent cut is noticed by the brokers, and then judged by the monitor
GIVEN_UP_SECONDS = 6.0  # 2.6 s on a quiet machine
FLAP_SECONDS = 0.5
SLOW_FLAP_SECONDS = 5.0
CALM_SECONDS = 7.0  # after a burst of flaps, until TCP has certainly tried again


def d1_a_host_loses_its_power(scene: Scene) -> None:
    """No connection is closed, and its peers and its clients go on within seconds all the same."""
    node, limit = _apart_from_redis(scene), GIVEN_UP_SECONDS + scene.driver.overhead_seconds
    scene.may_restart(node)
    scene.ledger.reset_pauses()
    scene.driver.lose_hosts(node)
    never(lambda: scene.ledger.longest_pause_seconds() > limit, 2 * limit, "a publisher waits longer")
    scene.await_unregistered(node, SEEN_SECONDS)
    wait_until(lambda: scene.seen.master() in scene.others(node), scene.ttl + 5, "a live member is master")


def b4_all_hosts_lose_their_power(scene: Scene) -> None:
    scene.may_restart(*scene.nodes)
    scene.driver.lose_hosts(*scene.nodes)


def d1_a_host_is_cut_off(scene: Scene) -> None:
    """The majority serves and moves the labels, and each side says where it stands."""
    node, seen = _apart_from_redis(scene), scene.seen
    other = scene.any_but(node)
    scene.may_restart(node)
    uses_khepri = seen.uses_khepri(node)
    scene.driver.isolate_host(node)
    scene.await_unregistered(node, SEEN_SECONDS)
    wait_until(lambda: seen.master() in scene.others(node), scene.ttl + 5, "a live member is master")
    _await_clients_turned_away(scene, node, uses_khepri)
    wait_until(lambda: seen.report(node).get("verdict") in ("unavailable", "unknown"), SEEN_SECONDS, "it says so")
    wait_until(lambda: seen.report(other).get("verdict") == "degraded", SEEN_SECONDS, "the majority says so")
    assert seen.listed(other) == set(scene.nodes)
    scene.goes_on()


def d1_clients_are_led_past_a_host_that_is_cut_off(scene: Scene) -> None:
    """A client that asks a supervisor learns only of the brokers that serve."""
    node = scene.any_but()
    asked = scene.driver.supervisor(scene.any_but(node))
    hosts = {name: server.host for name, server in zip(scene.nodes, scene.driver.servers().listed, strict=True)}
    assert {server.host for server in look_up(asked)} == set(hosts.values())
    scene.may_restart(node)
    scene.driver.isolate_host(node)
    del hosts[node]
    wait_until(lambda: {server.host for server in look_up(asked)} == set(hosts.values()), SEEN_SECONDS, "two are named")


def d2_a_member_is_cut_off_from_its_peers_alone(scene: Scene) -> None:
    """It still reaches Redis, and learns there that the others serve. It takes no lease, and no member out."""
    node, seen = scene.any_but(scene.lease_holder()), scene.seen
    majority = scene.others(node)
    scene.may_restart(node)
    uses_khepri = seen.uses_khepri(node)
    scene.driver.cut([node], majority)
    _await_clients_turned_away(scene, node, uses_khepri)
    wait_until(lambda: all(seen.reasons(node, peer) for peer in majority), SEEN_SECONDS, "it names both its peers")
    wait_until(lambda: seen.report(node).get("verdict") == "degraded", SEEN_SECONDS, "it knows that the others serve")
    never(lambda: seen.lease_holder() == node, 2 * scene.ttl, "the minority took the lease")
    assert set(majority) <= seen.registered()
    wait_until(lambda: seen.master() in majority, scene.ttl + 5, "the master is a member that serves")
    assert all(seen.listed(member) == set(scene.nodes) for member in majority)
    scene.goes_on()


def e3_the_lease_holder_is_cut_off_from_its_peers(scene: Scene) -> None:
    """It gives its lease back, and one of the majority takes it and acts."""
    old, seen = scene.lease_holder(), scene.seen
    majority, epoch = scene.others(old), seen.epoch()
    scene.may_restart(old)
    scene.driver.cut([old], majority)
    wait_until(lambda: seen.lease_holder() in majority, SEEN_SECONDS, "one of the majority holds the lease")
    scene.goes_on()
    never(lambda: seen.lease_holder() == old, 2 * scene.ttl, "the minority took it back")
    acts = [event for event in seen.events(scene.began) if int(event["epoch"] or 0) > epoch]
    assert {event["actor"] for event in acts} <= set(majority), acts


def d3_only_the_minority_reaches_redis(scene: Scene) -> None:
    """The majority's heartbeats end, but the third member sees their brokers."""
    node = scene.any_but()
    _cut_majority_off(scene, node, REDIS)
    assert scene.seen.lease_holder() in (None, node)


def d3_only_a_member_without_peers_reaches_redis(scene: Scene) -> None:
    """It misses both their heartbeats and their brokers, but is no majority."""
    node = scene.any_but()
    scene.may_restart(node)
    _cut_majority_off(scene, node, REDIS, node)
    assert scene.seen.lease_holder() is None


def _cut_majority_off(scene: Scene, minority: str, *unreachable: str) -> None:
    majority, seen = scene.others(minority), scene.seen
    brokers = seen.brokers()
    scene.driver.cut(majority, unreachable)
    wait_until(lambda: not any(map(seen.has_heartbeat, majority)), 2 * scene.ttl, "their heartbeats end")
    never(lambda: not set(majority) <= seen.registered(), SEEN_SECONDS, "a running member was taken out")
    assert seen.brokers() == brokers
    scene.goes_on()


def d4_one_direction_between_two_members_drops(scene: Scene) -> None:
    """It is reported, and no broker forgets another."""
    sender, seen = scene.any_but(), scene.seen

    def is_reported() -> bool:
        return any(seen.reasons(node, "BAD LINK") or seen.reasons(node, "PAUSED") for node in scene.nodes)

    scene.may_restart(*scene.nodes)  # Mnesia pauses all that it cannot tell to be a majority
    scene.driver.drop(sender, [scene.any_but(sender)])
    wait_until(is_reported, SEEN_SECONDS, "a member reports that two do not see each other")
    never(lambda: any(map(seen.has_forgotten_one, scene.nodes)), 2 * scene.ttl, "a member was forgotten")


def d6_one_member_does_not_reach_redis(scene: Scene) -> None:
    """It stays a member and serves, and the others say where to look."""
    node, seen = scene.any_but(), scene.seen
    other = scene.any_but(node)
    scene.driver.cut([node], [REDIS])
    wait_until(lambda: not seen.has_heartbeat(node), 2 * scene.ttl, "its heartbeat ends")
    never(lambda: node not in seen.registered(), SEEN_SECONDS, "it was taken out")
    [reason, *_] = wait_until(lambda: seen.reasons(other, node), 5, "the others report it")
    assert "BAD LINK" in reason
    assert "and Redis: no answer" in reason
    scene.goes_on()


def d7_a_link_flaps(scene: Scene) -> None:
    """No label moves. On Mnesia, that holds only for bursts that are shorter than half the grace period."""
    node, seen = scene.any_but(), scene.seen
    master, epoch = scene.master(), seen.epoch()
    break_seconds = FLAP_SECONDS if seen.uses_khepri(node) else CALM_SECONDS
    for up_seconds in 6 * [FLAP_SECONDS, FLAP_SECONDS, FLAP_SECONDS, FLAP_SECONDS, break_seconds]:
        _cut_briefly(scene, node)
        never(lambda: seen.registered() != set(scene.nodes), up_seconds, "the members changed")
    scene.await_members(*scene.nodes)
    assert seen.master() == master
    assert seen.epoch() <= epoch + 1
    assert len(seen.rebalances(scene.began)) <= 1


def d7_a_link_flaps_without_a_break(scene: Scene) -> None:
    """All of TCP's retries may fall into outages, so the brokers may drop the link. They heal, and lose nothing."""
    node = scene.any_but()
    scene.may_restart(*scene.nodes)  # Mnesia pauses both ends of a dropped link
    for _ in range(40):
        _cut_briefly(scene, node)
        time.sleep(FLAP_SECONDS)  # the fault itself
    scene.await_members(*scene.nodes)
    assert not any(map(scene.seen.has_forgotten_one, scene.nodes))


def d7_a_link_flaps_for_five_minutes(scene: Scene) -> None:
    """Each break is long enough for TCP's next retry, so no broker restarts or is forgotten."""
    node = scene.any_but()
    for _ in range(30):
        _cut_briefly(scene, node, SLOW_FLAP_SECONDS)
        never(lambda: not all(map(scene.seen.takes_clients, scene.nodes)), SLOW_FLAP_SECONDS, "a broker paused")
    scene.await_members(*scene.nodes)
    assert not any(map(scene.seen.has_forgotten_one, scene.nodes))
    assert len(scene.seen.rebalances(scene.began)) <= 1


def _cut_briefly(scene: Scene, node: str, seconds: float = FLAP_SECONDS) -> None:
    scene.driver.isolate_host(node)
    time.sleep(seconds)  # the fault itself
    scene.driver.reconnect()


def _apart_from_redis(scene: Scene) -> str:
    """The master if it can be: its loss asks the most."""
    master, shared = scene.master(), [node for node in scene.nodes if scene.driver.shares_host_with_redis(node)]
    return scene.any_but(*shared) if master in shared else master


def _await_clients_turned_away(scene: Scene, node: str, uses_khepri: bool) -> None:
    """Wait until a member that was just cut off is not ready, and on Mnesia until RabbitMQ has closed its ports."""
    seen = scene.seen
    if isinstance(scene.driver, Links):
        wait_until(lambda: seen.page(node, "readyz").startswith("not ready"), SEEN_SECONDS, "the minority is not ready")
    if not uses_khepri:
        # RabbitMQ promises no time: it first tries to reach its peers, and then waits for its plugins to stop.
        wait_until(lambda: not seen.takes_clients(node), PATIENCE_SECONDS, "the minority lets no client in")
