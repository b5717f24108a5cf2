"""Reads what an installation of RabbitMQ offers: its plugins, their dependencies, and the settings that each knows.

The facts come from each plugin's Erlang application file (`.app`) and its configuration schema (`.schema`).
"""

import re
import zipfile
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path

from rmqcluster.errors import ConfigurationError

# In a schema, a mapping links a key of rabbitmq.conf to its Erlang term.
_MAPPING = re.compile(r'^\s*\{\s*mapping\s*,\s*"([^"]+)"\s*,\s*"([^"]+)"', re.MULTILINE)
# Among a mapping's options, the earlier names of its key. They still work, such as `channel_max` from RabbitMQ 4.3 on.
_ALIASES = re.compile(r"^[^%\n]*\{\s*alias(?:es)?\s*,([^}]*)\}", re.MULTILINE)
# In an application file: its dependencies, the RabbitMQ releases that it is built for, and its own version.
_NEEDS = re.compile(r"\{\s*applications\s*,\s*\[([^\]]*)\]")
_BROKERS = re.compile(r"\{\s*broker_version_requirements\s*,\s*\[([^\]]*)\]")
_VERSION = re.compile(r'\{\s*vsn\s*,\s*"([^"]*)"')


@dataclass(frozen=True, slots=True)
class Known:
    """A setting that RabbitMQ or one of its plugins knows."""

    key: str  # in rabbitmq.conf; a part such as `$name` stands for any word
    term: str  # the same setting in advanced.config, written as application.key
    plugin: str  # the application whose schema defines it
    alias_of: str | None = None  # the present key, if `key` is an earlier name of it

    def matches(self, key: str) -> bool:
        """Tell whether a key from rabbitmq.conf is this setting. An escaped dot in it does not separate two parts."""
        pattern_parts = self.key.split(".")
        key_parts = re.split(r"(?<!\\)\.", key)
        return len(pattern_parts) == len(key_parts) and all(
            expected == actual or expected[:1] == "$" for expected, actual in zip(pattern_parts, key_parts, strict=True)
        )


@dataclass(frozen=True, slots=True)
class Installation:
    """An installed RabbitMQ. `places` are the directories with both its plugins and the broker's own application."""

    places: tuple[Path, ...]

    def unpacked(self, directory: Path) -> "Installation":
        """Unpack the plugins that come as `.ez` archives into `directory`, and return an installation that has them.

        Raises ConfigurationError if an archive cannot be unpacked.
        """
        for archive in self._files("*.ez"):
            try:
                with zipfile.ZipFile(archive) as content:
                    content.extractall(directory)
            except (OSError, zipfile.BadZipFile) as error:
                raise ConfigurationError(f"{archive} cannot be unpacked ({error}); replace or remove it") from error
        return Installation((*self.places, directory))

    def schemas(self) -> list[Path]:
        """Return the schema files of all plugins. The broker reads them all, whether a plugin is enabled or not."""
        return self._files("*/priv/schema/*.schema")

    def known(self) -> Iterator[Known]:
        """Yield every setting that one of the schemas defines, once for each of its names."""
        for schema in self.schemas():
            plugin = schema.parents[2].name.split("-")[0]
            parts = _MAPPING.split(_text(schema))
            for key, term, options in zip(parts[1::3], parts[2::3], parts[3::3], strict=True):
                yield Known(key, term, plugin)
                if aliases := _ALIASES.search(options):
                    yield from (Known(alias, term, plugin, key) for alias in re.findall(r'"([^"]+)"', aliases[1]))

    def running(self, enabled: Iterable[str]) -> set[str]:
        """Return the Erlang applications that run if these plugins are enabled, with `rabbit` and all dependencies."""
        app_files = {file.stem: file for file in self._files("*/ebin/*.app")}
        applications = set[str]()
        to_visit = ["rabbit", *enabled]
        while to_visit:
            name = to_visit.pop()
            if (
                name not in applications
                and name in app_files
                and (dependencies := _NEEDS.search(_text(app_files[name])))
            ):
                to_visit += re.findall(r"\w+", dependencies[1])
            applications.add(name)
        return applications

    def built_for(self, plugin: str) -> list[str]:
        """Return the RabbitMQ releases that a plugin declares it is built for, or an empty list if it runs on any.

        Each release includes its later patches. If several versions of the plugin are installed the highest counts, as
        it does for RabbitMQ.
        """
        app_texts = [_text(file) for file in self._files("*/ebin/*.app") if file.stem == plugin]
        newest = max(app_texts, key=_version_numbers, default="")
        requirements = _BROKERS.search(newest)
        return re.findall(r'"([^"]+)"', requirements[1]) if requirements else []

    def _files(self, pattern: str) -> list[Path]:
        return sorted(file for place in self.places for file in place.glob(pattern))


def _version_numbers(description: str) -> list[int]:
    """Return the numbers of the version in the text of an application file, for sorting."""
    version = _VERSION.search(description)
    return [int(number) for number in re.findall(r"\d{1,9}", version[1])] if version else []


def _text(file: Path) -> str:
    try:
        return file.read_text("utf-8", "replace")
    except OSError as error:
        raise ConfigurationError(f"{file} cannot be read ({error.strerror}); check its owner and mode") from error
