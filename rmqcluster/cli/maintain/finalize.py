"""The `finalize` command, which enables the feature flags that an upgrade of RabbitMQ has left disabled.

From RabbitMQ 4.2 on, that includes the flag which moves the metadata from Mnesia to Khepri, unless `--keep-mnesia` is
given.
"""

import click

from rmqcluster.base.text import Say
from rmqcluster.cli.runner import Printout, Proposal, Question, RunOptions, carry_out, render, run_options
from rmqcluster.cli.session import Session, command_options
from rmqcluster.cli.terminal import warn
from rmqcluster.cluster.control.request import after_upkeep
from rmqcluster.cluster.core.queues import plugin_data
from rmqcluster.operate import khepri, machine_versions
from rmqcluster.operate.feature_flags import FeatureFlags, FlagSurvey
from rmqcluster.operate.operation_progress import escaping


@click.command()
@click.option("--keep-mnesia", is_flag=True, help="Do not migrate to Khepri.")
@command_options()
@run_options
def finalize(session: Session, keep_mnesia: bool, options: RunOptions) -> int:
    """Enable the stable feature flags after an upgrade; from RabbitMQ 4.2 on also migrate to Khepri.

    This cannot be undone. All members have to serve with the same version. It may be interrupted and run again.
    The migration is refused while a plugin has data in Mnesia tables that RabbitMQ would delete.
    --plan shows versions, feature flags, deprecated features and the plugins' data.
    """
    flags = FeatureFlags(session)
    if options.only_plan:
        survey = flags.plan(keep_mnesia=keep_mnesia)
        return render(Printout(_in_words(survey), survey.as_json()), options)
    survey = after_upkeep(session.store, lambda: flags.checked(keep_mnesia=keep_mnesia), warn)
    pending = survey.pending
    if not pending:
        text = "nothing to do: all stable feature flags are enabled" + (", Khepri aside" if keep_mnesia else "")
        return render(_result(text, pending), options)

    def apply(progress: Say) -> Printout:
        flags.enable(survey.address, pending, escaping(progress))
        return _result(f"done: enabled {', '.join(pending)}", pending)

    plan = Printout("\n".join(_consequences(survey)), survey.as_json())
    return carry_out(Proposal(plan, apply, "the feature flags", [Question()], only_result_on_stdout=True), options)


def _result(text: str, changed: list[str] | None) -> Printout:
    return Printout(text, {"outcome": "done", "text": text, "changed": changed})


def _consequences(survey: FlagSurvey) -> tuple[str, ...]:
    """Return the sentences that the operator reads before agreeing."""
    migration = (
        "The metadata is migrated from Mnesia to Khepri. Near the end, declaring queues and bindings pauses. "
        "Afterwards such changes need a majority of the members."
    )
    return (
        f"These feature flags will be enabled: {', '.join(survey.pending or ())}",
        *_of_queues(survey),
        *([migration] if survey.moves_to_khepri else []),
        *_of_plugins(survey),
        "This CANNOT BE UNDONE: no RabbitMQ without these flags can join this cluster or open its volumes.",
    )


def _of_queues(survey: FlagSurvey) -> list[str]:
    """Return what happens to the quorum queues that are not ready for a flag, or nothing if there are none."""
    if not survey.old_machines:
        return []
    condition = f"{machine_versions.FLAG} is enabled only if they then run version {machine_versions.VERSION_MIN}"
    queues = machine_versions.in_words(survey.old_machines)
    return [f"These quorum queues get a new leader to upgrade their state machines, and {condition} or later: {queues}"]


def _of_plugins(survey: FlagSurvey) -> list[str]:
    """Return what the move to Khepri means for the plugins' data, or nothing if there is no such move."""
    return [*khepri.consequences(survey.plugins.data)] if survey.plugins and survey.moves_to_khepri else []


def _in_words(survey: FlagSurvey) -> str:
    """Return the text of `--plan`: versions, pending flags, deprecated features, and the plugins' data."""

    def listed(names: list[str] | None) -> str:
        return "unknown" if names is None else (", ".join(names) or "none")

    lines = [f"{node}: RabbitMQ {version or 'unknown'}" for node, version in survey.versions.items()]
    lines.append(f"feature flags to enable: {listed(survey.pending)}")
    lines.append(f"deprecated features in use: {listed(survey.deprecated)}")
    lines += _of_queues(survey)
    data = survey.plugins.data if survey.plugins else None
    if data is None:
        tables = "unknown"
    else:
        tables = plugin_data.in_words(data.unmigrated) or ("unknown" if data.unread else "none")
    lines.append(f"data of plugins that Khepri does not take over: {tables}")
    if survey.moves_to_khepri:
        refusal = "those tables cannot be read" if data is None else khepri.refusal(data)
        if refusal:
            return "\n".join([*lines, f"would be refused: {refusal}"])
    return "\n".join([*lines, *_of_plugins(survey)])
