"""Which files of a user's directory the workers get. Every task can read them, and a registry may store them."""

import os
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from fnmatch import fnmatch
from pathlib import Path

from rmqcluster.base.config import env_file, files, parse, private_files
from rmqcluster.base.config.private_files import Private
from rmqcluster.base.text import printable
from rmqcluster.errors import ConfigurationError
from rmqcluster.tasks.application import dockerignore
from rmqcluster.tasks.application.dockerignore import IgnoreFile

INCLUDE = ".rmqcluster-include"
FILES_MAX, BYTES_MAX = 20_000, 512 * files.MIB
NO_CODE = (".*", "*.env", "__pycache__", "node_modules")
ENVIRONMENT_MARKS = ("pyvenv.cfg", "conda-meta")
SHOWN_NAMES = 20  # for each reason
IGNORED, NOT_CODE = dockerignore.NAME, "hidden, or not code"
Verdict = tuple[Path, str | None]  # a path, and why it is left out


@dataclass(frozen=True, slots=True)
class AppCode:
    """Paths are relative to the user's directory. `notes` tell the user what was left out."""

    files: Sequence[Path]
    notes: Sequence[str]


def select(
    source: Path, modules: Sequence[str], excluded: Collection[Path] = (), unignored: Collection[Path] = ()
) -> AppCode:
    """Links count as what they point to. The ignore file does not apply to the relative paths `unignored`.

    Raises ConfigurationError.
    """
    top = source.resolve()
    try:
        included = _included(top)
        walk = _Walk(top, dockerignore.read(top), {*map(_real, excluded)}, included, {*included, *unignored})
        needed, notes = [file for module in modules for file in files_of(top, module)], []
        if ignored := next(filter(walk.is_ignored, needed), None):
            notes.append(f"{IGNORED} excludes {_shown(ignored)}, so it was written for another build, and is not used")
            walk = replace(walk, ignore=IgnoreFile())
        known = len(walk.excluded)
        verdicts = walk.run()
        if len(walk.excluded) > known:  # a stack on the way has named its secrets, which may have been passed
            verdicts = walk.run()
    except OSError as error:
        advice = f"correct that, or name it in {IGNORED}"
        raise ConfigurationError(f"{_shown(error.filename)} cannot be read ({error.strerror}); {advice}") from None
    if with_key := next((file for file in needed if verdicts.get(file) == Private.KEY), None):
        raise ConfigurationError(
            f"{_shown(top / with_key)} contains a private key, which every task could read. Move the key to a file in "
            f"the directory of --secrets; or, to deploy it, name the file in {INCLUDE}"
        )
    return AppCode([path for path, reason in verdicts.items() if reason is None], [*notes, *_notes(top, verdicts)])


def _included(top: Path) -> set[Path]:
    paths = set()
    for where, line in dockerignore.lines(top / INCLUDE):
        path = Path(dockerignore.cleaned(line))
        if ".." in path.parts or not os.access(top / path, os.F_OK):
            advice = "give the path of a file or directory below it, without wildcards"
            raise ConfigurationError(f"{where}: there is no {_shown(line)} in {_shown(top)}; {advice}")
        paths.add(path)
    return paths


def files_of(top: Path, module: str) -> list[Path]:
    """Those that importing it runs. Those in `src` have to be installed."""
    path = Path(*module.removeprefix(parse.DJANGO_PREFIX).split("."))
    names = [Path(f"{path}.py"), *(package / "__init__.py" for package in (path, *path.parents[:-1]))]
    present = ([root / name for name in names if os.access(top / root / name, os.F_OK)] for root in ("", "src"))
    return next(filter(None, present), [])


@dataclass(frozen=True, slots=True)
class _Walk:
    top: Path
    ignore: IgnoreFile
    excluded: set[Path]  # real paths; grows by the secrets of the stacks on the way
    included: Collection[Path]
    unignored: Collection[Path]

    def run(self) -> dict[Path, str | None]:
        verdicts, count, size = {}, 0, 0
        for path, reason in self._below(Path(), (self.top,)):
            verdicts[path] = reason
            if reason is None:
                count, size = count + 1, size + (self.top / path).stat().st_size
            if count > FILES_MAX or size > BYTES_MAX:
                raise ConfigurationError(
                    f"{_shown(self.top)} has more than {FILES_MAX} files or {BYTES_MAX // files.MIB} MiB; name the "
                    f"code's directory with --from, or what workers do not need in {IGNORED}"
                )
        return verdicts

    def is_ignored(self, path: Path) -> bool:
        if not self.ignore.patterns or any(map(path.is_relative_to, self.unignored)):
            return False
        return any(map(self.ignore.excludes, self._names(path)))

    def _names(self, path: Path) -> set[Path]:
        real = _real(self.top / path)
        return {path, real.relative_to(self.top)} if self.top in real.parents else {path}

    def _below(self, directory: Path, above: tuple[Path, ...]) -> Iterator[Verdict]:
        self.excluded.update(_secrets_of_stack(above[-1]))
        for name in sorted(entry.name for entry in (self.top / directory).iterdir()):
            path, real = directory / name, _real(above[-1] / name)
            if real in above:
                continue
            if os.path.isdir(real):  # noqa: PTH112 - pathlib's can raise
                yield from self._directory(path, (*above, real))
            elif path in self.included and real.is_file():
                yield path, None
            elif reason := self._reason(path, real):
                yield path, reason
            elif real.is_file():
                yield path, private_files.kind(self.top / path)

    def _directory(self, path: Path, above: tuple[Path, ...]) -> Iterator[Verdict]:
        reason = self._reason(path, above[-1])
        if reason is None:
            yield from self._below(path, above)
        elif reason == IGNORED and self._may_have_exceptions(path):
            below = list(self._below(path, above))
            yield from below if any(why is None for _, why in below) else [(path, reason)]
        else:
            yield path, reason
            named = (file for file in sorted(self.included) if path in file.parents and (self.top / file).is_file())
            yield from ((file, None) for file in named)

    def _may_have_exceptions(self, directory: Path) -> bool:
        if not os.access(self.top / directory, os.R_OK | os.X_OK):  # such as the volume of a database
            return False
        is_on_the_way = any(directory in path.parents for path in self.unignored)
        return is_on_the_way or any(map(self.ignore.may_except_below, self._names(directory)))

    def _reason(self, path: Path, real: Path) -> str | None:
        """As far as its place tells."""
        shared = Path(os.path.commonpath([real, self.top]))
        on_the_way = [real, *real.parents][: len(real.parts) - len(shared.parts)]
        if any(place in self.excluded for place in on_the_way) or any(map(_is_no_code, {self.top / path, *on_the_way})):
            return NOT_CODE
        return IGNORED if self.is_ignored(path) else None


def _is_no_code(path: Path) -> bool:
    if any(fnmatch(path.name, pattern) for pattern in NO_CODE):
        return True
    holds_secrets = path.name.lower() == "secrets" and not any(path.glob("*.py"))
    is_demo = all(os.access(path / mark, os.F_OK) for mark in ("state.json", "secrets/cookie"))
    return holds_secrets or is_demo or any(os.access(path / mark, os.F_OK) for mark in ENVIRONMENT_MARKS)


def _secrets_of_stack(directory: Path) -> list[Path]:
    """If it is a stack's directory. That need not be the stack that is being deployed."""
    with suppress(ConfigurationError):
        values = env_file.parse(files.read_bytes(directory / ".env", env_file.BYTES_MAX), ".env").values
        if "RABBITMQ_ERLANG_COOKIE" in values:
            named = map(values.get, ("WORKER_SECRETS", "WORKER_ENV_FILE", "TLS_KEY", "TLS_PUBLIC_KEY"))
            names = ("definitions.json", "rabbitmq.conf", "redis.conf", *named)
            return [_real(directory / name) for name in names if name]
    return []


def _notes(top: Path, verdicts: Mapping[Path, str | None]) -> Iterator[str]:
    for reason in (*Private, IGNORED, NOT_CODE):
        paths = [path for path, why in verdicts.items() if why == reason and path.name != "__pycache__"]
        paths.sort(key=lambda path: len(path.parts))
        names = [_shown(path) + "/" * os.path.isdir(top / path) for path in paths[:SHOWN_NAMES]]  # noqa: PTH112
        if names:
            more = f" and {len(paths) - len(names)} more" if len(paths) > len(names) else ""
            yield f"left out ({reason}): {', '.join(names)}{more}"
    if not {*Private, IGNORED}.isdisjoint(verdicts.values()):
        yield f"if tasks need one of these, add its path to {_shown(top / INCLUDE)}; for a secret, use --secrets"


def _real(path: Path) -> Path:
    return Path(os.path.realpath(path))  # `resolve` raises for a loop


def _shown(path: object) -> str:
    return printable(str(path), 400)
