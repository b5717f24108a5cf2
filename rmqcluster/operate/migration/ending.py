"""Ends a migration: finishes it once the source (the old broker) is no longer used, or aborts it.

Either way, the vhosts are removed from the migration's journal, which makes the forwarder process stop moving their
messages. The forwarder's account loses its access to them at the source, unless an abort has to do without the source.
"""

from contextlib import suppress
from dataclasses import replace
from typing import Any

from rmqcluster.base.commands import MIGRATE, shell_word
from rmqcluster.base.retry import Retry
from rmqcluster.base.text import listed, printable
from rmqcluster.broker.definitions.rows import in_words
from rmqcluster.broker.http import STATISTICS_SECONDS
from rmqcluster.errors import BrokerRefused, BrokerUnavailable, WrongArgument
from rmqcluster.operate.migration import journal
from rmqcluster.operate.migration.journal import Migration
from rmqcluster.operate.migration.progress import MigrationProgress, blockers
from rmqcluster.operate.migration.run import POLL_SECONDS, MigrationRun, result
from rmqcluster.operate.vhost_access import vhost_access

STOP_SECONDS = 20.0  # how long to wait for the forwarder to disconnect


def finish(run: MigrationRun) -> dict[str, Any]:
    """End the migration of the request's vhosts, unless the source still has messages, publishers or new
    definitions.

    Messages that are never moved, such as those of streams and temporary queues, do not count. The answer's outcome is
    "finished", "refused", or "incomplete" if the source came into use again meanwhile.
    """
    _sign(run)
    if not run.vhosts:
        return result("finished", _end(run, "finished"), "Nothing was being forwarded. What was left is removed.")
    run.say("checking that the source has no messages and no publishers")
    readings: list[MigrationProgress] = []

    def is_quiet() -> bool:
        readings.append(run.progress())
        return len(readings) > 1 and not blockers(readings[-1], readings[-2])

    if not Retry(2 * STATISTICS_SECONDS, STATISTICS_SECONDS).until(is_quiet) and len(readings) == 1:
        is_quiet()  # The first reading took all the time, and two are needed to compare.
    latest = readings[-1]
    if reasons := [*blockers(latest, readings[-2]), *_uncopied(run)]:
        text = "\n".join(["not finished, and forwarding goes on:", *(f"  {reason}" for reason in reasons)])
        return {"outcome": "refused", "text": text, "blockers": reasons, **latest.as_json()}
    latest = _end(run, "finished")
    if blockers(latest):
        restart_command = f"{MIGRATE} --from {shell_word(str(run.address))}"
        return result(
            "incomplete", latest, f"Finished, but the source is in use again. Begin again:  {restart_command}"
        )
    return result("finished", latest, f"Finished: {listed(run.vhosts)}. No message waits at the source.")


def abort(run: MigrationRun) -> dict[str, Any]:
    """Stop forwarding the request's vhosts, whatever is left at the source. This works even if the source is gone.

    But if the source answers and refuses the login, this raises BrokerRefused and stops nothing.
    """
    if not run.knows_source:
        return _abort_without_source(run, "the journal has no signature of its command, and --from was not given")
    if run.request.password is None:
        return _abort_without_source(run, "its password was not given")
    try:
        run.source.has_account(run.migration.user)  # only to find out whether the source answers
    except BrokerRefused:
        raise
    except BrokerUnavailable as error:
        return _abort_without_source(run, str(error))
    whereabouts = "Forwarded messages stay here, with the copied definitions. The others are at the source."
    return result("aborted", _end(run, "aborted"), f"Stopped forwarding. {whereabouts}")


def _abort_without_source(run: MigrationRun, why: str) -> dict[str, Any]:
    """Abort without contacting the source. The operator then has to delete the forwarder's account there."""
    migration = run.migration
    vhosts = run.vhosts
    with run.recorded(f"{listed(vhosts)} from {run.address.endpoint}: aborted"):
        remaining = _stop_forwarding(run)
        report = run.report()
        forwarded = {vhost: report.forwarded.get(vhost, {}) for vhost in vhosts}
        if not remaining.vhosts:
            journal.remove(run.admin)
    lines = [f"{vhost} {name}: {count:,} forwarded" for vhost in vhosts for name, count in forwarded[vhost].items()]
    lines += ["Stopped forwarding. Forwarded messages stay here, and the others are at the source."]
    lines += [f"The source was not asked: {why}"]
    if not remaining.vhosts:
        lines.append(f"Delete the forwarder's account there:  rabbitmqctl delete_user {migration.user}")
    return {"outcome": "aborted", "text": "\n".join(map(printable, lines)), "forwarded": forwarded}


def _sign(run: MigrationRun) -> None:
    """Store the journal with a signature, if it had none and the source has now confirmed it.

    An earlier release wrote its journal unsigned, and the forwarder may be waiting for the signature.
    """
    source = run.source
    if not run.is_stored(run.migration):
        with run.recorded(f"the migration from {source.address.endpoint} is confirmed"):
            run.store(run.migration)


def _uncopied(run: MigrationRun) -> list[str]:
    """Return a reason not to finish if the source has definitions that have not been copied yet.

    For example, without a binding that was added at the source, messages would be dropped here.
    """
    additions = run.decided(run.request.vhosts, keeps_to_its_own=True).additions
    labels = tuple(in_words(section, row) for section, rows in additions.items() for row in rows)
    return [f"not copied yet: {listed(labels, 20)}. Copy that first:  {MIGRATE}"] if labels else []


def _end(run: MigrationRun, outcome: str) -> MigrationProgress:
    """Stop forwarding, withdraw the forwarder's access at the source, and return what the source has then.

    If no other vhost is being migrated, this deletes the forwarder's account and the journal.
    """
    migration = run.migration
    with run.recorded(f"{listed(run.vhosts)} from {run.address.endpoint}: {outcome}"):
        remaining = _stop_forwarding(run)
        # The source's statistics may still count messages that the forwarder had not yet acknowledged.
        Retry(STATISTICS_SECONDS, 1.0).until_gone(lambda: any(row.unacknowledged for row in run.progress().queues))
        final_progress = run.progress()
        run.source.dismiss(migration.user, run.vhosts if remaining.vhosts else None)
        if not remaining.vhosts:
            journal.remove(run.admin)
    return replace(final_progress, troubles=())


def _stop_forwarding(run: MigrationRun) -> Migration:
    """Remove the request's vhosts from the journal, and wait up to STOP_SECONDS for the forwarder to let go of them.

    Returns the migration of the remaining vhosts.
    """
    vhosts = run.vhosts
    migration = run.migration
    run.say("stopping the forwarder")
    ending_vhosts = set(vhosts)
    remaining = replace(
        migration, vhosts={name: routes for name, routes in migration.vhosts.items() if name not in ending_vhosts}
    )
    run.store(remaining)
    Retry(STOP_SECONDS, POLL_SECONDS).until_gone(lambda: ending_vhosts & set(run.report().links))
    for vhost in vhosts:
        # Opening access to a vhost also removes what killed forwarders have left behind.
        with suppress(WrongArgument), vhost_access(run.session, vhost):
            pass
    return remaining
