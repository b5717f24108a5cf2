"""Prepares a change of the hosts: works out what is wanted, checks it, and has the rollout's planner plan it."""

from collections.abc import Iterator
from dataclasses import replace

from rmqcluster.base.commands import STATUS, UP
from rmqcluster.base.config import table
from rmqcluster.base.config.settings import TlsMode
from rmqcluster.base.hosting import Hosting
from rmqcluster.base.retry import Retry, changes
from rmqcluster.base.text import Say
from rmqcluster.cluster.control.progress_watch import ProgressWatch
from rmqcluster.cluster.core.hosts import HOSTS_VARIABLE
from rmqcluster.deploy.hosts import certificates, firewall, layout, preflight, redis_service, release
from rmqcluster.deploy.hosts.backups import HostBackups
from rmqcluster.deploy.hosts.fleet import HostFleet
from rmqcluster.deploy.hosts.platform import HostsPlatform
from rmqcluster.deploy.hosts.wanted import WantedHosts
from rmqcluster.deploy.releases import refuse_old
from rmqcluster.deploy.rollout.loop import NotReplicated
from rmqcluster.deploy.rollout.model import Consent, RolloutPlan, Step, StepKind
from rmqcluster.deploy.rollout.questions import Observer
from rmqcluster.deploy.rollout.tls import next_mode

RECONNECT_SECONDS = 60.0
SETTLE_SECONDS = 45.0


class HostsChange:
    """One change of the hosts to what `fleet.project` describes. Making it issues the certificates that are due."""

    def __init__(
        self, fleet: HostFleet, *, renew: bool = False, reuse_secrets: bool = False, say: Say = lambda _: None
    ) -> None:
        fleet.find_unlisted_cluster()
        refuse_old(fleet.releases, Hosting.SSH)  # before any command, only the first running member was asked
        project = fleet.project
        mode = next_mode(project.tls, {facts.tls for facts in fleet.started.values()})
        files = project.read_files()
        self._fleet = fleet
        self._wanted = WantedHosts(
            project, release.running(), files, mode, certificates.issue(fleet, mode, renew=renew)
        )
        self.backups = HostBackups(fleet, self._wanted)
        self.platform = HostsPlatform(fleet, self._wanted, say, self.backups.follow_member)
        self._refusals = [*preflight.founding_refusals(fleet), *preflight.host_refusals(fleet, self._wanted)]
        self._refusals = self._refusals or [*self.platform.moves.refusals()]
        if not reuse_secrets:
            self._refusals += preflight.secret_refusals(fleet, self._wanted)

    def redis_plan(self) -> RolloutPlan | None:
        """Return the plan that gives running members their Redis back or moves it, or None if that is not due.

        That comes first, and even while a host is unreachable: nothing can be planned or repaired without Redis.
        """
        if self._refusals or not self._fleet.started or not (lines := self.platform.redis_displacement()):
            return None
        name = redis_service.NAME
        return RolloutPlan(
            tuple(f"{name}: {line}" for line in lines),
            (Step(StepKind.DEPLOY, (name,), f"deploy {name}"),),
            effects=("No broker restarts for this.",),
            afterwards=("Any other change is planned once the members have found Redis.",),
        )

    def restore_redis(self, say: Say) -> None:
        """Carry out `redis_plan`, and give the members time to register. The next plan deals with those that do not."""
        self.platform.commit()
        self.platform.deploy([redis_service.NAME])
        observer = Observer(self.platform)

        def missing() -> list[str]:
            survey = observer.survey()
            return [name for name, facts in self._fleet.started.items() if not survey.member(facts.node).ready]

        say(f"Redis runs on {self._fleet.facts[str(self._fleet.redis_host)].host_name}")
        if names := Retry(RECONNECT_SECONDS, 1.0).until_gone(missing):
            say(f"not registered in it yet: {', '.join(names)}. See: {STATUS}")
        self._fleet.refresh()

    def backups_plan(self) -> RolloutPlan | None:
        """Return the plan for the backup service on the hosts that answer, while others do not. Otherwise None.

        It is also None if a member would change, since points would then have a directory that is not in effect.
        """
        fleet, wanted = self._fleet, self._wanted
        if self._refusals or not fleet.started or not preflight.unreachable(fleet):
            return None
        for name in fleet.wanted:
            facts = fleet.facts[name]
            comparisons = (wanted.differences, wanted.other_definitions, wanted.other_applications, wanted.renewals)
            if fleet.origins(name) or any(line for compare in comparisons for line in compare(facts)):
                return None
        plan = self.backups.added_to(RolloutPlan())
        afterwards = f"This leaves out {', '.join(fleet.failures)}. Once all hosts answer, type again:  {UP}"
        return replace(plan, afterwards=(afterwards,)) if plan.steps else None

    def checked(self, *, everywhere: bool = False) -> RolloutPlan:
        """Make the checks that need no running cluster, and return a plan with only their refusals and warnings."""
        fleet = self._fleet
        if refusals := (*preflight.unreachable(fleet), *self._refusals, *preflight.version_refusals(fleet)):
            return RolloutPlan(refusals=refusals)
        ports = firewall.findings(fleet, self._wanted)
        if ports.refusals:
            return ports
        findings = preflight.validated(fleet, self._wanted, everywhere=everywhere)
        return replace(findings, warnings=(*self._warnings(), *ports.warnings, *findings.warnings))

    def plan(self, *, remove_leftovers: bool = False) -> RolloutPlan:
        checks = self.checked()
        if checks.refusals:
            return checks
        observer = Observer(self.platform, remove_leftovers=remove_leftovers)
        survey = observer.survey() if self._fleet.started else None
        refusals = [*self.platform.moves.unreachable_data(survey.listed if survey else None)]
        refusals += preflight.membership_refusals(self._fleet, survey) if survey else ()
        if refusals:
            return replace(checks, refusals=tuple(dict.fromkeys(refusals)))
        plan = observer.plan()
        if self._fleet.lost_hosts:
            plan = replace(plan, steps=tuple(replace(step, consent=Consent.EMPTY_CLUSTER) for step in plan.steps))
        afterwards = (*plan.afterwards, *self.platform.moves.consequences(), *self._remaining_tls())
        differences = tuple(dict.fromkeys([*plan.differences, *self.platform.moves.all_differences()]))
        return replace(
            plan, differences=differences, warnings=(*checks.warnings, *plan.warnings), afterwards=afterwards
        )

    def _warnings(self) -> Iterator[str]:
        fleet = self._fleet
        project = fleet.project
        yield from project.warnings
        yield from self._wanted.certificates.warnings
        yield from self.platform.moves.warnings()
        yield from fleet.lost_hosts.values()
        if lost := ", ".join(fleet.lost_hosts):
            yield f"the cluster was last on {lost}. Unless it is lost for good, undo the edit of {HOSTS_VARIABLE}"
        if spare := project.listed_hosts[project.size :]:
            yield f"{table.SIZE.name} is {project.size}, so no member is wanted on {', '.join(spare)}"
        if project.redis_on and project.has_own_certificates and self._wanted.tls is not TlsMode.OFF:
            yield "with certificates that you put on the hosts, TLS does not cover the Redis that `up` runs"
        # The plan itself lists differences only for members that run.
        for facts in (fleet.facts[name] for name in fleet.wanted if name not in fleet.started):
            files = self._wanted.files_of(facts)
            foreign = [name for name, content in facts.files.items() if content != files.get(name)]
            for name in facts.edited_files if facts.start.digests else foreign:
                path = layout.MEMBER_FILES[name].path
                edit = f"{path} was edited on the host, and is replaced"
                yield f"{facts.host_name}: {edit}. A copy goes to {layout.PREVIOUS}"

    def _remaining_tls(self) -> Iterator[str]:
        goal = self._fleet.project.tls
        if goal is self._wanted.tls:
            return
        if goal is TlsMode.ONLY:
            yield f"Afterwards: move your clients to the TLS ports. Then close the plain ones, with a full stop: {UP}"
        else:
            yield f"Afterwards: move your clients to the plain ports. Then close the TLS ones: {UP}"


def await_health(platform: HostsPlatform, say: Say, outcome: str) -> None:
    """Give the cluster a short time to become healthy, and more while a copy or boot advances.

    Raises NotReplicated if it does not. That message begins with `outcome`.
    """
    observer = Observer(platform)
    tell = changes(lambda text: say(f"  {text}"))
    watch = ProgressWatch(lambda line: say(f"  {line}"))

    def unsettled() -> str:
        survey = observer.survey()
        watch.follow(survey.progress)
        return tell(survey.unsettled)

    if trouble := Retry(SETTLE_SECONDS, 1.0, has_advanced=watch.take_advance).until_gone(unsettled):
        raise NotReplicated(f"{outcome}, but the cluster is not healthy: {trouble.rstrip('.')}. See: {STATUS}")
