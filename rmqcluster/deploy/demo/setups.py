"""Keeps each member's own copies of the files that the user edits, so that an edit reaches it only by a rollout.

A member's `Setup` records what it is started with, and its revision names the directory with those copies. A member
that an earlier release created has no setup, and reads the user's files directly.
"""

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

PLUGINS = "enabled_plugins"
DEFAULT_PLUGINS = "[rabbitmq_management].\n"
DEFINITIONS = "definitions.json"
NAMES = ("rabbitmq.conf", DEFINITIONS, PLUGINS)
# Every release writes this file into a member's directory when it starts the member, so the file's time is that
# of the last start.
WRITTEN_AT_START = "rabbitmq-env.conf"
FIRST = "first"  # the revision of a member's first setup


def plugins(directory: Path) -> bytes:
    """Return the `enabled_plugins` in this directory, or the default for an older demo, which has no such file."""
    content = _content(directory / PLUGINS)
    return DEFAULT_PLUGINS.encode() if content is None else content


def wanted_files(demo: DemoState) -> dict[str, bytes]:
    """Return the content of the user's files as they are now. Raises ConfigurationError if one cannot be read."""
    try:
        contents = {name: (demo.directory / name).read_bytes() for name in NAMES if name != PLUGINS}
        return contents | {PLUGINS: plugins(demo.directory)}
    except OSError as error:
        copies_directory = demo.files_directory(demo.nodes[0])
        hint = f", for instance from {copies_directory}" if copies_directory != demo.directory else ""
        raise ConfigurationError(f"{error.filename} cannot be read: {error.strerror}. Restore it{hint}") from error


def files_of(demo: DemoState, node: NodeState) -> dict[str, bytes | None]:
    """Return the content of the files that this member reads, with None for one that is missing."""
    directory = demo.files_directory(node)
    return {name: plugins(directory) if name == PLUGINS else _content(directory / name) for name in NAMES}


def edited(demo: DemoState, node: NodeState) -> list[str]:
    """Return the names of the user's files that differ from this member's copies.

    The definitions are left out if the cluster has already applied them without a restart.
    """
    user_files = files_of(demo, replace(node, setup=None))
    already_applied = DEFINITIONS if digest(user_files[DEFINITIONS] or b"") == demo.applied else None
    return [
        name
        for name, content in files_of(demo, node).items()
        if content != user_files[name] and name != already_applied
    ]


def digest(content: bytes) -> str:
    return hashlib.sha256(content).hexdigest()[:16]


def of_node(demo: DemoState, node: NodeState) -> Setup:
    """Return the member's setup, or an equivalent one if it has none and reads the user's files.

    In that case, a file that was edited since a running member started is marked as `unknown`.
    """
    if node.setup:
        return node.setup
    started_at = _changed_at(demo.node_directory(node.number) / WRITTEN_AT_START)
    unknown = tuple(name for name in NAMES if node.is_up and _changed_at(demo.directory / name) > started_at)
    return Setup(
        FIRST, demo.size, demo.rabbitmq_directory, demo.rabbitmq_series, unknown, quorum_vhosts=demo.quorum_vhosts
    )


def pinned(demo: DemoState, owner: Owner) -> DemoState:
    """Give each member that has no setup one, with copies of the user's files, and save the record.

    No member is restarted. The default `enabled_plugins` is added to the user's files if they have none.
    """
    for member in demo.nodes:
        if member.setup is None:
            demo = demo.with_node(copied(demo, replace(member, setup=of_node(demo, member)), wanted_files(demo), owner))
    state.save(demo)
    if not (demo.directory / PLUGINS).exists():
        layout.write(demo.directory / PLUGINS, DEFAULT_PLUGINS, owner)
    return demo


def copied(demo: DemoState, node: NodeState, files: Mapping[str, bytes | None], owner: Owner) -> NodeState:
    """Write these files into the directory of the member's setup, and return the member.

    They may hold secrets, so only `owner` can read them.
    """
    assert node.setup is not None
    directory = demo.files_directory(node)
    for path in (demo.node_directory(node.number), directory.parent, directory):
        layout.make_directory(path, owner)
    for name, content in files.items():
        if content is not None:
            write_file(directory / name, content, owner=(owner.uid, owner.gid))
    return node


def prune(demo: DemoState, node: NodeState) -> None:
    """Delete the member's copies of the files, except those of its current and its previous setup."""
    kept_revisions = {setup.revision for setup in (node.setup, node.previous) if setup}
    for directory in demo.node_directory(node.number).glob("setups/*"):
        if directory.name not in kept_revisions:
            shutil.rmtree(directory, ignore_errors=True)


def _content(path: Path) -> bytes | None:
    with suppress(FileNotFoundError):
        return path.read_bytes()
    return None


def _changed_at(path: Path) -> int:
    """Return a file's modification time in nanoseconds, or 0 if it does not exist."""
    with suppress(FileNotFoundError):
        return path.stat().st_mtime_ns
    return 0
