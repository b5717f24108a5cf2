"""Keeps a repository in a bucket of S3, or of a server that speaks its protocol."""

import re
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from datetime import timedelta
from typing import TYPE_CHECKING, cast

from obstore.exceptions import AlreadyExistsError, BaseError, NotFoundError, PreconditionError
from obstore.store import S3Store

from rmqcluster.base.text import printable
from rmqcluster.destinations.destination import TO
from rmqcluster.destinations.patience import PATIENCE_SECONDS
from rmqcluster.destinations.s3 import S3_CA, S3_ENDPOINT, S3_KEY_ID, S3_REGION, S3_SECRET, S3Destination
from rmqcluster.destinations.storage import StorageFailed, StorageFull

if TYPE_CHECKING:
    from obstore.store import ClientConfig, S3Config, S3Credential

# obstore does not show an upload's progress, so each gets the time that it would take at this rate.
SLOWEST_BYTES_PER_SECOND = 64 * 1024
SMALL_BYTES = 256 * 1024
REQUEST_SECONDS_MAX = 3600
_CODE = re.compile(r"<Code>(\w{1,80})</Code>")
_FULL = re.compile(r"<Code>\w*(?:Quota|StorageFull|CapExceeded)|507 Insufficient Storage|no space left on device")
_LOGIN_ADVICE = f"Check {S3_KEY_ID} and {S3_SECRET}"
_ADVICE = {
    "NoSuchBucket": f"Create the bucket, or correct {TO}",
    "InvalidAccessKeyId": _LOGIN_ADVICE,
    "SignatureDoesNotMatch": _LOGIN_ADVICE,
    "AccessDenied": f"{_LOGIN_ADVICE}, and allow that key to list, get, put and delete objects there",
    "AuthorizationHeaderMalformed": f"Check {S3_REGION}",
    "PermanentRedirect": f"Check {S3_REGION}",
    "RequestTimeTooSkewed": "Correct this host's clock",
}


class S3Storage:
    """See `Storage`."""

    def __init__(self, destination: S3Destination, patience_seconds: float = PATIENCE_SECONDS) -> None:
        self._destination = destination
        self._patience_seconds = patience_seconds
        self._stores: dict[int, S3Store] = {}

    def __str__(self) -> str:
        return str(self._destination)

    def get(self, name: str) -> bytes | None:
        with self._explained(f"read {name} from"):
            try:
                return bytes(self._store().get(name).bytes())
            except (FileNotFoundError, NotFoundError) as error:
                if _code(error) != "NoSuchKey":  # Another 404, such as a proxy's, does not say that it is gone.
                    raise
                return None

    def list(self, folder: str) -> dict[str, int]:
        with self._explained("list"):
            return {
                found["path"]: found["size"] for page in self._store().list(folder, chunk_size=1000) for found in page
            }

    def put(self, name: str, data: bytes) -> None:
        with self._explained(f"write {name} to"):
            self._store(len(data)).put(name, data, use_multipart=False)

    def put_if_absent(self, name: str, data: bytes) -> bool:
        with self._explained(f"write {name} to"):
            try:
                self._store(len(data)).put(name, data, mode="create", use_multipart=False)
            except (AlreadyExistsError, PreconditionError):
                return False
            except BaseError as error:
                if _code(error) != "NotImplemented":
                    raise
                # This server has no conditional writes, so the service's lock alone keeps two writers apart.
                if self.get(name) is not None:
                    return False
                self.put(name, data)
        return True

    def delete(self, name: str) -> None:
        with self._explained(f"delete {name} from"), suppress(FileNotFoundError, NotFoundError):
            self._store().delete(name)

    def discard_unfinished(self) -> None:
        """Do nothing: each object is one request, and an interrupted request leaves nothing."""

    def spare_bytes(self) -> None:
        return None

    def close(self) -> None:
        self._stores.clear()

    def _store(self, upload_bytes: int = 0) -> S3Store:
        """Return a client whose patience suits an upload of this size. Sizes share one up to the next power of two."""
        size_class = 0 if upload_bytes <= SMALL_BYTES else 1 << upload_bytes.bit_length()
        if size_class not in self._stores:
            destination = self._destination
            endpoint = destination.endpoint or _amazon(destination.region)
            patience = timedelta(seconds=self._patience_seconds)
            silence = patience + timedelta(seconds=size_class / SLOWEST_BYTES_PER_SECOND)
            options: ClientConfig = {
                "allow_http": destination.endpoint.startswith("http://"),
                "connect_timeout": patience,
                "read_timeout": silence,
                "timeout": silence + timedelta(seconds=REQUEST_SECONDS_MAX),
            }
            if destination.ca:
                options["root_certificate"] = destination.ca
            self._stores[size_class] = S3Store(
                destination.bucket,
                prefix=destination.prefix or None,
                # The second name is unlisted. Without it, the operator's AWS_ENDPOINT_URL_S3 would win.
                config=cast("S3Config", {"endpoint": endpoint, "aws_endpoint_url_s3": endpoint}),
                region=destination.region,
                virtual_hosted_style_request=False,
                credential_provider=self._login,
                client_options=options,
                retry_config={"max_retries": 3, "retry_timeout": patience},
            )
        return self._stores[size_class]

    def _login(self) -> "S3Credential":
        """Return the whole login. obstore would add a session token from the operator's environment to a plain key."""
        key_id, secret = self._destination.key_id.value, self._destination.secret.value
        return {"access_key_id": key_id, "secret_access_key": secret, "token": None, "expires_at": None}

    @contextmanager
    def _explained(self, action: str) -> Iterator[None]:
        """Replace obstore's errors. Their text has the server's answer, which may repeat the key's id."""
        try:
            yield
        except (BaseError, OSError, ValueError) as error:
            code = _code(error)
            if _FULL.search(str(error)):
                raise StorageFull(f"{self} is full. Make room there, or raise its quota") from None
            if code == "IncompleteBody":  # MinIO may answer this if its disk fills in the middle of an object.
                raise StorageFull(f"{self} has taken only a part, and is probably full. Make room there") from None
            advice = _ADVICE.get(code, f"Check that server, {S3_ENDPOINT} and {S3_REGION}")
            reason = f"the server answered {code}" if code else self._reason(str(error))
            raise StorageFailed(f"cannot {action} {self}: {reason}. {advice}") from None

    def _reason(self, text: str) -> str:
        if status := re.search(r"status code: ([0-9]{3}[A-Za-z ]*)", text):
            return f"the server answered {status[1].strip()}"
        for sign, reason in (
            ("ConnectionRefused", "the connection was refused"),
            ("dns error", "the server's name is unknown"),
            ("InvalidCertificate", f"its certificate is not trusted; a private CA goes into {S3_CA}"),
            ("TimedOut", "it has not answered in time"),
        ):
            if sign in text:
                return reason
        for secret in (self._destination.secret, self._destination.key_id):
            text = text.replace(secret.value, str(secret))
        return printable(text.partition("\n")[0], 300)


def _amazon(region: str) -> str:
    return f"https://s3.{region}.amazonaws.com{'.cn' if region.startswith('cn-') else ''}"


def _code(error: Exception) -> str:
    """Return the error code in the server's answer, or "" if there is none."""
    match = _CODE.search(str(error))
    return match[1] if match else ""
