"""Loads settings that have a cookie and what a test gives."""

from pathlib import Path

import pytest

from rmqcluster.base.config.load import load
from rmqcluster.base.config.settings import Settings
from rmqcluster.errors import ConfigurationError, ExitCode

CANARY = "canary-6d1f"
MINIMAL = {"RABBITMQ_ERLANG_COOKIE": "COOKIE"}


def refused(environ: dict[str, str], dotenv: Path | None = None, **options: object) -> str:
    with pytest.raises(ConfigurationError) as caught:
        load({**MINIMAL, **environ}, dotenv, **options)  # type: ignore[arg-type]
    assert caught.value.exit_code is ExitCode.CONFIGURATION
    return str(caught.value)


def accepted(environ: dict[str, str], dotenv: Path | None = None) -> Settings:
    return load({**MINIMAL, **environ}, dotenv)
