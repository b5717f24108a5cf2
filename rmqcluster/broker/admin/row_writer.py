"""Imports rows of the definitions into a broker, and removes them. `provision.py` decides which."""

import json
import re
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any

from rmqcluster.base.config.settings import Settings
from rmqcluster.base.config.signatures import signer
from rmqcluster.base.retry import Retry
from rmqcluster.broker.admin import record_store, revocation
from rmqcluster.broker.admin.definitions_comparison import Compared, read_live
from rmqcluster.broker.conf.generated import FOUNDING_VHOST, default_vhost
from rmqcluster.broker.definitions import applied, leftovers, live, rows, wanted_rows
from rmqcluster.broker.definitions.batches import IMPORT_ORDER, WORK_MAX, batches
from rmqcluster.broker.definitions.comparison import Action, Cause, RowDifference, compare, is_lasting
from rmqcluster.broker.definitions.desired import PARAMETER, with_hash
from rmqcluster.broker.definitions.leftovers import Thing
from rmqcluster.broker.definitions.live import Live
from rmqcluster.broker.definitions.wanted_rows import CLUSTER_NAME, default_rows
from rmqcluster.broker.node.ctl import Ctl
from rmqcluster.cluster.core.differences import MemberFiles
from rmqcluster.errors import CommandFailed

SETTLE_SECONDS = 30.0  # the wait for the next imported queue: on 3.10 an import continues after its command has ended
_POLL_SECONDS = 0.25
IMPORT_WORK_MAX = 2 * WORK_MAX  # more than through the management API, because each batch starts an Erlang VM
REMOVED_ROWS_MAX = 200  # in one command
REMOVED_THINGS_MAX = 50  # fewer, because deleting a queue takes longer
# Matches the credentials in a URI. RabbitMQ quotes a URI that it refuses, and its message may be cut off in the
# middle.
_LOGIN = re.compile(r"://[^/\s]*@|://\S*$")


def naming(comparison: Compared, cluster_id: str) -> list[RowDifference]:
    """Return the row that names a new cluster, unless the operator's configuration or definitions name it.

    An existing cluster is left as it is, because its federation links would abandon their upstream queues. RabbitMQ
    imports global parameters before policies, so the first link already has the name.
    """
    section = "global_parameters"
    parameters = [*comparison.broker.definitions[section], *comparison.wanted.of(section)]
    if not comparison.is_new_cluster or any(row["name"] == CLUSTER_NAME for row in parameters):
        return []
    row = {"name": CLUSTER_NAME, "value": f"rmqcluster-{cluster_id[:12]}"}
    return [RowDifference(Action.ADD, Cause.EDIT, section, rows.key(section, row), row)]


class RowWriter:
    """Changes the definitions of this member's broker. Its methods raise CommandFailed, and can be repeated.

    `members` returns the files that the members have, on which the form of the record depends.
    """

    def __init__(
        self,
        settings: Settings,
        ctl: Ctl,
        members: Callable[[], MemberFiles],
        sleep: Callable[[float], None],
        monotonic: Callable[[], float],
    ) -> None:
        self._settings = settings
        self._ctl = ctl
        self._members = members
        self._settling = Retry(SETTLE_SECONDS, _POLL_SECONDS, sleep=sleep, monotonic=monotonic)

    def follow_removals(self, before: Compared, after: Compared) -> Compared:
        """Update the copies of the policies that were just removed, and return the comparison after that.

        Copies, which make a policy apply to converted queues, are derived from their source and go with it.
        """
        copies = before.copies_due(after.differences)
        self.import_rows(after, [copy for copy in copies if copy.is_importable])
        self.remove([copy for copy in copies if copy.action is Action.REMOVE])
        return self.await_queues(after, ()) if copies else after

    def import_rows(self, comparison: Compared, due: Sequence[RowDifference]) -> None:
        """Import these rows, and the copies of policies that a new vhost with quorum queues needs.

        Raises CommandFailed, with the credentials in any URI masked.
        """
        content: dict[str, list[Any]] = {}
        for difference in due:
            content.setdefault(difference.section, []).append(
                with_hash(difference.row) if difference.section == "users" else difference.row
            )
            if (difference.section, difference.action) == ("vhosts", Action.ADD) and comparison.wanted.is_quorum(
                difference.row["name"]
            ):
                for section, row in wanted_rows.policy_copies(
                    comparison.wanted, difference.row["name"], comparison.broker.version
                ):
                    content.setdefault(section, []).append(row)
        try:
            for batch in batches({section: content.get(section, []) for section in IMPORT_ORDER}, IMPORT_WORK_MAX):
                self._ctl.import_definitions(json.dumps(batch).encode())
        except CommandFailed as error:
            # Some rows may have been imported. Record the edited ones as pending and as possible leftovers: if
            # the operator takes the edit back, they then neither count as drift nor are forgotten.
            if last_applied := applied.read(comparison.record):
                edited = {difference.key for difference in due if difference.cause is Cause.EDIT}
                last_applied = replace(
                    last_applied,
                    pending=tuple(sorted(edited.union(last_applied.pending))),
                    left=tuple(sorted(edited.union(last_applied.left))),
                )
                signing = signer(self._settings, PARAMETER)
                fields = last_applied.as_fields(signing if applied.is_signed(comparison.record, signing) else None)
                with suppress(CommandFailed):
                    record_store.write(self._ctl, comparison.broker, comparison.record | fields, self._members())
            raise CommandFailed(_LOGIN.sub("://****@", str(error)), timed_out=error.timed_out) from None

    def revoke(self, comparison: Compared, changes: Sequence[RowDifference]) -> None:
        """Close the connections that were opened with a password which these changes replace, and disable accounts."""
        for expression in revocation.expressions(comparison, changes):
            self._ctl.eval_json(expression, deadline_seconds=revocation.SECONDS)

    def add_default_account(self, comparison: Compared) -> None:
        """Create the account in RABBITMQ_DEFAULT_USER, but only in a new cluster."""
        account = self._settings.default_account
        if account is None or not comparison.is_new_cluster:
            return
        content: dict[str, list[Any]] = {}
        for section, row in default_rows(account, comparison.wanted):
            content.setdefault(section, []).append(row)
        if content:
            self._ctl.import_definitions(json.dumps(content).encode())

    def clear_founding(self, broker: Live) -> None:
        """Delete `guest`, and the placeholder vhost with which a new cluster keeps clients out until it is
        provisioned.
        """
        if any(row["name"] == "guest" for row in broker.definitions["users"]):
            self._ctl.delete_user("guest")
        if any(row["name"] == FOUNDING_VHOST for row in broker.definitions["vhosts"]):
            self._ctl.set_default_vhost(default_vhost(self._settings))
            self._ctl.delete_vhost(FOUNDING_VHOST)

    def remove(self, removals: Sequence[RowDifference]) -> None:
        """Remove these rows, bindings first.

        Accounts, permissions and queues follow through `Ctl.remove`, and then vhosts. That keeps streams, queues that
        hold messages, are in use or do not answer, and vhosts that have any of those or a connection.
        """
        things = {difference.key: wanted_rows.thing(difference.section, difference.row) for difference in removals}
        vhosts = {
            difference.key: ("vhost", "", str(difference.row["name"]))
            for difference in removals
            if difference.section == "vhosts"
        }
        others = [[one.section, one.row] for one in removals if not things[one.key] and one.key not in vhosts]
        others.sort(key=lambda entry: entry[0] != "bindings")
        for start in range(0, len(others), REMOVED_ROWS_MAX):
            expression = live.removal(others[start : start + REMOVED_ROWS_MAX])
            self._ctl.eval_json(expression, deadline_seconds=leftovers.REMOVE_SECONDS)
        self.remove_things(list(filter(None, things.values())))
        for vhost in vhosts.values():  # one at a time, because each may have many queues
            self.remove_things([vhost])

    def remove_things(self, things: Sequence[Thing]) -> set[Thing]:
        """Remove these accounts, permissions and queues in batches, and return those that stay."""
        kept: set[Thing] = set()
        for start in range(0, len(things), REMOVED_THINGS_MAX):
            kept |= self._ctl.remove(things[start : start + REMOVED_THINGS_MAX])
        return kept

    def await_queues(self, before: Compared, due: Sequence[RowDifference]) -> Compared:
        """Wait until the lasting queues among the imported rows, `due`, exist, and return a new comparison.

        An import may continue after its command has ended. Raises CommandFailed if it stops making progress.
        """
        after = before
        awaited = {
            difference.key for difference in due if difference.section == "queues" and is_lasting(difference.row)
        }

        def absent() -> list[RowDifference]:
            nonlocal after
            broker = read_live(self._ctl)
            after = replace(before, broker=broker, differences=compare(before.wanted, broker, before.history))
            return [
                difference
                for difference in after.differences
                if difference.action is Action.ADD and difference.key in awaited
            ]

        missing_before = len(awaited)
        while missing := self._settling.until_gone(absent):
            if len(missing) >= missing_before:
                detail = f"missing queues: {len(missing)}, {missing[0].subject} first"
                raise CommandFailed(f"the import of definitions has not finished: {detail}")
            missing_before = len(missing)
        return after
