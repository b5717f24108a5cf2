"""An LDAP directory on loopback that knows nobody. It counts the binds that it gets, and can hang."""

import socketserver
import threading
from contextlib import contextmanager, suppress

HOST = "127.0.0.1"
_BIND_REQUEST = 0x60
_INVALID_CREDENTIALS = bytes.fromhex("61070a013104000400")  # a BindResponse with code 49


class Directory(socketserver.ThreadingTCPServer):
    daemon_threads = True

    def __init__(self):
        super().__init__((HOST, 0), _Session)
        self.binds = []
        self.answers = threading.Event()
        self.answers.set()

    @property
    def configuration(self):
        """The lines of rabbitmq.conf that ask it before the broker's own accounts."""
        return (
            "auth_backends.1 = ldap\nauth_backends.2 = internal\n"
            f"auth_ldap.servers.1 = {HOST}\nauth_ldap.port = {self.server_address[1]}\n"
        )


class _Session(socketserver.StreamRequestHandler):
    def handle(self):
        with suppress(OSError):
            while message := self._message():
                message_id = message[: 2 + message[1]]
                if message[len(message_id)] == _BIND_REQUEST:
                    self.server.binds.append(message)
                    self.server.answers.wait()
                    answer = message_id + _INVALID_CREDENTIALS
                    self.wfile.write(bytes([0x30, len(answer)]) + answer)

    def _message(self):
        """Read the content of one BER sequence; nothing at the end of the connection."""
        header = self.rfile.read(2)
        if len(header) < 2:
            return b""
        size = header[1] if header[1] < 0x80 else int.from_bytes(self.rfile.read(header[1] - 0x80))
        return self.rfile.read(size)


@contextmanager
def running_directory():
    with Directory() as directory:
        threading.Thread(target=directory.serve_forever, daemon=True).start()
        try:
            yield directory
        finally:
            directory.answers.set()
            directory.shutdown()
