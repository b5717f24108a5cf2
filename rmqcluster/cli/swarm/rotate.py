"""Rotates a stack's secrets: generates new values, writes them to `.env`, and rolls them out as `up` does."""

import os
from collections.abc import Mapping, Sequence
from dataclasses import replace

from rmqcluster.base.commands import UP
from rmqcluster.cli.rollout import PlanOptions
from rmqcluster.cli.swarm.changes import agree_to_returning, roll_out
from rmqcluster.cli.swarm.opening import own_project, place
from rmqcluster.cli.terminal import say, waiting_for
from rmqcluster.deploy.rollout.model import Consent
from rmqcluster.deploy.rollout.questions import Observer
from rmqcluster.deploy.rollout.rotation import AUTHORITY, CERTIFICATES, chosen, is_continued
from rmqcluster.deploy.rollout.text import refusal_text
from rmqcluster.deploy.swarm.deploy import deployment, replaced_secrets, rotation, tls, up
from rmqcluster.deploy.swarm.deploy.deployment import deployed_members, stack_platform
from rmqcluster.deploy.swarm.deploy.inside import Inside
from rmqcluster.deploy.swarm.project import wanted as project
from rmqcluster.errors import OperationRefused
from rmqcluster.operate.targets.stack import StackTarget


def rotate_secrets(target: StackTarget, names: tuple[str, ...], everything: bool, options: PlanOptions) -> int:
    """Replace the named secrets, or continue a rotation that was interrupted. Return the exit code.

    `everything` selects all secrets except the CA and those that the operator provides. New values are written to
    `.env` once the rollout is agreed to. New certificate files are made earlier, before its plan is shown.
    """
    dotenv = target.dotenv
    edits = dict[str, str]()
    with place(target) as inside:
        deployed_members(inside)  # raises if the stack has none
        stack_project = own_project(target, inside.engine)
        if CERTIFICATES in names or AUTHORITY in names:
            tls.refuse_unless_generated(stack_project)
        variables = chosen(names, rotation.variables(stack_project), everything=everything)
        with stack_platform(inside, None, "" if options.only_plan else str(UP), say) as platform:
            with waiting_for("the members", say):
                observed = Observer(platform).observe()
            # Replacing the CA takes three rollouts, and the second rotates only certificates. So once that has
            # begun, `rotate ca` may continue an unfinished rotation that does not include the CA.
            requested = [] if AUTHORITY in variables and rotation.is_replacing_authority(stack_project) else variables
            if is_continued(requested, observed, str(UP), rotation.fingerprints(stack_project)):
                say("continuing the rotation that was interrupted", err=options.as_json)
            else:
                edits = rotation.fresh(variables, dotenv, os.environ)
                options = _renew_certificates(variables, stack_project, edits, inside, options)
        if everything and (left_out := rotation.left_out(stack_project)):
            say(f"not rotated, since you provide them: {', '.join(left_out)}", err=True)
        options = replace(options, agreed=(Consent.NEW_SECRET,))
        code = roll_out(target, options, edits, lambda: rotation.store(dotenv, edits) if edits else None)
    if AUTHORITY in variables and not options.only_plan:
        say(rotation.after_authority_stage(stack_project))
    return code


def _renew_certificates(
    variables: Sequence[str],
    stack_project: project.Project,
    edits: Mapping[str, str],
    inside: Inside,
    options: PlanOptions,
) -> PlanOptions:
    """Make new certificate files, or advance the CA's replacement by one stage, if `variables` ask for that.

    The rollout's plan depends on the new files. So a plan is first made without them, and whatever that refuses is
    refused before any file changes. Returns the options, with any consent to reusing old secrets that was given here.
    """
    if CERTIFICATES not in variables and AUTHORITY not in variables:
        return options
    if options.only_plan:
        notice = "New certificate files are made when this runs, and each service that has them restarts. Besides that:"
        say(notice, err=options.as_json)
        return options
    prepared = up.prepare(stack_project.having(edits), inside.engine)
    with stack_platform(inside, prepared, "", say) as platform, waiting_for("the checks", say):
        plan = deployment.plan(prepared, platform, inside)
        secret_history = replaced_secrets.read(inside.engine, prepared, platform.observe())
    if plan.refusals:
        raise OperationRefused(refusal_text(plan))
    returning = [name for name in secret_history.returning if name != CERTIFICATES or name not in variables]
    agree_to_returning(returning, options)
    if AUTHORITY in variables:
        say(f"this change: {tls.advance_authority(stack_project, inside.engine)}")
    else:
        tls.renew(stack_project, inside.engine)
        say(f"new certificates are in {tls.directory(stack_project)}")
    return replace(options, reuse_secrets=bool(returning))
