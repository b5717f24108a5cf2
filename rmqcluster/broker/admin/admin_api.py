"""A broker's definitions, by its management API and as an administrator: this needs no local broker."""

import http.client
import json
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing
from functools import partial
from typing import Any
from urllib.parse import quote

from rmqcluster.broker.conf.endpoints import management_endpoint
from rmqcluster.broker.definitions.export import BYTES_MAX, VALUES_MAX, completed
from rmqcluster.broker.http import open_connection
from rmqcluster.config import parse
from rmqcluster.config.settings import Rights, Settings
from rmqcluster.errors import BrokerRefused, BrokerUnavailable, CommandFailed, ConfigurationError
from rmqcluster.strict_json import count_values, parse_json
from rmqcluster.text import printable
from rmqcluster.timed_http import login

NODES_SECONDS = 20.0
REPLY_SECONDS = 120.0
_MIB = 1024 * 1024
_EXCHANGES = "/api/exchanges?disable_stats=true&columns=vhost,name,type,durable,auto_delete,internal,arguments"
# RabbitMQ limits a request's size, and closes a connection that is idle for 60 s.
_ROWS_AT_ONCE = {"vhosts": 5, "queues": 25}
_OTHER_ROWS_AT_ONCE = 200
_REASON_CHARACTERS = 400


class AdminApi:
    """Of the broker at "host:port". Methods raise BrokerUnavailable, and CommandFailed for what RabbitMQ refuses."""

    def __init__(self, settings: Settings, address: str) -> None:
        admin = next((one for one in settings.accounts if one.rights is Rights.ADMINISTRATOR), None)
        if admin is None:
            raise ConfigurationError(
                "only an administrator may read and write definitions: set MQ_ADMIN_USER and MQ_ADMIN_PASS_FILE "
                "(or MQ_ADMIN_PASS) for this command"
            )
        self._headers = {**login(admin.name, admin.password.value), "Content-Type": "application/json"}
        self._address, self._tls = address, management_endpoint(settings).tls

    def nodes(self) -> dict[str, bool]:
        """The members, and whether this broker sees each running."""
        rows = self._rows("/api/nodes?disable_stats=true&columns=name,running", NODES_SECONDS)
        return {str(row.get("name")): row.get("running") is True for row in rows}

    def plugins(self) -> list[str] | None:
        """Those that every member has; None if statistics are off or not there yet.

        For some seconds after a boot, the applications lack plugins that are enabled and run.
        """
        rows = self._rows("/api/nodes?columns=name,applications,enabled_plugins", REPLY_SECONDS)
        known = [
            {*(one["name"] for one in row["applications"]), *row.get("enabled_plugins", ())}
            for row in rows
            if row.get("applications")
        ]
        return sorted(set.intersection(*known)) if known else None

    def queues(self) -> list[dict[str, Any]]:
        """Type and replicas of each. Without statistics, these come from the metadata and are never late."""
        rows = self._rows("/api/queues?disable_stats=true&columns=vhost,name,type,members", REPLY_SECONDS)
        return [{**row, "members": row.get("members") or []} for row in rows if row.get("type")]

    def definitions(self) -> dict[str, Any]:
        """The export, with what RabbitMQ leaves out of it."""
        export = self._get("/api/definitions", REPLY_SECONDS)
        listings = self._rows(_EXCHANGES, REPLY_SECONDS), self._rows("/api/global-parameters", REPLY_SECONDS)
        try:
            return completed(export, *listings)
        except (AttributeError, TypeError) as error:
            words = f"the broker at {self._address} reported its definitions in an unknown form"
            raise BrokerUnavailable(words) from error

    def declare(self, definitions: Mapping[str, Sequence[Mapping[str, Any]]]) -> None:
        """Import them in the given order of sections. May be repeated."""
        for section, rows in _in_parts(definitions):
            self._post("/api/definitions", {section: rows}, f"the {section.replace('_', ' ')}")

    def add_replica(self, vhost: str, queue: str, node: str) -> None:
        """Of a quorum queue; from RabbitMQ 3.13 on."""
        path = f"/api/queues/quorum/{quote(vhost, '')}/{quote(queue, '')}/replicas/add"
        self._post(path, {"node": node}, f"a replica of {printable(queue, 80)} on {node}")

    def _rows(self, path: str, seconds: float) -> list[dict[str, Any]]:
        rows = self._get(path, seconds)
        if not isinstance(rows, list) or not all(isinstance(row, dict) for row in rows):
            raise BrokerUnavailable(f"the broker at {self._address} answered {path} with something else than a list")
        return rows

    def _get(self, path: str, seconds: float) -> Any:
        status, body = self._request("GET", path, None, seconds)
        if status != http.client.OK:
            raise BrokerUnavailable(f"the broker at {self._address} answered {path} with HTTP {status}")
        try:
            return parse_json(body)
        except ValueError as error:
            raise BrokerUnavailable(f"the answer of the broker at {self._address} to {path} is not whole") from error

    def _post(self, path: str, document: object, what: str) -> None:
        status, body = self._request("POST", path, json.dumps(document).encode(), REPLY_SECONDS)
        if status >= http.client.MULTIPLE_CHOICES:
            raise CommandFailed(f"RabbitMQ refused {what} (HTTP {status}): {_reason(body)}")

    def _request(self, method: str, path: str, body: bytes | None, seconds: float) -> tuple[int, bytes]:
        try:
            with closing(open_connection(*parse.address(self._address), self._tls, seconds)) as connection:
                connection.request(method, path, body, self._headers)
                answer = connection.getresponse()
                status, content = answer.status, self._read(answer, path)
        except (OSError, http.client.HTTPException) as error:
            words = str(error) or type(error).__name__
            raise BrokerUnavailable(f"the management API at {self._address} does not answer: {words}") from error
        if status in (http.client.UNAUTHORIZED, http.client.FORBIDDEN):
            raise BrokerRefused(f"the broker at {self._address} does not accept MQ_ADMIN_USER as an administrator")
        return status, content

    def _read(self, answer: http.client.HTTPResponse, path: str) -> bytes:
        parts, size, values = [], 0, 0
        for part in iter(partial(answer.read, _MIB), b""):  # one large read would reserve its whole limit
            size, values = size + len(part), values + count_values(part)
            if size > BYTES_MAX or values > VALUES_MAX:
                raise BrokerUnavailable(
                    f"the answer of the broker at {self._address} to {path} is past the limit of "
                    f"{BYTES_MAX // _MIB} MiB or {VALUES_MAX:,} values"
                )
            parts.append(part)
        return b"".join(parts)


def _in_parts(definitions: Mapping[str, Sequence[Mapping[str, Any]]]) -> Iterator[tuple[str, Sequence[object]]]:
    for section, rows in definitions.items():
        step = _ROWS_AT_ONCE.get(section, _OTHER_ROWS_AT_ONCE)
        for start in range(0, len(rows), step):
            yield section, rows[start : start + step]


def _reason(body: bytes) -> str:
    try:
        return printable(str(parse_json(body)["reason"]), _REASON_CHARACTERS)
    except (KeyError, TypeError, ValueError):
        return "its log has the reason"
