"""The child process that makes one delivery. It reads its order from standard input, and prints why it failed.

It starts every minute, so it imports only what the order needs. It never prints an exception's or a server's own
words: they may repeat the URL. A second line has the seconds for which the receiver wants no request.
"""

import os
import socket
import ssl
import sys
from base64 import b64encode
from contextlib import closing, suppress
from datetime import UTC, datetime
from types import SimpleNamespace
from typing import Any

from rmqcluster import __version__
from rmqcluster.base.strict_json import parse_json

_HTTP_ADVICE = {3: "redirects are not followed, so give the final URL", 4: "check the URL, and that it is still valid"}
_IGNORED_CALLS = {  # healthchecks.io answers these with 200
    b"OK (not found)": "the receiver knows no such check; correct the id in the URL",
    b"OK (rate limited)": "the receiver ignored the call, since it gets too many; give this cluster its own check",
}
_BODY_SECONDS = 2.0


class _UnusableCa(Exception):
    pass


def _context(server: SimpleNamespace) -> ssl.SSLContext:
    context = ssl.create_default_context()
    if server.ca:
        try:
            context.load_verify_locations(server.ca)
        except OSError:
            raise _UnusableCa from None
    return context


def seconds_to_wait(retry_after: str, unix_seconds: float) -> float:
    """Reads a Retry-After, which is seconds or a date. 0 if it is neither."""
    from email.utils import mktime_tz, parsedate_tz

    with suppress(ValueError, OverflowError):
        date = parsedate_tz(retry_after)
        return max(0.0, mktime_tz(date) - unix_seconds if date else float(retry_after))
    return 0.0


def _call(server: SimpleNamespace, post: dict[str, Any] | None) -> str:
    """GET if there is nothing to post."""
    import http.client

    headers = {"User-Agent": f"rmqcluster/{__version__}"}
    if server.user or server.password:
        headers["Authorization"] = "Basic " + b64encode(f"{server.user}:{server.password}".encode()).decode()
    connection = (
        http.client.HTTPSConnection(server.host, server.port, context=_context(server))
        if server.scheme == "https"
        else http.client.HTTPConnection(server.host, server.port)
    )
    with closing(connection):
        if post is None:
            connection.request("GET", server.path, headers=headers)
        else:
            connection.request("POST", server.path, post["body"].encode(), headers | post["headers"])
        link = connection.sock
        try:
            answer = connection.getresponse()
        except http.client.HTTPException:
            return "the receiver gave no HTTP answer; check the scheme and the port"
        status = answer.status
        if status // 100 == 2:
            with suppress(OSError, http.client.HTTPException):  # a body that never ends undoes no delivery
                link.settimeout(_BODY_SECONDS)
                return _IGNORED_CALLS.get(answer.read(32).strip(), "")
            return ""
    advice = "it gets too many requests" if status == 429 else _HTTP_ADVICE.get(status // 100, "see its log")
    wait_seconds = seconds_to_wait(answer.getheader("Retry-After", ""), datetime.now(UTC).timestamp())
    return f"the receiver answered HTTP {status}; {advice}\n{wait_seconds}"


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
            session: smtplib.SMTP = smtplib.SMTP_SSL(server.host, server.port, context=_context(server))
        else:
            session = smtplib.SMTP(server.host, server.port)
        if server.starttls:
            session.starttls(context=_context(server))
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
    server = SimpleNamespace(**order.receiver, ca=order.ca)
    try:
        return _mail(server, order.subject, order.body) if server.recipients else _call(server, order.post)
    except _UnusableCa:
        return "RMQCLUSTER_NOTIFY_CA names no readable file with PEM certificates; correct it"
    except ssl.SSLCertVerificationError:
        return (
            "the receiver's certificate is expired, for another name, or of an unknown CA; "
            "name a CA of your own in RMQCLUSTER_NOTIFY_CA"
        )
    except ssl.SSLError:
        return "TLS with the receiver failed; check the scheme and the port"
    except socket.gaierror:
        return "the receiver's name cannot be resolved; check it, and this member's DNS"
    except OSError as error:
        reason = os.strerror(error.errno) if error.errno else type(error).__name__
        return f"the connection to the receiver failed ({reason}); check host, port and firewall"


if __name__ == "__main__":
    sys.stdout.write(_deliver(SimpleNamespace(**parse_json(sys.stdin.read()))))
