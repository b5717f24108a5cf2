"""Reads how far each running member is from its memory and disk alarms.

The figures come from the management API. Where its statistics hang, lag or are off, the members are asked directly.
"""

from collections.abc import Callable, Mapping
from typing import Any

from rmqcluster.access.broker_choice import evaluator, members_cookie
from rmqcluster.access.session import Session
from rmqcluster.base.broker_statistics import read_despite_statistics, without_statistics
from rmqcluster.base.retry import Retry
from rmqcluster.base.text import printable
from rmqcluster.broker.erlang.modules import Modules
from rmqcluster.broker.http import STATISTICS_SECONDS, ManagementClient, api_path
from rmqcluster.errors import CommandFailed, ConfigurationError
from rmqcluster.operate.transfer.room import MemberRoom

POLL_SECONDS = 0.5
_NODES = "/api/nodes?columns=name,running,mem_limit,disk_free,disk_free_limit"
ASK_MILLISECONDS = 5000
EVALUATE_SECONDS = 20.0
LIMITS = Modules("rmqcluster_alarm_limits").call("of_members", ASK_MILLISECONDS)


class MemberRooms:
    """Returns the figures of all running members when it is called, as a `RoomWatch` needs them.

    `say` gets a note for each member that does not report them. Without a `session`, only the API is asked.
    """

    def __init__(
        self, admin: ManagementClient, say: Callable[[str], object] = lambda _: None, session: Session | None = None
    ) -> None:
        self._session = session
        self._admin = admin
        self._say = say
        # The first call waits this long, because a member that has just started has no statistics yet.
        self._patience = STATISTICS_SECONDS
        self._path = _NODES

    def __call__(self) -> list[MemberRoom]:
        rows = Retry(self._patience, POLL_SECONDS).until(
            self._running, lambda rows: all("mem_limit" in row for row in rows)
        )
        self._patience = 0.0
        members = [
            MemberRoom(
                row["name"],
                self._used(row["name"]),
                *(_number(row, key) for key in ("mem_limit", "disk_free", "disk_free_limit")),
            )
            for row in rows
        ]
        for member in members:
            if None in (member.spare_memory, member.spare_disk):
                self._say(f"{printable(member.node)} does not say how far it is from its alarms; watch it yourself")
        return members

    def _running(self) -> list[dict[str, Any]]:
        rows, has_statistics = read_despite_statistics(self._admin.rows, self._path)
        if not has_statistics:  # every further reading would wait for them again
            self._path = without_statistics(_NODES)
        running = [row for row in rows if row.get("running")]
        if all("mem_limit" in row for row in running):
            return running
        limits = self._ask_members(running[0]["name"])
        return [row | limits.get(row["name"], {}) for row in running]

    def _ask_members(self, node: str) -> dict[str, dict[str, Any]]:
        """Have `node` ask all members for their figures. That needs the cookie and RabbitMQ's tools."""
        if self._session is None:
            return {}
        try:
            evaluate = evaluator(self._session, members_cookie(self._session), repeatable=True)
            return dict(evaluate(node, LIMITS, EVALUATE_SECONDS))
        except (CommandFailed, ConfigurationError):
            return {}

    def _used(self, node: str) -> float | None:
        """Return the node's memory use, measured for this request in the way that its alarm measures it, or None."""
        memory = self._admin.get(api_path("nodes", node, "memory")).get("memory")
        if not isinstance(memory, dict) or not isinstance(memory.get("total"), dict):
            return None
        strategy = str(memory.get("strategy"))
        return _number(memory["total"], "erlang" if strategy == "legacy" else strategy)


def _number(row: Mapping[str, Any], key: str) -> float | None:
    """Return the number under this key, or None. RabbitMQ puts text there for what it does not monitor."""
    value = row.get(key)
    return value if isinstance(value, int | float) else None
