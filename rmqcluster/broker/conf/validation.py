"""Finds what would stop a member or its provisioning, without starting one.

It needs no network and no data directory, and writes only to a temporary directory.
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
    """Problems and warnings in these three files, as far as they need neither RabbitMQ nor a member's settings."""
    absent = Path(os.devnull, "absent")
    paths = Paths(absent, absent, conf, Path(os.devnull), plugins, definitions, absent)
    settings = Settings("rabbit@localhost", Secret(""), paths=paths, vhost=vhost or SHIPPED_VHOST)
    found = review.files(settings, None, knows_accounts=False)
    for file in (conf, plugins):  # a member may do without them, but these were named
        with found.collecting():
            read_bytes(file)
    return found.problems, found.warnings


def validate(
    settings: Settings, scripts: Scripts, inherited: Mapping[str, str], *, with_parser: bool = True
) -> Findings:
    """Everything. Without this RabbitMQ's own parser, it starts no process."""
    found = review.files(settings, scripts.version)
    with found.collecting(of_plugins=True):
        plugin_list.check(settings, scripts)
    try:
        review.check_tls(settings, None)  # this may run under another name than the member's
    except ConfigurationError as error:
        found.refused += str(error).splitlines()
        settings = replace(settings, tls=TlsSettings())  # RabbitMQ would repeat it for every listener
    if not with_parser:
        with found.collecting():
            found.warnings += review.unread(settings, Installation(plugin_list.places(settings, scripts)))
        return found
    try:
        with tempfile.TemporaryDirectory(prefix="rmqcluster-validate-") as directory, found.collecting():
            _ask_rabbitmq(settings, scripts, scripts.first_on_path(inherited), Path(directory), found)
    except OSError as error:
        found.refused.append(f"no temporary directory can be written ({error.strerror}); name one in TMPDIR")
    except CommandFailed as error:
        found.refused.append(f"{settings.paths.config_file} could not be checked: {error}; is {scripts} complete?")
    return found


def _ask_rabbitmq(
    settings: Settings, scripts: Scripts, inherited: Mapping[str, str], directory: Path, found: Findings
) -> None:
    installed = Installation(plugin_list.places(settings, scripts)).unpacked(directory / "plugins")
    if scripts.version is not None:
        with found.collecting(of_plugins=True):
            plugin_list.check_versions(settings.paths.enabled_plugins, installed, scripts.version)
    kept = conf.write(directory / "conf.d", settings, review.generated(settings, scripts.version))
    # A value may name a variable of the broker. Erlang's own flags could give this VM a port.
    environment = broker_environment(settings, inherited, directory / "conf.d", None)
    environment = {name: value for name, value in environment.items() if name not in ARGUMENTS}
    with found.collecting():
        operator_files.check_advanced(settings, Children(), environment, _ERLANG_SECONDS)
    problems = cuttlefish.problems(directory / "conf.d", kept, installed, environment)
    found.refused += problems
    found.of_plugins += filter(problems.get, problems)
    found.warnings += review.unread(settings, installed)
