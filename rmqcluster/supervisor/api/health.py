"""Is this member alive, may clients connect to it, and why does it do what it does?"""

from rmqcluster.cluster.core import evidence as e
from rmqcluster.cluster.core.admission import ProxyAdmission, admission
from rmqcluster.cluster.core.hosts import host_name
from rmqcluster.cluster.core.logins import NOT_CHECKED_YET, accepts_logins, keeps_clients_out
from rmqcluster.cluster.core.model import BrokerPhase, Decision
from rmqcluster.cluster.core.records import Snapshot
from rmqcluster.cluster.rules.tables import MEMBER_RULES, MONITOR_RULES
from rmqcluster.cluster.rules.why_not import why_not
from rmqcluster.cluster.status.format import shown
from rmqcluster.supervisor.api.answers import TEXT, Answer, Context, starting

LIVE_SECONDS = 10.0  # the loop never blocks for longer than half of it; a busy machine may delay it


def livez(context: Context) -> Answer:
    """200 while the supervisor's loop is alive: also while it waits, boots its broker, or is held."""
    age = context.tick_age_seconds
    if age > LIVE_SECONDS:
        return Answer(503, TEXT, f"the loop has been stuck for {age:.1f} s\n")
    if context.snapshot is None:
        return Answer(200, TEXT, f"{_starting_words(context)}\n")
    decisions = {"member": context.snapshot.decision, "monitor": context.snapshot.monitor}
    rules = "".join(f"{_rule_line(table, one)}\n" for table, one in decisions.items() if one is not None)
    return Answer(200, TEXT, f"the last tick was {age:.1f} s ago\n{rules}")


def readyz(context: Context) -> Answer:
    """200 when clients may connect and stay: broker up, its membership confirmed, registered unless Redis is lost."""
    trouble = _not_ready(context)
    return Answer(503, TEXT, f"not ready: {trouble}\n") if trouble else Answer(200, TEXT, "ready\n")


def for_proxy(context: Context) -> ProxyAdmission:
    """Answer HAProxy's agent check. A supervisor that knows nothing current leaves it to the check of the broker."""
    if context.snapshot is None or context.tick_age_seconds > LIVE_SECONDS:
        return ProxyAdmission.OPEN
    is_ready = not _not_ready(context) and not _may_refuse_alone(context.snapshot)
    return admission(context.snapshot.observation, is_ready=is_ready)


def _may_refuse_alone(snapshot: Snapshot) -> bool:
    """Do others accept logins, while this member refuses them or is not checked yet?

    With the fewest clients, it would get all new ones.
    """
    logins = snapshot.said.logins
    if logins != NOT_CHECKED_YET and not keeps_clients_out(logins):
        return False
    return any(accepts_logins(said.logins) for said in e.others(snapshot.observation).values())


def dropped(context: Context) -> Answer:
    """410 if the brokers have dropped the member that a proxy asks about."""
    return starting() if context.reach.witness is None else context.reach.witness(context)


def explain(context: Context) -> Answer:
    """Which rules this supervisor follows, and what kept it from following those above them."""
    seen = context.snapshot
    if seen is None:
        return starting()
    lines = []
    for table, rules, decision in (
        ("member", MEMBER_RULES, seen.decision),
        ("monitor", MONITOR_RULES, seen.monitor),
    ):
        if decision is not None:
            lines.append(_rule_line(table, decision))
            lines += [f"  {shown(str(row))}" for row in why_not(rules, seen.observation)]
    return Answer(200, TEXT, "\n".join(lines) + "\n")


def _rule_line(table: str, decision: Decision) -> str:
    return f"{table} rule {decision.rule} {shown(decision.state or '-')}: {shown(decision.reason)}"


def _not_ready(context: Context) -> str:
    snapshot = context.snapshot
    if snapshot is None or context.tick_age_seconds > LIVE_SECONDS:
        return "the loop is stuck" if snapshot else _starting_words(context)
    seen, decision = snapshot.observation, snapshot.decision
    if seen.disk_health is not None and seen.disk_health.is_unusable:
        return shown(f"{seen.disk_health} (host {host_name(seen.host or seen.me.partition('@')[2])})")
    if decision.held is not None:
        return f"held: {shown(str(decision.held))}"
    if seen.broker.phase is not BrokerPhase.READY:
        return f"the broker is {seen.broker.phase}: {shown(decision.reason)}"
    if snapshot.said.mutual is not True:
        return f"membership {'unknown' if snapshot.said.mutual is None else 'not confirmed'}: {shown(decision.reason)}"
    if seen.store is not None and not snapshot.registered:
        return "not registered yet"
    if seen.drained:
        return "in maintenance"
    return "stopping" if seen.stop_asked_at is not None else ""


def _starting_words(context: Context) -> str:
    return f"starting: {shown(context.waits_for)}" if context.waits_for else "starting"
