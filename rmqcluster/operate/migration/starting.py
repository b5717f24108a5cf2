"""Handles the requests that plan a migration, start it, and show its progress.

Starting creates an account at the *source* (the old broker), copies the definitions, and writes the *journal*. That
makes the lease holder run the *forwarder*, which moves the messages.
"""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from threading import Event
from typing import Any

from rmqcluster.base.commands import MIGRATE, STATUS
from rmqcluster.base.config.settings import Secret
from rmqcluster.base.retry import Retry
from rmqcluster.base.text import listed
from rmqcluster.broker.admin.admin_api import AdminApi
from rmqcluster.broker.definitions.rows import in_words
from rmqcluster.cluster.control.request import refuse
from rmqcluster.errors import BrokerUnavailable, OperationRefused, RmqclusterError
from rmqcluster.operate.migration import addresses, journal
from rmqcluster.operate.migration.journal import Migration
from rmqcluster.operate.migration.plan import MigrationPlan
from rmqcluster.operate.migration.run import POLL_SECONDS, MigrationRun, result
from rmqcluster.operate.migration.source import sections_by_vhost
from rmqcluster.operate.transfer.binding import TABLE, bind
from rmqcluster.operate.transfer.forwarding import CONNECTION_NAME, FAILED_SECONDS
from rmqcluster.operate.transfer.link import RawLink
from rmqcluster.operate.vhost_access import vhost_access

START_SECONDS = 45.0  # how long to wait for the forwarder to connect
# RabbitMQ writes a new quorum queue to disk this late. What the forwarder moved into it sooner would be gone from the
# source, and lost here if all members died.
NEW_QUEUE_SECONDS = 3.0


def name_source(run: MigrationRun) -> dict[str, Any]:
    """Return the source's address, so that the operator sees where the password would be sent."""
    run.check_source_is_known()
    return {"source": str(run.address), "text": ""}


def plan(run: MigrationRun) -> dict[str, Any]:
    """Return the plan as data, as text and as a definitions file. "is_due" says whether `start` has anything to do."""
    planned, wanted = _prepare(run)
    is_due = any(planned.additions.values()) or not run.is_stored(wanted)
    # If the source has been upgraded, the forwarder may need other permissions.
    is_due = is_due or not run.source.has_admitted(wanted.user, planned.routes)
    details = {"digest": planned.digest, "is_due": is_due, "file": planned.as_file()}
    return {"plan": planned.as_json(), "text": "\n".join(planned.lines()), **details}


def start(run: MigrationRun) -> dict[str, Any]:
    """Copy the definitions, start forwarding, and return the progress.

    Raises OperationRefused if the plan has a refusal, or is no longer the one that the operator has agreed to.
    """
    planned, wanted = _prepare(run)
    refuse(str(planned.refusals[0]) if planned.refusals else None)
    if run.request.digest not in (None, planned.digest):
        raise OperationRefused("the source has changed since this plan was made: run the command again")
    with run.recorded(f"{listed(planned.vhosts)} copied from {run.address.endpoint}"):
        _admit(run, wanted, planned.vhosts)
        _copy(run, planned)
        if planned.additions["queues"]:
            Event().wait(NEW_QUEUE_SECONDS)
        run.store(wanted)
    run.begun = wanted
    run.say("waiting for the forwarder")
    patience = Retry(START_SECONDS, POLL_SECONDS, (BrokerUnavailable,))
    has_started = partial(run.has_started, planned.vhosts)
    # The forwarder's report may still show old trouble: a queue that was missing until now, or an unsigned
    # journal. Give it time to try again.
    if patience.until(has_started):
        Retry(FAILED_SECONDS + 3, POLL_SECONDS).until_gone(lambda: run.report().troubles)
        patience.until(has_started)
    return show(run)


def show(run: MigrationRun) -> dict[str, Any]:
    """Return the progress of the migration, and whether the forwarder is working."""
    progress = run.progress()
    has_started = run.has_started(run.vhosts)
    last_line = f"Forwarding goes on. When the clients have moved:  {MIGRATE} --finish"
    last_line = last_line if has_started else f"The forwarder has not connected yet. See: {STATUS}"
    return result("forwarding" if has_started and not progress.troubles else "link_down", progress, last_line)


def _prepare(run: MigrationRun) -> tuple[MigrationPlan, Migration]:
    """Return the plan, and the journal as it should be once the plan is carried out.

    Without `--from` and `--vhost`, a migration under way is limited to the vhosts that it already has.
    """
    source = run.source
    begun = run.begun
    under_way = dict(begun.vhosts) if begun else {}
    planned = run.decided(run.request.vhosts, keeps_to_its_own=run.request.url is None)
    listeners = [addresses.amqp_address(url) for url in run.request.amqp or (begun.amqp if begun else ())]
    listeners = listeners or [addresses.listener(run.address, source.overview)]
    if run.request.amqp or not under_way:
        for listener in listeners:
            source.check_listener(listener)
    previous = begun or Migration("", (), "")
    wanted = replace(previous, url=str(run.address), amqp=list(map(str, listeners)), ca=run.ca)
    return planned, replace(wanted, vhosts=under_way | planned.routes, copied={**previous.copied, **planned.copied})


def _admit(run: MigrationRun, wanted: Migration, vhosts: Sequence[str]) -> None:
    """Create the forwarder's account at the source, and check that it can log in to these vhosts over AMQP.

    The journal names the account before it exists, so that an abort can always remove it. The login proves that the
    listener belongs to the same broker as the API.
    """
    admin = run.admin
    is_first = not (run.begun and run.begun.vhosts)
    if is_first:
        run.store(replace(wanted, vhosts={}, copied={}))
    run.say(f"adding the account {wanted.user} to the source")
    try:
        run.source.admit(wanted.user, Secret(wanted.password), {vhost: wanted.vhosts[vhost] for vhost in vhosts})
        for vhost in vhosts:
            RawLink(wanted.servers(vhost), CONNECTION_NAME).close()
    except BrokerUnavailable as error:
        if is_first:
            with suppress(RmqclusterError):  # If this fails, the journal stays, so that --abort can clean up.
                run.source.dismiss(wanted.user)
                journal.remove(admin)
        fix = "Check that --amqp names the source, and that it accepts accounts of its internal database"
        raise BrokerUnavailable(f"the forwarder cannot log in: {error}. {fix}. Nothing was copied") from error


def _copy(run: MigrationRun, planned: MigrationPlan) -> None:
    """Import the plan's additions into this cluster, and check that the queues exist.

    Bindings whose types or order an import would lose are created over AMQP.
    """
    api = AdminApi(run.session.settings, run.admin.address)
    for section, rows in planned.additions.items():
        if rows:
            run.say(f"copying {section.replace('_', ' ')}: {len(rows):,}")
            api.declare({section: [row for row in rows if TABLE not in row]})
    present_queues = {(row["vhost"], row["name"]) for row in api.queues()}
    if missing_queues := [
        row for row in planned.additions["queues"] if (row["vhost"], row["name"]) not in present_queues
    ]:
        problem = (
            f"RabbitMQ has not declared the {in_words('queues', missing_queues[0])}; its log says why. Run this again"
        )
        raise BrokerUnavailable(problem)
    typed_bindings = [row for row in planned.additions["bindings"] if TABLE in row]
    for vhost, sections in sections_by_vhost({"bindings": typed_bindings}).items():
        with vhost_access(run.session, vhost) as access:
            bind(access.servers, sections["bindings"])
