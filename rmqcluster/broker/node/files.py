"""The data volume: finds out whether it has a broker's data, and keeps our own records beside that data.

Under the base directory (`RABBITMQ_MNESIA_BASE`), `<node>/` and a few `<node>-…` files belong to the broker.
`rmqcluster/<node>/` is ours. It has `marker.json`, `epoch`, `generation`, `progress.json`, `last-damage`, `probe`,
`lock`, `conf.d/`, `replay/` with the replay log, and `kept-…/` with data that was moved aside. A lost or wiped volume
loses both. If only the broker's directory was emptied, our marker shows that.

Not every file is data. The broker's directory holds (measured on 3.10.8 and 4.3.6):

- nothing, before the broker starts logging;
- `quorum/` and `coordination/` with empty logs, while a joiner retries peer discovery or after it was killed there.
  Mnesia adds `cluster_nodes.config` and `nodes_running_at_shutdown`. Khepri keeps its own log in `coordination/`, and
  adds an empty `rabbitmq_metadata/`;
- `msg_stores/` and `rabbit_serial` as well, once the broker has booted or joined. Mnesia then adds `schema.DAT`,
  `schema_version` and `*.DCD`.

So data is anything beyond what a boot leaves before it gets past discovery: any other name, a replica's directory or a
segment under `quorum/`, a stream's files under `stream/`, or a `cluster_nodes.config` that names another node. Unknown
files count as data, because that mistake destroys nothing. The contents of `coordination/` and `rabbitmq_metadata/` are
not examined.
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

from rmqcluster.base.atomic import delete, sync_directory, write_file
from rmqcluster.base.commands import DOWN, RECLAIM, shell_word
from rmqcluster.base.config.settings import Secret, Settings
from rmqcluster.base.strict_json import parse_json
from rmqcluster.cluster.core.model import Disk, DiskKind, Marker, Stage
from rmqcluster.errors import ConfigurationError, IdentityRefused

FORMAT = 1
_MAX_MARKER_BYTES = 64 * 1024
_FLAGS_BYTES_MAX = 16 * 1024
_FLAGS_MAX = 200  # the flags go into every announcement, so their number is limited; 4.3 has about 35
_ATOM = re.compile(r"'?([\w.@-]{1,100})'?", re.ASCII)
_BEFORE_DISCOVERY = frozenset(
    {"cluster_nodes.config", "nodes_running_at_shutdown", "quorum", "coordination", "rabbitmq_metadata", "stream"}
)
_EMPTY_LOG = re.compile(r"^(\d+\.wal|names\.dets|meta\.dets|writers\.snapshot|segment_name_upgrade_marker)$")
_SIDE_FILES = ("-feature_flags", "-plugins-expand", ".pid")  # suffixes of the broker's files beside its directory


class DataVolume:
    """One node name's part of the data volume. It implements the supervisor's `Volume` protocol.

    Its methods raise ConfigurationError if the volume cannot be read or written.
    """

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

    def create_directory(self) -> None:
        """Create our own directory, private to this user. This is safe without the volume's lock."""
        try:
            self.state_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
        except OSError as error:
            raise _unusable(self.state_dir, error) from error

    def prepare(self) -> None:
        """Create our own directory, and finish an interrupted `set_aside`. The caller must hold the volume's lock."""
        self.create_directory()
        try:
            self._finish_set_aside()
        except OSError as error:
            raise _unusable(self.state_dir, error) from error

    def read(self) -> Disk:
        """Return what is on the volume. For a blank disk, that includes the other node names that have data here.

        Raises IdentityRefused if the marker exists but cannot be parsed, because such a disk must not pass for blank.
        """
        marker = self._read_marker()
        has_data = self._has_data()
        epoch_high = max(self._read_epoch(), marker.epoch if marker else 0)
        others = () if has_data or marker else tuple(volume._node for volume in self._others())
        flags = read_flags(self.flags_path) if has_data else None
        return Disk(has_data, marker, epoch_high, self.read_generation(), others=others, flags=flags)

    def _others(self) -> list["DataVolume"]:
        """Return the volumes of other node names that have something of value here, as after a change of host name.

        A renamed copy of a broker's directory does not count: the directory in its `quorum/` still has the old name.
        """
        names = {path.name for path in _children(self._base / "rmqcluster")}
        names |= {
            path.name for path in _children(self._base) if "@" in path.name and (path / "quorum" / path.name).is_dir()
        }
        volumes = (DataVolume(replace(self._settings, node=name)) for name in sorted(names - {self._node}))
        return [volume for volume in volumes if volume._is_of_value()]

    def _is_of_value(self) -> bool:
        """Tell whether this node name's disk is anything but blank. A marker that cannot be parsed counts too."""
        try:
            return Disk(self._has_data(), self._read_marker()).kind is not DiskKind.BLANK
        except IdentityRefused:
            return True

    def write_marker(self, marker: Marker) -> None:
        """Replace the marker atomically. It is synced to the disk when this returns."""
        record = {"format": FORMAT, "node": self._node, **asdict(marker)}
        self._write(self._marker_path, json.dumps(record, indent=1).encode() + b"\n")

    def raise_epoch(self, epoch: int) -> None:
        """Store this epoch, unless the disk already has a higher one."""
        if epoch > self._read_epoch():
            self._write(self._epoch_path, f"{epoch}\n".encode())

    def raise_generation(self, generation: int) -> None:
        """Store this generation, unless the disk already has a higher one."""
        if generation > (self.read_generation() or 0):
            self._write(self.generation_path, f"{generation}\n".encode())

    def empty(self) -> None:
        """Delete the broker's data, and keep our marker and counters.

        Raises IdentityRefused if it is a member's data.

        The files that a boot leaves before it has joined are not data, so they are deleted even beside a member's
        marker.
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
                delete(self._base / f"{self._node}{suffix}")
            sync_directory(self._base)
        except OSError as error:
            raise _unusable(self.data_dir, error) from error

    def forget_progress(self) -> None:
        """Delete the record of how far the Raft logs reached, against which the files are checked before a boot."""
        try:
            if self.progress_path.exists():
                self.progress_path.unlink()
                sync_directory(self.state_dir)
        except OSError as error:
            raise _unusable(self.progress_path, error) from error

    def set_aside(self, damage: str = "") -> Path:
        """Move the broker's data and our marker into a dated directory, so that the disk is blank.

        Return that directory.

        The data of other node names is moved too, each into that name's own directory. The epoch and the generation
        stay. If the reason is damage, `damage` describes it, and is saved in `last-damage`.

        Nothing is copied or overwritten. The target is recorded first, so `prepare` or the next call can finish an
        interrupted move.
        """
        others_directories = [volume._set_own_aside() for volume in self._others()]
        directory = others_directories[0] if others_directories and not self._is_of_value() else self._set_own_aside()
        if damage:
            self._write(self.damage_path, f"{damage}\n".encode())
        return directory

    def _set_own_aside(self) -> Path:
        """Move this node name's data and marker into a new dated directory, and return that directory."""
        self.prepare()
        marker = self._read_marker()
        try:
            if marker is not None:
                self.raise_epoch(marker.epoch)
            target = _new_directory(self.state_dir, f"kept-{datetime.now(UTC):%Y%m%dT%H%M%SZ}")
            write_file(self._aside_path, target.name.encode())
            self._finish_set_aside()
        except OSError as error:
            raise _unusable(self.data_dir, error) from error
        return target

    def _finish_set_aside(self) -> None:
        """Move the files to the directory that the file `aside` names, if there is such a file.

        The marker goes last. A crash in between then leaves a marker without data, and never data without its marker.
        """
        if not self._aside_path.exists():
            return
        target = self.state_dir / self._aside_path.read_text("utf-8").strip()
        side_files = [self._base / f"{self._node}{suffix}" for suffix in _SIDE_FILES]
        for path in (*side_files, self.data_dir, self.progress_path, self._marker_path):
            if path.exists():
                path.rename(target / path.name)
                sync_directory(target)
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
            text = self._epoch_path.read_text("ascii", errors="replace").strip()
        except FileNotFoundError:
            return 0
        except OSError as error:
            raise _unusable(self._epoch_path, error) from error
        if not re.fullmatch(r"\d{1,18}", text):
            raise IdentityRefused(f"{self._epoch_path} should hold one number; nothing was changed. Remove the file.")
        return int(text)

    def read_generation(self) -> int | None:
        """Return the disk's generation, or None if it is missing or unreadable, which does not prevent a boot."""
        try:
            text = self.generation_path.read_text("ascii").strip()
        except (OSError, UnicodeDecodeError):
            return None
        return int(text) if re.fullmatch(r"\d{1,12}", text) else None

    def _has_data(self) -> bool:
        """Tell whether the broker's directory holds data, as the module's docstring defines that."""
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
    """Write the Erlang cookie where the broker and its tools look for it, readable only by its owner.

    Raises ConfigurationError if another cookie is there, unless `overwrite` is set. Changing it could cut this node off
    from its cluster, so the operator has to decide.
    """
    path = home / ".erlang.cookie"
    try:
        existing = path.read_bytes()
    except FileNotFoundError:
        existing = None
    except OSError as error:
        raise _unusable(path, error) from error
    wanted = cookie.value.encode()
    try:
        is_same = existing is not None and existing.rstrip(b"\r\n") == wanted
        # A symbolic link is replaced rather than given a new mode, because its target may belong to someone else.
        if existing is None or overwrite or (is_same and path.is_symlink()):
            write_file(path, wanted, mode=0o400)
        elif is_same:
            path.chmod(0o400)
        else:
            raise ConfigurationError(
                f"{path} holds another cookie (SHA-256 {_short_hash(existing)}…) than RABBITMQ_ERLANG_COOKIE "
                f"({_short_hash(wanted)}…). All members need the same one: correct the setting. If a stack's .env was "
                f"lost, type:  {DOWN} && {RECLAIM}  If no cluster uses this file's cookie:  rm {shell_word(str(path))}"
            )
    except OSError as error:
        raise _unusable(path, error) from error


def _short_hash(content: bytes) -> str:
    """Return a few digits of a cookie's hash, which tell cookies apart in a message without revealing them."""
    return hashlib.sha256(content.rstrip(b"\r\n")).hexdigest()[:6]


@lru_cache(maxsize=1)
def _parse_marker(content: bytes, node: str) -> Marker:
    """Decode and validate the marker of `node`. Raises ValueError, KeyError or TypeError.

    The last result is cached, because every tick reads the marker.
    """
    if len(content) > _MAX_MARKER_BYTES:
        raise ValueError("larger than any marker")
    record = parse_json(content)
    if not isinstance(record, dict):
        raise ValueError("not a JSON object")
    if record.get("format") != FORMAT:
        raise ValueError(f"format {record.get('format')!r}, this version reads {FORMAT}")
    if record["node"] != node:
        raise ValueError(f"written by {record['node']!r}, not by {node}")
    cluster_id = record["cluster_id"]
    epoch = record["epoch"]
    host = record.get("host")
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
        damage=str(record.get("damage") or ""),
    )


def _pairs(rows: list[tuple[object, object]]) -> tuple[tuple[str, str], ...]:
    return tuple((str(name), str(value)) for name, value in rows)


def _new_directory(parent: Path, name: str) -> Path:
    """Create and return a directory that did not exist yet: `name`, or else `name-2` and so on."""
    candidates = (parent / (name if number == 1 else f"{name}-{number}") for number in count(1))
    path = next(candidate for candidate in candidates if not candidate.exists())
    path.mkdir(mode=0o700)
    sync_directory(parent)
    return path


def _names_a_peer(config: Path, node: str) -> bool:
    """Tell whether Mnesia's list of cluster nodes, a file with an Erlang term, names any node but `node`."""
    try:
        text = config.read_text("utf-8", errors="replace")
    except FileNotFoundError:
        return False
    except OSError as error:
        raise _unusable(config, error) from error
    return any(name != node for name in re.findall(r"[^\s\[\]{}(),'\"]+@[^\s\[\]{}(),'\"]+", text))


def _children_of_children(directory: Path) -> list[Path]:
    """List the entries of each subdirectory, together with the files that are directly in `directory`."""
    return [entry for part in _children(directory) for entry in (_children(part) if part.is_dir() else [part])]


def _children(directory: Path) -> list[Path]:
    """List a directory. A missing one counts as empty."""
    try:
        return [*directory.iterdir()]
    except FileNotFoundError:
        return []
    except OSError as error:
        raise _unusable(directory, error) from error


def _unusable(path: Path, error: OSError) -> ConfigurationError:
    """Return the error to raise for a failed access to `path`, with the likeliest fix."""
    if error.errno in (errno.ENOSPC, errno.EDQUOT):
        fix = "Free space on its volume"
    elif error.errno in (errno.EIO, errno.EROFS, errno.ENXIO, errno.ESTALE, errno.ENOTCONN, errno.EBADMSG):
        fix = "Check its disk, and how it is mounted"
    else:
        fix = "It must belong to the user that runs the broker"
    return ConfigurationError(f"{path} cannot be used: {error.strerror or error}. {fix}.")


def read_flags(path: Path) -> frozenset[str] | None:
    """Return the enabled feature flags from RabbitMQ's file of them, or None if it cannot be read.

    RabbitMQ does not write that file atomically, so it may also be incomplete.
    """
    try:
        with path.open("rb") as file:
            return _parse_flags(file.read(_FLAGS_BYTES_MAX))
    except OSError:
        return None


@lru_cache(maxsize=1)
def _parse_flags(content: bytes) -> frozenset[str] | None:
    """Parse an Erlang list of atoms, ignoring comments and white space. Returns None for anything else."""
    text = "".join(re.sub(r"%.*", "", content.decode(errors="replace").removeprefix("\ufeff")).split())
    if not (text.startswith("[") and text.endswith("].")):
        return None
    atoms = [_ATOM.fullmatch(atom) for atom in text[1:-2].split(",") if atom]
    return frozenset(atom[1] for atom in atoms if atom) if all(atoms) and len(atoms) <= _FLAGS_MAX else None
