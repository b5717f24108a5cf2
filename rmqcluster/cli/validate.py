"""Checks whether a member would start, and be provisioned, with this machine's settings and files.

The hidden command `validate` does only that. `check` uses this module too, and prints all its results with `report`.
"""

# Python would import these codecs on first use. By then this process has given up root, and may be unable to read
# the interpreter's directories.
import encodings.cp437
import encodings.unicode_escape  # noqa: F401
import json
import os
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path

import click

from rmqcluster.access.session import Session
from rmqcluster.base.config import host_settings
from rmqcluster.base.config.load import load
from rmqcluster.base.config.sources import Reader
from rmqcluster.base.process.privileges import step_down
from rmqcluster.base.text import printable
from rmqcluster.broker.conf import review, validation
from rmqcluster.broker.conf.findings import Findings
from rmqcluster.broker.version import find_scripts
from rmqcluster.errors import ConfigurationError, ExitCode, StoreRefused, StoreUnavailable
from rmqcluster.operate import host_service


@dataclass(frozen=True, slots=True)
class CheckResult:
    """The problems and warnings that a check has found.

    `version` is that of the RabbitMQ that checked the files, if one did. `problems` fail the check, and `warnings` do
    not. `of_plugins` repeats those of the `problems` that a missing plugin may have caused.
    """

    version: str | None = None
    problems: Sequence[str] = ()
    warnings: Sequence[str] = ()
    of_plugins: Sequence[str] = ()


@click.command()
@click.option("--json", "as_json", is_flag=True, help="Print JSON instead of text.")
def validate(as_json: bool) -> int:
    """Check a member's settings, rabbitmq.conf, plugins and definitions with RabbitMQ's own parser.

    Run it in a member's environment. It starts no broker and changes nothing. Exits with 78 if there are problems.
    """
    return report(examine_member(), as_json)


def examine_member() -> CheckResult:
    """Check this machine's settings and files as those of a member. If this process runs as root, it gives that up."""
    version, findings = _examine(dict(os.environ))
    # `problems` joins `refused`, which keep a member from starting, and `mistakes`, which only block a change.
    return CheckResult(version, findings.problems, findings.warnings, findings.of_plugins)


def report(result: CheckResult, as_json: bool) -> int:
    """Print the result of a check, and return the exit code."""
    problems = [*map(printable, result.problems)]
    warnings = [*map(printable, dict.fromkeys(result.warnings))]
    if as_json:
        findings = {"problems": problems, "warnings": warnings, "of_plugins": [*map(printable, result.of_plugins)]}
        click.echo(json.dumps({"rabbitmq": result.version, **findings}))
    else:
        for line in (*(f"problem: {text}" for text in problems), *(f"warning: {text}" for text in warnings)):
            click.echo(line)
        verdict = "not valid" if problems else "valid"
        click.echo(f"The configuration is {verdict}" + (f" for RabbitMQ {result.version}." if result.version else "."))
    return int(ExitCode.CONFIGURATION if problems else ExitCode.OK)


def _examine(environment: Mapping[str, str]) -> tuple[str | None, Findings]:
    """Check the settings and files, and return the version of the installed RabbitMQ, if any, and the findings."""
    setup_findings = Findings()
    settings = None
    scripts = None
    dotenv = host_settings.settings_file(environment)
    service = _examine_service(dotenv, setup_findings)
    file_variables = Reader({}, dotenv, lenient=True).values
    with setup_findings.collecting():
        settings = load(environment, dotenv)
        setup_findings.warnings += settings.warnings
    if settings is None:
        # The error is recorded. The role "client" tolerates missing and invalid settings of a member, so loading again
        # usually still gives the paths of the files, which can then be checked in the same run.
        with suppress(ConfigurationError):
            settings = load(environment, dotenv, role="client")
    # Give up root as a member does, so that files that only root can read are reported.
    with suppress(ConfigurationError):
        step_down()
    if service is not None:
        setup_findings.refused += host_service.files_out_of_reach(service, file_variables)
    with setup_findings.collecting():
        scripts = find_scripts(environment, settings.rabbitmq_dir if settings else None)
    file_findings = Findings()
    if settings is not None:
        file_findings = validation.validate(settings, scripts, environment) if scripts else review.files(settings, None)
    # The setup yields only refusals and warnings, so the other fields are those of `file_findings`.
    merged = replace(
        file_findings,
        refused=setup_findings.refused + file_findings.refused,
        warnings=setup_findings.warnings + file_findings.warnings,
    )
    return scripts.version if scripts else None, merged


def _examine_service(dotenv: Path, findings: Findings) -> host_service.HostService | None:
    """Check and return the systemd service that gets its settings from `dotenv`. Return None if there is none."""
    service = None
    if os.path.realpath(dotenv) == os.path.realpath(host_settings.HOST_FILE):
        with findings.collecting():
            if service := host_service.loaded_service():
                findings.warnings += host_service.restart_warnings()
                findings.refused += host_service.misread_lines(service)
    return service


def examine_redis(session: Session) -> CheckResult:
    """Check that Redis accepts the commands that members use.

    A refusal is a problem. A Redis that is unreachable, or takes no writes for now, gives only a warning, because that
    is no mistake in the configuration.
    """
    try:
        session.store.try_commands()
    except StoreRefused as error:
        return CheckResult(problems=[str(error)])
    except StoreUnavailable as error:
        return CheckResult(warnings=[str(error)])
    except ConfigurationError:
        pass  # the check of the settings reports it
    return CheckResult()
