"""Observes the cluster for a rollout, through commands of rmqcluster that the platform runs inside it.

It changes nothing, apart from the note about the rollout's progress that `status` shows. A *seat* is the place of one
possible member, and the *intent* is what the platform stores about an unfinished change.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from datetime import UTC, datetime
from typing import Any

from rmqcluster.deploy.rollout import applications, definitions, planner, plugins, rotation, survey, transient, upgrade
from rmqcluster.deploy.rollout.model import (
    COOKIE,
    DefinitionsPlan,
    Deployment,
    FeatureFacts,
    Intent,
    Observed,
    Platform,
    RolloutPlan,
    Seat,
    TransientLoss,
)
from rmqcluster.deploy.rollout.results import document, last_words
from rmqcluster.deploy.rollout.survey import Survey
from rmqcluster.errors import CommandFailed, ExitCode, PlatformUnavailable, RmqclusterError

ANSWER_SECONDS = 90.0


def restart_intent(deployment: Deployment) -> Intent:
    """Return the deployment's intent with a restart of all members added.

    If a restart that was ordered earlier is unfinished, return the deployment's own intent, so that it is continued.
    """
    revisions = {seat.name: seat.revision for seat in deployment.seats if seat.deployed}
    intent = deployment.intent
    return intent if intent.restart.items() & revisions.items() else replace(intent, restart=revisions)


class Observer:
    """Collects what the platform and the cluster report, and makes plans from that.

    Once feature flags and definitions have been read, they are kept, because only the rollout itself is expected to
    change them. It then calls `forget_features`, or sets `definitions`. `known` is an earlier comparison of the
    definitions, if there is one.
    """

    def __init__(
        self, platform: Platform, known: DefinitionsPlan | None = None, *, remove_leftovers: bool = False
    ) -> None:
        self._platform = platform
        self.definitions = known
        self._remove_leftovers = remove_leftovers
        self._features: FeatureFacts | None = None
        self._messages_backup_at: object = None  # as `finalize --plan` has reported it with the feature flags

    def observe(self, *note: str) -> Observed:
        """Return what the platform and the cluster report now. Raises PlatformUnavailable if the platform fails.

        `note` has the options of `survey` that set or remove the note in the status. Feature flags are read only for an
        upgrade to another series.
        """
        deployment = self._platform.observe()
        if not any(seat.deployed for seat in deployment.seats):
            return Observed(deployment, survey.unanswered("no member is deployed"))
        observed = definitions.settled(applications.settled(Observed(deployment, self.survey(*note))))
        observed = rotation.with_revoked_password(observed)
        can_compare = deployment.can_define and not deployment.has_expired_certificate
        if self.definitions is None and can_compare and observed.survey.takes_definitions:
            self.definitions = self._compare_definitions(observed)
        if upgrade.is_hop(observed) and (self._features is None or self._features.pending is None):
            self._features = self._read_features()
        observed = replace(observed, features=self._features or FeatureFacts(), definitions=self.definitions)
        return applications.without_applied_passwords(observed)

    def compare_again(self, observed: Observed) -> str:
        """Repeat a comparison of the definitions that has failed. Return why that has to wait, or "" if it is done.

        Raises CommandFailed if it fails again.
        """
        plan = self._compare_definitions(observed)
        if plan is None:
            return "the cluster is not provisioned yet"
        if plan.failure:
            raise CommandFailed(definitions.NOT_COMPARED.format(plan.failure))
        self.definitions = plan
        return ""

    def unforeseen_discards(self, observed: Observed) -> list[Mapping[str, Any]] | None:
        """Compare the definitions again, and return the discards in queues that `observed` does not name.

        Return None if that has to wait. Raises CommandFailed if the comparison fails.
        """
        assert observed.definitions is not None
        self._remove_leftovers = observed.definitions.removes
        plan = self._compare_definitions(observed)
        if plan and plan.failure:
            raise CommandFailed(definitions.NOT_COMPARED.format(plan.failure))
        return None if plan is None else definitions.unforeseen_discards(observed.definitions, plan)

    def forget_features(self) -> None:
        """Discard the cached feature flags, so that they are read again."""
        self._features = None

    def restart_plan(self) -> RolloutPlan:
        """Return the plan for a restart of all members, without ordering one. Raises PlatformUnavailable."""
        observed = self.observe()
        deployment = replace(observed.deployment, intent=restart_intent(observed.deployment))
        observed = replace(observed, deployment=deployment)
        return self._with_losses(observed, planner.plan(observed))

    def plan(self) -> RolloutPlan:
        """Observe the cluster and return the plan, including the refusals for which it has to be asked further.

        Those concern a new cookie, disabled plugins, and members that leave or move. Raises PlatformUnavailable.
        """
        observed = self.observe()
        plan = planner.plan(observed)
        if not plan.refusals and any(credential.name == COOKIE for credential in observed.deployment.credentials):
            plan = replace(plan, refusals=self._cookie_refusals(observed))
        if upgrade.is_hop(observed):
            way_back = upgrade.way_back(self._messages_backup_at, datetime.now(UTC).timestamp())
            plan = replace(plan, afterwards=(*way_back, *plan.afterwards))
        if plugins.disabled(observed):
            in_use = self._read_finalize_plan().get("plugins")
            refusals = plugins.refusals(observed, in_use)
            warnings = plugins.warnings(observed, in_use)
            plan = replace(plan, refusals=(*plan.refusals, *refusals), warnings=(*plan.warnings, *warnings))
        plan = self._with_losses(observed, plan)
        leaving_nodes = [seat.node for seat in planner.leavers(observed) if seat.deployed]
        return replace(plan, refusals=(*plan.refusals, *(self.retire_refusals(leaving_nodes) if leaving_nodes else ())))

    def transient_losses(self, seats: Iterable[Seat]) -> list[TransientLoss]:
        """Count the transient messages that these members would lose by stopping now."""
        names = {seat.node: seat.name for seat in seats}
        counts: dict[str, Any] = {}
        # The last of the nodes asks the others. Each that it gets no count from has a turn of its own.
        while nodes := [node for node in names if node not in counts]:
            options = [f"--transient={node}" for node in nodes]
            try:
                answer = document(self._platform.invoke(("survey", *options), ANSWER_SECONDS))
            except RmqclusterError:
                answer = {}
            counts |= {nodes[-1]: None, **answer.get("transient_by_node", {})}
        return [loss for node, name in names.items() for loss in transient.losses_of(name, counts[node])]

    def stop_losses(self) -> list[str]:
        """Return a line for each queue that would lose transient messages if all members stopped now."""
        observed = Observed(self._platform.observe(), self.survey())
        running = [seat for seat in observed.deployment.seats if seat.deployed and not planner.is_down(observed, seat)]
        return transient.lines(self.transient_losses(running))

    def _with_losses(self, observed: Observed, plan: RolloutPlan) -> RolloutPlan:
        """Add the transient messages that the plan's restarts would lose."""
        seats = [] if plan.refusals else transient.stopped_by(observed, plan.steps)
        return transient.with_losses(observed, plan, self.transient_losses(seats))

    def _cookie_refusals(self, observed: Observed) -> tuple[str, ...]:
        """Return why the cookie cannot be switched. A switch that has already begun is never refused."""
        if COOKIE in observed.deployment.intent.rotating:
            return ()
        result = self._platform.invoke(("switch-cookie", "--plan"), ANSWER_SECONDS)
        return () if result.code == ExitCode.OK else (last_words(result),)

    def retire_refusals(self, nodes: Sequence[str], *, unknown: bool = True) -> list[str]:
        """Return the reasons why these nodes cannot be retired, however long the rollout waits.

        If the cluster does not answer, that is a reason too, unless `unknown` is False.
        """
        result = self._platform.invoke(("retire", "--plan", "--json", *nodes), ANSWER_SECONDS)
        refusals = document(result).get("refusals")
        if isinstance(refusals, list):
            return [str(refusal) for refusal in refusals]
        return [f"the queues on {', '.join(nodes)} cannot be read: {last_words(result)}"] if unknown else []

    def survey(self, *note: str) -> Survey:
        """Ask the cluster about its members. `note` has further options for the `survey` command.

        If the cluster cannot be asked, return a survey that knows nothing but the reason.
        """
        try:
            result = self._platform.invoke(("survey", *note), ANSWER_SECONDS)
            return survey.from_json(document(result))
        except PlatformUnavailable as error:
            return survey.unanswered(str(error))
        except (KeyError, TypeError, AttributeError):
            return survey.unanswered(f"the cluster cannot be asked: {last_words(result)}")

    def _compare_definitions(self, observed: Observed) -> DefinitionsPlan | None:
        """Have the cluster compare the wanted definitions with its own. Return None if it has to be asked again.

        If the comparison fails, the plan says why, and is due if members were started with other definitions.
        """
        options = (*definitions.PLAN, *(["--remove-leftovers"] if self._remove_leftovers else []))
        result = self._platform.define((*options, *applications.options(observed)), lambda _: None)
        if result.code == ExitCode.TRY_AGAIN:
            return None
        try:
            return definitions.from_json(document(result))
        except (KeyError, TypeError):
            is_due = any(seat.definitions for seat in observed.deployment.seats)
            return DefinitionsPlan(is_due=is_due, failure=last_words(result))

    def _read_features(self) -> FeatureFacts:
        """Ask the cluster for its feature flags, the deprecated features in use, and plugins' data in Mnesia."""
        finalize_plan = self._read_finalize_plan()
        self._messages_backup_at = finalize_plan.get("messages_backup_at")
        lists = (finalize_plan.get(name) for name in ("enabled", "pending", "deprecated"))
        enabled, pending, deprecated = (frozenset(names) if isinstance(names, list) else None for names in lists)
        unmigrated_tables = finalize_plan.get("unmigrated")
        return FeatureFacts(
            enabled, pending, deprecated, bool(unmigrated_tables) if isinstance(unmigrated_tables, list) else None
        )

    def _read_finalize_plan(self) -> Mapping[str, Any]:
        return document(self._platform.invoke(("finalize", "--plan", "--json"), ANSWER_SECONDS))
