"""`rmqcluster validate`: would a member start, and be provisioned, with these settings and files?"""

# Python imports these on first use. By then root is given up, and the interpreter's directories may be unreadable.
import encodings.cp437
import encodings.unicode_escape  # noqa: F401
import json
import os
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace

import click

from rmqcluster.base.config.load import load
from rmqcluster.base.process.privileges import step_down
from rmqcluster.base.text import printable
from rmqcluster.broker.conf import review, validation
from rmqcluster.broker.conf.findings import Findings
from rmqcluster.broker.version import find_scripts
from rmqcluster.errors import ConfigurationError, ExitCode


@dataclass(frozen=True, slots=True)
class CheckResult:
    """`version` is that of the RabbitMQ that judged the files, if one did."""

    version: str | None = None
    problems: Sequence[str] = ()
    warnings: Sequence[str] = ()
    of_plugins: Sequence[str] = ()


@click.command()
@click.option("--json", "as_json", is_flag=True, help="JSON instead of text.")
def validate(as_json: bool) -> int:
    """Check a member's settings, rabbitmq.conf, plugins and definitions with RabbitMQ's own parser.

    Run it in a member's environment. It starts no broker and changes nothing. Exits with 78 if there are problems.
    """
    return report(examine_member(), as_json)


def examine_member() -> CheckResult:
    """The settings and files of this machine."""
    version, found = _examine(dict(os.environ))
    return CheckResult(version, found.problems, found.warnings, found.of_plugins)


def report(result: CheckResult, as_json: bool) -> int:
    """Print it; returns the exit code."""
    problems, warnings = [*map(printable, result.problems)], [*map(printable, dict.fromkeys(result.warnings))]
    if as_json:
        lines = {"problems": problems, "warnings": warnings, "of_plugins": [*map(printable, result.of_plugins)]}
        click.echo(json.dumps({"rabbitmq": result.version, **lines}))
    else:
        for line in (*(f"problem: {one}" for one in problems), *(f"warning: {one}" for one in warnings)):
            click.echo(line)
        verdict = "not valid" if problems else "valid"
        click.echo(f"The configuration is {verdict}" + (f" for RabbitMQ {result.version}." if result.version else "."))
    return int(ExitCode.CONFIGURATION if problems else ExitCode.OK)


def _examine(environment: Mapping[str, str]) -> tuple[str | None, Findings]:
    before, settings, scripts = Findings(), None, None
    with before.collecting():
        settings = load(environment)
        before.warnings += settings.warnings
    if settings is None:
        with suppress(ConfigurationError):  # the files can still be checked, if their places are known
            settings = load(environment, role="client")
    with suppress(ConfigurationError):  # as a member does, so that what only root can read is found
        step_down()
    with before.collecting():
        scripts = find_scripts(environment, settings.rabbitmq_dir if settings else None)
    found = Findings()
    if settings is not None:
        found = validation.validate(settings, scripts, environment) if scripts else review.files(settings, None)
    merged = replace(found, refused=before.refused + found.refused, warnings=before.warnings + found.warnings)
    return scripts.version if scripts else None, merged
