"""Checks and changes hosts over ssh: `check`, `up`, `rotate`, `restart`, `down` and `clean`.

`clean` removes from the hosts whatever `up` has put there, with all data and the local restore points.
"""

import secrets
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace

from rmqcluster.base.commands import STATUS, UP, Command
from rmqcluster.base.config import table
from rmqcluster.base.config.settings import TlsMode
from rmqcluster.base.text import Say, printable
from rmqcluster.broker.node.unclean_stop import killed_in_words
from rmqcluster.cli import rollout, stopping
from rmqcluster.cli.hosts import backup_steps, clients
from rmqcluster.cli.rollout import PlanOptions
from rmqcluster.cli.runner import Printout, Proposal, Question, RunOptions, TypedName, carry_out, confirm
from rmqcluster.cli.terminal import ended_in_order, say, waiting_for
from rmqcluster.cli.validate import CheckResult
from rmqcluster.deploy.hosts import certificates, last_hosts, layout, preflight
from rmqcluster.deploy.hosts.change import HostsChange, await_health
from rmqcluster.deploy.hosts.fleet import HostFleet
from rmqcluster.deploy.hosts.platform import HostsPlatform
from rmqcluster.deploy.hosts.project import HostsProject
from rmqcluster.deploy.pki.model import AuthorityStage
from rmqcluster.deploy.rollout.loop import request_restart
from rmqcluster.deploy.rollout.model import Consent, RolloutPlan
from rmqcluster.deploy.rollout.questions import Observer
from rmqcluster.deploy.rollout.rotation import AUTHORITY, CERTIFICATES, REDIS_PASS, chosen, is_continued
from rmqcluster.deploy.rollout.safer_defaults import with_offers
from rmqcluster.deploy.rollout.text import refusal_text
from rmqcluster.deploy.swarm.project import environment
from rmqcluster.errors import ConfigurationError, ExitCode, OperationRefused
from rmqcluster.operate.targets.over_ssh import SshTarget

_PEM_SECRETS = (CERTIFICATES, AUTHORITY)


def check(target: SshTarget) -> CheckResult:
    """Check the directory and all hosts, as `up` does before it changes anything."""
    try:
        target.project.check()
        fleet = _contacted(target, lock=False)
        plan = HostsChange(fleet).checked(everywhere=True)
    except ConfigurationError as error:
        return CheckResult(problems=str(error).splitlines())
    version = next((facts.installed_version for facts in fleet.facts.values()), None)
    return CheckResult(version, plan.refusals, plan.warnings)


def up(target: SshTarget, options: PlanOptions, edits: Mapping[str, str]) -> int:
    """Roll out the directory with these `edits` of its `.env`, which are saved once the operator has agreed."""
    target.project = _edited(target.project, edits)
    target.project.check()
    return _roll_out(target, _contacted(target, lock=not options.only_plan), options, edits)


def rotate(target: SshTarget, names: Sequence[str], options: PlanOptions, *, everything: bool) -> int:
    """Roll out new values for the named secrets, or continue a rotation that was interrupted."""
    from rmqcluster.deploy.pki import local  # the hosts have no `cryptography`

    project = target.project
    project.check()
    rotatable = [name for name in project.fingerprints if name != REDIS_PASS or project.redis_on]
    rotatable = [name for name in rotatable if not name.startswith("POSTGRES_")]
    if project.tls is not TlsMode.OFF and not project.has_own_certificates and not project.provides_certificate:
        rotatable += _PEM_SECRETS
    variables = chosen(names, rotatable, everything=everything)
    fleet = _contacted(target, lock=not options.only_plan)
    fleet.require_all()
    if not fleet.started:
        raise OperationRefused(f"secrets change only while all members serve, and none runs. First type:  {UP}")
    options = replace(options, agreed=(Consent.NEW_SECRET,))
    observed = Observer(HostsPlatform(fleet, None)).observe()
    ca_directory = project.directory / certificates.DIRECTORY
    # The second of the CA's three changes rotates only certificates, and `rotate ca` has to continue that too.
    is_replacing_ca = AUTHORITY in variables and local.stage(ca_directory) is not AuthorityStage.SINGLE
    edits = {}
    if is_continued([] if is_replacing_ca else variables, observed, str(UP), project.fingerprints):
        say("continuing the rotation that was interrupted", err=options.as_json)
    else:
        edits = {
            name: secrets.token_urlsafe(environment.SECRET_BYTES) for name in variables if name not in _PEM_SECRETS
        }
        fleet.project = _edited(project, edits)
        if any(name in variables for name in _PEM_SECRETS):
            _renew_certificates(fleet, options, with_authority=AUTHORITY in variables)
    code = _roll_out(target, fleet, options, edits)
    if AUTHORITY in variables and not options.only_plan:
        say(local.after_stage(ca_directory))
    return code


def _renew_certificates(fleet: HostFleet, options: PlanOptions, *, with_authority: bool) -> None:
    """Issue new certificates, or advance the CA's replacement. What would be refused is refused before that."""
    if options.only_plan:
        effect = "the members may restart" if with_authority else "no broker restarts for them"
        say(f"New certificates are issued when this runs, and {effect}. Besides that:", err=options.as_json)
        return
    with waiting_for("the checks", say):
        plan = HostsChange(fleet).plan()
    if plan.refusals:
        raise OperationRefused(refusal_text(plan))
    if with_authority:
        say(f"this change: {certificates.advance_authority(fleet)}")
    else:
        certificates.issue(fleet, fleet.project.tls, renew=True)


def restart(target: SshTarget, options: PlanOptions) -> int:
    """Restart the members in turn, with the files that they have."""
    fleet = _contacted(target, lock=not options.only_plan)
    fleet.require_all()
    platform = HostsPlatform(fleet, None)
    refusals = tuple(preflight.restart_refusals(fleet))
    plan = RolloutPlan(refusals=refusals) if refusals else Observer(platform).restart_plan()
    code = rollout.show(plan, options, unchanged="", where=target.name)
    if not options.only_plan:
        confirm(Question(), RunOptions(yes=options.yes))
        with ended_in_order():
            request_restart(platform)
            rollout.follow(platform, plan, str(Command("restart")), "the members", yes=options.yes)
            with waiting_for("the members", say) as progress:
                await_health(platform, progress, "the members have restarted")
    return code


def down(target: SshTarget, options: RunOptions) -> int:
    """Stop the members, Redis and the backup service, also across reboots, and keep their files and data."""
    fleet = _contacted(target, lock=not options.only_plan)
    fleet.require_all()

    def stop(progress: Say) -> None:
        for unit in layout.UNITS_TO_STOP:
            fleet.call(fleet.hosts, "stop", unit)
        for name, was_killed in fleet.call_with_identity(fleet.started, "was_killed").items():
            if was_killed:
                progress(killed_in_words(name))

    def count_losses() -> list[str]:
        return Observer(HostsPlatform(fleet, None)).stop_losses()

    return stopping.down(target, options, stop, count_losses, is_deployed=bool(fleet.started))


def _edited(project: HostsProject, edits: Mapping[str, str]) -> HostsProject:
    return replace(project, variables={**project.variables, **edits})


def _contacted(target: SshTarget, *, lock: bool) -> HostFleet:
    fleet = target.fleet()
    with waiting_for("the hosts", say):
        fleet.contact_all(lock=lock)
    return fleet


def _roll_out(target: SshTarget, fleet: HostFleet, options: PlanOptions, edits: Mapping[str, str]) -> int:
    """Show the plan and, unless only that is wanted, get consent and roll it out. Return the exit code."""
    change = HostsChange(fleet, reuse_secrets=options.reuse_secrets, say=say)
    if redis_plan := change.redis_plan():
        code = rollout.show(redis_plan, options, unchanged="", where=target.name)
        if options.only_plan:
            return code
        with ended_in_order(), waiting_for("Redis", say) as progress:
            change.restore_redis(progress)
    backups_plan = None if edits else change.backups_plan()
    if backups_plan:
        backups_plan = backup_steps.checked(backups_plan, change.backups, fleet, only_plan=options.only_plan)
        code = rollout.show(backups_plan, options, unchanged="", where=target.name)
        if options.only_plan:
            return code
        with ended_in_order():
            backup_steps.apply(target, change.backups)
    with waiting_for("the checks", say):
        plan = change.plan(remove_leftovers=options.remove_leftovers)
    if (redis_plan or backups_plan) and plan.refusals:
        done = "the backup service is changed on the hosts that answer" if backups_plan else "Redis is in place"
        raise OperationRefused("\n  ".join([f"{done}, but the rest was refused:", *plan.refusals]))
    plan = backup_steps.checked(plan, change.backups, fleet, only_plan=options.only_plan)
    if options.shows_offers:
        plan = with_offers(plan, fleet.project.variables, fleet.project.size, is_on_hosts=True)
    code = rollout.show(change.backups.added_to(plan), options, unchanged="up to date", where=target.name)
    if options.only_plan:
        return code
    plan = rollout.agree(plan, options)
    if edits:
        environment.set_values(target.directory / layout.ENV, edits)
    with ended_in_order():
        plan = _apply(target, fleet, change, plan, yes=options.yes)
    if change.backups.setup:
        say(change.backups.setup.closing_line())
    say("\n".join(["", f"{target.name} is up. See: {STATUS}", *clients.access(fleet.project).paragraphs()]))
    return rollout.report_drift(plan, options)


def _apply(target: SshTarget, fleet: HostFleet, change: HostsChange, plan: RolloutPlan, *, yes: bool) -> RolloutPlan:
    """Change the members and the backup service, and return the plan as it was carried out."""
    change.platform.commit()
    change.platform.moves.update_aliases()
    backup_steps.begin(target, change.backups, fleet, plan)
    # An unhealthy cluster needs its points most. But those of a member that has moved come over only in `tidy`.
    are_backups_first = not plan.steps and not any(map(fleet.origins, fleet.wanted))
    if are_backups_first:
        backup_steps.apply(target, change.backups)
    if not plan.steps:
        with waiting_for("the members", say) as progress:
            await_health(change.platform, progress, "the members need no change")
    plan = rollout.follow(change.platform, plan, str(UP), "the members", yes=yes)
    change.platform.tidy()
    if not are_backups_first:
        backup_steps.apply(target, change.backups)
    if plan.steps:
        with waiting_for("the members", say) as progress:
            await_health(change.platform, progress, "the change is applied")
    return plan


def clean(target: SshTarget, typed_name: str | None, options: RunOptions) -> int:
    """List what is to be removed, ask for the name of the cluster's directory, and remove it."""
    project = target.project
    # Listed hosts beyond the cluster's size may have the data of former members.
    target.project = replace(project, variables={**project.variables, table.SIZE.name: str(len(project.listed_hosts))})
    fleet = target.fleet()
    with waiting_for("the hosts", say):
        fleet.contact_all(lock=not options.only_plan)
    if not fleet.hosts:
        fleet.require_all()
    # A host that `up` has never changed may have the data of a broker that is none of ours.
    ours = [name for name, facts in fleet.facts.items() if facts.cluster.cluster_id]
    paths = fleet.call_with_identity(ours, "belongings")
    outcome = stopping.outcome(target, is_deployed=bool(ours), removes_data=True) | {"paths": paths}

    def remove(_progress: Say) -> Printout:
        for unit in layout.UNITS_TO_STOP:
            fleet.call(ours, "stop", unit)
        fleet.call_with_identity(ours, "remove_belongings")
        fleet.call(ours, "remove_rmqcluster")  # last, so that an interrupted command can be repeated
        if fleet.failures:
            advice = f"parts of {target.name} may be left. Type this again when every host answers"
            return Printout(advice, outcome, ExitCode.DEGRADED)
        if ours:
            last_hosts.forget(project)
        return Printout(f"nothing of {target.name} is left on its hosts", outcome | {"done": True})

    name = target.directory.resolve().name
    prompt = "Type the name of the cluster's directory to continue"
    plan = Printout("\n".join(_removal_lines(target, fleet, paths)), outcome)
    return carry_out(
        Proposal(plan, remove, "the removal", [TypedName(prompt, name, typed_name, "--name NAME")]), options
    )


def _removal_lines(target: SshTarget, fleet: HostFleet, paths: Mapping[str, Sequence[str]]) -> Iterator[str]:
    yield f"This removes {target.name} and ALL ITS DATA: queues, messages, Redis, local restore points and secrets."
    for name in fleet.hosts:
        yield f"{name}:" if name in paths else f"{name} is left alone: `up` has put nothing on it."
        yield from (f"  {printable(path)}" for path in paths.get(name, ()))
    yield from (f"Not cleaned: {reason}" for reason in fleet.failures.values())
    yield "The packages, users, files that you have added on the hosts, points in BACKUP_TO, and this directory stay."
