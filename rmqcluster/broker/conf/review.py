"""Every check of the operator's files that starts no process. A starting member and `validate` share them."""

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
from rmqcluster.broker.definitions.desired import vhosts
from rmqcluster.broker.version import Scripts
from rmqcluster.cluster.core.model import Purpose
from rmqcluster.cluster.core.records import Boot
from rmqcluster.errors import ConfigurationError

MANAGEMENT = "rabbitmq_management"


def warnings(settings: Settings, scripts: Scripts) -> list[str]:
    """For a member that starts with these files all the same."""
    found = files(settings, scripts.version)
    with found.collecting():
        found.warnings += unread(settings, Installation(plugins.places(settings, scripts)))
    return [*found.problems, *found.warnings]


def check_tls(settings: Settings, host: str | None) -> None:
    """Raises ConfigurationError if a member would not be reachable over TLS as `host`, or would keep a plain port."""
    if not settings.tls.is_on:
        return
    found = Findings()
    with found.collecting():
        certificates.check(settings.tls, host)
    with found.collecting():
        public_certificate.served_names(settings.tls, host or "")
    with found.collecting():
        distribution.check(settings)
    with found.collecting():
        listeners.review(settings, sift(settings.paths)[0], found)
    if found.refused:
        raise ConfigurationError("\n".join(found.refused))


def files(settings: Settings, version: str | None, *, knows_accounts: bool = True) -> Findings:
    """What can be said about the files without an installation of RabbitMQ."""
    found = Findings()
    with found.collecting():
        plugins.check_syntax(settings.paths.enabled_plugins)
    with found.collecting():
        given, left_out = sift(settings.paths)
        found.warnings += left_out
        listeners.review(settings, given, found)
        kept = conf.operators(settings)
        found.warnings += management_access.warnings(kept)
        overrides.check(kept, conf.completed(generated(settings, version), settings, kept), settings, found)
        if not conf.is_plain(settings.vhost):
            found.warnings.append(
                "RMQCLUSTER_VHOST: rabbitmq.conf cannot hold this name as default_vhost, so every client has to name "
                "it; prefer a name in ASCII without # ' and $"
            )
    with found.collecting():
        _definitions(settings, version, found, knows_accounts)
    return found


def generated(settings: Settings, version: str | None) -> str:
    """The generated configuration of an ordinary boot, without its secret."""
    return conf.render(Boot(Purpose.DATA, "none"), version, settings, Secret("none"))


def _definitions(settings: Settings, version: str | None, found: Findings, knows_accounts: bool) -> None:
    file = settings.paths.definitions
    given, problems = definitions.read(file, settings.vhost)
    found.refused += definitions.in_file(file, problems)
    if given is not None:
        wrong = definitions.in_file(file, definition_mistakes.mistakes(given, version))
        conflicts = task_topology.conflicts(given, settings.vhost) if settings.tasks and not problems else ()
        found.mistakes += filter(None, [definitions.repeated_key(file), *wrong, *definitions.in_file(file, conflicts)])
        found.warnings += definitions.in_file(file, definition_mistakes.unused(given))
        with found.collecting(of_plugins=True):
            definitions.check_plugins(file, given, plugins.listed(settings.paths.enabled_plugins))
    if knows_accounts:
        definitions.check_users(file, given or {}, operator_files.account_names(settings))
        there = [name.encode(errors="replace") for name in vhosts(operator_files.completed(given, settings))]
        found.warnings += [
            f"{one.place}: {one.shown} names a virtual host that is not provisioned; correct it, or add it to {file}"
            for one in _applying(settings)
            if one.key in (conf.DEFAULT_VHOST, "mqtt.vhost", "stomp.default_vhost")
            and one.value.encode(ENCODING) not in there
        ]


def unread(settings: Settings, installed: Installation) -> Iterator[str]:
    """Settings that RabbitMQ accepts and then ignores, and a plugin that we miss. Raises ConfigurationError."""
    listed, advanced = settings.paths.enabled_plugins, advanced_file(settings.paths)
    known, running = list(installed.known()), installed.running(plugins.listed(listed))
    if MANAGEMENT not in running:
        yield f"{listed}: {MANAGEMENT} is missing, and rmqcluster reads the brokers through it; add it"
    beating = {term: line for line, term in terms(advanced)} if advanced is not None else {}
    for one in _applying(settings):
        readers = [x for x in known if x.key[:1] == one.key[:1] and x.matches(one.key)]
        if readers and running.isdisjoint(x.plugin for x in readers):
            yield f"{one.place}: {one.key} is not used; add {readers[0].plugin} to {listed}, or remove the line"
        elif line := next((beating[x.term] for x in readers if x.term in beating), None):
            yield f"{one.place}: {one.key} is also set in {advanced} line {line}, which wins; keep one"


def _applying(settings: Settings) -> list[ConfSetting]:
    return list({one.key: one for one in conf.operators(settings)}.values())
