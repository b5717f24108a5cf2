"""Fetches the lasting history from a member's supervisor, for its peers and for commands. It needs no Redis.

`DAYS_PATH` lists a digest for each day, and with `day` gives that day's events. Only days that differ are fetched.
"""

import http.client
import re
import secrets
from dataclasses import replace

from rmqcluster.base.config import parse
from rmqcluster.base.config.keyring import keyring
from rmqcluster.base.config.reader_key import reader_login
from rmqcluster.base.config.settings import Settings
from rmqcluster.base.strict_json import parse_json
from rmqcluster.base.timed_http import TimedConnection, ask
from rmqcluster.cluster.core.history_days import DAY_BYTES_MAX, DAYS_KEPT, DAYS_PATH
from rmqcluster.cluster.store import kept_events
from rmqcluster.cluster.store.history import EventHistory

DAY = re.compile(r"\d{4}-\d\d-\d\d", re.ASCII)
ANSWER_SECONDS = 3.0
ANSWER_BYTES_MAX = 4 * DAY_BYTES_MAX  # leaves room for JSON's escapes


def answer(history: EventHistory, settings: Settings, day: str, nonce: str, names_clients: bool) -> dict[str, str]:
    """Return the document for a request to DAYS_PATH. Without `names_clients` it has no accounts, and no signature."""
    if day:
        events = history.events_of(day)
        if not names_clients:
            events = [
                replace(event, losses=tuple(replace(loss, account="") for loss in event.losses)) for event in events
            ]
        content = "".join(map(kept_events.to_line, events))
    else:
        content = "".join(f"{name} {digest}\n" for name, digest in sorted(history.digests().items()))
    cookies = keyring(settings).accepted if names_clients else ()
    return {"content": content, "signature": kept_events.signature(content, day, nonce, cookies[0]) if cookies else ""}


class HistoryFetcher:
    """Adds to `history` what other members have. Without the Erlang cookie, their answers are not verified."""

    def __init__(self, history: EventHistory, settings: Settings) -> None:
        self._history = history
        self._settings = settings
        # By address and day: the digest that was last fetched. Thinned days differ between members for good.
        self._fetched: dict[str, dict[str, str]] = {}

    def fetch(self, address: str) -> bool:
        """Fetch the days that differ from the supervisor at "host:port", and return whether it answered."""
        try:
            listed = dict(line.split(" ") for line in self._get(address, "").splitlines()[-DAYS_KEPT:])
            own = self._history.digests()
            fetched = self._fetched[address] = {
                day: digest for day, digest in self._fetched.get(address, {}).items() if day in listed
            }
            for day, digest in listed.items():
                if DAY.fullmatch(day) and digest not in (own.get(day), fetched.get(day)):
                    self._history.add(kept_events.from_lines(self._get(address, day)))
                    fetched[day] = digest
        except (OSError, http.client.HTTPException, ValueError):
            return False
        return True

    def _get(self, address: str, day: str) -> str:
        """Return the content of one answer. Raises ValueError for a refusal, as from an earlier release."""
        nonce = secrets.token_hex(8)
        path = f"{DAYS_PATH}?nonce={nonce}" + (f"&day={day}" if day else "")
        connection = TimedConnection(*parse.address(address), timeout=ANSWER_SECONDS)
        status, body = ask(connection, "GET", path, reader_login(self._settings), ANSWER_BYTES_MAX)
        document = parse_json(body.decode()) if status == http.client.OK else None
        if not isinstance(document, dict) or not isinstance(content := document.get("content"), str):
            raise ValueError(f"HTTP {status}")
        cookies = keyring(self._settings).accepted
        if cookies and not kept_events.is_signed(content, day, nonce, str(document.get("signature")), cookies):
            raise ValueError("no valid signature")
        return content
