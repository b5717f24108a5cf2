"""Works out the files that a member is to have, and how those on its host differ from them."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass

from rmqcluster import assets
from rmqcluster.base.config import env_file, table
from rmqcluster.base.config.accounts import general
from rmqcluster.base.config.applications import is_application_variable
from rmqcluster.base.config.settings import TlsMode
from rmqcluster.deploy.hosts import layout, redis_service, release
from rmqcluster.deploy.hosts.certificates import IssuedCertificates, renewed_files
from rmqcluster.deploy.hosts.facts import FileSet, HostFacts
from rmqcluster.deploy.hosts.project import HostsProject
from rmqcluster.deploy.hosts.release import PackedRelease
from rmqcluster.deploy.hosts.systemd import waiting_for_mount
from rmqcluster.deploy.rollout.files import file_differences, setting_differences
from rmqcluster.deploy.rollout.rotation import AUTHORITY, CERTIFICATES, group_of

_HEADING = b"# Written by `rmqcluster up`, which replaces any edit. Edit the .env in the cluster's directory instead.\n"
_TLS_FILES = {
    table.TLS_CA.name: layout.CA,
    table.TLS_CERT.name: layout.CERTIFICATE,
    table.TLS_KEY.name: layout.CERTIFICATE,
}
_PUBLIC_FILES = dict.fromkeys((table.TLS_PUBLIC_CERT.name, table.TLS_PUBLIC_KEY.name), layout.PUBLIC_CERTIFICATE)


@dataclass(frozen=True, slots=True, repr=False)
class WantedHosts:
    """What the hosts are to be like after a change."""

    project: HostsProject
    release: PackedRelease
    files: FileSet  # the operator's
    tls: TlsMode  # the mode of this change, which may be only halfway to the project's
    certificates: IssuedCertificates

    @property
    def issues_certificates(self) -> bool:
        return self.tls is not TlsMode.OFF and not self.project.has_own_certificates

    @property
    def settings(self) -> dict[str, str]:
        """The variables of every member."""
        settings = self.project.member_settings
        settings |= {table.SIZE.name: str(self.project.size), table.TLS.name: str(self.tls)}
        settings |= {variable: str(layout.MEMBER_FILES[name].path) for variable, name in self._pem_files().items()}
        if self.project.redis_on:
            settings |= redis_service.client_settings(uses_tls=self.issues_certificates)
        return settings

    def files_of(self, host: HostFacts, overrides: Mapping[str, str] | None = None) -> dict[str, bytes]:
        """Return all files of this host's member, with `overrides` in place of some settings."""
        settings = {**self._settings_of(host), **(overrides or {})}
        return self._files_without_env(host) | {layout.ENV: env_file.with_values(_HEADING, layout.ENV, settings)}

    def trial_files(self, host: HostFacts, directory: str) -> dict[str, bytes]:
        """Return the member's files for a validation in `directory`, with settings that point there."""
        names = {variable: name for name, variable in layout.OPERATOR_FILES.items()}
        if layout.DEFINITIONS not in self.files:  # unlike the others, this file has to exist if it is named
            del names[layout.OPERATOR_FILES[layout.DEFINITIONS]]
        names |= self._pem_files()
        return self.files_of(host, {variable: f"{directory}/{name}" for variable, name in names.items()})

    def differences(self, host: HostFacts) -> Iterator[str]:
        """Yield a line for each difference that needs the member's restart, except its size and those below."""
        for name in host.edited_files:
            yield f"{layout.MEMBER_FILES[name].path} was edited on the host, and is replaced"
        if host.version not in (None, host.installed_version):
            yield f"runs RabbitMQ {host.version}, but {host.installed_version} is installed"
        if host.is_moving:
            yield "its data is copied to the new directory, and removed from the old one at the end"
        for name in sorted({*host.settings, *self.settings} - {table.SIZE.name, table.QUORUM_VHOSTS.name}):
            if not is_application_variable(name):
                yield from self._setting_differences(host, name)
        files = self._files_without_env(host)
        renewed = self.renewals(host)
        for name in layout.MEMBER_FILES:
            if name not in (layout.ENV, layout.DEFINITIONS, *renewed):
                yield from _file_differences(name, host.files.get(name), files.get(name))

    def other_definitions(self, host: HostFacts) -> Iterator[str]:
        """Yield how the definitions that the member was started with differ from the wanted ones."""
        name = layout.DEFINITIONS
        yield from _file_differences(name, host.files.get(name), self.files.get(name))
        yield from self._setting_differences(host, table.QUORUM_VHOSTS.name)

    def other_applications(self, host: HostFacts) -> Iterator[str]:
        """Yield how the applications' accounts on the host differ from the wanted ones."""
        for name in sorted(filter(is_application_variable, {*host.settings, *self.settings})):
            yield from self._setting_differences(host, name)

    def renewals(self, host: HostFacts) -> dict[str, bytes]:
        """Return the renewed certificates that the member takes without a restart."""
        return renewed_files(host, self._files_without_env(host))

    def changing_secrets(self, host: HostFacts) -> Iterator[str]:
        """Yield the names of the member's secrets that get a new value."""
        for name, value in self.settings.items():
            if group_of(name) and host.settings.get(name, value) != value:
                yield name
        certificate = self.certificates.members.get(host.name)
        if self.issues_certificates and host.files.get(layout.CERTIFICATE, certificate) != certificate:
            yield CERTIFICATES
        if self.issues_certificates and host.files.get(layout.CA, self.certificates.ca) != self.certificates.ca:
            yield AUTHORITY

    @property
    def _data_directory(self) -> str:
        return self.settings.get(table.MNESIA_BASE.name, "")

    def _pem_files(self) -> dict[str, str]:
        """Return the names of the PEM files that `up` installs, by the variables that point to them."""
        if not self.issues_certificates:
            return {}
        return _TLS_FILES | _PUBLIC_FILES if self.certificates.public else _TLS_FILES

    def _files_without_env(self, host: HostFacts) -> dict[str, bytes]:
        files = {
            **self.files,
            layout.LAUNCHER: self.release.launcher(host.python),
            layout.NEEDRESTART: f"{layout.NEEDRESTART_LINE}\n".encode(),
            layout.UNIT: waiting_for_mount((assets.ROOT / layout.UNIT).read_text(), self._data_directory).encode(),
        }
        if self.issues_certificates:
            files |= {layout.CA: self.certificates.ca, layout.CERTIFICATE: self.certificates.members[host.name]}
        if self.certificates.public:
            files[layout.PUBLIC_CERTIFICATE] = self.certificates.public
        return files

    def _setting_differences(self, host: HostFacts, name: str) -> list[str]:
        row = table.ROWS.get(general(name)[0])
        is_shown = row is not None and row.shown
        wanted = self._settings_of(host).get(name)
        return setting_differences(name, host.settings.get(name), wanted, is_secret=not is_shown)

    def _settings_of(self, host: HostFacts) -> dict[str, str]:
        return self.settings | ({table.NODENAME.name: host.node} if host.own_name else {})


def _file_differences(name: str, before: bytes | None, after: bytes | None) -> list[str]:
    if before == after:
        return []
    if after is None:
        return [f"{name}: removed"]
    if name == layout.LAUNCHER:
        return [f"rmqcluster: {release.started_by(before or b'')} -> {release.started_by(after)}"]
    return file_differences(name, before, after)
