"""The check of `doctor` for quorum queues that drop a message once it has been returned too often."""

import re
from collections.abc import Callable, Collection, Iterator, Mapping

from rmqcluster.base.commands import shell_word
from rmqcluster.broker.definitions.desired import DELIVERY_LIMIT
from rmqcluster.broker.version import as_numbers
from rmqcluster.cluster.core.upkeep import listed
from rmqcluster.cluster.status.format import shown
from rmqcluster.cluster.status.queue_problems import queue_rows
from rmqcluster.errors import BrokerUnavailable
from rmqcluster.operate.doctor_checks import Finding, Level

ABOUT = "delivery limit"
OVERVIEW = "/api/overview?disable_stats=true&columns=rabbitmq_version"
QUEUES = "/api/queues?columns=vhost,name,type,exclusive,arguments,policy,operator_policy,effective_policy_definition"
EXCHANGES = "/api/exchanges?disable_stats=true&columns=vhost,name,type,arguments,policy"
VHOSTS = "/api/vhosts?disable_stats=true&columns=name"
DEFAULT_LIMIT = 20  # from RabbitMQ 4.0 on
UNREACHED_LIMIT = 1_000_000  # a limit so high is meant as none
NAMED_MAX = 20
# The library and the scheduler do not look for these messages anywhere else.
OWN_QUEUE = re.compile(r"\.dead-letters$|\.slices\.dead$|^scheduler\.inbox$|^dlq$")
OWN_QUEUE_FIX = "rmqcluster keeps messages there; narrow the policy's pattern so that it does not match"

Row = Mapping[str, object]


def delivery_limits(ask: Callable[[str], object]) -> list[Finding]:
    """`ask` returns the management API's answer for a path, or raises BrokerUnavailable."""
    try:
        found = list(_findings(ask))
    except BrokerUnavailable as error:
        return [Finding(ABOUT, Level.UNKNOWN, f"the queues were not checked: {shown(str(error))}")]
    return found or [Finding(ABOUT, Level.OK, "every quorum queue that has one also has a dead-letter exchange")]


def _findings(ask: Callable[[str], object]) -> Iterator[Finding]:
    version, vhosts = as_numbers(str(as_mapping(ask(OVERVIEW)).get("rabbitmq_version"))), ask(VHOSTS)
    if version is None or not isinstance(vhosts, list):
        raise BrokerUnavailable("the broker reports no version or no virtual hosts")
    has_default = version >= (4, 0)
    exchanges = {(row["vhost"], row["name"]) for row in queue_rows(ask(EXCHANGES))}
    alike: dict[Finding, list[str]] = {}
    for row in queue_rows(ask(QUEUES)):
        if row.get("type") == "quorum" and (risk := _risk(row, exchanges, has_default)):
            alike.setdefault(risk, []).append(f"{row['vhost']} {row['name']}")
    for risk, labels in alike.items():
        yield Finding(ABOUT, risk.level, f"{named(labels)}: {risk.found}", risk.fix)
    # The monitoring account lists every virtual host, but sees into the provisioned ones only.
    unseen = {str(as_mapping(row).get("name")) for row in vhosts} - {vhost for vhost, _ in exchanges}
    if unseen and has_default:
        found = f"not provisioned, so quorum queues there may drop a message after {DEFAULT_LIMIT} returns"
        fix = 'add it to "vhosts" in the definitions file, or name it in MQ_APP<n>_VHOST'
        yield Finding(ABOUT, Level.WARN, f"virtual host {named(unseen)}: {found}", fix)


def _risk(queue: Row, exchanges: Collection[tuple[object, object]], has_default: bool) -> Finding | None:
    if queue.get("effective_policy_definition") is None:
        return Finding(ABOUT, Level.UNKNOWN, "the broker reports no policies yet", "run this again in a few seconds")
    arguments, policy = as_mapping(queue.get("arguments")), as_mapping(queue["effective_policy_definition"])
    is_own = OWN_QUEUE.search(str(queue["name"])) is not None
    exchange = None if is_own else arguments.get("x-dead-letter-exchange", policy.get("dead-letter-exchange"))
    if isinstance(exchange, str) and (queue["vhost"], exchange) in exchanges:
        return None
    given = [one for one in (arguments.get("x-delivery-limit"), policy.get("delivery-limit")) if isinstance(one, int)]
    if given or not has_default:
        # A negative limit means none to RabbitMQ 4, and is exceeded at once in 3.x.
        limit = min((max(one, 0) for one in given if one >= 0 or not has_default), default=UNREACHED_LIMIT)
        fix = "set a dead-letter-exchange in its policy and bind a queue to that exchange, or remove its delivery limit"
        if is_own:
            fix = OWN_QUEUE_FIX
    elif other := queue.get("operator_policy"):
        limit = DEFAULT_LIMIT
        fix = f'add "delivery-limit": {DELIVERY_LIMIT} to the operator policy {shown(str(other))}'
    else:
        limit = DEFAULT_LIMIT
        vhost = str(queue["vhost"])
        option = "--vhost=" if vhost.startswith("-") else "-p "
        fix = (
            "finish updating rmqcluster on all members, or type:  rabbitmqctl set_operator_policy "
            f"{option}{shell_word(vhost)} --apply-to queues --priority=-1 rmqcluster '.*' "
            f"""'{{"delivery-limit": {DELIVERY_LIMIT}}}'"""
        )
    if limit >= UNREACHED_LIMIT:
        return None
    if exchange is not None:
        fix = f"declare its dead-letter exchange {shown(str(exchange))}, and bind a queue to it"
    return Finding(ABOUT, Level.WARN, f"a message that is returned more than {limit} times is dropped", fix)


def as_mapping(value: object) -> Row:
    """RabbitMQ writes some empty objects as empty lists."""
    return value if isinstance(value, Mapping) else {}


def named(labels: Collection[str]) -> str:
    return listed(tuple(map(shown, sorted(labels))), NAMED_MAX)
