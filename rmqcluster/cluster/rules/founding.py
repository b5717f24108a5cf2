"""Rules for a founder whose broker boots or runs, until the cluster is committed. Rule 530 applies to joiners too.

Before the commit, the broker may hold only its own account, and list only the nodes that have announced themselves to
this founding. A client that got in earlier would have its messages confirmed, and lose them if the founding were given
up. A founding whose broker holds anything else is *spoiled*, and is ended.

Each row of `RULES` has a number, conditions that must all hold, an outcome and a reason. `tables.py` merges the rows of
all files, and the matching row with the lowest number decides.
"""

from rmqcluster.base.steps import steps
from rmqcluster.cluster.core import evidence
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
from rmqcluster.cluster.rules.engine import Outcome, Rule, section, yielding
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

CONTENTS_SECONDS = 30.0  # how long an inspection of the broker's contents stays valid


def founding_boot(o: Observation) -> bool:
    """Tell whether the broker was booted to found the cluster, and its disk is still marked as founding."""
    return o.broker.purpose is Purpose.FOUND and evidence.stage(o) is Stage.FOUNDING


def cluster_committed(o: Observation) -> bool:
    """Tell whether this disk's cluster is committed, or this joiner has arrived in the one that is."""
    return evidence.is_committed(o) or (evidence.stage(o) is Stage.JOINING and evidence.arrived(o))


def announcements_agree(o: Observation) -> bool:
    """Tell whether the announcements alone do not contradict that this node is a member.

    A peer that confirmed it in a direct answer may have died and been replaced since.
    """
    return evidence.membership_confirmed(o.but(peer_views={})) is not False


def not_committed(o: Observation) -> bool:
    return not evidence.is_committed(o)


def claim_lost(o: Observation) -> bool:
    """Tell whether this node's claim is gone, or is not the one for which its broker was booted."""
    claim = o.store.claim if o.store else None
    return not evidence.claim_is_mine(o) or (claim is not None and claim.cluster_id != o.disk.cluster_id)


def founder_paused(o: Observation) -> bool:
    """Tell whether the broker has stopped its application while the claim still stands, so nothing was committed.

    `pause_minority` does that if the first joiner dies before the commit, because one of two is no majority.
    """
    claim_stands = o.store is not None and o.store.claim is not None and evidence.claim_is_mine(o)
    return claim_stands and broker_starting(o) and o.broker.was_ready and o.waited(o.broker.since, STANDING_SECONDS)


def founding_overdue(o: Observation) -> bool:
    """Tell whether this founding has taken so long that it should be given up.

    It gets more time, up to the limit for a slow boot, while its broker makes progress or a node may be joining. A
    joiner that is still starting must be making progress, or it would have exited.
    """
    is_being_joined = broker_ready(o) and any(
        peer.cluster_id == o.disk.cluster_id and peer.broker is not BrokerPhase.DOWN
        for peer in evidence.others(o).values()
    )
    # Announcements expire while Redis stalls, so a joiner may then be there unseen.
    may_be_joined = is_being_joined or not evidence.store_is_steady(o)
    return unproven_for_long(o) and (too_slow(o) or not (may_be_joined or makes_progress(o)))


def others_have_identity(o: Observation) -> bool:
    """Tell whether another node announces data that a founding must not ignore."""
    return bool(evidence.identities(o))


def uncommitted_stage(o: Observation) -> bool:
    """Tell whether this disk is still marked as founding or joining."""
    return evidence.stage(o) in (Stage.FOUNDING, Stage.JOINING)


def not_offered(o: Observation) -> bool:
    """Tell whether Redis does not name this founder as the master yet."""
    return o.store is not None and o.store.master != o.me


def remembered(o: Observation) -> Founding:
    """Return what the agent should remember about foundings after this observation.

    Each spoiled founding is recorded once, under its cluster id.
    """
    uninvited_since = (o.founding.uninvited_since or o.now) if uninvited(o) else None
    spoiled = dict(o.founding.spoiled)
    if unexpected := unexpected_contents(o):
        spoiled[o.disk.cluster_id or ""] = ", ".join(unexpected)
    return Founding(_company(o), uninvited_since, tuple(spoiled.items()))


def uninvited(o: Observation) -> list[str]:
    """Return the nodes that the founding broker lists, although they never announced themselves to this founding."""
    if evidence.stage(o) is not Stage.FOUNDING or o.view is None or evidence.is_committed(o):
        return []
    return sorted(node for node in o.view.members - {o.me} if (o.disk.cluster_id, node) not in _company(o))


def unexpected_contents(o: Observation) -> tuple[str, ...]:
    """Describe what the broker of an uncommitted founding holds, but must not hold.

    An uninvited member counts only after a while, because its announcement may be up to a TTL late.
    """
    if evidence.stage(o) is not Stage.FOUNDING or o.broker.phase is not BrokerPhase.READY or evidence.is_committed(o):
        return ()
    since = o.founding.uninvited_since
    allowance_seconds = o.policy.ttl_seconds + o.policy.heartbeat_seconds
    is_overdue = since is not None and evidence.was_read_after(o, since, allowance_seconds)
    stay_uninvited = evidence.store_is_steady(o) and is_overdue
    return (*(_contents(o) or ()), *(f"member {node}" for node in uninvited(o) if stay_uninvited))


def _company(o: Observation) -> frozenset[tuple[str, str]]:
    """Return every node that has announced itself so far, as a pair of its cluster id and its name."""
    return o.founding.company | {
        (peer.cluster_id, node) for node, peer in evidence.others(o).items() if peer.cluster_id
    }


def _contents(o: Observation) -> tuple[str, ...] | None:
    """Return what the broker holds that no founding creates, or None if this run of it was not inspected recently."""
    contents = o.founding.contents
    if contents is None or contents.at < o.broker.since or o.waited(contents.at, CONTENTS_SECONDS):
        return None
    return contents.strange


def spoiled_again(o: Observation) -> bool:
    """Tell whether more than one founding of this process has been spoiled."""
    return len(o.founding.spoiled) > 1


def has_unexpected_contents(o: Observation) -> bool:
    return bool(unexpected_contents(o))


def contents_unknown(o: Observation) -> bool:
    """Tell whether the broker's contents have to be inspected. After a failure, the next attempt waits a heartbeat."""
    failed_lately = o.act_failed_at is not None and not o.waited(o.act_failed_at, o.policy.heartbeat_seconds)
    return _contents(o) is None and not failed_lately


def has_only_expected_contents(o: Observation) -> bool:
    """Tell whether a recent inspection found nothing unexpected, and the broker lists no uninvited node."""
    return _contents(o) == () and not uninvited(o)


def end_spoiled(o: Observation) -> Outcome:
    """Give up the claim and kill the broker, because it holds something that no founding creates."""
    text = f"the founding broker holds what no founding creates ({', '.join(unexpected_contents(o))}): it is ended"
    return Outcome((AbandonClaim(text), KillBroker(text)), text, "waiting")


def hold_spoiled(o: Observation) -> Outcome:
    """Hold this node, because its foundings are spoiled again and again."""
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
    """Ask the founding broker which accounts, virtual hosts and queues it holds."""
    return Outcome((InspectFounding(),), f"founder is up: asking the broker of {o.me} what it holds", "founding")


def give_up_founding(o: Observation) -> Outcome:
    """Give up the claim and kill the broker, because another node has data."""
    text = f"another node has data ({', '.join(evidence.identities(o))}): this founding is abandoned"
    return Outcome((AbandonClaim(text), KillBroker(text)), text, "waiting")


def give_up_waiting(o: Observation) -> Outcome:
    """Give up the claim and kill the broker, because no majority has joined in time."""
    text = f"no majority has joined this founding within {o.now - o.broker.since:.0f} s: it is abandoned"
    return Outcome((AbandonClaim(text), KillBroker(text)), text, "waiting")


def kill_unclaimed(o: Observation) -> Outcome:
    """Kill a founding broker whose claim is lost."""
    return Outcome((KillBroker("the founding claim was lost"),), state="waiting")


def kill_paused(o: Observation) -> Outcome:
    """Kill a founding broker that has paused, so that the founding starts again."""
    text = "the founding broker paused: its first joiner is gone; the founding starts again"
    return Outcome((KillBroker(text),), text, "founding")


def promote(o: Observation) -> Outcome:
    """Mark the disk of this founder or joiner as a member's, after which it is never emptied."""
    assert o.disk.marker is not None, "guarded by uncommitted_stage"
    epoch = o.store.record.epoch if o.store and o.store.record else o.disk.marker.epoch
    cluster_id = evidence.committed_id(o) or o.disk.marker.cluster_id
    return Outcome((WriteMarker(cluster_id, Stage.MEMBER, epoch),), state="member")


def offer(o: Observation) -> Outcome:
    """Name this founder as the master, so that others can join it."""
    return Outcome((OfferFounder(o.me),), state="founding")


def commit(o: Observation) -> Outcome:
    """Write the cluster's record to Redis, which makes the founding final."""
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
        # A founder whose offer has no effect still gives up in time (555), so that another node can try.
        *yielding(Rule(540, (broker_ready, not_committed, not_offered), offer, "joiners need the founder's name")),
        Rule(545, (broker_ready, not_committed, contents_unknown, not_busy), inspect,
             "unknown contents must not be committed"),
        Rule(550, (broker_ready, not_committed, membership_confirmed, announcements_agree, has_only_expected_contents),
             commit, "a majority of the expected members list each other"),
        Rule(555, (not_committed, founding_overdue), give_up_waiting,
             "a founder that no node can join leaves the founding to another"),
        Rule(560, (broker_ready,), wait_for_members, "a founding is committed by a majority"),
    ),
)
