"""A founder whose broker boots or runs, until the cluster is committed.

It may hold its own account and the members that announced themselves to it. An earlier client would have its messages
confirmed, and lose them when the founding is given up.
"""

from rmqcluster.base.steps import steps
from rmqcluster.cluster.core import evidence as e
from rmqcluster.cluster.core.actions import (
    AbandonClaim,
    CommitFounding,
    InspectFounding,
    KillBroker,
    OfferFounder,
    WriteMarker,
)
from rmqcluster.cluster.core.founding_facts import Founding
from rmqcluster.cluster.core.model import BrokerPhase, Observation, Purpose, Stage
from rmqcluster.cluster.core.remarks import HoldKind
from rmqcluster.cluster.rules.engine import Outcome, Rule, section
from rmqcluster.cluster.rules.shared import (
    STANDING_SECONDS,
    broker_ready,
    broker_starting,
    holding,
    makes_progress,
    membership_confirmed,
    not_busy,
    too_slow,
    unproven_for_long,
)

CONTENTS_SECONDS = 30.0  # how long an answer counts


def founding_boot(o: Observation) -> bool:
    return o.broker.purpose is Purpose.FOUND and e.stage(o) is Stage.FOUNDING


def cluster_committed(o: Observation) -> bool:
    return e.is_committed(o) or (e.stage(o) is Stage.JOINING and e.arrived(o))


def announcements_agree(o: Observation) -> bool:
    """Do the announcements not contradict the proof? A peer that answered directly may have died and been replaced."""
    return e.membership_confirmed(o.but(peer_views={})) is not False


def not_committed(o: Observation) -> bool:
    return not e.is_committed(o)


def claim_lost(o: Observation) -> bool:
    """My claim is gone, or is another than the one that this broker was booted for."""
    claim = o.store.claim if o.store else None
    return not e.claim_is_mine(o) or (claim is not None and claim.cluster_id != o.disk.cluster_id)


def founder_paused(o: Observation) -> bool:
    """Did my broker stop its application while its claim stands, so that nothing was committed?

    `pause_minority` does that when its first joiner dies before the commit: one of two is no majority.
    """
    stands = o.store is not None and o.store.claim is not None and e.claim_is_mine(o)
    return stands and broker_starting(o) and o.broker.was_ready and o.waited(o.broker.since, STANDING_SECONDS)


def founding_overdue(o: Observation) -> bool:
    """A joiner that is still starting makes progress, or it would have exited."""
    is_being_joined = broker_ready(o) and any(
        said.cluster_id == o.disk.cluster_id and said.broker is not BrokerPhase.DOWN for said in e.others(o).values()
    )
    may_be_joined = is_being_joined or not e.store_is_steady(o)  # announcements expire while Redis stalls
    return unproven_for_long(o) and (too_slow(o) or not (may_be_joined or makes_progress(o)))


def others_have_identity(o: Observation) -> bool:
    return bool(e.identities(o))


def uncommitted_stage(o: Observation) -> bool:
    return e.stage(o) in (Stage.FOUNDING, Stage.JOINING)


def not_offered(o: Observation) -> bool:
    return o.store is not None and o.store.master != o.me


def remembered(o: Observation) -> Founding:
    """What to remember after this observation. A spoiled founding counts once."""
    since = (o.founding.uninvited_since or o.now) if uninvited(o) else None
    spoiled = dict(o.founding.spoiled)
    if found := unexpected_contents(o):
        spoiled[o.disk.cluster_id or ""] = ", ".join(found)
    return Founding(_company(o), since, tuple(spoiled.items()))


def uninvited(o: Observation) -> list[str]:
    """Nodes that my founding broker lists though they never announced themselves to this founding."""
    if e.stage(o) is not Stage.FOUNDING or o.view is None or e.is_committed(o):
        return []
    return sorted(n for n in o.view.members - {o.me} if (o.disk.cluster_id, n) not in _company(o))


def unexpected_contents(o: Observation) -> tuple[str, ...]:
    """What my uncommitted founding must not hold; an announcement may be late by up to its TTL."""
    if e.stage(o) is not Stage.FOUNDING or o.broker.phase is not BrokerPhase.READY or e.is_committed(o):
        return ()
    since, late = o.founding.uninvited_since, o.policy.ttl_seconds + o.policy.heartbeat_seconds
    stay = e.store_is_steady(o) and since is not None and o.waited(since, late)
    return (*(_contents(o) or ()), *(f"member {n}" for n in uninvited(o) if stay))


def _company(o: Observation) -> frozenset[tuple[str, str]]:
    return o.founding.company | {(a.cluster_id, n) for n, a in e.others(o).items() if a.cluster_id}


def _contents(o: Observation) -> tuple[str, ...] | None:
    """What my broker holds that no founding created; None if this run of it was not asked recently."""
    known = o.founding.contents
    if known is None or known.at < o.broker.since or o.waited(known.at, CONTENTS_SECONDS):
        return None
    return known.strange


def spoiled_again(o: Observation) -> bool:
    return len(o.founding.spoiled) > 1


def has_unexpected_contents(o: Observation) -> bool:
    return bool(unexpected_contents(o))


def contents_unknown(o: Observation) -> bool:
    """After a failure the broker is asked again a heartbeat later."""
    failed_lately = o.act_failed_at is not None and not o.waited(o.act_failed_at, o.policy.heartbeat_seconds)
    return _contents(o) is None and not failed_lately


def has_only_expected_contents(o: Observation) -> bool:
    return _contents(o) == () and not uninvited(o)


def end_spoiled(o: Observation) -> Outcome:
    text = f"the founding broker holds what no founding creates ({', '.join(unexpected_contents(o))}): it is ended"
    return Outcome((AbandonClaim(text), KillBroker(text)), text, "waiting")


def hold_spoiled(o: Observation) -> Outcome:
    return holding(
        f"FOUNDING ENDED {len(o.founding.spoiled)} times without creating a cluster: "
        f"its new broker already held {o.founding.spoiled[-1][1]}.",
        steps(
            "find what creates that, and remove it. Look at the broker's own files and variables, at scripts that run "
            "rabbitmqctl, and for another cluster with the same node names",
            "then restart this node",
        ),
        HoldKind.SPOILED_FOUNDING,
    )


def inspect(o: Observation) -> Outcome:
    return Outcome((InspectFounding(),), f"founder is up: asking the broker of {o.me} what it holds", "founding")


def give_up_founding(o: Observation) -> Outcome:
    text = f"another node has data ({', '.join(e.identities(o))}): this founding is abandoned"
    return Outcome((AbandonClaim(text), KillBroker(text)), text, "waiting")


def give_up_waiting(o: Observation) -> Outcome:
    text = f"no majority has joined this founding within {o.now - o.broker.since:.0f} s: it is abandoned"
    return Outcome((AbandonClaim(text), KillBroker(text)), text, "waiting")


def kill_unclaimed(o: Observation) -> Outcome:
    return Outcome((KillBroker("the founding claim was lost"),), state="waiting")


def kill_paused(o: Observation) -> Outcome:
    text = "the founding broker paused: its first joiner is gone; the founding starts again"
    return Outcome((KillBroker(text),), text, "founding")


def promote(o: Observation) -> Outcome:
    assert o.disk.marker is not None, "guarded by uncommitted_stage"
    epoch = o.store.record.epoch if o.store and o.store.record else o.disk.marker.epoch
    cluster_id = e.committed_id(o) or o.disk.marker.cluster_id
    return Outcome((WriteMarker(cluster_id, Stage.MEMBER, epoch),), state="member")


def offer(o: Observation) -> Outcome:
    return Outcome((OfferFounder(o.me),), state="founding")


def commit(o: Observation) -> Outcome:
    assert o.disk.marker is not None, "guarded by founding_boot"
    return Outcome((CommitFounding(o.disk.marker.cluster_id),), state="founding")


def wait_for_members(o: Observation) -> Outcome:
    strangers = uninvited(o)
    text = f"founder is up: waiting for {o.policy.majority} members that list each other"
    if strangers:
        text = f"founder is up: its broker lists {', '.join(strangers)}, not announced to this founding yet"
    return Outcome(text=text, state="founding")


# fmt: off
RULES = (
    *section(founding_boot,
        Rule(510, (not_committed, others_have_identity), give_up_founding, "data outranks a founding"),
        Rule(520, (not_committed, claim_lost), kill_unclaimed, "a founder without a claim must not run"),
        Rule(525, (not_committed, founder_paused), kill_paused, "it waits for a joiner that may never come back"),
    ),
    Rule(530, (uncommitted_stage, cluster_committed, membership_confirmed, announcements_agree), promote,
         "the cluster is committed and this member is proven"),
    *section(founding_boot,
        Rule(535, (not_committed, has_unexpected_contents), end_spoiled,
             "before the commit only its own accounts, queues and members may be in it"),
        Rule(540, (broker_ready, not_committed, not_offered), offer, "joiners need the founder's name"),
        Rule(545, (broker_ready, not_committed, contents_unknown, not_busy), inspect,
             "unknown contents must not be committed"),
        Rule(550, (broker_ready, not_committed, membership_confirmed, announcements_agree, has_only_expected_contents),
             commit, "a majority of the expected members list each other"),
        Rule(555, (not_committed, founding_overdue), give_up_waiting,
             "a founder that no node can join leaves the founding to another"),
        Rule(560, (broker_ready,), wait_for_members, "a founding is committed by a majority"),
    ),
)
