"""What S3 servers demand and refuse, and what the operator is then told."""

import base64
import hashlib
import re
import shlex
import ssl
import subprocess
import threading
from collections.abc import Iterator
from contextlib import closing, contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qs, urlsplit

import pytest

from rmqcluster.backups.destination_check import try_out
from rmqcluster.backups.storing.points.writer import PointWriter
from rmqcluster.destinations.destination import BackupDestination
from rmqcluster.destinations.registry import configured_destination, open_storage
from rmqcluster.destinations.storage import StorageFailed
from rmqcluster.errors import OperationRefused
from tests.backups.points.rig import KEY
from tests.support.common import PATIENCE_SECONDS
from tests.support.points import add_point, records, restored
from tests.support.storage_servers import s3_server

BACKLOG = {"orders": {1: b"first"}}


class Bucket(ThreadingHTTPServer):
    """The bucket `vault` in memory, with the quirks of providers that cannot be run here."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.objects: dict[str, bytes] = {}
        self.quirks: set[str] = set()
        self.refusals: dict[str, tuple[int, str]] = {}  # by method: the status, and the content of the error
        self.requests: list[tuple[str, str]] = []  # each one's host and path

    def destination(self, **changes: str) -> BackupDestination:
        settings = {"BACKUP_TO": "s3://vault", "BACKUP_S3_KEY_ID": "hushed-id", "BACKUP_S3_SECRET": "hushed"}
        endpoint = f"http://127.0.0.1:{self.server_port}"
        return configured_destination({**settings, "BACKUP_S3_ENDPOINT": endpoint, **changes})


class Handler(BaseHTTPRequestHandler):
    server: Bucket

    def answer(self) -> None:
        url, bucket = urlsplit(self.path), self.server
        bucket.requests.append((self.headers["Host"], url.path))
        name, data = (
            url.path.removeprefix("/vault").lstrip("/"),
            self.rfile.read(int(self.headers["Content-Length"] or 0)),
        )
        if self.command in bucket.refusals:
            status, content = bucket.refusals[self.command]
            self.send(status, f"<Error>{content}</Error>".encode())
        elif self.command == "PUT":
            self.put(name, data)
        elif self.command == "DELETE":
            if "keeps deleted" not in bucket.quirks:
                bucket.objects.pop(name, None)
            self.send(204)
        elif not name:
            [prefix] = parse_qs(url.query)["prefix"]
            row = "<Contents><Key>{}</Key><Size>{}</Size><LastModified>2020-01-01T00:00:00Z</LastModified></Contents>"
            rows = (row.format(key, len(value)) for key, value in bucket.objects.items() if key.startswith(prefix))
            self.send(200, f"<ListBucketResult>{''.join(rows)}</ListBucketResult>".encode())
        elif name in bucket.objects:
            self.send(200, bucket.objects[name])
        else:
            self.refuse(404, "NoSuchKey")

    do_GET = do_PUT = do_DELETE = answer  # noqa: N815

    def put(self, name: str, data: bytes) -> None:
        quirks = self.server.quirks
        is_conditional = self.headers["If-None-Match"] == "*" and "ignores conditions" not in quirks
        checksum = base64.b64encode(hashlib.sha256(data).digest()).decode()
        stated = (self.headers["x-amz-sdk-checksum-algorithm"], self.headers["x-amz-checksum-sha256"])
        signed = re.split("[=;,]", self.headers["Authorization"])
        if any(header.lower().startswith("x-amz-") and header.lower() not in signed for header in self.headers):
            self.refuse(403, "AccessDenied")
        elif "object lock" in quirks and stated != ("SHA256", checksum):
            self.refuse(400, "InvalidRequest")
        elif "little quota" in quirks and len(data) > 2**20:
            self.refuse(400, "QuotaExceeded")
        elif is_conditional and "no conditions" in quirks:
            self.refuse(501, "NotImplemented")
        elif is_conditional and name in self.server.objects:
            self.refuse(412, "PreconditionFailed")
        else:
            self.server.objects[name] = data
            self.send(200)

    def refuse(self, status: int, code: str) -> None:
        self.send(status, f"<Error><Code>{code}</Code></Error>".encode())

    def send(self, status: int, content: bytes = b"") -> None:
        self.send_response(status)
        self.send_header("Content-Length", str(len(content)))
        self.send_header("ETag", '"1"')
        self.send_header("Last-Modified", "Wed, 01 Jan 2020 00:00:00 GMT")
        if "versioning" in self.server.quirks:
            self.send_header("x-amz-version-id", "1")
        self.end_headers()
        self.wfile.write(content)

    def log_message(self, *_: object) -> None:
        pass


@contextmanager
def serving(context: ssl.SSLContext | None = None) -> Iterator[Bucket]:
    with Bucket() as server:
        if context:
            server.socket = context.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()


@pytest.fixture
def bucket() -> Iterator[Bucket]:
    with serving() as server:
        yield server


def warnings_of(destination: BackupDestination) -> list[str]:
    return list(try_out(destination, KEY, only_plan=False).warnings)


def refusal_of(destination: BackupDestination) -> str:
    with pytest.raises(OperationRefused) as caught:
        warnings_of(destination)
    return str(caught.value)


def test_a_bucket_with_object_lock_gets_the_checksums_that_it_demands(bucket: Bucket) -> None:
    bucket.quirks = {"object lock"}

    assert (warnings_of(bucket.destination()), bucket.objects) == ([], {})
    with closing(open_storage(bucket.destination())) as storage:
        add_point(PointWriter(storage, KEY), BACKLOG)
        assert restored(storage, KEY) == {1: records(BACKLOG)}


@pytest.mark.parametrize(
    ("quirk", "advice"), [("versioning", "ExpiredObjectDeleteMarker"), ("no conditions", "this cluster alone")]
)
def test_up_warns_of_a_bucket_that_needs_care(bucket: Bucket, quirk: str, advice: str) -> None:
    bucket.quirks = {quirk}

    [warning] = warnings_of(bucket.destination())

    assert advice in warning


@pytest.mark.parametrize(
    ("quirk", "problem", "left"),
    [("ignores conditions", "overwritten", 0), ("keeps deleted", "still lists", 1), ("little quota", "is full", 0)],
)
def test_up_refuses_a_bucket_that_the_writer_cannot_rely_on(
    bucket: Bucket, quirk: str, problem: str, left: int
) -> None:
    bucket.quirks = {quirk}

    assert problem in refusal_of(bucket.destination())
    assert len(bucket.objects) == left


@pytest.mark.parametrize(
    ("method", "status", "content", "advice"),
    [
        ("DELETE", 403, "<Code>AccessDenied</Code>", "s3:DeleteObject"),
        ("PUT", 403, "<Code>AccessDenied</Code>", "BACKUP_S3_KEY_ID"),
        ("GET", 301, "<Code>PermanentRedirect</Code>", "Set BACKUP_S3_REGION"),
        ("GET", 400, "<Code>AuthorizationHeaderMalformed</Code><Region>eu-west-1</Region>", "REGION=eu-west-1"),
        ("GET", 403, "<Code>SecondLevelDomainForbidden</Code>", "BACKUP_S3_VIRTUAL_HOST=1"),
    ],
)
def test_a_refusal_gets_its_own_advice(bucket: Bucket, method: str, status: int, content: str, advice: str) -> None:
    bucket.refusals[method] = (status, f"{content}<AWSAccessKeyId>hushed-id</AWSAccessKeyId>")

    refusal = refusal_of(bucket.destination())

    assert advice in refusal
    assert not re.search("BACKUP_S3_ENDPOINT|hushed", refusal)


@pytest.mark.parametrize(("switch", "host", "path"), [("", "localhost", "/vault/a"), ("1", "vault.localhost", "/a")])
def test_the_bucket_is_named_in_the_host_on_request(
    bucket: Bucket, monkeypatch: pytest.MonkeyPatch, switch: str, host: str, path: str
) -> None:
    """The server stands in as a proxy, so that no name has to resolve."""
    for name in ("NO_PROXY", "no_proxy"):
        monkeypatch.delenv(name, raising=False)
    for name in ("HTTP_PROXY", "http_proxy"):
        monkeypatch.setenv(name, f"http://127.0.0.1:{bucket.server_port}")
    endpoint = f"http://localhost:{bucket.server_port}"

    open_storage(bucket.destination(BACKUP_S3_ENDPOINT=endpoint, BACKUP_S3_VIRTUAL_HOST=switch)).put("a", b"data")

    assert bucket.requests == [(f"{host}:{bucket.server_port}", path)]


@pytest.mark.parametrize("host", ["localhost", "127.0.0.1"])
@pytest.mark.parametrize("first", ["", "-addext basicConstraints=CA:FALSE"], ids=["of a CA", "without a name"])
def test_the_advice_for_a_self_signed_certificate_works(tmp_path: Path, host: str, first: str) -> None:
    def read_with(options: str) -> bytes | None:
        key, certificate = tmp_path / "key.pem", tmp_path / "certificate.pem"
        argv = [
            "openssl",
            "req",
            "-x509",
            "-newkey",
            "ed25519",
            "-nodes",
            "-subj",
            f"/CN={host}",
            *shlex.split(options),
        ]
        subprocess.run([*argv, "-keyout", key, "-out", certificate], check=True, timeout=PATIENCE_SECONDS)
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(certificate, key)
        with serving(context) as server:
            server.objects["a"] = b"data"
            endpoint = f"https://{host}:{server.server_port}"
            destination = server.destination(BACKUP_S3_ENDPOINT=endpoint, BACKUP_S3_CA=certificate.read_text())
            return open_storage(destination).get("a")

    with pytest.raises(StorageFailed) as caught:
        read_with(first)

    assert read_with(str(caught.value).rpartition("add:  ")[2]) == b"data"


@pytest.mark.slow
def test_minio_takes_points_under_object_lock_and_up_names_its_versioning(tmp_path: Path) -> None:
    retention = "<Rule><DefaultRetention><Mode>GOVERNANCE</Mode><Days>1</Days></DefaultRetention></Rule>"
    with s3_server(tmp_path) as server:
        server.configure("locked", header="x-amz-bucket-object-lock-enabled: true")
        document = f"<ObjectLockEnabled>Enabled</ObjectLockEnabled>{retention}"
        server.configure("locked?object-lock=", f"<ObjectLockConfiguration>{document}</ObjectLockConfiguration>")
        locked = server.destination(BACKUP_TO="s3://locked")

        assert warnings_of(server.destination()) == []
        assert ["has versioning" in warning for warning in warnings_of(locked)] == [True]
        with closing(open_storage(locked)) as storage:
            add_point(PointWriter(storage, KEY), BACKLOG)
            assert restored(storage, KEY) == {1: records(BACKLOG)}
