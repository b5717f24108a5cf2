"""The handlers for health checks.

They say whether this member's supervisor is alive (`/livez`), whether clients may connect (`/readyz`, and the checks of
HAProxy), and why the supervisor does what it does (`/explain`).
"""

from rmqcluster.cluster.core import evidence, limping
from rmqcluster.cluster.core.admission import ProxyAdmission, admission, is_in_minority
from rmqcluster.cluster.core.hosts import host_name
from rmqcluster.cluster.core.logins import NOT_CHECKED_YET, accepts_logins, keeps_clients_out
from rmqcluster.cluster.core.model import BrokerPhase, Decision
from rmqcluster.cluster.core.records import Snapshot
from rmqcluster.cluster.core.sites import SiteRole
from rmqcluster.cluster.rules.tables import MEMBER_RULES, MONITOR_RULES
from rmqcluster.cluster.rules.why_not import why_not
from rmqcluster.cluster.status.format import shown
from rmqcluster.supervisor.api.answers import TEXT, Answer, Context, starting

# The supervisor's loop counts as stuck after this long without a tick. That leaves room for a busy machine to
# delay it.
LIVE_SECONDS = 10.0


def livez(context: Context) -> Answer:
    """Answer 200 while the supervisor's loop is ticking, and 503 if it is stuck.

    A supervisor that waits, boots its broker or is held is alive too. The text names the rules that decided last.
    """
    age = context.tick_age_seconds
    if age > LIVE_SECONDS:
        return Answer(503, TEXT, f"the loop has been stuck for {age:.1f} s\n")
    if context.snapshot is None:
        return Answer(200, TEXT, f"{_starting_words(context)}\n")
    decisions = {"member": context.snapshot.decision, "monitor": context.snapshot.monitor}
    rule_lines = "".join(
        f"{_rule_line(table, decision)}\n" for table, decision in decisions.items() if decision is not None
    )
    return Answer(200, TEXT, f"the last tick was {age:.1f} s ago\n{rule_lines}")


def readyz(context: Context) -> Answer:
    """Answer 200 if clients may connect to this member and stay, and otherwise 503 with the reason."""
    trouble = _not_ready(context)
    return Answer(503, TEXT, f"not ready: {trouble}\n") if trouble else Answer(200, TEXT, "ready\n")


def serving(context: Context) -> Answer:
    """Answer 200 if this member is ready and its site admits applications, and otherwise 503 with the reason."""
    phase = context.snapshot.said.site_phase if context.snapshot else ""
    trouble = _not_ready(context) or ("" if phase == SiteRole.SERVING else f"this site is {phase or 'starting'}")
    return Answer(503, TEXT, f"not serving: {shown(trouble)}\n") if trouble else Answer(200, TEXT, "serving\n")


def for_proxy(context: Context) -> ProxyAdmission:
    """Tell HAProxy's agent check whether this member should get new clients, and keep those that it has.

    A supervisor that is starting or stuck raises no objection, so that HAProxy's own check of the broker decides.
    """
    if context.snapshot is None or context.tick_age_seconds > LIVE_SECONDS:
        return ProxyAdmission.OPEN
    is_ready = not _not_ready(context) and not _may_refuse_alone(context.snapshot)
    return admission(context.snapshot.observation, is_ready=is_ready)


def _may_refuse_alone(snapshot: Snapshot) -> bool:
    """Tell whether other members accept logins, while this one refuses them or has not been checked yet.

    Such a member would have the fewest connections, so the proxy would send it all new clients.
    """
    logins = snapshot.said.logins
    if logins != NOT_CHECKED_YET and not keeps_clients_out(logins):
        return False
    return any(accepts_logins(announcement.logins) for announcement in evidence.others(snapshot.observation).values())


def dropped(context: Context) -> Answer:
    """Answer 410 if the brokers have dropped the member that a proxy asks about. `witness.py` finds that out."""
    return starting() if context.reach.witness is None else context.reach.witness(context)


def explain(context: Context) -> Answer:
    """Answer with the rules that decided in the last tick, and with why the rules above them did not match."""
    snapshot = context.snapshot
    if snapshot is None:
        return starting()
    lines = []
    for table, rules, decision in (
        ("member", MEMBER_RULES, snapshot.decision),
        ("monitor", MONITOR_RULES, snapshot.monitor),
    ):
        if decision is not None:
            lines.append(_rule_line(table, decision))
            lines += [f"  {shown(str(row))}" for row in why_not(rules, snapshot.observation)]
    return Answer(200, TEXT, "\n".join(lines) + "\n")


def _rule_line(table: str, decision: Decision) -> str:
    return f"{table} rule {decision.rule} {shown(decision.state or '-')}: {shown(decision.reason)}"


def _not_ready(context: Context) -> str:
    """Return why clients should not connect to this member, or "" if they may.

    A ready member has a usable disk, a running broker and a confirmed membership. It is registered, unless Redis is
    unreachable, and it is not held, limping, in a minority, drained or stopping.
    """
    snapshot = context.snapshot
    if snapshot is None or context.tick_age_seconds > LIVE_SECONDS:
        return "the loop is stuck" if snapshot else _starting_words(context)
    observation = snapshot.observation
    decision = snapshot.decision
    if observation.disk_health is not None and observation.disk_health.is_unusable:
        return shown(
            f"{observation.disk_health} (host {host_name(observation.host or observation.me.partition('@')[2])})"
        )
    if decision.held is not None:
        return f"held: {shown(str(decision.held))}"
    if observation.broker.phase is not BrokerPhase.READY:
        return f"the broker is {observation.broker.phase}: {shown(decision.reason)}"
    if snapshot.said.mutual is not True:
        return f"membership {'unknown' if snapshot.said.mutual is None else 'not confirmed'}: {shown(decision.reason)}"
    if observation.store is not None and not snapshot.registered:
        return "not registered yet"
    if limping.limping(observation) == observation.me:
        return shown(str(limping.member_faults(observation)[0]))
    if is_in_minority(observation):
        return "its broker is not connected to a majority of the members"
    if observation.drained:
        return "in maintenance"
    return "stopping" if observation.stop_asked_at is not None else ""


def _starting_words(context: Context) -> str:
    return f"starting: {shown(context.waits_for)}" if context.waits_for else "starting"
