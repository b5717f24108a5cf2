"""`rmqcluster swarm rotate`: new secrets in `.env`, and then `up`."""

import os
from collections.abc import Mapping, Sequence
from dataclasses import replace

from rmqcluster.base.commands import UP
from rmqcluster.cli.rollout import PlanOptions, plan_options, rotation_options
from rmqcluster.cli.swarm.changes import agree_to_returning, roll_out
from rmqcluster.cli.swarm.group import place, project_to_deploy, stack_target, swarm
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


@swarm.command("rotate")
@rotation_options
@plan_options
def rotate(names: tuple[str, ...], everything: bool, options: PlanOptions) -> int:
    """Replace secrets while the stack serves: writes new values to .env, and runs `up`.

    NAME is cookie, accounts, redis, postgres, http-token, certificates, ca, or a variable such as MQ_APP1_PASS. Run it
    again if it is interrupted: it continues with the same values.
    """
    return rotate_secrets(stack_target(), names, everything, options)


def rotate_secrets(target: StackTarget, names: tuple[str, ...], everything: bool, options: PlanOptions) -> int:
    path, edits = target.dotenv, dict[str, str]()
    with place(target) as here:
        deployed_members(here)
        found = project_to_deploy(target.directory)
        if CERTIFICATES in names or AUTHORITY in names:
            tls.refuse_unless_generated(found)
        variables = chosen(names, rotation.variables(found), everything=everything)
        with stack_platform(here, None, "" if options.only_plan else str(UP), say) as platform:
            with waiting_for("the members", say):
                observed = Observer(platform).observe()
            # The second of a CA's three changes replaces only certificates.
            asked = [] if AUTHORITY in variables and rotation.is_replacing_authority(found) else variables
            if is_continued(asked, observed, str(UP), rotation.fingerprints(found)):
                say("continuing the rotation that was interrupted", err=options.as_json)
            else:
                edits = rotation.fresh(variables, path, os.environ)
                options = _renew_certificates(variables, found, edits, here, options)
        if everything and (left := rotation.left_out(found)):
            say(f"not rotated, since you provide them: {', '.join(left)}", err=True)
        options = replace(options, agreed=(Consent.NEW_SECRET,))
        code = roll_out(target, options, edits, lambda: rotation.store(path, edits) if edits else None)
    if AUTHORITY in variables and not options.only_plan:
        say(rotation.after_authority_stage(found))
    return code


def _renew_certificates(
    variables: Sequence[str], found: project.Project, edits: Mapping[str, str], here: Inside, options: PlanOptions
) -> PlanOptions:
    """The plan depends on the new files, so what would be refused without them is refused first.

    Returns the options with what was agreed to.
    """
    if CERTIFICATES not in variables and AUTHORITY not in variables:
        return options
    if options.only_plan:
        words = "New certificate files are made when this runs, and each service that has them restarts. Besides that:"
        say(words, err=options.as_json)
        return options
    prepared = up.prepare(found.having(edits), here.engine)
    with stack_platform(here, prepared, "", say) as platform, waiting_for("the checks", say):
        plan = deployment.plan(prepared, platform, here)
        history = replaced_secrets.read(here.engine, prepared, platform.observe())
    if plan.refusals:
        raise OperationRefused(refusal_text(plan))
    returning = [name for name in history.returning if name != CERTIFICATES or name not in variables]
    agree_to_returning(returning, options)
    if AUTHORITY in variables:
        say(f"this change: {tls.advance_authority(found, here.engine)}")
    else:
        tls.renew(found, here.engine)
        say(f"new certificates are in {tls.directory(found)}")
    return replace(options, reuse_secrets=bool(returning))
