"""The data volume: whether it has broker data and whose, and our own record beside it.

Layout under the base directory (`RABBITMQ_MNESIA_BASE`): `<node>/` and a few `<node>-…` files belong to the
broker; `rmqcluster/<node>/` is ours: `marker.json`, `epoch`, `generation`, `progress.json`, `last-damage`, `probe`,
`lock`, `conf.d/`, and `kept-…/` with data that was moved aside. A lost or wiped volume loses both; if only the
broker's directory was emptied, our marker still shows it.

What the broker's directory holds (measured on 3.10.8 and 4.3.6):

- before logging starts: nothing;
- a joiner that still retries discovery, or was killed there: on Mnesia `cluster_nodes.config`,
  `nodes_running_at_shutdown`, `quorum/` and `coordination/` with their empty logs; on Khepri `quorum/`,
  `coordination/` (the metadata store's own log) and an empty `rabbitmq_metadata/`;
- once booted or joined, also: on Mnesia `schema.DAT`, `schema_version`, `*.DCD`, `msg_stores/`,
  `rabbit_serial`; on Khepri `msg_stores/`, `rabbit_serial`.

So data is *anything beyond what a boot leaves before it got past discovery*: an unknown name, a replica's
directory or a segment under `quorum/`, or a `cluster_nodes.config` that names another node. Unknown counts
as data: that mistake destroys nothing.
"""

import errno
import hashlib
import json
import re
import shutil
from dataclasses import asdict, replace
from datetime import UTC, datetime
from functools import lru_cache
from itertools import count
from pathlib import Path

from rmqcluster.base.atomic import sync_directory, write_file
from rmqcluster.base.commands import DOWN, RECLAIM, shell_word
from rmqcluster.base.config.settings import Secret, Settings
from rmqcluster.base.strict_json import parse_json
from rmqcluster.cluster.core.model import Disk, DiskKind, Marker, Stage
from rmqcluster.errors import ConfigurationError, IdentityRefused

FORMAT = 1
_MAX_MARKER_BYTES = 64 * 1024
_FLAGS_BYTES_MAX = 16 * 1024
_FLAGS_MAX = 200  # they are announced; 4.3 has about 35
_ATOM = re.compile(r"'?([\w.@-]{1,100})'?", re.ASCII)
_BEFORE_DISCOVERY = frozenset(
    {"cluster_nodes.config", "nodes_running_at_shutdown", "quorum", "coordination", "rabbitmq_metadata", "stream"}
)
_EMPTY_LOG = re.compile(r"^(\d+\.wal|names\.dets|meta\.dets|writers\.snapshot|segment_name_upgrade_marker)$")
_SIDE_FILES = ("-feature_flags", "-plugins-expand", ".pid")


class DataVolume:
    """Port `Volume`, for one node name. Raises ConfigurationError when the volume cannot be read or written."""

    def __init__(self, settings: Settings) -> None:
        base = settings.paths.mnesia_base
        self._settings = settings
        self._node = settings.node
        self._base = base
        self.data_dir = base / settings.node
        self.state_dir = base / "rmqcluster" / settings.node
        self._marker_path = self.state_dir / "marker.json"
        self.flags_path = base / f"{settings.node}-feature_flags"
        self._epoch_path = self.state_dir / "epoch"
        self.generation_path = self.state_dir / "generation"
        self.progress_path = self.state_dir / "progress.json"
        self.damage_path = self.state_dir / "last-damage"
        self._aside_path = self.state_dir / "aside"  # names the target directory while data is being moved aside

    def prepare(self) -> None:
        """Create our own directory, private to this user; finish an interrupted move of old data."""
        try:
            self.state_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
            self._finish_set_aside()
        except OSError as error:
            raise _unusable(self.state_dir, error) from error

    def read(self) -> Disk:
        """Raises IdentityRefused if our marker exists but cannot be parsed: that is not a blank disk."""
        marker, has_data = self._read_marker(), self._has_data()
        epoch_high = max(self._read_epoch(), marker.epoch if marker else 0)
        others = () if has_data or marker else tuple(one._node for one in self._others())
        flags = read_flags(self.flags_path) if has_data else None
        return Disk(has_data, marker, epoch_high, self.read_generation(), others=others, flags=flags)

    def _others(self) -> list["DataVolume"]:
        """Other node names with valuable data here. A copy of a broker's directory does not count."""
        names = {path.name for path in _children(self._base / "rmqcluster")}
        names |= {p.name for p in _children(self._base) if "@" in p.name and (p / "quorum" / p.name).is_dir()}
        found = (DataVolume(replace(self._settings, node=name)) for name in sorted(names - {self._node}))
        return [one for one in found if one._is_of_value()]

    def _is_of_value(self) -> bool:
        try:
            return Disk(self._has_data(), self._read_marker()).kind is not DiskKind.BLANK
        except IdentityRefused:
            return True

    def write_marker(self, marker: Marker) -> None:
        """Replace the marker in one step; it is on the disk when this returns."""
        record = {"format": FORMAT, "node": self._node, **asdict(marker)}
        self._write(self._marker_path, json.dumps(record, indent=1).encode() + b"\n")

    def raise_epoch(self, epoch: int) -> None:
        """Remember the highest epoch seen; a lower one changes nothing."""
        if epoch > self._read_epoch():
            self._write(self._epoch_path, f"{epoch}\n".encode())

    def raise_generation(self, generation: int) -> None:
        """Write a higher generation; a lower one changes nothing."""
        if generation > (self.read_generation() or 0):
            self._write(self.generation_path, f"{generation}\n".encode())

    def empty(self) -> None:
        """Delete the broker's data, never our own record. Raises IdentityRefused when it is a member's.

        Files that a boot leaves before it has joined are not data, even beside the marker of a member.
        """
        marker = self._read_marker()
        if marker is not None and marker.stage is Stage.MEMBER and self._has_data():
            raise IdentityRefused(
                f"{self.data_dir} holds the data of {self._node}, a member of cluster {marker.cluster_id}: not emptied."
            )
        self.forget_progress()
        try:
            if self.data_dir.is_dir():
                shutil.rmtree(self.data_dir)
            for suffix in _SIDE_FILES:
                _remove(self._base / f"{self._node}{suffix}")
            sync_directory(self._base)
        except OSError as error:
            raise _unusable(self.data_dir, error) from error

    def forget_progress(self) -> None:
        """Drop the record of how far the logs had got."""
        try:
            if self.progress_path.exists():
                self.progress_path.unlink()
                sync_directory(self.state_dir)
        except OSError as error:
            raise _unusable(self.progress_path, error) from error

    def set_aside(self, damage: str = "") -> Path:
        """Move the broker's data and our marker into a dated directory beside it, so that the disk is blank.

        Returns that directory; what belongs to other node names goes beside their own records. Epoch and generation
        stay. Nothing is copied or overwritten, and an interrupted run is finished by `prepare` or by the next
        one: the first step records where everything goes.
        """
        others = [one._set_own_aside() for one in self._others()]
        kept = others[0] if others and not self._is_of_value() else self._set_own_aside()
        if damage:
            self._write(self.damage_path, f"{damage}\n".encode())
        return kept

    def _set_own_aside(self) -> Path:
        self.prepare()
        marker = self._read_marker()
        try:
            if marker is not None:
                self.raise_epoch(marker.epoch)
            kept = _new_directory(self.state_dir, f"kept-{datetime.now(UTC):%Y%m%dT%H%M%SZ}")
            write_file(self._aside_path, kept.name.encode())
            self._finish_set_aside()
        except OSError as error:
            raise _unusable(self.data_dir, error) from error
        return kept

    def _finish_set_aside(self) -> None:
        """The data goes first: a crash in between leaves a marker without data, never data without its marker."""
        if not self._aside_path.exists():
            return
        kept = self.state_dir / self._aside_path.read_text("utf-8").strip()
        sides = [self._base / f"{self._node}{suffix}" for suffix in _SIDE_FILES]
        for path in (*sides, self.data_dir, self.progress_path, self._marker_path):
            if path.exists():
                path.rename(kept / path.name)
                sync_directory(kept)
                sync_directory(path.parent)
        self._aside_path.unlink()
        sync_directory(self.state_dir)

    def _write(self, path: Path, content: bytes) -> None:
        self.prepare()
        try:
            write_file(path, content)
        except OSError as error:
            raise _unusable(path, error) from error

    def _read_marker(self) -> Marker | None:
        try:
            content = self._marker_path.read_bytes()
        except FileNotFoundError:
            return None
        except OSError as error:
            raise _unusable(self._marker_path, error) from error
        try:
            return _parse_marker(content, self._node)
        except (ValueError, KeyError, TypeError) as error:
            raise IdentityRefused(
                f"{self._marker_path} cannot be parsed ({error}), so it is unknown whose data is beside it. "
                f"Nothing was changed. Restore the file from a backup, or move {self.data_dir} and this file away "
                f"to start blank."
            ) from error

    def _read_epoch(self) -> int:
        try:
            text = self._epoch_path.read_text("ascii").strip()
        except FileNotFoundError:
            return 0
        except OSError as error:
            raise _unusable(self._epoch_path, error) from error
        if not re.fullmatch(r"\d{1,18}", text):
            raise IdentityRefused(f"{self._epoch_path} should hold one number; nothing was changed. Remove the file.")
        return int(text)

    def read_generation(self) -> int | None:
        """None if there is no readable counter: unknown, which does not keep a broker from booting."""
        try:
            text = self.generation_path.read_text("ascii").strip()
        except (OSError, UnicodeDecodeError):
            return None
        return int(text) if re.fullmatch(r"\d{1,12}", text) else None

    def _has_data(self) -> bool:
        try:
            names = {entry.name for entry in self.data_dir.iterdir()}
        except FileNotFoundError:
            return False
        except OSError as error:
            raise _unusable(self.data_dir, error) from error
        if names - _BEFORE_DISCOVERY:
            return True
        if _names_a_peer(self.data_dir / "cluster_nodes.config", self._node):
            return True
        return any(
            not _EMPTY_LOG.match(entry.name)
            for part in ("quorum", "stream")
            for entry in _children_of_children(self.data_dir / part)
        )


def write_cookie(home: Path, cookie: Secret, *, overwrite: bool = False) -> None:
    """Put the Erlang cookie where broker and tools look for it, readable by its owner alone.

    Raises ConfigurationError when another cookie is there: changing it would cut this node off from its
    cluster, so the operator decides.
    """
    path = home / ".erlang.cookie"
    try:
        present = path.read_bytes()
    except FileNotFoundError:
        present = None
    except OSError as error:
        raise _unusable(path, error) from error
    wanted = cookie.value.encode()
    try:
        fits = present is not None and present.rstrip(b"\r\n") == wanted
        if present is None or overwrite or (fits and path.is_symlink()):  # the target of a link may belong to others
            write_file(path, wanted, mode=0o400)
        elif fits:
            path.chmod(0o400)
        else:
            raise ConfigurationError(
                f"{path} holds another cookie (SHA-256 {_prefix(present)}…) than RABBITMQ_ERLANG_COOKIE "
                f"({_prefix(wanted)}…). All members need the same one: correct the setting. If a stack's .env was "
                f"lost, type:  {DOWN} && {RECLAIM}  If no cluster uses this file's cookie:  rm {shell_word(str(path))}"
            )
    except OSError as error:
        raise _unusable(path, error) from error


def _prefix(content: bytes) -> str:
    return hashlib.sha256(content.rstrip(b"\r\n")).hexdigest()[:6]


@lru_cache(maxsize=1)
def _parse_marker(content: bytes, node: str) -> Marker:
    if len(content) > _MAX_MARKER_BYTES:
        raise ValueError("larger than any marker")
    record = parse_json(content)
    if not isinstance(record, dict):
        raise ValueError("not a JSON object")
    if record.get("format") != FORMAT:
        raise ValueError(f"format {record.get('format')!r}, this version reads {FORMAT}")
    if record["node"] != node:
        raise ValueError(f"written by {record['node']!r}, not by {node}")
    cluster_id, epoch, host = record["cluster_id"], record["epoch"], record.get("host")
    if not isinstance(cluster_id, str) or not cluster_id or isinstance(epoch, bool) or not isinstance(epoch, int):
        raise ValueError("no cluster_id or epoch")
    return Marker(
        cluster_id=cluster_id,
        stage=Stage(record["stage"]),
        epoch=epoch,
        host=None if host is None else str(host),
        members=tuple(str(member) for member in record.get("members", [])),
        peers=_pairs(record.get("peers", [])),
        hosts=_pairs(record.get("hosts", [])),
        missed=None if record.get("missed") is None else tuple(str(member) for member in record["missed"]),
        generations=tuple((str(name), int(value)) for name, value in record.get("generations", [])),
        supervisors=_pairs(record.get("supervisors", [])),
        version=None if record.get("version") is None else str(record["version"]),
        adopting=record.get("adopting", False) is not False,
    )


def _pairs(rows: list[tuple[object, object]]) -> tuple[tuple[str, str], ...]:
    return tuple((str(name), str(value)) for name, value in rows)


def _new_directory(parent: Path, name: str) -> Path:
    """Create a new directory: `name`, or `name-2` and so on."""
    wanted = (parent / (name if number == 1 else f"{name}-{number}") for number in count(1))
    path = next(one for one in wanted if not one.exists())
    path.mkdir(mode=0o700)
    sync_directory(parent)
    return path


def _names_a_peer(config: Path, node: str) -> bool:
    """Does Mnesia's list of cluster nodes, an Erlang term, name any node but `node`?"""
    try:
        text = config.read_text("utf-8", errors="replace")
    except FileNotFoundError:
        return False
    except OSError as error:
        raise _unusable(config, error) from error
    return any(name != node for name in re.findall(r"[^\s\[\]{}(),'\"]+@[^\s\[\]{}(),'\"]+", text))


def _children_of_children(directory: Path) -> list[Path]:
    return [entry for part in _children(directory) for entry in (_children(part) if part.is_dir() else [part])]


def _children(directory: Path) -> list[Path]:
    try:
        return [*directory.iterdir()]
    except FileNotFoundError:
        return []
    except OSError as error:
        raise _unusable(directory, error) from error


def _remove(path: Path) -> None:
    if path.is_dir() and not path.is_symlink():
        shutil.rmtree(path)
    else:
        path.unlink(missing_ok=True)


def _unusable(path: Path, error: OSError) -> ConfigurationError:
    if error.errno in (errno.ENOSPC, errno.EDQUOT):
        fix = "Free space on its volume"
    elif error.errno in (errno.EIO, errno.EROFS, errno.ENXIO, errno.ESTALE, errno.ENOTCONN, errno.EBADMSG):
        fix = "Check its disk, and how it is mounted"
    else:
        fix = "It must belong to the user that runs the broker"
    return ConfigurationError(f"{path} cannot be used: {error.strerror or error}. {fix}.")


def read_flags(path: Path) -> frozenset[str] | None:
    """The enabled feature flags; None if their file is missing or incomplete: RabbitMQ does not write it atomically."""
    try:
        with path.open("rb") as file:
            return _parse_flags(file.read(_FLAGS_BYTES_MAX))
    except OSError:
        return None


@lru_cache(maxsize=1)
def _parse_flags(content: bytes) -> frozenset[str] | None:
    text = "".join(re.sub(r"%.*", "", content.decode(errors="replace").removeprefix("\ufeff")).split())
    if not (text.startswith("[") and text.endswith("].")):
        return None
    atoms = [_ATOM.fullmatch(atom) for atom in text[1:-2].split(",") if atom]
    return frozenset(atom[1] for atom in atoms if atom) if all(atoms) and len(atoms) <= _FLAGS_MAX else None
