"""A client of the management API that keeps its connection. A request through httpx takes ten times the CPU time."""

import asyncio
import base64
import json
import time

from tests.equivalence.wire import ANSWER_SECONDS, TooSlow
from tests.support.clusters.cluster import HOST

IDLE_SECONDS = 3  # The broker closes a connection that has been idle for 5 s.


class Management:
    """Makes one request at a time."""

    def __init__(self, broker):
        self._port = broker.management_port
        self._login = base64.b64encode(f"{broker.user}:{broker.password}".encode()).decode()
        self._reader = self._writer = None
        self._used_at = 0.0

    async def require(self, method, path, document=None):
        """Returns the answer's document, and fails unless the request has succeeded."""
        status, body = await self.request(method, path, document)
        assert status < 300, f"{method} {path}: {status} {body}"
        return json.loads(body or "null")

    async def request(self, method, path, document=None):
        """Returns the answer's status and body."""
        if not self._writer or time.monotonic() - self._used_at > IDLE_SECONDS:
            self.close()
            self._reader, self._writer = await asyncio.open_connection(HOST, self._port)
        body = "" if document is None else json.dumps(document)
        lines = [f"{method} /api/{path} HTTP/1.1", f"host: {HOST}", f"authorization: Basic {self._login}"]
        lines += ["content-type: application/json", f"content-length: {len(body)}", "", body]
        self._writer.write("\r\n".join(lines).encode())
        try:
            async with asyncio.timeout(ANSWER_SECONDS):
                return await self._answer()
        except (asyncio.IncompleteReadError, ConnectionError) as error:  # A broker hangs up on a request that stalls.
            self.close()
            raise TooSlow from error
        except BaseException:
            self.close()  # The next request would get this one's answer.
            raise

    async def _answer(self):
        status, *lines = (await self._reader.readuntil(b"\r\n\r\n")).decode().lower().strip().splitlines()
        headers = dict(line.split(": ", 1) for line in lines)
        assert "transfer-encoding" not in headers, headers
        body = await self._reader.readexactly(int(headers.get("content-length", 0)))
        self._used_at = time.monotonic()
        if headers.get("connection") == "close":
            self.close()
        return int(status.split()[1]), body

    def close(self):
        if self._writer:
            self._writer.close()
        self._writer = None
