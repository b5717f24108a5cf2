"""The checks of `doctor` for queues whose policy discards messages, or whose dead letters are or can be lost.

Limits in a queue's own arguments are not reported: whoever declared it chose them for that queue. The exception is a
queue that was declared to refuse publishers at its length limit, and that a policy makes drop messages instead.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace

from rmqcluster.base.amounts import quantity
from rmqcluster.base.commands import Advice, Command
from rmqcluster.broker.definitions.policy_resolver import PolicyRule
from rmqcluster.cluster.core.versions import series
from rmqcluster.cluster.status.format import shown
from rmqcluster.cluster.status.queue_problems import queue_rows
from rmqcluster.errors import BrokerUnavailable
from rmqcluster.operate.doctor_checks import Finding, Level
from rmqcluster.operate.doctor_queues import (
    EXCHANGES,
    OVERVIEW,
    OWN_QUEUE,
    OWN_QUEUE_FIX,
    QUEUES,
    Row,
    as_mapping,
    named,
)

ABOUT = "queue policies"
POLICIES = "/api/policies"
BINDINGS = "/api/bindings?columns=vhost,source,destination,destination_type,routing_key"
# The fix that keeps the messages which a policy removes.
KEEP = "set a dead-letter-exchange in the policy and bind a queue to that exchange"
UNCHECKED = "Not checked: limits in a queue's own arguments, exclusive queues, and unprovisioned virtual hosts"
_NO_POLICIES_YET = Finding(
    ABOUT, Level.UNKNOWN, "the broker reports no policies yet", "run this again in a few seconds"
)
ABOUT_DEAD_LETTERS = "dead letters"
_PRICE = "Dead letters without a route then pile up in their queue"
AT_LEAST_ONCE_FIX = (
    'give them a policy for quorum_queues with "dead-letter-strategy": "at-least-once", "overflow": "reject-publish" '
    f"and the keys of their present one. {_PRICE}"
)
DROP_HEAD_FIX = (
    "a length limit that drops the oldest messages rules out at-least-once. If publishers may be refused at the limit "
    f"instead, {AT_LEAST_ONCE_FIX}"
)
ARGUMENT_FIX = Advice(
    "no policy overrides their x-dead-letter-strategy. Take it out of their clients' declarations, and: ",
    Command("convert QUEUE --unset x-dead-letter-strategy"),
)

Name = tuple[object, object]  # virtual host and name
Risk = tuple[str, str]  # what happens, and the fix


@dataclass(frozen=True, slots=True)
class _Topology:
    """The queues, exchanges, bindings and policies that the monitoring account can see, and RabbitMQ's version."""

    queues: Mapping[Name, Row]
    exchanges: Mapping[Name, Row]
    bindings: Mapping[Name, Sequence[Row]]  # by source
    policies: Mapping[Name, PolicyRule]
    version: str


def queue_policies(ask: Callable[[str], object]) -> list[Finding]:
    """Check the queues, and return one finding for each risk, which names the queues that have it.

    Streams and exclusive queues are left out, and so are the virtual hosts that the account cannot see into. `ask`
    returns the management API's answer for a path, or raises BrokerUnavailable.
    """
    try:
        topology = _read(ask)
    except BrokerUnavailable as error:
        return [Finding(ABOUT, Level.UNKNOWN, f"the queues were not checked: {shown(str(error))}")]
    queues_by_risk: dict[Finding, list[str]] = {}
    for queue in topology.queues.values():
        for finding in _findings(queue, topology):
            queues_by_risk.setdefault(finding, []).append(f"{queue['vhost']} {queue['name']}")
    findings = [
        Finding(ABOUT, risk.level, f"{named(labels)}: {risk.found}", risk.fix)
        for risk, labels in queues_by_risk.items()
    ]
    # The account sees exchanges only in the vhosts where it has rights, so these are the ones that were checked.
    vhosts = named({str(vhost) for vhost, _ in topology.exchanges}) or "(none)"
    all_clear = f"no policy discards messages of classic or quorum queues in virtual host {vhosts}. {UNCHECKED}"
    return findings or [Finding(ABOUT, Level.OK, all_clear)]


def dead_letter_strategies(ask: Callable[[str], object]) -> list[Finding]:
    """Count the quorum queues that dead-letter at most once, in one finding for each remedy.

    A queue is left out if `queue_policies` reports that its route is broken, or that its strategy has no effect.
    """
    try:
        topology = _read(ask)
    except BrokerUnavailable as error:
        return [Finding(ABOUT_DEAD_LETTERS, Level.UNKNOWN, f"the queues were not checked: {shown(str(error))}")]
    quorum = [queue for queue in topology.queues.values() if queue.get("type") == "quorum"]
    known = [queue for queue in quorum if queue.get("effective_policy_definition") is not None]
    labels_by_fix: dict[str, list[str]] = {}
    for queue in known:
        has_exchange = _setting(queue, "dead-letter-exchange") is not None
        is_rmqclusters = OWN_QUEUE.search(str(queue["name"])) is not None
        if has_exchange and not (is_rmqclusters or _asks_at_least_once(queue) or _dead_end(queue, topology)):
            labels_by_fix.setdefault(_strategy_fix(queue), []).append(f"{queue['vhost']} {queue['name']}")
    findings = []
    for fix, labels in labels_by_fix.items():
        risk = "at most once, so a member's failure or an unavailable target loses them"
        found = f"those of {quantity(len(labels), 'quorum queue')} are sent {risk}: {named(labels)}"
        findings.append(Finding(ABOUT_DEAD_LETTERS, Level.WARN, found, fix))
    if len(known) < len(quorum):
        findings.append(replace(_NO_POLICIES_YET, about=ABOUT_DEAD_LETTERS))
    all_clear = "every quorum queue with a dead-letter route asks for at-least-once"
    return findings or [Finding(ABOUT_DEAD_LETTERS, Level.OK, all_clear)]


def _strategy_fix(queue: Row) -> str:
    """Say how a quorum queue comes to dead-letter at least once."""
    if "x-dead-letter-strategy" in _arguments(queue):
        return ARGUMENT_FIX
    has_limit = any(_setting(queue, key) is not None for key in ("max-length", "max-length-bytes"))
    return DROP_HEAD_FIX if has_limit and _overflow(queue) == "drop-head" else AT_LEAST_ONCE_FIX


def _read(ask: Callable[[str], object]) -> _Topology:
    def by_name(path: str) -> dict[Name, Row]:
        return {(row["vhost"], row["name"]): row for row in queue_rows(ask(path))}

    queues = by_name(QUEUES)
    exchanges = by_name(EXCHANGES)
    policies = by_name(POLICIES)
    rows = ask(BINDINGS)
    if not isinstance(rows, list):
        raise BrokerUnavailable("the broker reports no bindings")
    version = str(as_mapping(ask(OVERVIEW)).get("rabbitmq_version"))
    if series(version) is None:
        raise BrokerUnavailable("the broker reports no version")
    bindings: dict[Name, list[Row]] = {}
    for row in map(as_mapping, rows):
        bindings.setdefault((str(row.get("vhost")), str(row.get("source"))), []).append(row)
    return _Topology(queues, exchanges, bindings, {name: _rule(row) for name, row in policies.items()}, version)


def _rule(row: Row) -> PolicyRule:
    """Convert a policy of the management API, tolerating fields of unexpected types."""
    name, pattern, scope = (str(row.get(key)) for key in ("name", "pattern", "apply-to"))
    priority = number if isinstance(number := row.get("priority"), int) else 0
    return PolicyRule(name, pattern, scope, priority, as_mapping(row.get("definition")))


def _findings(queue: Row, topology: _Topology) -> Iterator[Finding]:
    """Yield the risks of one queue. The findings do not name it, so that equal ones can be grouped."""
    # An exclusive queue, such as one of the client library's bus, ends with its connection anyway.
    if queue.get("type") not in ("classic", "quorum") or queue.get("exclusive") is True:
        return
    if queue.get("effective_policy_definition") is None:
        yield _NO_POLICIES_YET
        return
    has_exchange = _setting(queue, "dead-letter-exchange") is not None
    dead_end = _dead_end(queue, topology) if has_exchange else ""
    is_rmqclusters = OWN_QUEUE.search(str(queue["name"])) is not None
    for effect, fix in _discards(queue, is_kept=has_exchange and not dead_end and not is_rmqclusters):
        yield Finding(ABOUT, Level.WARN, effect, OWN_QUEUE_FIX if is_rmqclusters else fix)
    risks = list(_ignored_policies(queue, topology))
    if dead_end and not is_rmqclusters:  # rmqcluster never rejects a message in its own queues
        fate = "pile up unseen" if _is_at_least_once(queue) else "are dropped"
        risks.append((f"its dead letters {fate}, because {dead_end}", "route them to another queue that exists"))
    if has_exchange and _asks_at_least_once(queue) and not _is_at_least_once(queue):
        risks.append(("dead-letter-strategy at-least-once has no effect", 'set "overflow": "reject-publish"'))
    yield from (Finding(ABOUT, Level.WARN, effect, fix) for effect, fix in risks)


def _discards(queue: Row, is_kept: bool) -> Iterator[Risk]:
    """Yield the ways in which the queue's policy discards messages.

    `is_kept` means that its dead letters arrive where their owner looks for them. Then only the expiry of the whole
    queue loses messages.
    """
    policy = as_mapping(queue["effective_policy_definition"])
    if _is_lowered(queue, "expires"):
        yield f"deleted with its messages when unused for {policy['expires']} ms", 'remove "expires" from the policy'
    if is_kept:
        return
    if _is_lowered(queue, "message-ttl"):
        yield f"a message is removed after {policy['message-ttl']} ms", f'{KEEP}, or remove "message-ttl"'
    if _overflow(queue) != "drop-head":
        return
    # The queue was declared to refuse publishers at its own limit, but a policy makes it drop messages instead.
    is_overridden = _arguments(queue).get("x-overflow") == "reject-publish"
    for key, unit in (("max-length", "messages"), ("max-length-bytes", "bytes")):
        if _is_lowered(queue, key):
            limit = policy[key]
        elif is_overridden:
            limit = _arguments(queue).get(f"x-{key}")
        else:
            continue
        if isinstance(limit, int):
            yield f"the oldest messages are removed above {limit} {unit}", 'set "overflow": "reject-publish"'


def _dead_end(queue: Row, topology: _Topology) -> str:
    """Say why no dead letter of this queue can reach another queue, or return "" if one may.

    Bindings are assumed to match if that depends on a message's own routing key or headers.
    """
    vhost = queue["vhost"]
    name = str(_setting(queue, "dead-letter-exchange"))
    key = _setting(queue, "dead-letter-routing-key")
    if name == "":
        if key is None or (key != queue["name"] and (vhost, str(key)) in topology.queues):
            return ""
        return f"its dead-letter-routing-key {shown(str(key))} names no other queue"
    exchange = topology.exchanges.get((vhost, name))
    if exchange is None:
        return f"the exchange {shown(name)} does not exist"
    bindings = topology.bindings.get((vhost, name), ())
    if exchange.get("type") == "direct" and key is not None:
        bindings = [row for row in bindings if row.get("routing_key") == key]
    elif exchange.get("type") == "topic" and key:
        bindings = [row for row in bindings if _matches_topic(str(row.get("routing_key")), str(key))]
    if not bindings:
        policy = topology.policies.get((vhost, str(exchange.get("policy"))))
        has_alternate = "alternate-exchange" in {*_arguments(exchange), *(policy.definition if policy else ())}
        return "" if has_alternate else f"the exchange {shown(name)} has no binding for them"
    if all((row.get("destination_type"), row.get("destination")) == ("queue", queue["name"]) for row in bindings):
        # RabbitMQ drops a message in such a cycle, unless a consumer has rejected it.
        return f"the exchange {shown(name)} leads only back to it"
    return ""


def _matches_topic(pattern: str, key: str) -> bool:
    """Tell whether a topic binding takes a routing key. `*` stands for one word, and `#` for any number."""
    words = key.split(".")
    matched = {0}  # the numbers of words that the pattern so far can stand for
    for part in pattern.split("."):
        if part == "#" and matched:
            matched = set(range(min(matched), len(words) + 1))
        else:
            matched = {count + 1 for count in matched if count < len(words) and part in ("*", words[count])}
    return len(words) in matched


def _ignored_policies(queue: Row, topology: _Topology) -> Iterator[Risk]:
    """Yield the policies that would keep this queue's messages, but that RabbitMQ ignores for it.

    RabbitMQ ignores a whole policy if the queue's type does not support one of its keys.
    """
    kind = str(queue["type"])
    applied = topology.policies.get((queue["vhost"], str(queue.get("policy"))))
    for (vhost, _), policy in topology.policies.items():
        definition = policy.definition
        unsupported = ", ".join(sorted(policy.voiding_keys(kind, topology.version)))
        lacking = [
            key for key in ("dead-letter-exchange", "overflow") if key in definition and _setting(queue, key) is None
        ]
        is_meant = vhost == queue["vhost"] and policy.is_meant_for(kind)
        would_win = applied is None or policy.priority >= applied.priority
        # If the pattern cannot be judged, a needless warning is better than a missing one.
        if is_meant and unsupported and lacking and would_win and policy.matches(str(queue["name"])) is not False:
            effect = f"the policy {shown(policy.name)} is ignored, with its {' and '.join(lacking)}"
            fix = f"give {kind} queues a policy without {unsupported}"
            yield f"{effect}, because {kind} queues do not support {unsupported}", fix


def _arguments(row: Row) -> Row:
    return as_mapping(row.get("arguments"))


def _setting(queue: Row, key: str) -> object:
    """Return the value in force for a key in which the queue's argument wins over its policy, or None."""
    return _arguments(queue).get(f"x-{key}", as_mapping(queue["effective_policy_definition"]).get(key))


def _is_lowered(queue: Row, key: str) -> bool:
    """Tell whether the policy's limit is the one that applies: the queue has none of its own, or a higher one."""
    limit = as_mapping(queue["effective_policy_definition"]).get(key)
    own = _arguments(queue).get(f"x-{key}")
    return isinstance(limit, int) and not (isinstance(own, int) and own <= limit)


def _overflow(queue: Row) -> object:
    """Return what the queue does at its length limit.

    In a quorum queue the policy wins over the argument, and `reject-publish-dlx` acts as `drop-head`.
    """
    if queue["type"] != "quorum":
        return _setting(queue, "overflow") or "drop-head"
    overflow = as_mapping(queue["effective_policy_definition"]).get("overflow", _arguments(queue).get("x-overflow"))
    return overflow if overflow == "reject-publish" else "drop-head"


def _asks_at_least_once(queue: Row) -> bool:
    return queue["type"] == "quorum" and _setting(queue, "dead-letter-strategy") == "at-least-once"


def _is_at_least_once(queue: Row) -> bool:
    """Tell whether at-least-once dead-lettering is in effect. RabbitMQ also needs `reject-publish` for that."""
    return _asks_at_least_once(queue) and _overflow(queue) == "reject-publish"
