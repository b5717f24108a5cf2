"""Issues the demo's certificates, and works out the TLS mode of each of its servers.

The modes are `off`, `both` (plain and TLS ports) and `only`. Going from `off` to `only`, or back, takes two changes
with `both` in between, so that clients can move to the other ports.
"""

import hashlib
import math
import shutil
import socket
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path

from rmqcluster.base.atomic import write_file
from rmqcluster.base.commands import DemoCommand
from rmqcluster.base.config.certificates import expiry
from rmqcluster.base.config.load import load
from rmqcluster.base.config.settings import TlsMode, TlsSettings
from rmqcluster.cluster.store.reconfigure import configure
from rmqcluster.deploy.demo import layout, proc, services, state
from rmqcluster.deploy.demo.layout import Owner
from rmqcluster.deploy.demo.state import HOST, DemoState, NodeState, TlsUse
from rmqcluster.deploy.demo.tcp_ports import free_ports
from rmqcluster.deploy.pki.model import RENEW_WITHIN, Leaf, PemFiles, names_for_streams
from rmqcluster.deploy.rollout import tls as stages
from rmqcluster.errors import PlatformUnavailable, StoreUnavailable, WrongArgument

_NAMES = ("localhost", HOST)
_OF_MACHINE = names_for_streams(socket.gethostname())
# The certificates that the demo's CA issues. All members share the first.
LEAVES = (Leaf("member", (*_NAMES, *_OF_MACHINE), is_client=True), Leaf("redis", _NAMES), Leaf("postgres", _NAMES))
NEW = "new"  # stands in for the hash of a certificate that is not issued yet
EXPIRED = "expired"  # stands in for the hash of a certificate that had expired when its file was replaced
REDIS_STOP_SECONDS = 3.0


def mode_of(text: str) -> TlsMode:
    """Parse the value of the variable TLS or the option --tls. Raises WrongArgument if it is invalid."""
    try:
        return TlsMode(stages.parse_stage(text))
    except ValueError as error:
        raise WrongArgument(f"TLS has to be {error}") from None


def next_mode(demo: DemoState, goal: TlsMode | None) -> TlsMode:
    """Return the mode that this change rolls out on the way to `goal`.

    Without a goal, that is the recorded mode, so an interrupted change is continued.
    """
    if goal is None:
        return demo.tls
    return stages.next_mode(goal, {node.tls.mode for node in demo.nodes})


def remaining(goal: TlsMode | None, mode: TlsMode) -> tuple[str, ...]:
    """Return what the operator has to do after a change to `mode`, if that is only halfway to `goal`."""
    if goal in (None, mode):
        return ()
    if goal is TlsMode.ONLY:
        command = DemoCommand("up", "TLS=1")
        return (f"move your clients to the TLS ports; then close the plain ones, with a full stop: {command}",)
    return (f"move your clients to the plain ports; then close the TLS ones: {DemoCommand('up', 'TLS=0')}",)


def use(demo: DemoState, mode: TlsMode, *, renew: bool = False) -> TlsUse:
    """Return the mode and the certificate's hash that a server gets if it is started now.

    With `renew`, or before the first certificates are issued, the hash is `NEW`.
    """
    if mode is TlsMode.OFF:
        return TlsUse()
    file = demo.tls_file("member")
    return TlsUse(mode, NEW if renew or not file.exists() else hashlib.sha256(file.read_bytes()).hexdigest()[:12])


def needs_renewal(demo: DemoState) -> bool:
    """Tell whether the demo's certificates end too soon, lack this machine's name, or they or their CA have expired."""
    from rmqcluster.deploy.pki import local

    names = local.names_of(demo.tls_file("member").parent, "member")
    if names and not names.issuperset(_OF_MACHINE):
        return True
    certificate_seconds, ca_seconds = _seconds_left(demo)
    return certificate_seconds < RENEW_WITHIN.total_seconds() or ca_seconds < 0


def has_expired(demo: DemoState, server: TlsUse) -> bool:
    """Tell whether the certificate that a server was last given has expired, or its CA has."""
    return server.mode is not TlsMode.OFF and (server.certificate == EXPIRED or min(_seconds_left(demo)) < 0)


def with_expiry_recorded(demo: DemoState) -> DemoState:
    """Mark the members and Redis if their certificate has expired, which the files no longer show after a renewal."""

    def marked(server: TlsUse) -> TlsUse:
        return replace(server, certificate=EXPIRED) if has_expired(demo, server) else server

    nodes = tuple(replace(node, setup=node.setup and replace(node.setup, tls=marked(node.tls))) for node in demo.nodes)
    return replace(demo, nodes=nodes, redis_tls=marked(demo.redis_tls))


def new_authority_notice(demo: DemoState) -> tuple[str, ...]:
    """Return what the operator has to do after a renewal, if that also replaces the CA."""
    _, ca_seconds = _seconds_left(demo)
    notice = f"The CA has expired, and is replaced. Give the new {demo.tls_file('ca')} to your clients."
    return (notice,) if ca_seconds < 0 else ()


def _seconds_left(demo: DemoState) -> list[float]:
    """Return how long the members' certificate and its CA stay valid. One that cannot be read has no end."""
    ends = expiry(TlsSettings(ca=demo.tls_file("ca"), cert=demo.tls_file("member")))
    return [math.inf if end is None else end - datetime.now(UTC).timestamp() for end in ends]


def differences(before: TlsUse, after: TlsUse) -> list[str]:
    """Return the plan's line for a change of a server's TLS mode or certificate, if there is one."""
    if before.mode is not after.mode:
        return [f"TLS: {before.mode} -> {after.mode}"]
    return ["certificate: renewed"] if before != after else []


def certificates(directory: Path, *, renew: bool = False) -> dict[str, PemFiles]:
    """Return the files of the demo's certificates by name.

    A certificate is issued if it is missing or ends too soon, or if `renew` is set.
    """
    # Import this late, because a member's image imports this module and does not have `cryptography`.
    from rmqcluster.deploy.pki import local

    return local.ensure(directory, LEAVES, renew=renew)


def issue(demo: DemoState, owner: Owner, *, renew: bool = False) -> DemoState:
    """Provide the demo's certificates, and give the members and Redis their TLS ports.

    The certificates are issued if they are missing or with `renew`, and copied to where the servers read them. The CA's
    key stays in `pki`. The returned record is not saved.
    """
    pki_directory = demo.directory / "pki"
    if renew or not demo.tls_file("member").exists():
        pem_files = certificates(pki_directory, renew=renew)
        layout.make_directory(demo.tls_file("ca").parent, owner)
        write_file(demo.tls_file("ca"), pem_files["member"].ca.read_bytes(), 0o644)
        for leaf in reversed(LEAVES):  # the members' file comes last, because its presence shows that all are written
            write_file(demo.tls_file(leaf.name), pem_files[leaf.name].cert.read_bytes())
            shutil.chown(demo.tls_file(leaf.name), owner.uid, owner.gid)
    for node in demo.nodes:
        demo = demo.with_node(with_ports(demo, node))
    return replace(demo, redis_tls_port=demo.redis_tls_port or free_ports(1, demo.ports())[0])


def with_ports(demo: DemoState, node: NodeState) -> NodeState:
    """Return the member with TLS ports for AMQP and management, which are assigned if it has none."""
    if node.amqps_port:
        return node
    amqps, management = free_ports(2, demo.ports())
    return replace(node, amqps_port=amqps, management_tls_port=management)


def from_the_start(demo: DemoState, mode: TlsMode, owner: Owner) -> DemoState:
    """Set up a new demo in this TLS mode. Its members must have their setups, and must never have run."""
    if mode is TlsMode.OFF:
        return demo
    demo = issue(demo, owner)
    tls_use = use(demo, mode)
    nodes = tuple(replace(node, setup=node.setup and replace(node.setup, tls=tls_use)) for node in demo.nodes)
    return applied_to_redis(replace(demo, tls=mode, nodes=nodes, tasks_tls=tls_use), tls_use, owner)


def redis_mode(demo: DemoState, wanted: TlsMode) -> TlsMode:
    """Return the mode that Redis needs now: the wanted one, but it keeps its TLS port while a member uses that."""
    is_used = any(node.tls.mode is not TlsMode.OFF for node in demo.nodes)
    return TlsMode.BOTH if wanted is TlsMode.OFF and is_used else wanted


def applied_to_redis(demo: DemoState, wanted: TlsUse, owner: Owner) -> DemoState:
    """Give Redis these TLS settings, in its file and without a restart, and save the record.

    A Redis whose certificate has expired cannot be told anything, so it is stopped, and the caller has to start it.
    Raises PlatformUnavailable if the running Redis does not take the settings.
    """
    changed = replace(demo, redis_tls=wanted)
    if demo.redis.process and has_expired(demo, demo.redis_tls):
        proc.end([demo.redis.process], term_seconds=REDIS_STOP_SECONDS)
    elif demo.redis.is_up:
        try:
            settings = load(state.client_environment(demo.directory), None, role="client")
            configure(settings, services.redis_listeners(changed))
        except StoreUnavailable as error:
            raise PlatformUnavailable(f"the demo's Redis did not take its TLS settings: {error}") from error
    services.write_redis_configuration(changed, demo.secret_file("redis").read_text().strip(), owner)
    state.save(changed)
    return changed
