"""What one installation of RabbitMQ offers: its plugins, what they depend on, and the settings that each reads."""

import re
import zipfile
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path

from rmqcluster.errors import ConfigurationError

_MAPPING = re.compile(r'^\s*\{\s*mapping\s*,\s*"([^"]+)"\s*,\s*"([^"]+)"', re.MULTILINE)
_NEEDS = re.compile(r"\{\s*applications\s*,\s*\[([^\]]*)\]")
_BROKERS = re.compile(r"\{\s*broker_version_requirements\s*,\s*\[([^\]]*)\]")
_VERSION = re.compile(r'\{\s*vsn\s*,\s*"([^"]*)"')


@dataclass(frozen=True, slots=True)
class Known:
    """A key of rabbitmq.conf, in which `$name` stands for any word, and the same in advanced.config."""

    key: str
    term: str
    plugin: str

    def matches(self, key: str) -> bool:
        mine, given = self.key.split("."), re.split(r"(?<!\\)\.", key)
        return len(mine) == len(given) and all(a == b or a[:1] == "$" for a, b in zip(mine, given, strict=True))


@dataclass(frozen=True, slots=True)
class Installation:
    """`places` are directories of plugins."""

    places: tuple[Path, ...]

    def unpacked(self, directory: Path) -> "Installation":
        """With the plugins that come as archives unpacked into `directory`. Raises ConfigurationError."""
        for archive in self._files("*.ez"):
            try:
                with zipfile.ZipFile(archive) as content:
                    content.extractall(directory)
            except (OSError, zipfile.BadZipFile) as error:
                raise ConfigurationError(f"{archive} cannot be unpacked ({error}); replace or remove it") from error
        return Installation((*self.places, directory))

    def schemas(self) -> list[Path]:
        """The broker reads those of all plugins, enabled or not."""
        return self._files("*/priv/schema/*.schema")

    def known(self) -> Iterator[Known]:
        for schema in self.schemas():
            plugin = schema.parents[2].name.split("-")[0]
            yield from (Known(key, term, plugin) for key, term in _MAPPING.findall(_text(schema)))

    def running(self, enabled: Iterable[str]) -> set[str]:
        """The broker, these plugins, and all that they depend on."""
        descriptions = {file.stem: file for file in self._files("*/ebin/*.app")}
        found, waiting = set[str](), ["rabbit", *enabled]
        while waiting:
            name = waiting.pop()
            if name not in found and name in descriptions and (needs := _NEEDS.search(_text(descriptions[name]))):
                waiting += re.findall(r"\w+", needs[1])
            found.add(name)
        return found

    def built_for(self, plugin: str) -> list[str]:
        """The releases of RabbitMQ that the plugin names, each with its later patches; none if it runs on any.

        Of several versions of a plugin, RabbitMQ takes the highest.
        """
        descriptions = [_text(file) for file in self._files("*/ebin/*.app") if file.stem == plugin]
        newest = max(descriptions, key=_version_numbers, default="")
        listed = _BROKERS.search(newest)
        return re.findall(r'"([^"]+)"', listed[1]) if listed else []

    def _files(self, pattern: str) -> list[Path]:
        return sorted(file for place in self.places for file in place.glob(pattern))


def _version_numbers(description: str) -> list[int]:
    version = _VERSION.search(description)
    return [int(number) for number in re.findall(r"\d{1,9}", version[1])] if version else []


def _text(file: Path) -> str:
    try:
        return file.read_text("utf-8", "replace")
    except OSError as error:
        raise ConfigurationError(f"{file} cannot be read ({error.strerror}); check its owner and mode") from error
