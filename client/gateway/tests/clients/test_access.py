"""Keys, signatures, and the requests of browsers."""

import hashlib
import json
from contextlib import closing
from datetime import UTC, datetime, timedelta
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

import pytest
from botocore import UNSIGNED
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from testkit.processes import run, wait_until

from cluster import ORIGIN, GatewayCluster, curl, keys, read, refused


def test_a_key_has_its_rights_until_it_is_revoked(cluster: GatewayCluster, s3: Any, plain: str, local: str) -> None:
    s3.put_object(Bucket=plain, Key="guarded", Body=b"x")
    key = cluster.new_key("--mount=/plain", "--read-only")
    for reader in (cluster.client(key=key), cluster.client(cluster.node_url, key)):
        assert read(reader, plain, "guarded") == b"x"
        assert [bucket["Name"] for bucket in reader.list_buckets()["Buckets"]] == [plain]
        for change in (reader.put_object, reader.delete_object, reader.create_multipart_upload):
            with refused("AccessDenied"):
                change(Bucket=plain, Key="guarded")
        with refused("AccessDenied"):
            keys(reader, local, "")
    with refused("AccessDenied"):
        cluster.client(key=cluster.new_key("--mount=/local")).copy_object(
            Bucket=local, Key="c", CopySource="plain/guarded"
        )
    with refused("SignatureDoesNotMatch"):
        read(cluster.client(key=key + "x"), plain, "guarded")
    cluster.millpond("token", "revoke", key.split(":")[0])
    wait_until(lambda: curl("-u", key, f"{cluster.url}/v1/files/plain/guarded")[0] == 401)
    with refused("InvalidAccessKeyId"):
        read(cluster.client(key=key), plain, "guarded")


def test_a_client_that_is_still_sending_learns_why_it_was_refused(cluster: GatewayCluster, plain: str) -> None:
    with closing(HTTPConnection(cluster.gateway_address, timeout=60)) as connection:
        for _ in range(2):
            connection.request("PUT", f"/{plain}/refused", bytes(16 << 20))
            assert b"AccessDenied" in connection.getresponse().read()


def test_anonymous_requests_read_only_public_mounts(cluster: GatewayCluster, s3: Any, plain: str) -> None:
    cluster.add_bucket("public", anonymous_read="true")
    s3.put_object(Bucket="public", Key="k", Body=b"x")
    anonymous = cluster.client(signature_version=UNSIGNED)
    assert (read(anonymous, "public", "k"), keys(anonymous, "public", "")) == (b"x", ["k"])
    with refused("AccessDenied"):
        anonymous.delete_object(Bucket="public", Key="k")
    with refused("AccessDenied"):
        keys(anonymous, plain, "")


def test_a_wrong_clock_is_named(s3: Any, plain: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("botocore.auth.get_current_datetime", lambda: datetime.now(UTC) - timedelta(hours=1))
    with refused("RequestTimeTooSkewed"):
        read(s3, plain, "k")
    with refused("RequestTimeTooSkewed"):
        keys(s3, plain, "")
    assert curl(s3.generate_presigned_url("get_object", {"Bucket": plain, "Key": "k"}, ExpiresIn=60))[0] == 403


@pytest.mark.parametrize("signature", ["s3v4", "s3"])
def test_presigned_urls_and_forms(cluster: GatewayCluster, plain: str, tmp_path: Path, signature: str) -> None:
    s3, at, file = cluster.client(signature_version=signature), {"Bucket": plain, "Key": "by url"}, tmp_path / "f.txt"
    file.write_text("hello")
    upload = s3.generate_presigned_url("put_object", at)
    assert curl("-T", file, upload)[0] == 200
    assert curl("-XPUT", "-Hx-amz-copy-source: plain/other", upload)[0] == 403
    assert curl("-XPUT", "-Hx-amz-copy-source: plain/other", "-HAuthorization: SignedHeaders=host", upload)[0] == 403
    assert curl(s3.generate_presigned_url("get_object", at)) == (200, "hello")
    for most, status in ((4, 400), (5, 204)):
        form = s3.generate_presigned_post(
            plain, signature + "/${filename}", Conditions=[["content-length-range", 1, most]]
        )
        assert (
            curl(*(f"-F{name}={value}" for name, value in form["fields"].items()), f"-Ffile=@{file}", form["url"])[0]
            == status
        )
    assert read(s3, plain, f"{signature}/f.txt") == b"hello"


def test_version_2_in_a_header_needs_the_secret_and_the_time(
    cluster: GatewayCluster, plain: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    with refused("SignatureDoesNotMatch"):
        keys(cluster.client(key=cluster.key + "x", signature_version="s3"), plain, "")
    with refused("AccessDenied"):
        cluster.client(key=cluster.new_key("--read-only"), signature_version="s3").put_object(Bucket=plain, Key="k")
    monkeypatch.setattr("botocore.auth.HmacV1Auth._get_date", lambda _: "Sat, 21 Nov 2026 08:30:00 GMT")
    with refused("RequestTimeTooSkewed"):
        keys(cluster.client(signature_version="s3"), plain, "")


def test_signed_chunks_are_verified_with_their_trailer(cluster: GatewayCluster, s3: Any, plain: str) -> None:
    headers = {
        "x-amz-content-sha256": "STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER",
        "x-amz-decoded-content-length": "5",
    }
    headers |= {"content-encoding": "aws-chunked", "x-amz-trailer": "x-amz-checksum-crc32"}
    request = AWSRequest("PUT", f"{cluster.url}/plain/chunked", headers)
    signer = SigV4Auth(Credentials(*cluster.key.split(":")), "s3", "us-east-1")
    signer.add_auth(request)
    signatures = [request.headers["Authorization"][-64:]]

    def sign(kind: str, *texts: str) -> str:
        lines = [
            f"AWS4-HMAC-SHA256-{kind}",
            request.context["timestamp"],
            signer.credential_scope(request),
            signatures[-1],
        ]
        signatures.append(
            signer.signature("\n".join(lines + [hashlib.sha256(text.encode()).hexdigest() for text in texts]), request)
        )
        return str(signatures[-1])

    trailer = "x-amz-checksum-crc32:NhCmhg=="
    body = (
        f"5;chunk-signature={sign('PAYLOAD', '', 'hello')}\r\nhello\r\n0;chunk-signature={sign('PAYLOAD', '', '')}\r\n"
    )
    body += trailer + "\r\nx-amz-trailer-signature:" + sign("TRAILER", trailer + "\n") + "\r\n\r\n"
    put = ("-XPUT", request.url, *(f"-H{name}: {value}" for name, value in request.headers.items()), "--data-binary")
    assert curl(*put, body) == (200, "")
    assert curl(*put, body.replace("hello", "other"))[0] == 403
    assert read(s3, plain, "chunked") == b"hello"


def test_curl_signs_over_http_2(cluster: GatewayCluster, plain: str) -> None:
    signed = ("--aws-sigv4", "aws:amz:us-east-1:s3", "-u", cluster.key, "--cacert", cluster.certificate)
    request = (*signed, f"-Hx-amz-content-sha256: {hashlib.sha256().hexdigest()}", f"{cluster.node_url}/plain/never")
    assert "XAmzContentSHA256Mismatch" in curl(*request, "-XPUT", "-dnot empty")[1]
    assert curl(*request, "--head")[0] == 404


def test_virtual_hosts_and_cors(cluster: GatewayCluster, s3: Any, plain: str) -> None:
    s3.put_object(Bucket=plain, Key="hosted", Body=b"x")
    hosted = cluster.client("http://s3.example", s3={"addressing_style": "virtual"})
    url = hosted.generate_presigned_url("get_object", {"Bucket": plain, "Key": "hosted"})
    assert url.startswith("http://plain.s3.example/hosted")
    request = ("-i", "--connect-to", f"::{cluster.gateway_address}", url)
    for method in ("GET", "OPTIONS"):
        status, text = curl(*request, "-X", method, f"-HOrigin: {ORIGIN}")
        assert status == 200 and f"access-control-allow-origin: {ORIGIN}" in text
    assert curl(*request, "-XOPTIONS", "-HOrigin: https://other.example")[0] == 403


def test_files_are_read_over_plain_http(cluster: GatewayCluster, s3: Any, plain: str) -> None:
    etag = s3.put_object(Bucket=plain, Key="web/a b", Body=b"0123456789")["ETag"]
    s3.put_object(Bucket=plain, Key="web/d/x")
    key, url = f"-HAuthorization: Bearer {cluster.key}", f"{cluster.url}/v1/files/plain/web"
    assert curl(key, "-r2-4", f"{url}/a%20b") == (206, "234")
    assert curl(key, "-r2-4", '-HIf-Range: "old"', f"{url}/a%20b") == (200, "0123456789")
    assert curl(key, f"-HIf-None-Match: {etag}", f"{url}/a%20b") == (304, "")
    assert [curl(url)[0], curl(key, f"{url}/none")[0], curl(key, "-r10-", f"{url}/a%20b")[0]] == [401, 404, 416]
    page = json.loads(curl(key, f"{url}?limit=1")[1])
    assert (page["entries"][0]["size"], page["next"]) == (10, "a b")
    assert json.loads(curl(key, f"{url}?after=a+b")[1])["entries"] == [{"name": "d", "type": "directory"}]


def test_grpc_has_reflection_and_health(cluster: GatewayCluster, plain: str) -> None:
    assert '"SERVING"' in run("grpcurl", "-plaintext", cluster.gateway_address, "grpc.health.v1.Health/Check")
    call = (
        "-H",
        f"authorization: Bearer {cluster.key}",
        "-d",
        '{"path": "/plain"}',
        cluster.node_url.removeprefix("https://"),
    )
    assert json.loads(run("grpcurl", "-cacert", cluster.certificate, *call, "millpond.objects.v1.Objects/Stat"))[
        "isDirectory"
    ]
