"""Turns obstore's errors into a cause and its remedy. Pure.

obstore gives the server's code and the reason of a failed connection only within a text. That text is never passed on
whole, because the server's answer may repeat the key's id.
"""

import re
from urllib.parse import urlsplit

from rmqcluster.base.config import parse
from rmqcluster.base.text import printable
from rmqcluster.destinations.destination import TO
from rmqcluster.destinations.s3 import (
    S3_CA,
    S3_ENDPOINT,
    S3_KEY_ID,
    S3_REGION,
    S3_SECRET,
    S3_VIRTUAL_HOST,
    S3Destination,
)
from rmqcluster.destinations.storage import StorageFailed, StorageFull

_CODE = re.compile(r"<Code>(\w{1,80})</Code>")
_REGION = re.compile(r"<Region>([\w-]{1,64})</Region>")
_STATUS = re.compile(r"status code: ([0-9]{3}[A-Za-z ]*)")
_FULL = re.compile(r"<Code>\w*(?:Quota|StorageFull|CapExceeded)|507 Insufficient Storage|no space left on device")
_CHECK_LOGIN = f"Check {S3_KEY_ID} and {S3_SECRET}"
_CHECK_SERVER = f"Check that server, {S3_ENDPOINT} and {S3_REGION}"
_SET_REGION = f"Set {S3_REGION} to the bucket's region"
_SET_VIRTUAL_HOST = f"Set {S3_VIRTUAL_HOST}=1"
_ISSUE = (
    "Give the server a new one. With `openssl req -x509`, add:  -addext basicConstraints=critical,CA:FALSE "
    "-addext subjectAltName={name}"
)
_BY_CODE = {
    "NoSuchBucket": f"Create the bucket, or correct {TO}",
    "InvalidAccessKeyId": _CHECK_LOGIN,
    "SignatureDoesNotMatch": _CHECK_LOGIN,
    "AccessDenied": f"{_CHECK_LOGIN}, and allow that key to list, get, put and delete objects there",
    "AuthorizationHeaderMalformed": _SET_REGION,
    "IllegalLocationConstraintException": _SET_REGION,
    "InvalidRegion": _SET_REGION,
    "RequestTimeTooSkewed": "Correct this host's clock",
    "PathStyleDomainForbidden": _SET_VIRTUAL_HOST,
    "SecondLevelDomainForbidden": _SET_VIRTUAL_HOST,
}
# The cause and the remedy for each sign in an error without a code. The first that is found counts.
_BY_SIGN = {
    "BareRedirect": ("the bucket is in another region", _SET_REGION),
    "ConnectionRefused": ("the connection was refused", _CHECK_SERVER),
    "dns error": ("the name {host} is unknown", _CHECK_SERVER),
    "CaUsedAsEndEntity": (f"its certificate is marked as a CA's, so not even {S3_CA} makes it a server's", _ISSUE),
    "NotValidForName": ("its certificate does not name {host} as an alternative name", _ISSUE),
    "Expired": ("its certificate has expired", "Renew it, or correct this host's clock"),
    "InvalidCertificate": ("its certificate is not trusted", f"Put its CA, or itself if it is self-signed, in {S3_CA}"),
    "TimedOut": ("it has not answered in time", _CHECK_SERVER),
}


def error_code(error: Exception) -> str:
    """Return the error code in the server's answer, or "" if there is none."""
    match = _CODE.search(str(error))
    return match[1] if match else ""


def explained(error: Exception, action: str, destination: S3Destination) -> StorageFailed:
    """Return the error to raise instead. `action` completes "cannot … DESTINATION"."""
    text, code = str(error), error_code(error)
    if _FULL.search(text):
        return StorageFull(f"{destination} is full. Make room there, or raise its quota")
    if code == "IncompleteBody":  # MinIO may answer this if its disk fills in the middle of an object.
        return StorageFull(f"{destination} has taken only a part, and is probably full. Make room there")
    cause, remedy = (f"the server answered {code}", _remedy(code, text)) if code else _without_code(text, destination)
    return StorageFailed(f"cannot {action} {destination}: {cause}. {remedy}")


def _remedy(code: str, text: str) -> str:
    remedy = _BY_CODE.get(code, _CHECK_SERVER)
    if remedy == _SET_REGION and (region := _REGION.search(text)):
        return f"Set {S3_REGION}={region[1]}"
    if code == "AccessDenied" and "performing DELETE" in text:
        return "Allow the key to delete objects there (s3:DeleteObject), or old points cannot expire"
    return remedy


def _without_code(text: str, destination: S3Destination) -> tuple[str, str]:
    if status := _STATUS.search(text):
        return f"the server answered {status[1].strip()}", _CHECK_SERVER
    host = urlsplit(destination.base_url).hostname or ""
    name = f"{'IP' if parse.is_ip_address(host) else 'DNS'}:{host}"
    for sign, (cause, remedy) in _BY_SIGN.items():
        if sign in text:
            return cause.format(host=host), remedy.format(name=name)
    for secret in (destination.secret, destination.key_id):
        text = text.replace(secret.value, str(secret))
    return printable(text.partition("\n")[0], 300), _CHECK_SERVER
