"""Each member's own copies of the files that the user edits, so that an edit reaches it only by a rollout."""

import hashlib
import shutil
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from rmqcluster.base.atomic import write_file
from rmqcluster.deploy.demo import layout, state
from rmqcluster.deploy.demo.layout import Owner
from rmqcluster.deploy.demo.state import DemoState, NodeState, Setup
from rmqcluster.errors import ConfigurationError

PLUGINS, DEFAULT_PLUGINS = "enabled_plugins", "[rabbitmq_management].\n"
DEFINITIONS = "definitions.json"
NAMES = ("rabbitmq.conf", DEFINITIONS, PLUGINS)
WRITTEN_AT_START = "rabbitmq-env.conf"  # in a member's directory, by every release
FIRST = "first"


def plugins(directory: Path) -> bytes:
    """A demo of an earlier release has no such file."""
    found = _content(directory / PLUGINS)
    return DEFAULT_PLUGINS.encode() if found is None else found


def wanted_files(demo: DemoState) -> dict[str, bytes]:
    """As the user has left them. Raises ConfigurationError."""
    try:
        found = {name: (demo.directory / name).read_bytes() for name in NAMES if name != PLUGINS}
        return found | {PLUGINS: plugins(demo.directory)}
    except OSError as error:
        copies = demo.files_directory(demo.nodes[0])
        way = f", for instance from {copies}" if copies != demo.directory else ""
        raise ConfigurationError(f"{error.filename} cannot be read: {error.strerror}. Restore it{way}") from error


def files_of(demo: DemoState, node: NodeState) -> dict[str, bytes | None]:
    directory = demo.files_directory(node)
    return {name: plugins(directory) if name == PLUGINS else _content(directory / name) for name in NAMES}


def edited(demo: DemoState, node: NodeState) -> list[str]:
    """The user's files that differ from this member's, but for definitions that the cluster has."""
    users = files_of(demo, replace(node, setup=None))
    applied = DEFINITIONS if digest(users[DEFINITIONS] or b"") == demo.applied else None
    return [name for name, content in files_of(demo, node).items() if content != users[name] and name != applied]


def digest(content: bytes) -> str:
    return hashlib.sha256(content).hexdigest()[:16]


def of_node(demo: DemoState, node: NodeState) -> Setup:
    """Its own, or what amounts to one for a member that reads the user's files."""
    if node.setup:
        return node.setup
    started = _changed_at(demo.node_directory(node.number) / WRITTEN_AT_START)
    unknown = tuple(name for name in NAMES if node.is_up and _changed_at(demo.directory / name) > started)
    return Setup(
        FIRST, demo.size, demo.rabbitmq_directory, demo.rabbitmq_series, unknown, quorum_vhosts=demo.quorum_vhosts
    )


def pinned(demo: DemoState, owner: Owner) -> DemoState:
    """Give every member a setup, without a restart, and save that."""
    for one in demo.nodes:
        if one.setup is None:
            demo = demo.with_node(copied(demo, replace(one, setup=of_node(demo, one)), wanted_files(demo), owner))
    state.save(demo)
    if not (demo.directory / PLUGINS).exists():
        layout.write(demo.directory / PLUGINS, DEFAULT_PLUGINS, owner)
    return demo


def copied(demo: DemoState, node: NodeState, files: Mapping[str, bytes | None], owner: Owner) -> NodeState:
    """Write the files of its setup. They may hold secrets."""
    assert node.setup is not None
    directory = demo.files_directory(node)
    for path in (demo.node_directory(node.number), directory.parent, directory):
        layout.make_directory(path, owner)
    for name, content in files.items():
        if content is not None:
            write_file(directory / name, content, owner=(owner.uid, owner.gid))
    return node


def prune(demo: DemoState, node: NodeState) -> None:
    """Remove the copies that it can no longer be started with."""
    kept = {one.revision for one in (node.setup, node.previous) if one}
    for directory in demo.node_directory(node.number).glob("setups/*"):
        if directory.name not in kept:
            shutil.rmtree(directory, ignore_errors=True)


def _content(path: Path) -> bytes | None:
    with suppress(FileNotFoundError):
        return path.read_bytes()
    return None


def _changed_at(path: Path) -> int:
    with suppress(FileNotFoundError):
        return path.stat().st_mtime_ns
    return 0
