"""The demo's certificates, and the TLS modes of its servers."""

import hashlib
import shutil
from dataclasses import replace
from pathlib import Path

from rmqcluster.base.atomic import write_file
from rmqcluster.base.commands import DemoCommand
from rmqcluster.base.config.load import load
from rmqcluster.base.config.settings import TlsMode
from rmqcluster.cluster.store.reconfigure import configure
from rmqcluster.deploy.demo import layout, services, state
from rmqcluster.deploy.demo.layout import Owner
from rmqcluster.deploy.demo.state import HOST, DemoState, NodeState, TlsUse
from rmqcluster.deploy.demo.tcp_ports import free_ports
from rmqcluster.deploy.pki.model import Leaf, PemFiles
from rmqcluster.deploy.rollout.tls import TlsStage, next_stage, parse_stage
from rmqcluster.errors import PlatformUnavailable, StoreUnavailable, WrongArgument

_NAMES = ("localhost", HOST)
LEAVES = (Leaf("member", _NAMES, is_client=True), Leaf("redis", _NAMES), Leaf("postgres", _NAMES))
NEW = "new"  # stands for certificates that are not issued yet


def mode_of(text: str) -> TlsMode:
    """Of TLS or --tls. Raises WrongArgument."""
    try:
        return TlsMode(parse_stage(text))
    except ValueError as error:
        raise WrongArgument(f"TLS has to be {error}") from None


def next_mode(demo: DemoState, goal: TlsMode | None) -> TlsMode:
    """What this change rolls out. Without a `goal`, what the last one began."""
    if goal is None:
        return demo.tls
    # The demo's own clients leave the TLS ports within the change that closes them, so `both` also serves as `unused`.
    stages = {node.tls.mode for node in demo.nodes} - {TlsMode.BOTH}
    return goal if next_stage(TlsStage(goal), stages) is TlsStage(goal) else TlsMode.BOTH


def remaining(goal: TlsMode | None, mode: TlsMode) -> tuple[str, ...]:
    """What the first of two changes leaves to do."""
    if goal in (None, mode):
        return ()
    if goal is TlsMode.ONLY:
        only_tls = DemoCommand("up", "TLS=1")
        return (f"move your clients to the TLS ports; then close the plain ones, with a full stop: {only_tls}",)
    return (f"move your clients to the plain ports; then close the TLS ones: {DemoCommand('up', 'TLS=0')}",)


def use(demo: DemoState, mode: TlsMode, *, renew: bool = False) -> TlsUse:
    """Of a server that is started now."""
    if mode is TlsMode.OFF:
        return TlsUse()
    file = demo.tls_file("member")
    return TlsUse(mode, NEW if renew or not file.exists() else hashlib.sha256(file.read_bytes()).hexdigest()[:12])


def differences(before: TlsUse, after: TlsUse) -> list[str]:
    if before.mode is not after.mode:
        return [f"TLS: {before.mode} -> {after.mode}"]
    return ["certificate: renewed"] if before != after else []


def certificates(directory: Path, *, renew: bool = False) -> dict[str, PemFiles]:
    from rmqcluster.deploy.pki import local  # a member's image imports this module, and has no `cryptography`

    return local.ensure(directory, LEAVES, renew=renew)


def issue(demo: DemoState, owner: Owner, *, renew: bool = False) -> DemoState:
    """Copy the certificates to where the servers read them; the CA's key stays behind. Gives everything its port."""
    source = demo.directory / "pki"
    if renew or not demo.tls_file("member").exists():
        found = certificates(source, renew=renew)
        layout.make_directory(demo.tls_file("ca").parent, owner)
        write_file(demo.tls_file("ca"), found["member"].ca.read_bytes(), 0o644)
        for leaf in reversed(LEAVES):  # the members' last: it stands for all
            write_file(demo.tls_file(leaf.name), found[leaf.name].cert.read_bytes())
            shutil.chown(demo.tls_file(leaf.name), owner.uid, owner.gid)
    for one in demo.nodes:
        demo = demo.with_node(with_ports(demo, one))
    return replace(demo, redis_tls_port=demo.redis_tls_port or free_ports(1, demo.ports())[0])


def with_ports(demo: DemoState, node: NodeState) -> NodeState:
    if node.amqps_port:
        return node
    amqps, management = free_ports(2, demo.ports())
    return replace(node, amqps_port=amqps, management_tls_port=management)


def from_the_start(demo: DemoState, mode: TlsMode, owner: Owner) -> DemoState:
    """For a demo whose members have their setups, and have never run."""
    if mode is TlsMode.OFF:
        return demo
    demo = issue(demo, owner)
    now = use(demo, mode)
    nodes = tuple(replace(one, setup=one.setup and replace(one.setup, tls=now)) for one in demo.nodes)
    return applied_to_redis(replace(demo, tls=mode, nodes=nodes, tasks_tls=now), now, owner)


def redis_mode(demo: DemoState, wanted: TlsMode) -> TlsMode:
    """It keeps its TLS port for as long as a member uses that."""
    is_used = any(one.tls.mode is not TlsMode.OFF for one in demo.nodes)
    return TlsMode.BOTH if wanted is TlsMode.OFF and is_used else wanted


def applied_to_redis(demo: DemoState, wanted: TlsUse, owner: Owner) -> DemoState:
    """Without a restart, and saved. Raises PlatformUnavailable."""
    changed = replace(demo, redis_tls=wanted)
    if demo.redis.is_up:
        try:
            settings = load(state.client_environment(demo.directory), None, role="client")
            configure(settings, services.redis_listeners(changed))
        except StoreUnavailable as error:
            raise PlatformUnavailable(f"the demo's Redis did not take its TLS settings: {error}") from error
    services.write_redis_configuration(changed, demo.secret_file("redis").read_text().strip(), owner)
    state.save(changed)
    return changed
