"""The task client of a Django project's backends and of its outbox."""

from rmqcluster.tasks import Tasks
from rmqcluster.tasks.transactions import Destination


class ProjectClient(Tasks):
    """A client that connects at its first use, so that a process which starts during an outage can use the outbox."""

    _connects_at_once = False

    def __init__(self, database: str | None, *, is_default: bool) -> None:
        super().__init__(database)
        self._is_default = is_default

    def destination(self) -> Destination:
        return self._destination()
