"""Accounts, permissions and topology, imported into the committed cluster once per change.

A stamp in the cluster itself (the global parameter `rmqcluster`) identifies what was provisioned: a hash under
the cookie over accounts, passwords and definitions. It is written last, so an interrupted run is done
again; every step can be repeated.
"""

import base64
import json
import time
from collections.abc import Callable, Mapping
from dataclasses import replace

from rmqcluster.broker.account import password_hash
from rmqcluster.broker.conf.generated import FOUNDING_VHOST, default_vhost
from rmqcluster.broker.definitions import leftovers
from rmqcluster.broker.definitions.desired import PARAMETER, document, wanted_stamp
from rmqcluster.broker.definitions.leftovers import Thing
from rmqcluster.broker.definitions.reading import Definitions
from rmqcluster.broker.node.ctl import Ctl
from rmqcluster.config.secrets import verbatim
from rmqcluster.config.settings import Account, Secret, Settings
from rmqcluster.core.queues.facts import QueueReport
from rmqcluster.errors import CommandFailed
from rmqcluster.retry import Retry

SETTLE_SECONDS = 30.0  # an import on 3.10 continues after its command has ended
_POLL_SECONDS = 0.25
_HASHES = """
base64:encode(iolist_to_binary(rabbit_json:encode(maps:from_list([
    {Name, base64:encode(internal_user:get_password_hash(User))}
    || Row <- rabbit_auth_backend_internal:list_users(), Name <- [proplists:get_value(user, Row)],
    {ok, User} <- [rabbit_auth_backend_internal:lookup_user(Name)],
    is_binary(internal_user:get_password_hash(User))]))))."""


class Provisioner:
    """Port `Commands`; slow, for a worker thread. `Replicas` has the commands on queues."""

    def __init__(
        self,
        settings: Settings,
        definitions: Definitions | None,
        acts: Ctl,
        *,
        sleep: Callable[[float], None] = time.sleep,
        monotonic: Callable[[], float] = time.monotonic,
    ) -> None:
        self._settings = settings
        self._definitions = definitions
        self._acts = acts
        self._stamp = wanted_stamp(settings, definitions)
        self._wanted = leftovers.configured(document(settings, definitions))
        upkeep = acts.replicas
        self.grow, self.rebalance = upkeep.grow, upkeep.rebalance
        self.forget, self.drain, self.revive = upkeep.forget, upkeep.drain, upkeep.revive
        self.prepare_stop = upkeep.prepare_stop
        self.relocation = acts.relocation
        alone = acts.recovery
        self.prepare_boot, self.release, self.settle = alone.prepare_boot, alone.release, alone.settle
        self.load_tables = acts.tables.load
        self.join, self.strange_contents, self.within = acts.join, acts.strange_contents, acts.within
        self._settling = Retry(SETTLE_SECONDS, _POLL_SECONDS, sleep=sleep, monotonic=monotonic)

    def queues(self) -> QueueReport:
        """The part `queues` of port `Commands`, with missing queues of the definitions file."""
        report = self._acts.replicas.queues()
        rows = (self._definitions or {}).get("queues", [])
        lasting = [row for row in rows if not row.get("auto_delete") and "x-expires" not in str(row.get("arguments"))]
        absent = {f"{row['vhost']} {row['name']}" for row in lasting} - {one.label for one in report.queues}
        return replace(
            report, absent=tuple(sorted(absent)), leftovers=tuple(map(leftovers.in_words, self._left(report)))
        )

    def _left(self, report: QueueReport) -> list[Thing]:
        """Leftovers; none while the cluster was provisioned with another configuration, which may still want them."""
        stamp, there = report.provisioned
        return leftovers.beyond(there, self._wanted) if stamp == self._stamp else []

    def provision(self, cluster_id: str) -> None:
        """Import accounts, permissions and topology, unless the stamp is current and no queue was deleted since.

        Raises CommandFailed; then run it again.
        """
        before = self._acts.facts()
        ours = before["ours"] if isinstance(before["ours"], Mapping) else {}
        if (ours.get("cluster_id"), ours.get("stamp")) != (cluster_id, self._stamp) or self.queues().absent:
            content = json.dumps(
                document(_with_stored_passwords(self._settings, self._acts), self._definitions)
            ).encode()
            self._acts.import_definitions(content)
            if "guest" in before["users"]:
                self._acts.delete_user("guest")
            if FOUNDING_VHOST in before["vhosts"]:
                self._acts.set_default_vhost(default_vhost(self._settings))
                self._acts.delete_vhost(FOUNDING_VHOST)
            there = self._await_topology().provisioned[1]
            record = {"cluster_id": cluster_id, "stamp": self._stamp, "made": sorted(there | self._wanted)}
            self._acts.set_global_parameter(PARAMETER, record)

    def prune(self) -> str:
        """The part `prune` of port `Commands`."""
        left = self._left(self._acts.replicas.queues())
        kept = self._acts.remove(left) if left else frozenset()
        words = [f"removed {', '.join(leftovers.in_words(one) for one in left if one not in kept) or 'nothing'}"]
        if kept:
            listed = ", ".join(map(leftovers.in_words, sorted(kept)))
            words.append(f"kept {listed}: only queues that answer, are empty and have no consumers are removed")
        return "; ".join(words)

    def _await_topology(self) -> QueueReport:
        """Wait until every queue of the file exists: the import may continue after its command."""
        report = QueueReport()

        def absent() -> tuple[str, ...]:
            nonlocal report
            report = self.queues()
            return report.absent

        if left := self._settling.until_gone(absent):
            words = f"missing queues: {len(left)}, {left[0]} first"
            raise CommandFailed(f"the import of definitions has not finished: {words}")
        return report


def _with_stored_passwords(settings: Settings, ctl: Ctl) -> Settings:
    """Keeps a password that the cluster stores with the byte order mark or carriage return of its file.

    An account has one password, and applications that read the file as it is would be locked out by the shorter one.
    """
    if all(one.password.value == verbatim(one.password.value) for one in settings.accounts):
        return settings
    hashes = ctl.read_json(_HASHES)
    return replace(settings, accounts=tuple(_as_stored(one, hashes.get(one.name, "")) for one in settings.accounts))


def _as_stored(account: Account, stored: str) -> Account:
    longer = Secret(verbatim(account.password.value))
    is_stored = password_hash(longer, base64.b64decode(stored)[:4]) == stored
    return replace(account, password=longer) if is_stored else account
