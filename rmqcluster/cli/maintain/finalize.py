"""`finalize`: enables the feature flags that an upgrade has left disabled."""

import click

from rmqcluster.cli.maintain.operation_commands import Mode, confirm, say
from rmqcluster.cli.session import Session, command_options, echo_json
from rmqcluster.cli.terminal import ended_in_order, waiting_for
from rmqcluster.core.queues import plugin_data
from rmqcluster.errors import ExitCode
from rmqcluster.operate import khepri
from rmqcluster.operate.feature_flags import FeatureFlags, FlagSurvey


@click.command()
@click.option("--yes", is_flag=True, help="Do not ask.")
@click.option("--keep-mnesia", is_flag=True, help="Do not migrate to Khepri.")
@click.option("--plan", is_flag=True, help="Only show versions, feature flags, deprecated features, plugins' data.")
@command_options()
def finalize(session: Session, yes: bool, keep_mnesia: bool, plan: bool, as_json: bool) -> int:
    """Enable the stable feature flags after an upgrade; from RabbitMQ 4.2 on also migrate to Khepri.

    This cannot be undone. All members have to serve with the same version. It may be interrupted and run again.
    The migration is refused while a plugin has data in Mnesia tables that RabbitMQ would delete.
    """
    flags = FeatureFlags(session)
    if plan:
        found = flags.plan(keep_mnesia=keep_mnesia)
        echo_json(found.as_json()) if as_json else click.echo(_in_words(found))
        return int(ExitCode.OK)
    found = flags.checked(keep_mnesia=keep_mnesia)
    text = "nothing to do: all stable feature flags are enabled" + (", Khepri aside" if keep_mnesia else "")
    if found.pending:
        confirm(Mode(yes, True, as_json), _consequences(found))
        with ended_in_order(), waiting_for("the feature flags", say) as tell:
            flags.enable(found.address, found.pending, tell)
        text = f"done: enabled {', '.join(found.pending)}"
    echo_json({"outcome": "done", "text": text, "changed": found.pending}) if as_json else click.echo(text)
    return int(ExitCode.OK)


def _consequences(found: FlagSurvey) -> tuple[str, ...]:
    migration = (
        "The metadata is migrated from Mnesia to Khepri. Near the end, declaring queues and bindings pauses. "
        "Afterwards such changes need a majority of the members."
    )
    return (
        f"These feature flags will be enabled: {', '.join(found.pending or ())}",
        *([migration] if found.moves_to_khepri else []),
        *_of_plugins(found),
        "This CANNOT BE UNDONE: no RabbitMQ without these flags can join this cluster or open its volumes.",
    )


def _of_plugins(found: FlagSurvey) -> list[str]:
    return [*khepri.consequences(found.plugins.data)] if found.plugins and found.moves_to_khepri else []


def _in_words(found: FlagSurvey) -> str:
    def listed(names: list[str] | None) -> str:
        return "unknown" if names is None else ", ".join(names) or "none"

    lines = [f"{node}: RabbitMQ {version or 'unknown'}" for node, version in found.versions.items()]
    lines.append(f"feature flags to enable: {listed(found.pending)}")
    lines.append(f"deprecated features in use: {listed(found.deprecated)}")
    data = found.plugins.data if found.plugins else None
    tables = "unknown" if data is None else plugin_data.in_words(data.unmigrated) or listed(None if data.unread else [])
    lines.append(f"data of plugins that Khepri does not take over: {tables}")
    if found.moves_to_khepri and (why := "those tables cannot be read" if data is None else khepri.refusal(data)):
        return "\n".join([*lines, f"would be refused: {why}"])
    return "\n".join([*lines, *_of_plugins(found)])
