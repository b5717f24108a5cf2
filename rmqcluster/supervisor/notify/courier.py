"""The child process that makes one delivery: an HTTP request or a mail. `delivery.py` starts it.

It reads its *order*, a JSON object with the receiver and the message, from standard input. It prints nothing if it
succeeds, and otherwise the reason. After an HTTP error, a second line has the seconds that the receiver asks us to
wait. The reason never has the text of an exception or of a server's reply, which might quote the secret URL. An
unexpected exception does print a traceback on standard error, which `delivery.py` does not show.

With a heartbeat URL it starts every minute, so modules are imported only where an order needs them.

It uses only the standard library. Apprise would reach more services, but needs PyYAML, which has no pure Python wheel.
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

# The advice for a failed request, by the first digit of its HTTP status.
_HTTP_ADVICE = {3: "redirects are not followed, so give the final URL", 4: "check the URL, and that it is still valid"}
# With these bodies, healthchecks.io says that it has ignored a call, although the status is 200.
_IGNORED_CALLS = {
    b"OK (not found)": "the receiver knows no such check; correct the id in the URL",
    b"OK (rate limited)": "the receiver ignored the call, since it gets too many; give this cluster its own check",
}
_BODY_SECONDS = 2.0  # how long to wait for the body of a successful response


class _UnusableCa(Exception):
    """The operator's own CA file cannot be loaded."""


def _context(server: SimpleNamespace) -> ssl.SSLContext:
    """Return a TLS context that trusts the system's CAs, and the operator's own CA if there is one."""
    context = ssl.create_default_context()
    if server.ca:
        try:
            context.load_verify_locations(server.ca)
        except OSError:
            raise _UnusableCa from None
    return context


def seconds_to_wait(retry_after: str, unix_seconds: float) -> float:
    """Convert a Retry-After header, which holds seconds or a date, into seconds from now. Return 0 if it is invalid."""
    from email.utils import mktime_tz, parsedate_tz

    with suppress(ValueError, OverflowError):
        date = parsedate_tz(retry_after)
        return max(0.0, mktime_tz(date) - unix_seconds if date else float(retry_after))
    return 0.0


def _call(server: SimpleNamespace, post: dict[str, Any] | None) -> str:
    """Send `post` to the server, or a GET request if it is None. Return why that failed, or "" on success."""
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
        connection_socket = connection.sock
        try:
            answer = connection.getresponse()
        except http.client.HTTPException:
            return "the receiver gave no HTTP answer; check the scheme and the port"
        status = answer.status
        if status // 100 == 2:
            # The delivery has succeeded even if the body cannot be read or never ends.
            with suppress(OSError, http.client.HTTPException):
                connection_socket.settimeout(_BODY_SECONDS)
                return _IGNORED_CALLS.get(answer.read(32).strip(), "")
            return ""
    advice = "it gets too many requests" if status == 429 else _HTTP_ADVICE.get(status // 100, "see its log")
    wait_seconds = seconds_to_wait(answer.getheader("Retry-After", ""), datetime.now(UTC).timestamp())
    return f"the receiver answered HTTP {status}; {advice}\n{wait_seconds}"


def _mail(server: SimpleNamespace, subject: str, body: str) -> str:
    """Send a mail through an SMTP server. Return why the server refused it, or "" if it took any recipient."""
    import smtplib
    from email.message import EmailMessage
    from email.utils import formatdate, make_msgid

    mail = EmailMessage()
    mail["From"] = server.sender
    mail["To"] = ", ".join(server.recipients)
    mail["Subject"] = subject
    mail["Date"] = formatdate(usegmt=True)
    mail["Message-ID"] = make_msgid(domain=server.sender.partition("@")[2])
    mail["Auto-Submitted"] = "auto-generated"
    mail.set_content(body, cte="quoted-printable")
    try:
        # Always pass a TLS context, because smtplib verifies no certificate without one.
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
    with suppress(OSError):  # The server has accepted the mail, so do not wait for its reply to QUIT.
        session.putcmd("quit")
    return ""


def _deliver(order: SimpleNamespace) -> str:
    """Carry out the order, by mail if it has recipients and otherwise over HTTP. Return why it failed, or ""."""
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
