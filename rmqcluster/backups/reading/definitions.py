"""Reads the definitions for a point. They are exported only if their checksum in the broker has changed."""

from dataclasses import replace

from rmqcluster.access.session import Session
from rmqcluster.backups.model.contents import parse_contents
from rmqcluster.backups.model.exported import Exported
from rmqcluster.backups.model.references import dangling
from rmqcluster.backups.reading.brokers import read_through
from rmqcluster.backups.reading.connection import Brokers
from rmqcluster.broker.definitions.export import without_conversion
from rmqcluster.broker.erlang import as_json
from rmqcluster.broker.erlang.modules import Modules
from rmqcluster.cluster.core.points import POINTS_PARAMETER
from rmqcluster.cluster.core.queues.helpers import JOURNAL
from rmqcluster.errors import BrokerUnavailable

CHECKSUM = Modules("rmqcluster_export").call("backup_checksum", as_json(POINTS_PARAMETER))


class DefinitionsCache:
    def __init__(self) -> None:
        self._last: tuple[object, Exported] | None = None  # with the connection and the checksum that it is valid for

    def read(self, session: Session, brokers: Brokers) -> Exported:
        """Return the present definitions. Raises RmqclusterError."""
        # The checksum comes first, so that a change during the export shows at the next call.
        state = (brokers, brokers.node, brokers.evaluate(CHECKSUM))
        if self._last is None or self._last[0] != state or not self._last[1].inventory.is_exact:
            exported = _export(session, brokers)
            if exported.lacking:  # An export is no snapshot, so that may just have been created or deleted.
                again = _export(session, brokers)
                exported = replace(again, lacking=again.lacking & exported.lacking)
            self._last = (state, exported)
        return self._last[1]


def _export(session: Session, brokers: Brokers) -> Exported:
    try:
        whole = parse_contents(read_through(session, brokers.evaluate))
    except (KeyError, TypeError, ValueError) as error:
        raise BrokerUnavailable(f"the brokers reported their definitions in an unknown form: {error}") from error
    inventory = replace(whole, definitions=without_conversion(whole.definitions))
    return Exported(inventory, bool(whole.parameter(JOURNAL)), frozenset(dangling(inventory)))
