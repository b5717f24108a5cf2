"""The child process that makes one delivery. It reads its order from standard input, and prints why it failed.

It starts every minute, so it imports only what the order needs. It never prints an exception's or a server's own
words: they may repeat the URL.
"""

import json
import os
import socket
import ssl
import sys
from base64 import b64encode
from contextlib import closing, suppress
from types import SimpleNamespace

from rmqcluster import __version__
from rmqcluster.strict_json import parse_json

_HTTP_ADVICE = {3: "redirects are not followed, so give the final URL", 4: "check the URL, and that it is still valid"}


def _call(server: SimpleNamespace, document: object) -> str:
    """POST the document, or GET without one."""
    import http.client

    headers = {"User-Agent": f"rmqcluster/{__version__}"}
    if server.user or server.password:
        headers["Authorization"] = "Basic " + b64encode(f"{server.user}:{server.password}".encode()).decode()
    connect = http.client.HTTPSConnection if server.scheme == "https" else http.client.HTTPConnection
    with closing(connect(server.host, server.port)) as connection:
        if document is None:
            connection.request("GET", server.path, headers=headers)
        else:
            headers["Content-Type"] = "application/json"
            connection.request("POST", server.path, json.dumps(document).encode(), headers)
        try:
            status = connection.getresponse().status
        except http.client.HTTPException:
            return "the receiver gave no HTTP answer; check the scheme and the port"
    if status // 100 == 2:
        return ""
    advice = "it gets too many requests" if status == 429 else _HTTP_ADVICE.get(status // 100, "see its log")
    return f"the receiver answered HTTP {status}; {advice}"


def _mail(server: SimpleNamespace, subject: str, body: str) -> str:
    import smtplib
    from email.message import EmailMessage
    from email.utils import formatdate, make_msgid

    mail = EmailMessage()
    mail["From"], mail["To"], mail["Subject"] = server.sender, ", ".join(server.recipients), subject
    mail["Date"], mail["Message-ID"] = formatdate(usegmt=True), make_msgid(domain=server.sender.partition("@")[2])
    mail["Auto-Submitted"] = "auto-generated"
    mail.set_content(body, cte="quoted-printable")
    try:
        # Without a context, smtplib verifies no certificate.
        if server.scheme == "smtps":
            session: smtplib.SMTP = smtplib.SMTP_SSL(server.host, server.port, context=ssl.create_default_context())
        else:
            session = smtplib.SMTP(server.host, server.port)
        if server.starttls:
            session.starttls(context=ssl.create_default_context())
        if server.user:
            session.login(server.user, server.password)
        session.send_message(mail)
    except smtplib.SMTPNotSupportedError:
        return "the mail server offers no STARTTLS or no login; check the port, or add tls=no for a relay of your own"
    except smtplib.SMTPAuthenticationError:
        return "the mail server refused the login; check user and password"
    except smtplib.SMTPRecipientsRefused:
        return "the mail server refused every recipient; check their addresses, and whether it needs a login"
    except smtplib.SMTPResponseException as error:
        return f"the mail server answered {error.smtp_code}; check the sender's address, and whether it needs a login"
    with suppress(OSError):  # the mail is accepted, so its answer is not worth a wait
        session.putcmd("quit")
    return ""


def _deliver(order: SimpleNamespace) -> str:
    server = SimpleNamespace(**order.receiver)
    try:
        return _mail(server, order.subject, order.body) if server.recipients else _call(server, order.document)
    except ssl.SSLCertVerificationError:
        return "the receiver's certificate is expired, for another name, or of an unknown CA; SSL_CERT_FILE names CAs"
    except ssl.SSLError:
        return "TLS with the receiver failed; check the scheme and the port"
    except socket.gaierror:
        return "the receiver's name cannot be resolved; check it, and this member's DNS"
    except OSError as error:
        reason = os.strerror(error.errno) if error.errno else type(error).__name__
        return f"the connection to the receiver failed ({reason}); check host, port and firewall"


if __name__ == "__main__":
    sys.stdout.write(_deliver(SimpleNamespace(**parse_json(sys.stdin.read()))))
