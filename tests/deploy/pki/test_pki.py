"""The local CA, and the checks of files that another CA has issued."""

import stat
import subprocess
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta

import pytest

from rmqcluster.deploy.pki import issuing, local, pem
from rmqcluster.deploy.pki.checks import check
from rmqcluster.deploy.pki.model import RENEW_WITHIN, AuthorityStage, Leaf, PemFiles
from rmqcluster.errors import ConfigurationError
from tests.support.certificates import Authority, run

MEMBER = Leaf("member", ("rabbitmq1", "Rabbitmq", "10.0.0.1", "::1"), is_client=True)
REDIS = Leaf("redis", ("redis",))
OF_CA = "basicConstraints=critical,CA:true\nkeyUsage=critical,keyCertSign\n"


def made(directory, leaf=MEMBER, **options):
    return local.ensure(directory, [leaf], **options)[leaf.name]


def contents(directory):
    return {path.name: path.read_bytes() for path in directory.iterdir()}


def test_certificates_are_made_once_and_kept_from_others_and_from_git(tmp_path):
    files = made(tmp_path / "tls")
    before = contents(tmp_path / "tls")
    made(tmp_path / "tls")
    subprocess.run(["git", "init", "-q", tmp_path], check=True)

    assert check(files, MEMBER).needs == check(files, MEMBER).trusts
    assert contents(tmp_path / "tls") == before
    keys = {name: (tmp_path / "tls" / name).stat().st_mode for name, text in before.items() if b"PRIVATE" in text}
    assert keys == dict.fromkeys(["ca.key", "member.pem"], stat.S_IFREG | 0o600)
    assert subprocess.check_output(["git", "-C", tmp_path, "status", "--porcelain"]) == b""


def test_commands_at_once_make_one_ca(tmp_path):
    with ThreadPoolExecutor(4) as pool:
        assert len(set(pool.map(lambda _: made(tmp_path).ca.read_bytes(), range(4)))) == 1


@pytest.mark.parametrize("why", ["asked", "a new host", "expires soon", "damaged"])
def test_a_leaf_is_renewed_by_the_same_ca(tmp_path, monkeypatch, why):
    with monkeypatch.context() as patch:
        patch.setattr(issuing, "LEAF_LIFE", RENEW_WITHIN + timedelta(days=-1 if why == "expires soon" else 1))
        files = made(tmp_path, REDIS)
    if why == "damaged":
        files.cert.write_bytes(files.cert.read_bytes()[:-100])
    ca, cert = files.ca.read_bytes(), files.cert.read_bytes()
    leaf = Leaf("redis", ("redis", "cache")) if why == "a new host" else REDIS

    check(made(tmp_path, leaf, renew=why == "asked"), leaf)

    assert files.ca.read_bytes() == ca
    assert files.cert.read_bytes() != cert


def test_neighbouring_stages_of_a_new_ca_accept_each_other(tmp_path):
    seen, stages = [check(made(tmp_path), MEMBER)], []
    for _ in AuthorityStage:
        stages.append(local.advance(tmp_path))
        seen.append(check(made(tmp_path), MEMBER))

        assert seen[-1].needs <= seen[-2].trusts
        assert seen[-2].needs <= seen[-1].trusts
    assert stages == list(AuthorityStage)
    assert seen[0].trusts.isdisjoint(seen[-1].trusts)


def test_a_lost_key_of_the_ca_is_not_replaced(tmp_path):
    made(tmp_path)
    (tmp_path / "ca.key").unlink()

    with pytest.raises(ConfigurationError, match="the key of the CA, is missing"):
        made(tmp_path)


def test_the_key_of_redis_is_no_clients(tmp_path):
    with pytest.raises(ConfigurationError, match="lacks the extended key usage clientAuth"):
        check(made(tmp_path, REDIS), Leaf("redis", ("redis",), is_client=True))


def test_the_usage_is_critical_so_that_every_erlang_enforces_it(tmp_path):
    [certificate] = pem.certificates(made(tmp_path, REDIS).cert)

    assert [one.critical for one in certificate.extensions if one.oid.dotted_string == "2.5.29.37"] == [True]


def test_missing_names_are_listed(tmp_path):
    with pytest.raises(ConfigurationError, match=r"not valid for rabbitmq2, 10\.0\.0\.2\. Have"):
        check(made(tmp_path), Leaf("member", ("rabbitmq1", "rabbitmq2", "10.0.0.2")))


@pytest.mark.parametrize(
    ("name", "value", "words"),
    [
        ("LEAF_LIFE", timedelta(hours=-1), "member.pem expired"),
        ("AUTHORITY_LIFE", timedelta(hours=-1), "ca.pem expired"),
        ("VALID_FROM", datetime(2099, 1, 1, tzinfo=UTC), "before"),
    ],
)
def test_dates(tmp_path, monkeypatch, name, value, words):
    monkeypatch.setattr(issuing, name, value)

    with pytest.raises(ConfigurationError, match=words):
        check(made(tmp_path), MEMBER)


@pytest.fixture(scope="module")
def issued(tmp_path_factory):
    """By openssl: a root, an intermediate CA and a server's certificate, with what people make of them."""
    at = tmp_path_factory.mktemp("issued")
    for name, by, extensions in (
        ("root", "", OF_CA),
        ("mid", "root", OF_CA),
        ("leaf", "mid", "subjectAltName=DNS:redis"),
    ):
        key, request, more = (at / f"{name}.{kind}" for kind in ("key", "csr", "ext"))
        more.write_text(extensions)
        run("req", "-newkey", "rsa:2048", "-nodes", "-subj", f"/CN={name}", "-keyout", key, "-out", request)
        signer = ("-CA", at / by, "-CAkey", at / f"{by}.key") if by else ("-signkey", key)
        run("x509", "-req", "-in", request, *signer, "-extfile", more, "-out", at / name)
    run("pkey", "-in", at / "leaf.key", "-aes128", "-passout", "pass:secret", "-out", at / "locked.key")
    run("x509", "-in", at / "leaf", "-outform", "DER", "-out", at / "der")
    leaf = (at / "leaf").read_bytes()
    odd = {"bom": b"\xef\xbb\xbf", "unended": leaf.rstrip(), "cut": leaf[:300], "notes": b"Bag Attributes\n"}
    return contents(at) | odd | {"crlf": leaf.replace(b"\n", b"\r\n")}


def joined(directory, issued, *files):
    for name, parts in zip(("ca", "cert", "key"), files, strict=True):
        (directory / name).write_bytes(b"".join(issued[part] for part in parts.split()))
    return PemFiles(directory / "ca", directory / "cert", directory / "key")


@pytest.mark.ci
@pytest.mark.parametrize(
    ("ca", "cert", "needs"),
    [("root", "leaf mid", 1), ("root", "notes crlf mid root leaf.key", 1), ("mid root", "leaf", 2)],
)
def test_files_of_another_ca(tmp_path, issued, ca, cert, needs):
    assert len(check(joined(tmp_path, issued, ca, cert, "leaf.key"), REDIS).needs) == needs


@pytest.mark.parametrize(
    ("ca", "cert", "key", "words"),
    [
        ("root", "leaf mid", "root.key", "does not belong"),
        ("root", "leaf mid", "locked.key", "is encrypted"),
        ("root", "leaf mid", "leaf", "has no private key"),
        ("root", "mid leaf", "leaf.key", "wrong order"),
        ("root", "leaf", "leaf.key", "'CN=mid' is missing"),
        ("mid", "leaf mid root", "leaf.key", "'CN=root' is missing"),
        ("root", "root", "root.key", "self-signed"),
        ("root root.key", "leaf mid", "leaf.key", "has a private key"),
        ("root", "der", "leaf.key", "no certificate in PEM"),
        ("root", "leaf mid cut", "leaf.key", "cut off"),
        ("bom root", "leaf mid", "leaf.key", "byte order mark"),
        ("root", "unended mid", "leaf.key", "a line of their own"),
    ],
)
def test_mistakes_are_named(tmp_path, issued, ca, cert, key, words):
    with pytest.raises(ConfigurationError, match=words):
        check(joined(tmp_path, issued, ca, cert, key), REDIS)


def test_what_only_a_strict_client_refuses(tmp_path):
    authority = Authority(tmp_path, "lax", has_key_usage=False)

    with pytest.raises(ConfigurationError, match=r"strict TLS client refuses .* key usage"):
        check(PemFiles(authority.certificate, *authority.sign("redis", "DNS:redis")), REDIS)


@pytest.mark.parametrize("has_successor", [False, True])
def test_an_expired_ca_is_replaced_at_once_and_its_key_is_kept(tmp_path, monkeypatch, has_successor):
    leaf = Leaf("member", ("localhost",))
    with monkeypatch.context() as patch:
        patch.setattr(issuing, "AUTHORITY_LIFE", timedelta(hours=-1))
        local.ensure(tmp_path, [leaf])
    expired = (tmp_path / local.CURRENT).read_bytes()
    successor = issuing.new_authority().as_pem()
    if has_successor:
        (tmp_path / local.NEXT).write_bytes(successor)

    trust = check(local.ensure(tmp_path, [leaf])["member"], leaf)

    assert trust.trusts == trust.needs
    assert (tmp_path / local.EXPIRED).read_bytes() == expired
    assert ((tmp_path / local.CURRENT).read_bytes() == successor) == has_successor
