"""How the service reaches the brokers: its connection while it works, and the record that says who works.

Each connection reads the settings again, so a changed secret or a new member needs no restart.
"""

from collections.abc import Callable, Collection
from contextlib import ExitStack, closing, suppress
from typing import Any

from rmqcluster.access.broker_choice import evaluator, first_answer, members_cookie, own_first, rows_as_administrator
from rmqcluster.access.operator_side import Operator
from rmqcluster.access.session import Session
from rmqcluster.backups.model.contents import Inventory, Row, needed_stamps
from rmqcluster.backups.reading import brokers
from rmqcluster.backups.reading.connection import Brokers
from rmqcluster.backups.reading.message_progress import BatchOperator
from rmqcluster.backups.reading.site import BackupSite
from rmqcluster.backups.restoring import message_requests
from rmqcluster.base.config.keyring import keyring
from rmqcluster.broker.erlang import as_json
from rmqcluster.broker.erlang.modules import Modules
from rmqcluster.broker.node import site_gate
from rmqcluster.cluster.core.points import POINTS_PARAMETER, RENEW_SECONDS, REQUEST_PARAMETER, PointsRecord
from rmqcluster.cluster.core.sites import SiteReading
from rmqcluster.cluster.store import codec, fields
from rmqcluster.errors import BrokerUnavailable, RmqclusterError

_RECORD = Modules("rmqcluster_service_record")
_HAS_MAJORITY = _RECORD.call("has_majority")
_REQUEST = Modules("rmqcluster_point_request")
_NO_BROKER = "no member is known"


class BrokerAccess:
    """Methods raise RmqclusterError. Only `swap_apart` may be called from another thread."""

    def __init__(self, new_session: Callable[[], Session]) -> None:
        self._new_session = new_session
        self.session = new_session()
        self._brokers: Brokers | None = None
        self._last_node = ""

    def brokers(self) -> Brokers:
        """Return the connection, after making one to a broker that has a majority if there is none."""
        if self._brokers is None:
            self.session = self._new_session()
            # The broker of the last connection comes last, since it may be the reason why that has ended.
            nodes = sorted(own_first(self.session), key=lambda node: node == self._last_node)
            self._brokers = first_answer(nodes, self._connected, if_none=_NO_BROKER, passed_over=RmqclusterError)
        return self._brokers

    def disconnect(self) -> None:
        """End the connection and its Erlang VM. Call it after any error, which may have left an answer unread."""
        connection, self._brokers = self._brokers, None
        if connection is not None:
            connection.close()

    def read_record(self) -> tuple[str, PointsRecord | None]:
        """Return the record's text, and the record if it is valid. This starts no program."""
        self.session = self._new_session()
        rows = self._global_parameters()
        value = next((row.get("value") for row in rows if row.get("name") == POINTS_PARAMETER), "")
        text = value if isinstance(value, str) else ""
        return text, _verified(self.session, text)

    def needed_stamps(self) -> Collection[float]:
        """Return the Unix times of the points that restores need. This works while the connection is busy."""
        return needed_stamps(Inventory({"global_parameters": self._global_parameters()}, {})).values()

    def point_request(self, known: str = "", seconds: float = 0) -> str:
        """Return the token of the last request for a point, or "". Wait so long for one that is not `known`."""
        expression = _REQUEST.call("await", as_json(REQUEST_PARAMETER), as_json(known), round(1000 * seconds))
        return str(self.brokers().evaluate(expression, seconds + RENEW_SECONDS / 4))

    def site_reading(self) -> SiteReading | None:
        return site_gate.read(self.brokers().evaluate)

    def site(self) -> BackupSite:
        """Return the means by which a command would reach the brokers."""

        def ask_about_messages(verb: str, argument: Any, operator: Operator | None) -> Any:
            request = message_requests.BackupMessagesRequest(verb, argument)
            return message_requests.answer(self.session, request, operator or BatchOperator(lambda _: None, "", 0))

        def ask(verb: str, argument: Any) -> Any:
            return brokers.answer(self.session, verb, argument)

        return BackupSite(ask, lambda: "the backup service loads no task database", ask_about_messages)

    def swap(self, expected: str, record: PointsRecord) -> PointsRecord | None:
        """Replace the record through the connection. See `turn.Swap`."""
        evaluate = self.brokers().evaluate
        return _swap(self.session, evaluate, expected, record)

    def swap_apart(self, expected: str, record: PointsRecord) -> PointsRecord | None:
        """Do the same while the connection is busy, which takes a short program."""
        session = self._new_session()
        evaluate = evaluator(session, members_cookie(session), repeatable=True)

        def on(node: str) -> PointsRecord | None:
            return _swap(session, lambda expression: evaluate(node, expression, RENEW_SECONDS / 2), expected, record)

        nodes = sorted(own_first(session), key=lambda node: node != self._last_node)
        return first_answer(nodes, on, if_none=_NO_BROKER, passed_over=RmqclusterError)

    def _global_parameters(self) -> list[Row]:
        return rows_as_administrator(self.session, "/api/global-parameters")

    def _connected(self, node: str) -> Brokers:
        with ExitStack() as on_failure:
            connection = on_failure.enter_context(closing(Brokers(self.session)))
            connection.connect(node)
            if connection.evaluate(_HAS_MAJORITY) is not True:
                raise BrokerUnavailable(f"{node} does not run, or sees no majority of the members")
            on_failure.pop_all()
        self._last_node = node
        return connection


def _swap(session: Session, evaluate: Callable[[str], Any], expected: str, record: PointsRecord) -> PointsRecord | None:
    text = codec.sign(POINTS_PARAMETER, record, None, members_cookie(session))
    arguments = map(as_json, (POINTS_PARAMETER, expected, record.instance, text))
    return _verified(session, evaluate(_RECORD.call("swap", *arguments)))


def _verified(session: Session, text: str) -> PointsRecord | None:
    """Parse a record. One without our signature counts as none, since any policymaker may write the parameter."""
    with suppress(fields.Malformed):
        others = keyring(session.settings).accepted
        record: PointsRecord | None = codec.open_signed(
            POINTS_PARAMETER, text, members_cookie(session), fields.points, others
        ).value
        return record
    return None
