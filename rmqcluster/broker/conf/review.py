"""Runs those checks of the operator's files that need no child process.

A starting member and the `validate` command share them. `validation.py` adds the checks that run Erlang, and
`findings.py` explains the levels of severity.
"""

from collections.abc import Iterator

from rmqcluster.base.config import certificates, public_certificate
from rmqcluster.base.config.settings import Secret, Settings
from rmqcluster.broker.conf import distribution, listeners, management_access, operator_files, overrides, plugins
from rmqcluster.broker.conf import generated as conf
from rmqcluster.broker.conf.decided_keys import sift, terms
from rmqcluster.broker.conf.findings import Findings
from rmqcluster.broker.conf.installation import Installation
from rmqcluster.broker.conf.operator_conf import ENCODING, ConfSetting, advanced_file
from rmqcluster.broker.definitions import mistakes as definition_mistakes
from rmqcluster.broker.definitions import reading as definitions
from rmqcluster.broker.definitions import task_topology
from rmqcluster.broker.definitions.desired import ignored_permissions, vhosts
from rmqcluster.broker.version import Scripts
from rmqcluster.cluster.core.model import Purpose
from rmqcluster.cluster.core.records import Boot
from rmqcluster.errors import ConfigurationError

MANAGEMENT = "rabbitmq_management"


def warnings(settings: Settings, scripts: Scripts) -> list[str]:
    """Return the findings of `files` and `unread`, of any severity, as warnings for a member that starts anyway."""
    findings = files(settings, scripts.version)
    with findings.collecting():
        findings.warnings += unread(settings, Installation(plugins.places(settings, scripts)))
    return [*findings.problems, *findings.warnings]


def check_tls(settings: Settings, host: str | None) -> None:
    """Check the certificates and the other settings for RMQCLUSTER_TLS, if that is on.

    Raises ConfigurationError if a member would not be reachable over TLS under the name `host`, or would keep a plain
    port that should be closed. If `host` is None, the name is not checked.
    """
    if not settings.tls.is_on:
        return
    findings = Findings()
    with findings.collecting():
        certificates.check(settings.tls, host)
    with findings.collecting():
        public_certificate.served_names(settings.tls, host or "")
    with findings.collecting():
        distribution.check(settings)
    with findings.collecting():
        listeners.review(settings, sift(settings.paths)[0], findings)
    if findings.refused:
        raise ConfigurationError("\n".join(findings.refused))


def files(settings: Settings, version: str | None, *, knows_accounts: bool = True) -> Findings:
    """Check `enabled_plugins`, `rabbitmq.conf` and the definitions, as far as that needs no installed RabbitMQ.

    Pass `knows_accounts=False` if `settings` lacks the cluster's real accounts. It is then not checked that the
    users of permissions exist, or that the virtual hosts which rabbitmq.conf names are provisioned.
    """
    findings = Findings()
    with findings.collecting():
        plugins.check_syntax(settings.paths.enabled_plugins)
    with findings.collecting():
        operator_settings, ignored_warnings = sift(settings.paths)
        findings.warnings += ignored_warnings
        listeners.review(settings, operator_settings, findings)
        kept = conf.operators(settings)
        findings.warnings += management_access.warnings(kept)
        overrides.check(kept, conf.completed(generated(settings, version), settings, kept), settings, findings)
        if not conf.is_plain(settings.vhost):
            findings.warnings.append(
                "RMQCLUSTER_VHOST: rabbitmq.conf cannot hold this name as default_vhost, so every client has to name "
                "it; prefer a name in ASCII without # ' and $"
            )
    with findings.collecting():
        _definitions(settings, version, findings, knows_accounts)
    return findings


def generated(settings: Settings, version: str | None) -> str:
    """Return the generated configuration for an ordinary boot of a member with data, with a dummy password."""
    return conf.render(Boot(Purpose.DATA, "none"), version, settings, Secret("none"))


def _definitions(settings: Settings, version: str | None, findings: Findings, knows_accounts: bool) -> None:
    """Add to `findings` what is wrong with the definitions file, and the settings that name a missing virtual host."""
    file = settings.paths.definitions
    file_definitions, problems = definitions.read(file, settings.vhost)
    findings.refused += definitions.in_file(file, problems)
    if file_definitions is not None:
        mistakes = definitions.in_file(file, definition_mistakes.mistakes(file_definitions, version))
        conflicts = task_topology.conflicts(file_definitions, settings.vhost) if settings.tasks and not problems else ()
        findings.mistakes += filter(
            None, [definitions.repeated_key(file), *mistakes, *definitions.in_file(file, conflicts)]
        )
        findings.warnings += definitions.in_file(file, definition_mistakes.unused(file_definitions))
        with findings.collecting(of_plugins=True):
            definitions.check_plugins(file, file_definitions, plugins.listed(settings.paths.enabled_plugins))
    if knows_accounts:
        definitions.check_users(file, file_definitions or {}, operator_files.account_names(settings))
        completed = operator_files.completed(file_definitions, settings)
        findings.warnings += definitions.in_file(file, ignored_permissions(settings, completed or {}))
        provisioned_vhosts = [name.encode(errors="replace") for name in vhosts(completed)]
        findings.warnings += [
            f"{setting.place}: {setting.shown} names a virtual host that is not provisioned; "
            f"correct it, or add it to {file}"
            for setting in _applying(settings)
            if setting.key in (conf.DEFAULT_VHOST, "mqtt.vhost", "stomp.default_vhost")
            and setting.value.encode(ENCODING) not in provisioned_vhosts
        ]


def unread(settings: Settings, installed: Installation) -> Iterator[str]:
    """Yield a warning for each setting that RabbitMQ accepts but ignores, and one if the management plugin is off.

    A setting is ignored if its plugin does not run, or if advanced.config sets it too. Raises ConfigurationError if a
    file is unreadable or invalid.
    """
    plugins_file = settings.paths.enabled_plugins
    advanced = advanced_file(settings.paths)
    known_settings = list(installed.known())
    running = installed.running(plugins.listed(plugins_file))
    if MANAGEMENT not in running:
        yield f"{plugins_file}: {MANAGEMENT} is missing, and rmqcluster reads the brokers through it; add it"
    advanced_lines = {term: line for line, term in terms(advanced)} if advanced is not None else {}
    for setting in _applying(settings):
        mappings = [
            mapping for mapping in known_settings if mapping.key[:1] == setting.key[:1] and mapping.matches(setting.key)
        ]
        if mappings and running.isdisjoint(mapping.plugin for mapping in mappings):
            yield (
                f"{setting.place}: {setting.key} is not used; "
                f"add {mappings[0].plugin} to {plugins_file}, or remove the line"
            )
        elif line := next(
            (advanced_lines[mapping.term] for mapping in mappings if mapping.term in advanced_lines), None
        ):
            yield f"{setting.place}: {setting.key} is also set in {advanced} line {line}, which wins; keep one"


def _applying(settings: Settings) -> list[ConfSetting]:
    """Return the operator's settings that the broker gets, with only the last one of each key."""
    return list({setting.key: setting for setting in conf.operators(settings)}.values())
