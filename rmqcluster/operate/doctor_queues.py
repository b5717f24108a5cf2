"""The check of `doctor` for quorum queues that drop a message once it has been returned too often."""

import re
from collections.abc import Callable, Collection, Iterator, Mapping

from rmqcluster.base.commands import Advice, ToolCommand, shell_word
from rmqcluster.base.text import listed
from rmqcluster.broker.version import as_numbers
from rmqcluster.cluster.core.queues.delivery_limit import DELIVERY_LIMIT
from rmqcluster.cluster.status.format import shown
from rmqcluster.cluster.status.queue_problems import queue_rows
from rmqcluster.errors import BrokerUnavailable
from rmqcluster.operate.doctor_checks import Finding, Level

ABOUT = "delivery limit"
OVERVIEW = "/api/overview?disable_stats=true&columns=rabbitmq_version,exchange_types"
QUEUES = "/api/queues?columns=vhost,name,type,exclusive,arguments,policy,operator_policy,effective_policy_definition"
EXCHANGES = "/api/exchanges?disable_stats=true&columns=vhost,name,type,arguments,policy"
DEFAULT_LIMIT = 20  # from RabbitMQ 4.0 on
UNREACHED_LIMIT = 1_000_000  # a limit this high is meant as no limit
NAMED_MAX = 20
# The queues in which the client library and the scheduler keep messages. They look nowhere else, so
# dead-lettering those messages loses them too.
OWN_QUEUE = re.compile(r"\.dead-letters$|\.slices\.dead$|^scheduler\.inbox$|^dlq$")
OWN_QUEUE_FIX = "rmqcluster keeps messages there; narrow the policy's pattern so that it does not match"

Row = Mapping[str, object]


def delivery_limits(ask: Callable[[str], object]) -> list[Finding]:
    """Find the quorum queues that have a delivery limit, but no dead-letter exchange that exists.

    A limit of UNREACHED_LIMIT or more counts as none. For a queue that matches OWN_QUEUE, a dead-letter exchange does
    not count. `ask` returns the management API's answer for a path, or raises BrokerUnavailable.
    """
    try:
        findings = list(_findings(ask))
    except BrokerUnavailable as error:
        return [Finding(ABOUT, Level.UNKNOWN, f"the queues were not checked: {shown(str(error))}")]
    return findings or [Finding(ABOUT, Level.OK, "every quorum queue that has one also has a dead-letter exchange")]


def _findings(ask: Callable[[str], object]) -> Iterator[Finding]:
    """Yield one finding for each risk, which names its queues."""
    version = as_numbers(str(as_mapping(ask(OVERVIEW)).get("rabbitmq_version")))
    if version is None:
        raise BrokerUnavailable("the broker reports no version")
    has_default = version >= (4, 0)
    exchanges = {(row["vhost"], row["name"]) for row in queue_rows(ask(EXCHANGES))}
    queues_by_risk: dict[Finding, list[str]] = {}
    for row in queue_rows(ask(QUEUES)):
        if row.get("type") == "quorum" and (risk := _risk(row, exchanges, has_default)):
            queues_by_risk.setdefault(risk, []).append(f"{row['vhost']} {row['name']}")
    for risk, labels in queues_by_risk.items():
        yield Finding(ABOUT, risk.level, f"{named(labels)}: {risk.found}", risk.fix)


def _risk(queue: Row, exchanges: Collection[tuple[object, object]], has_default: bool) -> Finding | None:
    """Return the finding for a quorum queue that drops messages at its delivery limit, or None.

    A queue that dead-letters at RabbitMQ's default limit is named too, as OK, because rmqcluster leaves that to it. The
    finding is UNKNOWN if the broker does not report the queue's policy yet. `has_default` means that this RabbitMQ
    limits the deliveries of a queue that sets no limit.
    """
    if queue.get("effective_policy_definition") is None:
        return Finding(ABOUT, Level.UNKNOWN, "the broker reports no policies yet", "run this again in a few seconds")
    arguments = as_mapping(queue.get("arguments"))
    policy = as_mapping(queue["effective_policy_definition"])
    is_rmqclusters = OWN_QUEUE.search(str(queue["name"])) is not None
    exchange = None if is_rmqclusters else arguments.get("x-dead-letter-exchange", policy.get("dead-letter-exchange"))
    limits = [
        value for value in (arguments.get("x-delivery-limit"), policy.get("delivery-limit")) if isinstance(value, int)
    ]
    if isinstance(exchange, str) and (queue["vhost"], exchange) in exchanges:
        kept = Finding(ABOUT, Level.OK, f"a message is dead-lettered at RabbitMQ's default of {DEFAULT_LIMIT} returns")
        return kept if has_default and not limits else None
    if limits or not has_default:
        # A negative limit means no limit to RabbitMQ 4, but is exceeded at once in 3.x.
        limit = min((max(value, 0) for value in limits if value >= 0 or not has_default), default=UNREACHED_LIMIT)
        fix = "set a dead-letter-exchange in its policy and bind a queue to that exchange, or remove its delivery limit"
        if is_rmqclusters:
            fix = OWN_QUEUE_FIX
    elif operator_policy := queue.get("operator_policy"):
        limit = DEFAULT_LIMIT
        fix = f"give the operator policy {shown(str(operator_policy))} a priority that no other of the queue's has"
    else:
        limit = DEFAULT_LIMIT
        vhost = str(queue["vhost"])
        option = "--vhost=" if vhost.startswith("-") else "-p "
        set_policy = ToolCommand(
            "rabbitmqctl set_operator_policy "
            f"{option}{shell_word(vhost)} --apply-to queues --priority=-1 rmqcluster '.*' "
            f"""'{{"delivery-limit": {DELIVERY_LIMIT}}}'"""
        )
        fix = Advice("finish updating rmqcluster on all members, or type:  ", set_policy)
    if limit >= UNREACHED_LIMIT:
        return None
    if exchange is not None:
        fix = f"declare its dead-letter exchange {shown(str(exchange))}, and bind a queue to it"
    return Finding(ABOUT, Level.WARN, f"a message that is returned more than {limit} times is dropped", fix)


def as_mapping(value: object) -> Row:
    """Return the value if it is a JSON object, or else an empty one. RabbitMQ writes some empty objects as lists."""
    return value if isinstance(value, Mapping) else {}


def named(labels: Collection[str]) -> str:
    """List up to NAMED_MAX labels for a finding, sorted and safe to print."""
    return listed(tuple(map(shown, sorted(labels))), NAMED_MAX)
