"""Continue alone after the majority of a cluster was lost for good: the last resort, on the one remaining member.

Three steps, each for one state of the broker: `prepare_boot` while it is down, `release` while it waits for a
majority that never returns, `settle` once it serves. Data that only the lost members had is lost, even if it was
confirmed; every step can be repeated.

- Mnesia (3.10 to 4.2): `force_boot` makes the next boot wait for no other member.
- Khepri (4.x): `force_standalone_khepri_boot` makes the waiting node the whole metadata store.
- Quorum queues: RabbitMQ forces a queue to its local replica where it can (4.x). Before, there is no such command and
  a removal needs the lost majority: the replica is made the only voter in its memory, is elected, and
  then removes one of the others by the regular command, which persists the new membership. Run on 3.10.8.
"""

from rmqcluster.broker.erlang import as_json, function, json_call
from rmqcluster.broker.replicas.commands import Replicas, Tools
from rmqcluster.broker.version import as_numbers
from rmqcluster.cluster.core.queues.facts import leaderless
from rmqcluster.errors import CommandFailed

BOOT_SECONDS = 60.0
SHRINK_SECONDS = 240.0

_USES_KHEPRI = json_call(function("khepri/is_enabled"))
_SHRINK = function("recovery/shrink")
_DROP_CLASSIC = function("recovery/drop_classic_queues")


class Recovery:
    """Every step raises CommandFailed. The operator has given up the disks of the others before the first one."""

    def __init__(self, tools: Tools, replicas: Replicas, node: str, version: str | None) -> None:
        self._tools, self._replicas, self._node = tools, replicas, node
        self._version = as_numbers(version) or (3, 10)

    def prepare_boot(self) -> None:
        """While the broker is down. Without effect where the metadata is in Khepri."""
        if self._version < (4, 3):
            self._tools.run("rabbitmqctl", "force_boot", deadline_seconds=BOOT_SECONDS)

    def release(self) -> None:
        """While the broker waits; retry if it is not ready for this yet. Does nothing where no release is needed."""
        if self._version >= (4, 0) and self._tools.read_json(_USES_KHEPRI, deadline_seconds=BOOT_SECONDS) is True:
            self._tools.run("rabbitmqctl", "force_standalone_khepri_boot", deadline_seconds=BOOT_SECONDS)

    def settle(self, lost: frozenset[str]) -> tuple[str, ...]:
        """Once the broker serves: forget the `lost` members, and make the local replicas leaders.

        Returns the labels of queues still without a leader: those without a replica here, and on 3.10 streams that
        a lost member led. The members' durable classic queues are deleted with them.
        """
        names = as_json(sorted(lost))
        failed = self._tools.eval_json(json_call(_SHRINK, names), deadline_seconds=SHRINK_SECONDS)
        if failed:
            raise CommandFailed(f"queues of {self._node} could not be reduced to their one replica: {failed}")
        for node in sorted(lost):
            self._replicas.forget(node, leave_streams=True)
        self._tools.eval_json(json_call(_DROP_CLASSIC, names), deadline_seconds=BOOT_SECONDS)
        return tuple(queue.label for queue in leaderless(self._replicas.queues()))
