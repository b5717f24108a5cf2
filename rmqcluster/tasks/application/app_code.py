"""Selects the files in a user's directory that are deployed to the workers.

Every task can read those files, and a registry may store them. So hidden files, private keys, secrets, backups,
databases and whatever git or `.dockerignore` ignores are left out. A file that the user lists in `.rmqcluster-include`
is deployed all the same. Listing a directory there only exempts it from being ignored.
"""

import os
import re
import zlib
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from fnmatch import fnmatch
from pathlib import Path

from rmqcluster.base.amounts import and_more
from rmqcluster.base.config import env_file, files, parse, private_files
from rmqcluster.base.config.private_files import Private
from rmqcluster.base.text import printable
from rmqcluster.errors import ConfigurationError, OperationRefused
from rmqcluster.tasks.application import dockerignore
from rmqcluster.tasks.application.dockerignore import IgnoreFile
from rmqcluster.tasks.application.gitignore import GitIgnore

INCLUDE = ".rmqcluster-include"
FILES_MAX = 20_000
BYTES_MAX = 512 * files.MIB
NO_CODE = (".*", "*.env", "__pycache__", "node_modules")  # patterns for names that are left out
ENVIRONMENT_MARKS = ("pyvenv.cfg", "conda-meta")  # a directory with one of these is a Python environment
SHOWN_NAMES = 20  # how many of the paths that were left out a note lists for each reason
# The reasons for leaving a path out, besides those of `Private`.
IGNORED = dockerignore.NAME
GIT_IGNORED = "ignored by git"
DATABASE = "databases"
OUTSIDE = "links to data outside the project"
NOT_CODE = "hidden, or not code"
_NEWLY_LEFT_OUT = (GIT_IGNORED, DATABASE, OUTSIDE)
# The start of a SQLite database, of its write-ahead log or journal, or of an archive from pg_dump.
_DATABASE_FILE = re.compile(rb"SQLite format 3\0|\x37\x7f\x06[\x82\x83]|\xd9\xd5\x05\xf9\x20\xa1\x63\xd7|PGDMP\x01")
# A dump of PostgreSQL or MySQL as text counts only if it has rows, since a schema may be part of the code.
_DUMP_WITH_ROWS = re.compile(
    rb".{0,200}^-- (?:PostgreSQL database|MySQL|MariaDB) dump.*^-- (?:Data for Name|Dumping data)", re.S | re.M
)
Verdict = tuple[Path, str | None]  # a path and the reason why it is left out, or None if it is deployed


@dataclass(frozen=True, slots=True)
class AppCode:
    """The files to deploy, relative to the user's directory, and notes that tell the user what was left out."""

    files: Sequence[Path]
    notes: Sequence[str]
    left_out: Mapping[Path, str]  # the reason for each file, or whole directory, that is not deployed


def select(
    source: Path, modules: Sequence[str], excluded: Collection[Path] = (), unignored: Collection[Path] = ()
) -> AppCode:
    """Select the files below `source` that the workers get. A symbolic link counts as what it points to.

    The paths in `excluded` are left out, except for files that `.rmqcluster-include` lists. Neither git's patterns nor
    `.dockerignore` apply to the relative paths in `unignored`.

    Raises ConfigurationError if a file cannot be read, if there is too much, or if one of the `modules` is ignored or
    contains a private key.
    """
    top = source.resolve()
    try:
        included = _included(top)
        real_excluded = {*map(_real, excluded)}
        walk = _Walk(top, dockerignore.read(top), GitIgnore(top), real_excluded, included, {*included, *unignored})
        needed = [file for module in modules for file in files_of(top, module)]
        for file in needed:
            if reason := walk.why_ignored(file):
                raise ConfigurationError(
                    f"{'git' if reason == GIT_IGNORED else IGNORED} ignores {_shown(file)}, which the workers have to "
                    f"import. Correct that pattern, or name the file or its directory in {_shown(top / INCLUDE)}"
                )
        excluded_before = len(walk.excluded)
        verdicts = walk.run()
        # The walk has found a stack's `.env` that names secret files, and may already have accepted those. So
        # walk again.
        if len(walk.excluded) > excluded_before:
            verdicts = walk.run()
    except OSError as error:
        advice = f"correct that, or name it in {IGNORED}"
        raise ConfigurationError(f"{_shown(error.filename)} cannot be read ({error.strerror}); {advice}") from None
    if with_key := next((file for file in needed if verdicts.get(file) == Private.KEY), None):
        raise ConfigurationError(
            f"{_shown(top / with_key)} contains a private key, which every task could read. Move the key to a file in "
            f"the directory of --secrets; or, to deploy it, name the file in {INCLUDE}"
        )
    left_out = {path: reason for path, reason in verdicts.items() if reason is not None}
    return AppCode([path for path in verdicts if path not in left_out], list(_notes(top, verdicts)), left_out)


def check_nothing_lost(source: Path, code: AppCode, deployed: Iterable[str]) -> None:
    """Raise OperationRefused if the workers would lose files without the user having decided so.

    Stored format: the workers keep their files through an update. Releases up to 0.18.2 also deployed what
    `_NEWLY_LEFT_OUT` names, and tasks may need some of that. `deployed` has the relative paths of those files.
    """
    had = {path for file in map(Path, deployed) for path in (file, *file.parents)}
    lost = [path for path, reason in code.left_out.items() if reason in _NEWLY_LEFT_OUT and path in had]
    if lost:
        names = "".join(f"  {_listed(source, path)}\n" for path in lost)
        raise OperationRefused(
            "databases, linked data from outside, and files that git ignores are no longer deployed, "
            f"so the workers would lose:\n{names}"
            f"Nothing was changed. In {_shown(source)}, add each path to {INCLUDE} if tasks need it, and otherwise to "
            f"{IGNORED}. Then repeat this command"
        )


def _included(top: Path) -> set[Path]:
    """Return the paths that `.rmqcluster-include` lists. Raises ConfigurationError for one that is not in `top`."""
    paths = set()
    for where, line in dockerignore.lines(top / INCLUDE):
        path = Path(dockerignore.cleaned(line))
        if ".." in path.parts or not os.access(top / path, os.F_OK):
            advice = "give the path of a file or directory below it, without wildcards"
            raise ConfigurationError(f"{where}: there is no {_shown(line)} in {_shown(top)}; {advice}")
        paths.add(path)
    return paths


def files_of(top: Path, module: str) -> list[Path]:
    """Return the module's own file and the `__init__.py` of its packages, as far as they exist, relative to `top`.

    If there are none, they are looked for in `src`, from where they can be imported only once the project is installed.
    """
    path = Path(*module.removeprefix(parse.DJANGO_PREFIX).split("."))
    names = [Path(f"{path}.py"), *(package / "__init__.py" for package in (path, *path.parents[:-1]))]
    present = ([root / name for name in names if os.access(top / root / name, os.F_OK)] for root in ("", "src"))
    return next(filter(None, present), [])


@dataclass(frozen=True, slots=True)
class _Walk:
    """A walk through the user's directory `top`, which gives each path a verdict.

    In its methods, `path` is relative to `top`, and `real` is that path with all links resolved. `above` has the real
    paths of the directories entered so far, the current one last, so that a loop of links is noticed.
    """

    top: Path
    ignore: IgnoreFile
    git: GitIgnore
    excluded: set[Path]  # real paths; the secret files of each stack that the walk finds are added
    included: Collection[Path]
    unignored: Collection[Path]

    def run(self) -> dict[Path, str | None]:
        """Return why each path is left out, or None for a file to deploy. Raises ConfigurationError for too many."""
        verdicts = {}
        count = 0
        size = 0
        for path, reason in self._below(Path(), (self.top,)):
            verdicts[path] = reason
            if reason is None:
                count += 1
                size += (self.top / path).stat().st_size
            if count > FILES_MAX or size > BYTES_MAX:
                raise ConfigurationError(
                    f"{_shown(self.top)} has more than {FILES_MAX} files or {BYTES_MAX // files.MIB} MiB; name the "
                    f"code's directory with --from, or what workers do not need in {IGNORED}"
                )
        return verdicts

    def why_ignored(self, path: Path) -> str | None:
        """Return whether `.dockerignore` or git ignores the path or its link's target, as a reason; or None."""
        if any(map(path.is_relative_to, self.unignored)):
            return None
        if self.ignore.patterns and any(map(self.ignore.excludes, self._names(path))):
            return IGNORED
        place = _real(self.top / path.parent) / path.name
        return GIT_IGNORED if any(map(self.git.ignores, {place, _real(place)})) else None

    def _names(self, path: Path) -> set[Path]:
        """Return the path, and also the path that it resolves to if that is inside `top`."""
        real = _real(self.top / path)
        return {path, real.relative_to(self.top)} if self.top in real.parents else {path}

    def _below(self, directory: Path, above: tuple[Path, ...]) -> Iterator[Verdict]:
        """Yield the verdicts for the contents of a directory."""
        self.excluded.update(_secrets_of_stack(above[-1]))
        for name in sorted(entry.name for entry in (self.top / directory).iterdir()):
            path = directory / name
            real = _real(above[-1] / name)
            if real in above:
                continue
            if os.path.isdir(real):  # noqa: PTH112 - pathlib's can raise
                yield from self._directory(path, (*above, real))
            elif path in self.included and real.is_file():
                yield path, None
            elif reason := self._reason(path, real):
                yield path, reason
            elif real.is_file():
                yield path, private_files.kind(self.top / path) or (DATABASE if _is_database(real) else None)

    def _directory(self, path: Path, above: tuple[Path, ...]) -> Iterator[Verdict]:
        """Yield the verdicts for a subdirectory: for its contents, or a single one if all of it is left out.

        Files inside it that are explicitly included are deployed even then.
        """
        reason = self._reason(path, above[-1])
        if reason is None:
            yield from self._below(path, above)
        elif reason != NOT_CODE and self._may_have_exceptions(path, reason):
            below = list(self._below(path, above))
            yield from below if any(inner_reason is None for _, inner_reason in below) else [(path, reason)]
        else:
            yield path, reason
            included_files = (
                file for file in sorted(self.included) if path in file.parents and (self.top / file).is_file()
            )
            yield from ((file, None) for file in included_files)

    def _may_have_exceptions(self, directory: Path, reason: str) -> bool:
        """Tell whether something inside an ignored directory may be deployed after all, so that it must be entered."""
        if not os.access(self.top / directory, os.R_OK | os.X_OK):  # such as the volume of a database
            return False
        is_on_the_way = any(directory in path.parents for path in self.unignored)
        return is_on_the_way or (reason == IGNORED and any(map(self.ignore.may_except_below, self._names(directory))))

    def _reason(self, path: Path, real: Path) -> str | None:
        """Return why a path is left out, judging by its name and place but not by a file's content; or None."""
        common_parent = Path(os.path.commonpath([real, self.top]))
        # The target and its parents, up to where they branch off from `top`. A link may lead into a hidden directory.
        on_the_way = [real, *real.parents][: len(real.parts) - len(common_parent.parts)]
        if any(place in self.excluded for place in on_the_way) or any(map(_is_no_code, {self.top / path, *on_the_way})):
            return NOT_CODE
        return self.why_ignored(path) or (OUTSIDE if self._is_link_to_outside_data(path, real) else None)

    def _is_link_to_outside_data(self, path: Path, real: Path) -> bool:
        """Tell whether the path is a link that leaves the project and its repository, and leads to no Python code."""
        if not (self.top / path).is_symlink() or any(map(path.is_relative_to, self.unignored)):
            return False
        is_inside = self.top in real.parents or self.git.is_in_work_tree(real)
        return not is_inside and os.access(real, os.F_OK) and real.suffix != ".py" and not any(real.rglob("*.py"))


def _is_database(file: Path) -> bool:
    """Tell whether a file is part of a SQLite database, or a dump with rows, which may be compressed with gzip."""
    if file.name.endswith("-shm") and file.with_name(file.name.removesuffix("shm") + "wal").exists():
        return True
    with file.open("rb") as stream:
        head = stream.read(private_files.HEAD_BYTES)
    with suppress(zlib.error):
        head = zlib.decompressobj(16 + zlib.MAX_WBITS).decompress(head, private_files.HEAD_BYTES)
    return bool(_DATABASE_FILE.match(head) or _DUMP_WITH_ROWS.match(head))


def _is_no_code(path: Path) -> bool:
    """Tell whether the path matches `NO_CODE`, or is a directory of secrets, a demo cluster or a Python environment."""
    if any(fnmatch(path.name, pattern) for pattern in NO_CODE):
        return True
    holds_secrets = path.name.lower() == "secrets" and not any(path.glob("*.py"))
    is_demo = all(os.access(path / mark, os.F_OK) for mark in ("state.json", "secrets/cookie"))
    return holds_secrets or is_demo or any(os.access(path / mark, os.F_OK) for mark in ENVIRONMENT_MARKS)


def _secrets_of_stack(directory: Path) -> list[Path]:
    """Return the files with a stack's secrets and configuration, if this directory has the `.env` of a stack.

    That need not be the stack that is being deployed.
    """
    with suppress(ConfigurationError):
        values = env_file.parse(files.read_bytes(directory / ".env", env_file.BYTES_MAX), ".env").values
        if "RABBITMQ_ERLANG_COOKIE" in values:
            configured = map(values.get, ("WORKER_SECRETS", "WORKER_ENV_FILE", "TLS_KEY", "TLS_PUBLIC_KEY"))
            names = ("definitions.json", "rabbitmq.conf", "redis.conf", *configured)
            return [_real(directory / name) for name in names if name]
    return []


def _notes(top: Path, verdicts: Mapping[Path, str | None]) -> Iterator[str]:
    """Yield a line for each reason for which paths were left out.

    Advice on how to include them follows, unless `NOT_CODE` was the only reason.
    """
    for reason in (*Private, DATABASE, GIT_IGNORED, IGNORED, OUTSIDE, NOT_CODE):
        paths = [path for path, path_reason in verdicts.items() if path_reason == reason and path.name != "__pycache__"]
        paths.sort(key=lambda path: len(path.parts))
        names = [_listed(top, path) for path in paths[:SHOWN_NAMES]]
        if names:
            yield f"left out ({reason}): {', '.join(names)}{and_more(len(paths) - len(names))}"
    if {*verdicts.values()} - {None, NOT_CODE}:
        yield f"if tasks need one of these, add its path to {_shown(top / INCLUDE)}; for a secret, use --secrets"


def _listed(top: Path, path: Path) -> str:
    return _shown(path) + "/" * os.path.isdir(top / path)  # noqa: PTH112 - pathlib's can raise


def _real(path: Path) -> Path:
    return Path(os.path.realpath(path))  # `Path.resolve` would raise for a loop of links


def _shown(path: object) -> str:
    return printable(str(path), 400)
