"""Asks the cluster, by commands that the platform runs inside it. Changes nothing."""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

from rmqcluster.base.commands import BUILD, BUILD_UP
from rmqcluster.deploy.rollout import definitions, planner, plugins, survey, upgrade
from rmqcluster.deploy.rollout.model import (
    COOKIE,
    DefinitionsPlan,
    Deployment,
    FeatureFacts,
    Intent,
    Observed,
    Platform,
    RolloutPlan,
    StepKind,
)
from rmqcluster.deploy.rollout.results import document, last_words
from rmqcluster.deploy.rollout.survey import Survey
from rmqcluster.errors import ExitCode, PlatformUnavailable

ANSWER_SECONDS = 90.0
OLD_IMAGE = "the image has an older rmqcluster, which cannot {}. Type:  {}"


def restart_intent(deployment: Deployment) -> Intent:
    """With a restart of all members; the deployment's own intent if one that was ordered earlier is unfinished."""
    revisions = {seat.name: seat.revision for seat in deployment.seats if seat.deployed}
    intent = deployment.intent
    return intent if intent.restart.items() & revisions.items() else replace(intent, restart=revisions)


class Observer:
    """Feature flags and definitions are read once, as only the rollout itself changes them."""

    def __init__(
        self, platform: Platform, known: DefinitionsPlan | None = None, *, remove_leftovers: bool = False
    ) -> None:
        self._platform, self.definitions, self._remove_leftovers = platform, known, remove_leftovers
        self._features: FeatureFacts | None = None
        self._is_old = False

    def observe(self, *note: str) -> Observed:
        """`note`: further options of `survey`. Raises PlatformUnavailable."""
        deployment = self._platform.observe()
        if not any(one.deployed for one in deployment.seats):
            return Observed(deployment, survey.unanswered("no member is deployed"))
        found = definitions.settled(Observed(deployment, self.survey(*note)))
        if self.definitions is None and deployment.can_define and found.survey.takes_definitions:
            self.definitions = self._compare_definitions(found)
        if upgrade.is_hop(found) and (self._features is None or self._features.pending is None):
            self._features = self._read_features()
        return replace(found, features=self._features or FeatureFacts(), definitions=self.definitions)

    def forget_features(self) -> None:
        self._features = None

    def restart_plan(self) -> RolloutPlan:
        """What a restart would do, without ordering one. Raises PlatformUnavailable."""
        observed = self.observe()
        deployment = replace(observed.deployment, intent=restart_intent(observed.deployment))
        return planner.plan(replace(observed, deployment=deployment))

    def plan(self) -> RolloutPlan:
        """With the refusals that only the cluster knows. Raises PlatformUnavailable."""
        found = self.observe()
        plan = planner.plan(found)
        kinds = {step.kind for step in plan.steps}
        if self._is_old and (upgrade.begins(found) or kinds & {StepKind.ADD, StepKind.RETIRE}):
            return replace(plan, refusals=(OLD_IMAGE.format("upgrade or scale the cluster", BUILD),))
        if not plan.refusals and any(one.name == COOKIE for one in found.deployment.credentials):
            plan = replace(plan, refusals=self._cookie_refusals(found))
        if plugins.disabled(found):
            in_use = self._read_finalize_plan().get("plugins")
            refusals, warnings = plugins.refusals(found, in_use), plugins.warnings(found, in_use)
            plan = replace(plan, refusals=(*plan.refusals, *refusals), warnings=(*plan.warnings, *warnings))
        leaving = [one.node for one in planner.leavers(found) if one.deployed]
        return replace(plan, refusals=(*plan.refusals, *(self.retire_refusals(leaving) if leaving else ())))

    def _cookie_refusals(self, found: Observed) -> tuple[str, ...]:
        if COOKIE in found.deployment.intent.rotating:
            return ()
        said = self._platform.invoke(("switch-cookie", "--plan"), ANSWER_SECONDS)
        if said.code == ExitCode.USAGE:
            return (OLD_IMAGE.format("change the cookie", BUILD_UP) + ", with the old cookie in .env",)
        return () if said.code == ExitCode.OK else (last_words(said),)

    def retire_refusals(self, nodes: Sequence[str], *, unknown: bool = True) -> list[str]:
        """What no waiting cures. With `unknown`, a question that is not answered refuses as well."""
        said = self._platform.invoke(("retire", "--plan", "--json", *nodes), ANSWER_SECONDS)
        found = document(said).get("refusals")
        if isinstance(found, list):
            return [str(one) for one in found]
        return [f"the queues on {', '.join(nodes)} cannot be read: {last_words(said)}"] if unknown else []

    def survey(self, *note: str) -> Survey:
        """Never raises: a cluster that cannot be asked is one of which nothing is known."""
        try:
            if not self._is_old:
                said = self._platform.invoke(("survey", *note), ANSWER_SECONDS)
                self._is_old = said.code == ExitCode.USAGE
            if self._is_old:
                whole = self._platform.invoke(("wait", "--whole", "--timeout", "0"), ANSWER_SECONDS)
                lacking = "" if whole.code == ExitCode.OK else whole.err.partition("\n")[0] or last_words(whole)
                said = self._platform.invoke(("status", "--json"), ANSWER_SECONDS)
                return survey.from_status(document(said), lacking)
            return survey.from_json(document(said))
        except PlatformUnavailable as error:
            return survey.unanswered(str(error))
        except (KeyError, TypeError, AttributeError):
            return survey.unanswered(f"the cluster cannot be asked: {last_words(said)}")

    def _compare_definitions(self, found: Observed) -> DefinitionsPlan | None:
        """None if it is to be asked again. Where it fails, the step is due if the members have other files."""
        options = (*definitions.PLAN, *(["--remove-leftovers"] if self._remove_leftovers else []))
        said = self._platform.define(options, lambda _: None)
        if said.code == ExitCode.TRY_AGAIN:
            return None
        try:
            return definitions.from_json(document(said))
        except (KeyError, TypeError):
            is_due = any(one.definitions for one in found.deployment.seats)
            return DefinitionsPlan(is_due=is_due, warnings=(f"the definitions were not compared: {last_words(said)}",))

    def _read_features(self) -> FeatureFacts:
        found = self._read_finalize_plan()
        lists = (found.get(name) for name in ("enabled", "pending", "deprecated"))
        enabled, pending, deprecated = (frozenset(one) if isinstance(one, list) else None for one in lists)
        tables = found.get("unmigrated")
        return FeatureFacts(enabled, pending, deprecated, bool(tables) if isinstance(tables, list) else None)

    def _read_finalize_plan(self) -> Mapping[str, Any]:
        return document(self._platform.invoke(("finalize", "--plan", "--json"), ANSWER_SECONDS))
