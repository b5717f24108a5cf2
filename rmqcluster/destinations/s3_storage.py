"""Keeps a repository in a bucket of S3, or of a server that speaks its protocol."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from datetime import timedelta
from typing import TYPE_CHECKING, cast

from obstore.exceptions import AlreadyExistsError, BaseError, NotFoundError, PreconditionError
from obstore.store import S3Store

from rmqcluster.destinations.patience import PATIENCE_SECONDS
from rmqcluster.destinations.s3 import S3Destination
from rmqcluster.destinations.s3_errors import error_code, explained

if TYPE_CHECKING:
    from obstore.store import ClientConfig, S3Config, S3Credential

# obstore does not show an upload's progress, so each gets the time that it would take at this rate.
SLOWEST_BYTES_PER_SECOND = 64 * 1024
SMALL_BYTES = 256 * 1024
REQUEST_SECONDS_MAX = 3600
_VERSIONING = (
    "has versioning, so each expired point leaves a hidden version and a delete marker, which take room and slow "
    "down every listing. Give the bucket a lifecycle rule with NoncurrentVersionExpiration and "
    "ExpiredObjectDeleteMarker, if it has none"
)
_NO_CONDITIONS = (
    "has no conditional writes, so two clusters that write there can damage each other's points. Give it to this "
    "cluster alone"
)


class S3Storage:
    """See `Storage`."""

    def __init__(self, destination: S3Destination, patience_seconds: float = PATIENCE_SECONDS) -> None:
        self._destination = destination
        self._patience_seconds = patience_seconds
        self._stores: dict[int | None, S3Store] = {}
        self._cautions: set[str] = set()

    def __str__(self) -> str:
        return str(self._destination)

    def get(self, name: str) -> bytes | None:
        with self._explained(f"read {name} from"):
            try:
                return bytes(self._store().get(name).bytes())
            except (FileNotFoundError, NotFoundError) as error:
                if error_code(error) != "NoSuchKey":  # Another 404, such as a proxy's, does not say that it is gone.
                    raise
                return None

    def list(self, folder: str) -> dict[str, int]:
        with self._explained("list"):
            return {
                found["path"]: found["size"] for page in self._store().list(folder, chunk_size=1000) for found in page
            }

    def put(self, name: str, data: bytes) -> None:
        with self._explained(f"write {name} to"):
            version = self._store(len(data)).put(name, data, use_multipart=False)["version"]
        if version not in (None, "null"):
            self._cautions.add(_VERSIONING)

    def put_if_absent(self, name: str, data: bytes) -> bool:
        with self._explained(f"write {name} to"):
            try:
                self._store(len(data)).put(name, data, mode="create", use_multipart=False)
            except (AlreadyExistsError, PreconditionError):
                return False
            except BaseError as error:
                if error_code(error) != "NotImplemented":
                    raise
                # This server has no conditional writes, so the service's lock alone keeps two writers apart.
                self._cautions.add(_NO_CONDITIONS)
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

    def cautions(self) -> Sequence[str]:
        return [f"{self} {caution}" for caution in sorted(self._cautions)]

    def close(self) -> None:
        self._stores.clear()

    def _store(self, upload_bytes: int | None = None) -> S3Store:
        """Return the client for an upload of this size, or for other requests. Sizes share one up to a power of two."""
        size_class = upload_bytes and (0 if upload_bytes <= SMALL_BYTES else 1 << upload_bytes.bit_length())
        if size_class not in self._stores:
            destination = self._destination
            endpoint = destination.base_url
            patience = timedelta(seconds=self._patience_seconds)
            silence = patience + timedelta(seconds=(size_class or 0) / SLOWEST_BYTES_PER_SECOND)
            options: ClientConfig = {
                "allow_http": destination.endpoint.startswith("http://"),
                "connect_timeout": patience,
                "read_timeout": silence,
                "timeout": silence + timedelta(seconds=REQUEST_SECONDS_MAX),
            }
            if upload_bytes is not None:  # Amazon's rule for Object Lock names this header, which obstore leaves out.
                options["default_headers"] = {"x-amz-sdk-checksum-algorithm": "SHA256"}
            if destination.ca:
                options["root_certificate"] = destination.ca
            self._stores[size_class] = S3Store(
                destination.bucket,
                prefix=destination.prefix or None,
                # The second name is unlisted. Without it, the operator's AWS_ENDPOINT_URL_S3 would win.
                config=cast("S3Config", {"endpoint": endpoint, "aws_endpoint_url_s3": endpoint}),
                region=destination.region,
                virtual_hosted_style_request=destination.is_virtual_host,
                checksum_algorithm="SHA256",  # A bucket with Object Lock takes no upload without a checksum.
                disable_bulk_delete=True,  # Not all servers have it, and its answer to a refusal is 200.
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
            raise explained(error, action, self._destination) from None
