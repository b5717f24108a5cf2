"""What a plan has to know of configuration files: what changed, without a secret, and what they permit. Pure."""

import re

_SETTING = re.compile(r"^\s*([\w.$-]+)\s*=\s*(.*?)\s*$", re.MULTILINE)
_SECRET = re.compile(r"pass|secret|token|key|cookie|ur[il]|credential", re.IGNORECASE)
_PERMIT = "deprecated_features.permit."
_PLUGIN = re.compile(r"\w+")


def file_differences(name: str, before: bytes | None, after: bytes) -> list[str]:
    """Never empty: the caller knows that it has changed."""
    if before is None:
        return [f"{name}: added"]
    old, new = (one.decode("utf-8-sig", "replace") for one in (before, after))
    found: list[str] = []
    if name.endswith(".conf"):
        found = _settings(dict(_SETTING.findall(old)), dict(_SETTING.findall(new)))
    elif name == "enabled_plugins":
        was, now = (set(_PLUGIN.findall(re.sub("%.*", "", text))) for text in (old, new))
        found = [*(f"{one} enabled" for one in sorted(now - was)), *(f"{one} disabled" for one in sorted(was - now))]
    return [f"{name}: {line}" for line in found or ["changed"]]


def permitted_features(conf: str) -> frozenset[str]:
    """The deprecated features that this text of `rabbitmq.conf` keeps available."""
    allowed = (key for key, value in dict(_SETTING.findall(conf)).items() if value.partition("#")[0].strip() == "true")
    return frozenset(key.removeprefix(_PERMIT) for key in allowed if key.startswith(_PERMIT))


def _settings(old: dict[str, str], new: dict[str, str]) -> list[str]:
    return [
        f"{key} changed" if _SECRET.search(key) else f"{key} {old.get(key, 'not set')} -> {new.get(key, 'not set')}"
        for key in sorted(old.keys() | new.keys())
        if old.get(key) != new.get(key)
    ]
