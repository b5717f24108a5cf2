"""One address for several members, like a name that resolves to all of them. It checks nobody's health."""

import select
import socket
import threading
from contextlib import suppress

CONNECT_SECONDS = 1.0


class Address:
    """Forwards each connection to the first of `targets` that accepts it."""

    def __init__(self, targets):
        self.targets = list(targets)
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port = self._listener.getsockname()[1]
        self._clients = []
        threading.Thread(target=self._accept, daemon=True).start()

    def close(self):
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()
        for client in list(self._clients):
            with suppress(OSError):
                client.shutdown(socket.SHUT_RDWR)

    def _accept(self):
        with suppress(OSError):
            while True:
                client, _ = self._listener.accept()
                self._clients.append(client)
                threading.Thread(target=self._forward, args=[client], daemon=True).start()

    def _connect(self):
        for target in self.targets:
            with suppress(OSError):
                return socket.create_connection(target, CONNECT_SECONDS)
        raise ConnectionRefusedError

    def _forward(self, client):
        with suppress(OSError), client, self._connect() as server:
            server.settimeout(None)
            opposite = {client: server, server: client}
            while True:
                for source in select.select(list(opposite), [], [])[0]:
                    if not (chunk := source.recv(65536)):
                        return
                    opposite[source].sendall(chunk)
