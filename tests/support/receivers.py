"""A webhook and a mail server, by default on loopback, which keep what they get."""

import email
import email.policy
import json
import socketserver
import ssl
import threading
from base64 import b64decode
from contextlib import suppress
from http.server import BaseHTTPRequestHandler

TOKEN = "s3cret-t0ken"


class _Receiver(socketserver.ThreadingTCPServer):
    def __init__(self, handler, tls, host="127.0.0.1"):
        super().__init__((host, 0), handler)
        self.port, self.closing = self.server_address[1], threading.Event()
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_side=True)
        threading.Thread(target=self.serve_forever, args=(0.01,), daemon=True).start()

    def __exit__(self, *_):
        self.closing.set()
        self.shutdown()
        self.server_close()


class Webhook(_Receiver):
    """`posts` are JSON documents, and `calls` the paths of GETs. With the `status` None, it never answers."""

    def __init__(self, status: int | None = 200, tls: ssl.SSLContext | None = None, host: str = "127.0.0.1") -> None:
        self.status, self.posts, self.calls, self.headers = status, [], [], {}
        super().__init__(_Http, tls, host)
        self.url = f"{'https://localhost' if tls else 'http://' + host}:{self.port}/{TOKEN}"

    def conditions(self):
        return [post["condition"] for post in self.posts if post["event"] == "verdict"]


class _Http(BaseHTTPRequestHandler):
    def do_GET(self):
        self.server.calls.append(self.path)
        self._answer()

    def do_POST(self):
        self.server.posts.append(json.loads(self.rfile.read(int(self.headers["Content-Length"]))))
        self._answer()

    def _answer(self):
        self.server.headers = self.headers
        if self.server.status is None:
            self.server.closing.wait(60)
            return
        self.send_response(self.server.status, f"about {self.path}")
        self.send_header("Location", self.path)
        self.end_headers()

    def log_message(self, *_):
        pass


class MailServer(_Receiver):
    """`tls` and `starttls` are contexts. Any user logs in with TOKEN."""

    def __init__(self, tls=None, starttls=None):
        self.starttls, self.mails, self.recipients, self.logins = starttls, [], [], []
        super().__init__(_Smtp, tls)


class _Smtp(socketserver.StreamRequestHandler):
    timeout = 10

    def handle(self):
        with suppress(OSError):
            self._say("220 ready")
            while line := self.rfile.readline().decode().strip():
                self._obey(line.split()[0].upper(), line)
        self.request.close()

    def _obey(self, verb, line):
        server, answer = self.server, "250 ok"
        if verb == "EHLO":
            answer = "250-hello\r\n" + "250-STARTTLS\r\n" * bool(server.starttls) + "250 AUTH PLAIN"
        elif verb == "STARTTLS":
            self._say("220 go on")
            self.request = server.starttls.wrap_socket(self.request, server_side=True)
            return self.setup()
        elif verb == "AUTH":
            _, user, password = b64decode(line.split()[-1]).decode().split("\0")
            server.logins.append(user)
            answer = "235 ok" if password == TOKEN else f"535 {password} is wrong"
        elif verb == "RCPT":
            server.recipients.append(line.partition("<")[2].rstrip(">"))
        elif verb == "DATA":
            self._say("354 go on")
            content = b""
            while (part := self.rfile.readline()) not in (b".\r\n", b""):
                content += part
            server.mails.append(email.message_from_bytes(content, policy=email.policy.default))
        return self._say(answer)

    def _say(self, text):
        self.wfile.write(f"{text}\r\n".encode())
