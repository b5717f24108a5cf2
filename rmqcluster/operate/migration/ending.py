"""Ends a migration: finishes it once the source is unused, or aborts it."""

from contextlib import suppress
from dataclasses import replace
from typing import Any

from rmqcluster.base.commands import MIGRATE, shell_word
from rmqcluster.base.retry import Retry
from rmqcluster.base.text import printable
from rmqcluster.broker.definitions.rows import in_words
from rmqcluster.broker.http import STATISTICS_SECONDS
from rmqcluster.cluster.core.upkeep import listed
from rmqcluster.errors import BrokerRefused, BrokerUnavailable, WrongArgument
from rmqcluster.operate.migration import journal
from rmqcluster.operate.migration.journal import Migration
from rmqcluster.operate.migration.progress import MigrationProgress, blockers
from rmqcluster.operate.migration.run import POLL_SECONDS, MigrationRun, result
from rmqcluster.operate.vhost_access import vhost_access

STOP_SECONDS = 20.0


def finish(run: MigrationRun) -> dict[str, Any]:
    _sign(run)
    if not run.vhosts:
        return result("finished", _end(run, "finished"), "Nothing was being forwarded. What was left is removed.")
    run.say("checking that the source has no messages and no publishers")
    looks: list[MigrationProgress] = []

    def is_quiet() -> bool:
        looks.append(run.progress())
        return len(looks) > 1 and not blockers(looks[-1], looks[-2])

    if not Retry(2 * STATISTICS_SECONDS, STATISTICS_SECONDS).until(is_quiet) and len(looks) == 1:
        is_quiet()  # the first look took all the time
    last = looks[-1]
    if left := [*blockers(last, looks[-2]), *_uncopied(run)]:
        text = "\n".join(["not finished, and forwarding goes on:", *(f"  {reason}" for reason in left)])
        return {"outcome": "refused", "text": text, "blockers": left, **last.as_json()}
    last = _end(run, "finished")
    if blockers(last):
        again = f"{MIGRATE} --from {shell_word(str(run.address))}"
        return result("incomplete", last, f"Finished, but the source is in use again. Begin again:  {again}")
    return result("finished", last, f"Finished: {listed(run.vhosts)}. No message waits at the source.")


def abort(run: MigrationRun) -> dict[str, Any]:
    """Also if the source is gone for good."""
    if not run.knows_source:
        return _abort_without_source(run, "the journal has no signature of its command, and --from was not given")
    if run.request.password is None:
        return _abort_without_source(run, "its password was not given")
    try:
        run.source.has_account(run.migration.user)
    except BrokerRefused:
        raise
    except BrokerUnavailable as error:
        return _abort_without_source(run, str(error))
    where = "Forwarded messages stay here, with the copied definitions. The others are at the source."
    return result("aborted", _end(run, "aborted"), f"Stopped forwarding. {where}")


def _abort_without_source(run: MigrationRun, why: str) -> dict[str, Any]:
    migration, vhosts = run.migration, run.vhosts
    with run.recorded(f"{listed(vhosts)} from {run.address.endpoint}: aborted"):
        rest = _stop_forwarding(run)
        report = run.report()
        forwarded = {vhost: report.forwarded.get(vhost, {}) for vhost in vhosts}
        if not rest.vhosts:
            journal.remove(run.admin)
    lines = [f"{vhost} {name}: {count:,} forwarded" for vhost in vhosts for name, count in forwarded[vhost].items()]
    lines += ["Stopped forwarding. Forwarded messages stay here, and the others are at the source."]
    lines += [f"The source was not asked: {why}"]
    if not rest.vhosts:
        lines.append(f"Delete the forwarder's account there:  rabbitmqctl delete_user {migration.user}")
    return {"outcome": "aborted", "text": "\n".join(map(printable, lines)), "forwarded": forwarded}


def _sign(run: MigrationRun) -> None:
    """The journal of an earlier release, once the source has confirmed it: the forwarder may be waiting for that."""
    source = run.source
    if not run.is_stored(run.migration):
        with run.recorded(f"the migration from {source.address.endpoint} is confirmed"):
            run.store(run.migration)


def _uncopied(run: MigrationRun) -> list[str]:
    """Without a binding that was added at the source, for one, messages would be dropped here."""
    additions = run.decided(run.request.vhosts, keeps_to_its_own=True).additions
    labels = tuple(in_words(name, row) for name, rows in additions.items() for row in rows)
    return [f"not copied yet: {listed(labels, 20)}. Copy that first:  {MIGRATE}"] if labels else []


def _end(run: MigrationRun, outcome: str) -> MigrationProgress:
    """Removes links, helpers and the account, and returns what the source has then."""
    migration = run.migration
    with run.recorded(f"{listed(run.vhosts)} from {run.address.endpoint}: {outcome}"):
        rest = _stop_forwarding(run)
        # The statistics may still count what the forwarder had in hand.
        Retry(STATISTICS_SECONDS, 1.0).until_gone(lambda: any(row.unacknowledged for row in run.progress().queues))
        last = run.progress()
        run.source.dismiss(migration.user, run.vhosts if rest.vhosts else None)
        if not rest.vhosts:
            journal.remove(run.admin)
    return replace(last, troubles=())


def _stop_forwarding(run: MigrationRun) -> Migration:
    """Returns what remains of the migration."""
    vhosts, migration = run.vhosts, run.migration
    run.say("stopping the forwarder")
    ending = set(vhosts)
    rest = replace(migration, vhosts={name: routes for name, routes in migration.vhosts.items() if name not in ending})
    run.store(rest)
    Retry(STOP_SECONDS, POLL_SECONDS).until_gone(lambda: ending & set(run.report().links))
    for vhost in vhosts:
        with suppress(WrongArgument), vhost_access(run.session, vhost):  # it removes what killed forwarders left
            pass
    return rest
