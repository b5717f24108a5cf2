"""Separates the applications' accounts from the other settings, because they can change without a restart.

A member does not need them in order to run. So `up` *hands* their variables to a command inside the cluster, which uses
them in place of those that it has itself.
"""

import json
import re
from collections.abc import Iterable, Mapping
from dataclasses import replace

from rmqcluster.base.config.load import read_accounts
from rmqcluster.base.config.settings import Account, Rights, Settings
from rmqcluster.base.config.sources import Reader
from rmqcluster.base.strict_json import parse_json
from rmqcluster.errors import ConfigurationError

_VARIABLE = re.compile(r"MQ_APP[1-9][0-9]{0,5}_(USER|VHOST|PASS|PASS_FILE)")


def is_application_variable(name: str) -> bool:
    return bool(_VARIABLE.fullmatch(name))


def application_variables(variables: Mapping[str, str]) -> dict[str, str]:
    """Return those of the variables that describe an application's account, and are not empty."""
    return {name: text for name, text in variables.items() if text and is_application_variable(name)}


def applications_in(variables: Mapping[str, str]) -> tuple[Account, ...]:
    """Return the applications' accounts that the variables describe. Raises ConfigurationError."""
    reader = Reader(application_variables(variables), None, lenient=False)
    accounts = read_accounts(reader)
    if reader.problems:
        raise ConfigurationError("\n".join(reader.problems))
    return accounts


def applications_of(settings: Settings) -> tuple[Account, ...]:
    return tuple(account for account in settings.accounts if account.rights is Rights.APPLICATION)


def with_applications(settings: Settings, applications: Iterable[Account]) -> Settings:
    """Return the settings with these applications in place of their own."""
    others = (account for account in settings.accounts if account.rights is not Rights.APPLICATION)
    return replace(settings, accounts=(*others, *applications))


def handed(variables: Mapping[str, str], content: bytes = b"") -> bytes:
    """Return the input for a command: a line of JSON with the applications' variables, and then `content`."""
    return json.dumps(application_variables(variables)).encode() + b"\n" + content


def received(text: bytes) -> tuple[tuple[Account, ...], bytes]:
    """Return the accounts and the content in what `handed` has made. Raises ConfigurationError."""
    line, _, content = text.partition(b"\n")
    try:
        variables = parse_json(line)
    except ValueError:
        variables = None
    if not isinstance(variables, dict) or not all(isinstance(value, str) for value in variables.values()):
        raise ConfigurationError("the input does not begin with the applications' variables, as a JSON object of texts")
    return applications_in(variables), content
