"""A blank disk: it joins the existing cluster, or founds one when a majority is blank. Without Redis it waits."""

from rmqcluster.base.commands import STATUS, Advice, Command
from rmqcluster.base.steps import steps
from rmqcluster.cluster.core import evidence as e
from rmqcluster.cluster.core.actions import AbandonClaim, ClaimFounding, ExitProcess, StartBroker
from rmqcluster.cluster.core.evidence import claim_is_mine
from rmqcluster.cluster.core.model import Observation, Purpose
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
    no_operation,
    no_place_left,
    request_join,
    target_known,
    wait_for_operation,
)
from rmqcluster.errors import ExitCode


def redis_silent(o: Observation) -> bool:
    return o.store is None


def redis_refused(o: Observation) -> bool:
    return o.store_refused


def redis_wait_over(o: Observation) -> bool:
    return o.waited(max(o.started_at, o.store_since), o.policy.redis_wait_seconds)


def cookie_differs(o: Observation) -> bool:
    """The cluster's record, or most of those that announce themselves, are signed with another cookie than mine."""
    if o.store is None or o.store.record is not None:
        return False
    return o.store.record_is_foreign or len(o.store.strangers) > len(e.others(o))


def cluster_exists(o: Observation) -> bool:
    return e.committed_id(o) is not None or bool(e.identities(o))


def master_wait_over(o: Observation) -> bool:
    return o.waited(max(o.hopeless_since, o.store_since), o.policy.master_wait_seconds)


def only_blank_disks_present(o: Observation) -> bool:
    """Are most of the members present, none of them with data? Held ones count as well."""
    return not e.identities(o) and len({o.me, *e.others(o)} - e.undecided(o).keys()) >= o.policy.majority


def claim_already_used(o: Observation) -> bool:
    """Did this disk already boot, or begin to, for the claim that I hold? Joiners may have met that broker."""
    claim, marker = o.store.claim if o.store else None, o.disk.marker
    return marker is not None and claim is not None and marker.cluster_id == claim.cluster_id


def another_cluster_seen(o: Observation) -> bool:
    return e.open_claim(o) is None


def founding_open(o: Observation) -> bool:
    """No record, no claim, no node with data, a blank majority, and no cluster ever seen by this process."""
    free = o.store is not None and o.store.record is None and o.store.claim is None
    return free and o.seen_cluster_id is None and len(e.blank_announcements(o)) >= o.policy.majority


def join_not_granted(o: Observation) -> bool:
    """Joins of a committed cluster are operations; those of a founding disrupt nothing."""
    return e.committed_id(o) is not None and not join_is_granted(o)


def missing_for_founding(o: Observation) -> str:
    """What a founding is still waiting for."""
    blanks = e.blank_announcements(o)
    missing = o.policy.majority - len(blanks)
    if claim := e.open_claim(o):
        return f"{claim.node} claims the founding: waiting until its broker boots"
    if o.seen_cluster_id is not None:
        return f"cluster {cluster_name(o.seen_cluster_id)} was seen before: waiting for a member with data"
    waits = [f"{n} had joined {', '.join(sorted(whom))}" for n, whom in sorted(e.undecided(o).items())]
    if missing > 0 and waits:
        return f"a founding was under way when Redis was emptied: {'; '.join(waits)}, who has not reported the outcome"
    if missing > 0:
        return (
            f"{len(blanks)} of {o.policy.size} announced blank disks ({', '.join(blanks)}); "
            f"a founding needs {missing} more"
        )
    return "waiting for the result of the founding claim"


def exit_refused(o: Observation) -> Outcome:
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
    found = ", ".join(sorted(o.store.strangers)) if o.store is not None else ""
    return holding(
        f"Erlang cookie differs from that of {found or 'the cluster whose record is in Redis'}, or it runs an older "
        "rmqcluster.",
        steps(
            "set the same RABBITMQ_ERLANG_COOKIE (or _FILE) on all members, and update them all",
            "if this one had the wrong cookie, also delete .erlang.cookie in its home directory",
        ),
        HoldKind.COOKIE,
    )


def hold_all_blank(o: Observation) -> Outcome:
    record = o.store.record if o.store else None
    return holding(
        f"Redis remembers cluster {cluster_name(record.cluster_id if record else None)}, "
        "but every disk that announced itself is blank.",
        steps(
            "start a member that has its disk",
            Advice("if all disks are gone for good, allow a new, empty cluster: ", Command("clear --identity")),
        ),
        HoldKind.ALL_BLANK,
    )


def exit_without_master(o: Observation) -> Outcome:
    text = (
        f"no proven master for {o.policy.master_wait_seconds:g} s and the disk is blank: {missing_for_founding(o)}; "
        f"see `{STATUS}` on a running member"
    )
    return Outcome((ExitProcess(ExitCode.UNREACHABLE, text),), text, "failed")


def wait_for_master(o: Observation) -> Outcome:
    name = cluster_name(e.committed_id(o))
    return Outcome(text=f"cluster {name} exists: waiting for a proven master to join", state="waiting")


def start_new_founding(o: Observation) -> Outcome:
    text = "the founding broker exited: this claim is given up, a new founding gets its own id"
    return Outcome((AbandonClaim(text),), text, "waiting")


def give_up_claim(o: Observation) -> Outcome:
    text = f"cluster {cluster_name(o.seen_cluster_id)} was seen since this node claimed a founding: it is abandoned"
    return Outcome((AbandonClaim(text),), text, "waiting")


def found(o: Observation) -> Outcome:
    claim = o.store.claim if o.store else None
    assert claim is not None, "guarded by claim_is_mine with a reading"
    boot = StartBroker(Purpose.FOUND, claim.cluster_id, None, claim.epoch, fresh=True)
    return Outcome((boot,), f"founding cluster {cluster_name(claim.cluster_id)}", "founding")


def claim(o: Observation) -> Outcome:
    return Outcome((ClaimFounding(),), state="waiting")


def wait_for_blank_majority(o: Observation) -> Outcome:
    seen_before = o.seen_cluster_id is not None and not e.open_claim(o)
    return Outcome(text=missing_for_founding(o), state="waiting", code=Code.FIXABLE if seen_before else None)


# fmt: off
RULES = section(broker_down,
    Rule(405, (redis_silent, redis_refused), exit_refused, "waiting does not fix a wrong password"),
    Rule(410, (redis_silent, redis_wait_over), exit_without_redis, "a blank node does nothing without Redis"),
    Rule(420, (redis_silent,), wait_for_redis, "a blank node does nothing without Redis"),
    Rule(430, (cookie_differs,), hold_different_cookie,
         "brokers with different cookies cannot connect, and a second cluster must not start beside theirs"),
    Rule(443, (target_known, no_place_left), hold_surplus,
         "each surplus member makes the loss of the majority more likely"),
    Rule(445, (target_known, join_not_granted, no_operation), request_join, "one disruptive operation at a time"),
    Rule(447, (target_known, join_not_granted), wait_for_operation, "one disruptive operation at a time"),
    Rule(450, (target_known,), join, "a blank node joins the proven master"),
    Rule(460, (cluster_exists, only_blank_disks_present), hold_all_blank,
         "founding again would create a second cluster under one prefix"),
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
