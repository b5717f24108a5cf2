"""Looks for what in the configuration would stop a member or its provisioning, without starting a member.

It runs the checks of `review.py`, and then RabbitMQ's own parser. It needs no network and no data directory, and writes
only to a temporary directory.
"""

import os
import tempfile
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path

from rmqcluster.base.config.files import read_bytes
from rmqcluster.base.config.settings import Paths, Secret, Settings, TlsSettings
from rmqcluster.base.config.variables import ARGUMENTS
from rmqcluster.base.process.children import Children
from rmqcluster.broker.conf import cuttlefish, operator_files, review
from rmqcluster.broker.conf import generated as conf
from rmqcluster.broker.conf import plugins as plugin_list
from rmqcluster.broker.conf.env import broker_environment
from rmqcluster.broker.conf.findings import Findings
from rmqcluster.broker.conf.installation import Installation
from rmqcluster.broker.definitions.reading import SHIPPED_VHOST
from rmqcluster.broker.version import Scripts
from rmqcluster.errors import CommandFailed, ConfigurationError

_ERLANG_SECONDS = 60.0


def static_problems(
    conf: Path, plugins: Path, definitions: Path, vhost: str | None = None
) -> tuple[list[str], list[str]]:
    """Check a rabbitmq.conf, an enabled_plugins and a definitions file, and return the problems and the warnings.

    Only those checks are made that need neither an installed RabbitMQ nor a member's settings.
    """
    absent = Path(os.devnull, "absent")  # a path that cannot exist, for the files that are not checked
    paths = Paths(absent, absent, conf, Path(os.devnull), plugins, definitions, absent)
    settings = Settings("rabbit@localhost", Secret(""), paths=paths, vhost=vhost or SHIPPED_VHOST)
    findings = review.files(settings, None, knows_accounts=False)
    # A member can do without these two files, but the caller has named them, so they have to be readable.
    for file in (conf, plugins):
        with findings.collecting():
            read_bytes(file)
    return findings.problems, findings.warnings


def validate(
    settings: Settings, scripts: Scripts, inherited: Mapping[str, str], *, with_parser: bool = True
) -> Findings:
    """Run all checks of the operator's files, and return the findings.

    `scripts` locates the installed RabbitMQ, and `inherited` is this process's environment. With `with_parser=False`,
    the checks that run Erlang are skipped, and so is that of the plugins' versions. No process is started then.
    """
    findings = review.files(settings, scripts.version)
    with findings.collecting(of_plugins=True):
        plugin_list.check(settings, scripts)
    try:
        # No host name is checked, because this may run on a host with another name than the member's.
        review.check_tls(settings, None)
    except ConfigurationError as error:
        findings.refused += str(error).splitlines()
        # Go on without TLS, or RabbitMQ's parser would repeat the same error for every listener.
        settings = replace(settings, tls=TlsSettings())
    if not with_parser:
        with findings.collecting():
            findings.warnings += review.unread(settings, Installation(plugin_list.places(settings, scripts)))
        return findings
    try:
        with tempfile.TemporaryDirectory(prefix="rmqcluster-validate-") as directory, findings.collecting():
            _ask_rabbitmq(settings, scripts, scripts.first_on_path(inherited), Path(directory), findings)
    except OSError as error:
        findings.refused.append(f"no temporary directory can be written ({error.strerror}); name one in TMPDIR")
    except CommandFailed as error:
        findings.refused.append(f"{settings.paths.config_file} could not be checked: {error}; is {scripts} complete?")
    return findings


def _ask_rabbitmq(
    settings: Settings, scripts: Scripts, inherited: Mapping[str, str], directory: Path, findings: Findings
) -> None:
    """Write the configuration into `directory` as for a boot, and add to `findings` what Erlang and RabbitMQ refuse.

    This also checks the plugins' versions, and looks for settings that RabbitMQ would ignore.
    """
    installed = Installation(plugin_list.places(settings, scripts)).unpacked(directory / "plugins")
    if scripts.version is not None:
        with findings.collecting(of_plugins=True):
            plugin_list.check_versions(settings.paths.enabled_plugins, installed, scripts.version)
    kept = conf.write(directory / "conf.d", settings, review.generated(settings, scripts.version), scripts.version)
    # The parser gets the broker's environment, because a value may refer to one of its variables. The variables
    # with Erlang flags are removed, because they could make this VM open a port.
    environment = broker_environment(settings, inherited, directory / "conf.d", None)
    environment = {name: value for name, value in environment.items() if name not in ARGUMENTS}
    with findings.collecting():
        operator_files.check_advanced(settings, Children(), environment, _ERLANG_SECONDS)
    problems = cuttlefish.problems(directory / "conf.d", kept, installed, environment)
    findings.refused += problems
    findings.of_plugins += filter(problems.get, problems)
    findings.warnings += review.unread(settings, installed)
