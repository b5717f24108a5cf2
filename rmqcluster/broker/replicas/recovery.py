"""Lets the one remaining member continue alone after the majority of its cluster was lost for good: the last resort.

There are three steps, each for one state of the broker: `prepare_boot` while it is down, `release` while it waits for
the majority, and `settle` once it serves. Every step can be repeated. Data that only the lost members had is gone, even
if it was confirmed.

- With Mnesia (3.10 to 4.2), `force_boot` makes the next boot wait for no other member.
- With Khepri (4.x), `force_standalone_khepri_boot` makes the waiting node the whole metadata store.
- RabbitMQ 4 can force a quorum queue down to its local replica. Earlier versions have no such command, and removing a
  replica needs the lost majority. So there the local replica is made the only voter in its own memory, and is elected.
  It then removes one of the others with the regular command, which persists the new membership. This was tested on
  3.10.8.
"""

from rmqcluster.broker.erlang import as_json
from rmqcluster.broker.erlang.modules import Modules
from rmqcluster.broker.replicas.commands import Replicas, Tools
from rmqcluster.broker.version import as_numbers
from rmqcluster.cluster.core.queues.facts import leaderless
from rmqcluster.errors import CommandFailed

BOOT_SECONDS = 60.0
SHRINK_SECONDS = 240.0

_RECOVERY = Modules("rmqcluster_recovery")
UNLISTED_REPLICAS = _RECOVERY.call("unlisted_replicas")
_USES_KHEPRI = Modules("rmqcluster_metadata").call("is_khepri")


def queue_labels(answer: object) -> tuple[str, ...]:
    """Read a broker's answer to UNLISTED_REPLICAS. Raises CommandFailed if it is not a list."""
    if not isinstance(answer, list):
        raise CommandFailed("the broker did not say which replicas it has")
    return tuple(sorted(map(str, answer)))


class Recovery:
    """The steps of a recovery on the broker `node`. Each raises CommandFailed.

    `version` is RabbitMQ's, and an unknown one is treated as 3.10. Before the first step, the operator must have given
    up the disks of the other members.
    """

    def __init__(self, tools: Tools, replicas: Replicas, node: str, version: str | None) -> None:
        self._tools = tools
        self._replicas = replicas
        self._node = node
        self.set_version(version)

    def set_version(self, version: str | None) -> None:
        self._version = as_numbers(version) or (3, 10)

    def prepare_boot(self) -> None:
        """Make the stopped broker's next boot wait for no other member. It has no effect if the metadata is in
        Khepri.
        """
        if self._version < (4, 3):
            self._tools.run("rabbitmqctl", "force_boot", deadline_seconds=BOOT_SECONDS)

    def release(self) -> None:
        """Make a broker that waits for Khepri's majority go on alone. It does nothing if the broker uses Mnesia.

        It fails if the broker is not ready for this yet; then try again.
        """
        if self._version >= (4, 0) and self._tools.read_json(_USES_KHEPRI, deadline_seconds=BOOT_SECONDS) is True:
            self._tools.run("rabbitmqctl", "force_standalone_khepri_boot", deadline_seconds=BOOT_SECONDS)

    def unlisted_replicas(self) -> tuple[str, ...]:
        """Return the labels of the quorum queues that do not list their replica here, which `settle` will keep.

        Such a replica was either added just before the loss, or removed at any earlier time without its files.
        """
        return queue_labels(self._tools.read_json(UNLISTED_REPLICAS, deadline_seconds=BOOT_SECONDS))

    def settle(self, lost: frozenset[str]) -> tuple[str, ...]:
        """Forget the `lost` members, and make the local replicas the leaders. Call it once the broker serves.

        The lost members' durable classic queues are deleted. So are the quorum queues and streams that had all their
        replicas on them. Return the labels of the remaining queues that have no leader yet.
        """
        lost_json = as_json(sorted(lost))
        failures = self._tools.eval_json(_RECOVERY.call("shrink", lost_json), deadline_seconds=SHRINK_SECONDS)
        if failures:
            raise CommandFailed(f"queues of {self._node} could not be reduced to their one replica: {failures}")
        # `forget` deletes a queue with a single lost replica. With several it would fail, because removing one of them
        # needs their majority.
        replicated = [queue for queue in self._replicas.queues().queues if queue.is_replicated]
        stranded = [queue for queue in replicated if len(queue.members) > 1 and queue.members <= lost]
        self._replicas.delete_lost(stranded)
        for node in sorted(lost):
            self._replicas.forget(node, leave_streams=True)
        self._tools.eval_json(_RECOVERY.call("drop_classic_queues", lost_json), deadline_seconds=BOOT_SECONDS)
        return tuple(queue.label for queue in leaderless(self._replicas.queues()))
