"""Rules for a node whose disk is blank: it joins the existing cluster, or founds one if a majority is blank.

It does neither without Redis. These rows come last for a broker that is down, so they also apply to a disk that holds
only an unfinished founding or join, which is emptied before the boot, and to a member that has lost its data and was
forgotten. A founding is *spoiled* if its broker holds something that no founding creates; see `founding.py`.

Each row of `RULES` has a number, conditions that must all hold, an outcome and a reason. `tables.py` merges the rows of
all files, and the matching row with the lowest number decides.
"""

from rmqcluster.base.commands import STATUS, Advice, Command
from rmqcluster.base.steps import steps
from rmqcluster.cluster.core import evidence
from rmqcluster.cluster.core.actions import AbandonClaim, ClaimFounding, ExitProcess, StartBroker
from rmqcluster.cluster.core.evidence import claim_is_mine
from rmqcluster.cluster.core.model import DiskKind, Observation, Purpose
from rmqcluster.cluster.core.recovery import start_again_empty
from rmqcluster.cluster.core.remarks import Code, HoldKind
from rmqcluster.cluster.rules.engine import Outcome, Rule, section
from rmqcluster.cluster.rules.founding import hold_spoiled, spoiled_again
from rmqcluster.cluster.rules.shared import (
    broker_down,
    cluster_name,
    hold_surplus,
    holding,
    join,
    join_is_granted,
    join_would_cost_majority,
    no_operation,
    no_place_left,
    put_off_join,
    request_join,
    target_known,
    wait_for_operation,
)
from rmqcluster.errors import ExitCode


def redis_silent(o: Observation) -> bool:
    """Tell whether there is no recent reading of Redis."""
    return o.store is None


def redis_refused(o: Observation) -> bool:
    """Tell whether Redis rejects this node, because of a wrong password or a missing permission."""
    return o.store_refused


def redis_wait_over(o: Observation) -> bool:
    """Tell whether this node has waited for Redis as long as it is configured to."""
    return o.waited(max(o.started_at, o.store_since), o.policy.redis_wait_seconds)


def cookie_differs(o: Observation) -> bool:
    """Tell whether the cluster's record, or most of the other announcements, are signed with another Erlang cookie.

    The announcements do not count if Redis has a record with our own signature.
    """
    if o.store is None or o.store.record is not None:
        return False
    return o.store.record_is_foreign or len(o.store.strangers) > len(evidence.others(o))


def cluster_exists(o: Observation) -> bool:
    """Tell whether a committed cluster is known, or another node announces data that a founding must not ignore."""
    return evidence.committed_id(o) is not None or bool(evidence.identities(o))


def master_wait_over(o: Observation) -> bool:
    """Tell whether there has been nobody to join, and no founding, for as long as a master is waited for."""
    return o.waited(max(o.hopeless_since, o.store_since), o.policy.master_wait_seconds)


def only_blank_disks_present(o: Observation) -> bool:
    """Tell whether a majority of the members is present, and none of them has data.

    Held nodes count too. A node whose unfinished join may have succeeded does not.
    """
    return (
        not evidence.identities(o)
        and len({o.me, *evidence.others(o)} - evidence.undecided(o).keys()) >= o.policy.majority
    )


def no_sound_data_present(o: Observation) -> bool:
    """Tell whether some disks belong to a cluster, and all are held because their data is lost, old or damaged."""
    peers = [peer for peer in evidence.others(o).values() if peer.has_identity]
    return bool(peers) and all(peer.held and (peer.disk is DiskKind.AMNESIC or peer.damage) for peer in peers)


def no_usable_data_present(o: Observation) -> bool:
    """Tell whether none of the nodes that are present can become the master without the operator."""
    return only_blank_disks_present(o) or no_sound_data_present(o)


def claim_already_used(o: Observation) -> bool:
    """Tell whether a broker has already begun to boot on this disk for the current claim.

    Joiners may have met that broker.
    """
    claim = o.store.claim if o.store else None
    marker = o.disk.marker
    return marker is not None and claim is not None and marker.cluster_id == claim.cluster_id


def another_cluster_seen(o: Observation) -> bool:
    """Tell whether this process has seen a committed cluster other than the one that the claim would found.

    This is also true if there is no claim, so its row checks `claim_is_mine` first.
    """
    return evidence.open_claim(o) is None


def founding_open(o: Observation) -> bool:
    """Tell whether this node may claim the founding.

    That needs a majority of blank disks, neither a record nor a claim in Redis, and that this process has never seen a
    cluster. The rows above have already ruled out that another node has data.
    """
    is_unclaimed = o.store is not None and o.store.record is None and o.store.claim is None
    return is_unclaimed and o.seen_cluster_id is None and len(evidence.blank_announcements(o)) >= o.policy.majority


def join_not_granted(o: Observation) -> bool:
    """Tell whether this node still needs the lease holder's permission to join.

    Joining a committed cluster is an operation. Joining a founding disrupts nothing, and needs no permission.
    """
    return evidence.committed_id(o) is not None and not join_is_granted(o)


def join_is_blocked(o: Observation) -> bool:
    """Tell whether the lease holder announces an obstacle to this node's join, such as replicas under its name."""
    return evidence.blocker(o) is not None


def wait_for_blocker(o: Observation) -> Outcome:
    """Wait without requesting the join. Hold the node if the obstacle needs the operator, or lasts too long."""
    blocker = evidence.blocker(o)
    assert blocker is not None, "guarded by join_is_blocked"
    if not blocker.kind.holds and not o.waited(o.broker.since, o.policy.master_wait_seconds):
        return Outcome(text=f"cannot join yet: {blocker.what}", state="waiting")
    return holding(
        f"BLANK DISK under a name that queues still list; client ports CLOSED. Nothing was done: {blocker.what}",
        "remove the obstacle that its HELD line names; then it joins by itself",
        HoldKind.BLANK_DISK,
    )


def missing_for_founding(o: Observation) -> str:
    """Describe what a founding is still waiting for."""
    blanks = evidence.blank_announcements(o)
    missing = o.policy.majority - len(blanks)
    if claim := evidence.open_claim(o):
        return f"{claim.node} claims the founding: waiting until its broker boots"
    if o.seen_cluster_id is not None:
        return f"cluster {cluster_name(o.seen_cluster_id)} was seen before: waiting for a member with data"
    joins = [
        f"{node} had joined {', '.join(sorted(members))}" for node, members in sorted(evidence.undecided(o).items())
    ]
    if missing > 0 and joins:
        return f"a founding was under way when Redis was emptied: {'; '.join(joins)}, who has not reported the outcome"
    if missing > 0:
        return (
            f"{len(blanks)} of {o.policy.size} announced blank disks ({', '.join(blanks)}); "
            f"a founding needs {missing} more"
        )
    return "waiting for the result of the founding claim"


def exit_refused(o: Observation) -> Outcome:
    """Exit with a configuration error, because Redis rejects this node."""
    return Outcome((ExitProcess(ExitCode.CONFIGURATION, o.store_trouble),), o.store_trouble, "failed")


def exit_without_redis(o: Observation) -> Outcome:
    text = (
        f"Redis did not answer for {o.policy.redis_wait_seconds:g} s ({o.store_trouble}) and the disk is blank; "
        "check REDIS_HOST, REDIS_PASS and the Redis service"
    )
    return Outcome((ExitProcess(ExitCode.UNREACHABLE, text),), text, "failed")


def wait_for_redis(o: Observation) -> Outcome:
    return Outcome(text=f"blank disk: waiting for Redis ({o.store_trouble or 'no reply yet'})", state="waiting")


def hold_different_cookie(o: Observation) -> Outcome:
    others = ", ".join(sorted(o.store.strangers)) if o.store is not None else ""
    return holding(
        f"Erlang cookie differs from that of {others or 'the cluster whose record is in Redis'}, or it runs an older "
        "rmqcluster.",
        steps(
            "set the same RABBITMQ_ERLANG_COOKIE (or _FILE) on all members, and update them all",
            "if this one had the wrong cookie, also delete .erlang.cookie in its home directory",
        ),
        HoldKind.COOKIE,
    )


def hold_all_blank(o: Observation) -> Outcome:
    """Hold this node, because Redis remembers a cluster of which no disk is present."""
    record = o.store.record if o.store else None
    return holding(
        f"Redis remembers cluster {cluster_name(record.cluster_id if record else None)}, "
        "but no disk that announced itself has a member's data.",
        steps(
            "start a member that has its disk",
            Advice("if all disks are gone for good, allow a new, empty cluster: ", Command("clear --identity")),
        ),
        HoldKind.ALL_BLANK,
    )


def hold_without_sound_data(o: Observation) -> Outcome:
    """Hold this node, because no member that is present can boot by itself."""
    nodes = evidence.identities(o)
    holds = [evidence.others(o)[node].held for node in nodes]
    names = ", ".join(nodes)
    last_resort = f"if there is none, follow the advice for {names}"
    if all(hold and hold.kind is HoldKind.BLANK_DISK for hold in holds):
        last_resort = start_again_empty(names)
    return holding(
        f"BLANK DISK, and nobody to join: the data on {names} is lost or cannot be used as it is.",
        steps("start a member that has a sound disk", last_resort),
        HoldKind.BLANK_DISK,
    )


def hold_without_master(o: Observation) -> Outcome:
    """Hold this node, with advice that depends on whether any disk still belongs to the cluster."""
    return hold_without_sound_data(o) if evidence.identities(o) else hold_all_blank(o)


def exit_without_master(o: Observation) -> Outcome:
    text = (
        f"no proven master for {o.policy.master_wait_seconds:g} s and the disk is blank: {missing_for_founding(o)}; "
        f"see `{STATUS}` on a running member"
    )
    return Outcome((ExitProcess(ExitCode.UNREACHABLE, text),), text, "failed")


def wait_for_master(o: Observation) -> Outcome:
    name = cluster_name(evidence.committed_id(o))
    return Outcome(text=f"cluster {name} exists: waiting for a proven master to join", state="waiting")


def start_new_founding(o: Observation) -> Outcome:
    """Give up a claim whose broker has exited, so that the next founding gets a new cluster id."""
    text = "the founding broker exited: this claim is given up, a new founding gets its own id"
    return Outcome((AbandonClaim(text),), text, "waiting")


def give_up_claim(o: Observation) -> Outcome:
    """Give up the claim, because this process has seen another cluster since it made it."""
    text = f"cluster {cluster_name(o.seen_cluster_id)} was seen since this node claimed a founding: it is abandoned"
    return Outcome((AbandonClaim(text),), text, "waiting")


def found(o: Observation) -> Outcome:
    """Found the cluster: boot the broker on an emptied disk, under the cluster id of the claim."""
    claim = o.store.claim if o.store else None
    assert claim is not None, "guarded by claim_is_mine with a reading"
    boot = StartBroker(Purpose.FOUND, claim.cluster_id, None, claim.epoch, fresh=True)
    return Outcome((boot,), f"founding cluster {cluster_name(claim.cluster_id)}", "founding")


def claim(o: Observation) -> Outcome:
    """Ask Redis for the right to found the cluster."""
    return Outcome((ClaimFounding(),), state="waiting")


def wait_for_blank_majority(o: Observation) -> Outcome:
    """Wait until a founding is possible. If a cluster was seen before, report the wait as one for the operator."""
    seen_before = o.seen_cluster_id is not None and not evidence.open_claim(o)
    return Outcome(text=missing_for_founding(o), state="waiting", code=Code.FIXABLE if seen_before else None)


# fmt: off
RULES = section(broker_down,
    Rule(405, (redis_silent, redis_refused), exit_refused, "waiting does not fix a wrong password"),
    Rule(410, (redis_silent, redis_wait_over), exit_without_redis, "a blank node does nothing without Redis"),
    Rule(420, (redis_silent,), wait_for_redis, "a blank node does nothing without Redis"),
    Rule(430, (cookie_differs,), hold_different_cookie,
         "brokers with different cookies cannot connect, and a second cluster must not start beside theirs"),
    Rule(442, (target_known, join_not_granted, join_is_blocked), wait_for_blocker,
         "its requests would keep the lease holder from removing its old replicas"),
    Rule(443, (target_known, no_place_left), hold_surplus,
         "each surplus member makes the loss of the majority more likely"),
    Rule(444, (join_would_cost_majority,), put_off_join, "a join that breaks off must leave a majority"),
    Rule(445, (target_known, join_not_granted, no_operation), request_join, "one disruptive operation at a time"),
    Rule(447, (target_known, join_not_granted), wait_for_operation, "one disruptive operation at a time"),
    Rule(450, (target_known,), join, "a blank node joins the proven master"),
    Rule(460, (cluster_exists, no_usable_data_present), hold_without_master,
         "no master appears until the operator decides, and a founding would create a second cluster"),
    Rule(470, (cluster_exists, master_wait_over), exit_without_master, "every wait has a timeout"),
    Rule(480, (cluster_exists,), wait_for_master, "one prefix, one cluster"),
    Rule(482, (spoiled_again,), hold_spoiled, "a third founding would fail like the two before"),
    Rule(483, (claim_is_mine, claim_already_used), start_new_founding,
         "one id, one broker: nodes that joined the old broker must not count as members of the next"),
    Rule(484, (claim_is_mine, another_cluster_seen), give_up_claim, "a member that was heard may only hang"),
    Rule(485, (claim_is_mine,), found, "the claim is mine: the intent is written to disk first"),
    Rule(490, (founding_open,), claim, "a majority announced blank disks and no node has data"),
    Rule(492, (master_wait_over,), exit_without_master, "every wait has a timeout"),
    Rule(495, (), wait_for_blank_majority, "a founding needs blank announcements from a majority"),
)
