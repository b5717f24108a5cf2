"""A loopback proxy with a delay and a rate. It buffers without limit, so a sender sees no progress."""

import queue
import socket
import threading
import time
from contextlib import suppress
from dataclasses import replace

from rmqcluster.client import Servers


class SlowLink:
    """`servers` reach `server` through it. `connections` counts those made; `hang` silences the existing ones."""

    def __init__(self, server, round_trip=0.0, bytes_per_second=1e12):
        self._target, self._round_trip, self._rate = (server.host, server.port), round_trip, bytes_per_second
        self._listener = socket.create_server(("127.0.0.1", 0))
        self._sockets, self._hung, self.connections = [], set(), 0
        self.servers = Servers([replace(server, host="127.0.0.1", port=self._listener.getsockname()[1])])
        self._acceptor = threading.Thread(target=self._accept, daemon=True)
        self._acceptor.start()

    def hang(self):
        self._hung.update(self._sockets)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self._listener.shutdown(socket.SHUT_RDWR)
        self._acceptor.join()
        for one in (self._listener, *self._sockets):
            with one, suppress(OSError):
                one.shutdown(socket.SHUT_RDWR)

    def _accept(self):
        with suppress(OSError):
            while True:
                near, far = self._listener.accept()[0], socket.create_connection(self._target)
                self._sockets += [near, far]
                self.connections += 1
                time.sleep(self._round_trip)  # TCP's handshake
                for source, sink in ((near, far), (far, near)):
                    chunks = queue.SimpleQueue()
                    threading.Thread(target=self._read, args=(source, chunks), daemon=True).start()
                    threading.Thread(target=self._write, args=(sink, chunks), daemon=True).start()

    def _read(self, source, chunks):
        free_at = 0.0
        with suppress(OSError):
            while data := source.recv(8192):
                free_at = max(free_at, time.monotonic()) + len(data) / self._rate
                chunks.put((free_at + self._round_trip / 2, data))
        chunks.put(None)

    def _write(self, sink, chunks):
        with suppress(OSError):
            for due_at, data in iter(chunks.get, None):
                time.sleep(max(0.0, due_at - time.monotonic()))
                if sink in self._hung:
                    return
                sink.sendall(data)
            sink.shutdown(socket.SHUT_WR)
