"""One gateway on a store, without a cluster, and its limits."""

import json
import re
import select
import socket
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
from testkit.cluster import FREE_PORT
from testkit.processes import Process, program, run

from cluster import GatewayCluster, curl, keys, read, refused


class Alone:
    """Starts gateways in `directory`. The cluster only gives them a key, and the settings of clients."""

    def __init__(self, cluster: GatewayCluster, cleanup: ExitStack, directory: Path) -> None:
        self.cluster, self.cleanup, self.dir, self.store = cluster, cleanup, directory, directory / "store"
        (self.store / "data").mkdir(parents=True)

    def start(self, *flags: object, has_key: bool = True, variables: tuple[str, ...] = ()) -> Any:
        key = [f"MILLPOND_GATEWAY_KEYS={self.cluster.key}"] if has_key else []
        command = ("env", *key, *variables, program("millpond"), "gateway", *FREE_PORT, "--state-dir=state", *flags)
        self.process = Process(self.cleanup, self.dir, *command)
        self.url = "http://" + self.process.ready()["listen"]
        return self.cluster.client(self.url)

    def send(self, request: str, body: bytes = b"") -> socket.socket:
        """Opens a connection that sends this, and then neither sends nor reads."""
        link = self.cleanup.enter_context(socket.socket())
        link.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        link.connect(("127.0.0.1", int(self.url.rsplit(":")[-1])))
        link.sendall(request.replace("\n", "\r\n").encode() + body)
        return link


@pytest.fixture
def alone(cluster: GatewayCluster, tmp_path: Path) -> Iterator[Alone]:
    with ExitStack() as cleanup:
        yield Alone(cluster, cleanup, tmp_path)


def post(form: dict[str, Any], file: Path, **changed: str) -> int:
    fields = [word for pair in (form["fields"] | changed).items() for word in ("--form-string", "=".join(pair))]
    return curl(*fields, "-F", f"file=@{file}", form["url"])[0]


def test_awscli_and_rclone_use_a_directory_as_s3(alone: Alone, tree: Path, long_file: Path) -> None:
    # With the provider AWS, rclone sends its checksums only over TLS.
    pem = alone.cluster.certificate
    alone.start(f"file://{alone.store}", "--tls-certificate", pem, "--tls-key", pem.with_suffix(".key"))
    url = alone.url.replace("http", "https")
    aws = ("aws", "--endpoint-url", url, "--ca-bundle", pem, "s3")
    (tree / "long").hardlink_to(long_file)
    run(*aws, "mb", "s3://new")
    run(*aws, "sync", tree, "s3://new/aws")
    assert run(*aws, "sync", tree, "s3://new/aws", "--size-only") == ""
    remote = f":s3,provider=AWS,env_auth,force_path_style,endpoint='{url}':new/rclone"
    rclone = ("rclone", "--retries=1", "--low-level-retries=1", "--s3-upload-cutoff=5M", "--ca-cert", pem)
    run(*rclone, "sync", tree, remote)
    run(*rclone, "check", tree, remote)
    for copy in ("aws", "rclone"):
        run("diff", "-r", tree, alone.store / "new" / copy)
    run(*aws, "rb", "--force", "s3://new")
    assert [path.name for path in alone.store.iterdir()] == ["data"]


@pytest.mark.parametrize("uri", ["memory://", "file://{}"])
def test_buckets_are_created_and_deleted(alone: Alone, uri: str) -> None:
    s3, at = alone.start(uri.format(alone.store)), {"Bucket": "new", "Key": "a/b"}
    for name in ("ab", "UPPER", "a_b", "a..b", "a-.b", "192.168.0.1", "x" * 64):
        with refused("InvalidBucketName"):
            s3.create_bucket(Bucket=name)
    for _ in range(2):
        s3.create_bucket(Bucket="new", ACL="private")
    s3.put_object(**at, Body=b"x")
    acl = s3.get_object_acl(**at)
    s3.put_bucket_acl(Bucket="new", AccessControlPolicy={"Owner": acl["Owner"], "Grants": acl["Grants"]})
    with refused("NotImplemented"):
        s3.put_bucket_acl(Bucket="new", GrantWrite="id=other")
    with refused("BucketNotEmpty"):
        s3.delete_bucket(Bucket="new")
    s3.delete_object(**at)
    s3.delete_bucket(Bucket="new")
    for call in (s3.put_object, s3.get_object, s3.delete_object, s3.create_multipart_upload):
        with refused("NoSuchBucket"):
            call(**at)


def test_a_long_directory_is_listed_whole(alone: Alone) -> None:
    names = sorted(f"{n}{('', '/x', '.y')[n % 3]}" for n in range(600))
    for name in names:
        (alone.store / "data" / name).parent.mkdir(exist_ok=True)
        (alone.store / "data" / name).touch()
    pages = (
        alone.start(alone.store).get_paginator("list_objects").paginate(Bucket="data", PaginationConfig={"PageSize": 7})
    )
    assert list(pages.search("Contents[].Key")) == names


def test_an_etag_changes_with_the_content_and_not_with_tags(alone: Alone) -> None:
    s3 = alone.start(alone.store, "--memory-limit=48MiB", "--option=metadata_ttl=0s")
    at, file = {"Bucket": "data", "Key": "f"}, alone.store / "data/f"
    file.write_bytes(bytes(48 << 20))
    download = s3.get_object(**at)
    s3.put_object_tagging(**at, Tagging={"TagSet": [{"Key": "a", "Value": "b"}]})
    assert len(download["Body"].read()) == 48 << 20
    assert s3.head_object(**at)["ETag"] == download["ETag"]
    etag = s3.put_object(**at, Body=b"ours")["ETag"]
    file.write_text("else")
    assert read(s3, "data", "f", IfNoneMatch=etag, ChecksumMode="ENABLED") == b"else"


def test_a_file_and_variables_set_it_up(alone: Alone) -> None:
    (alone.dir / "g.toml").write_text(f'[gateway]\nuri = "{alone.store}"\nread_only = true\nlisten = "overridden"\n')
    s3 = alone.start("--config=g.toml", variables=("RUST_LOG=millpond_gateway=debug", "LOG_FORMAT=json"))
    with refused("AccessDenied"):
        s3.put_object(Bucket="data", Key="a")
    assert "DEBUG" in [json.loads(line)["level"] for line in alone.process.lines("{")]
    printed = run("env", "RUST_LOG=trace", program("millpond"), "gateway", "--print-config", "--log-level=warn")
    assert 'level = "warn"' in printed


def test_curl_logs_in_and_reads_the_metrics(alone: Alone) -> None:
    alone.start(alone.store)
    access, secret = alone.cluster.key.split(":")
    login = ("-H", f"x-access-key: {access}", "-H", f"x-secret-key: {secret}")
    assert curl(*login, "-XPUT", "-dtext", f"{alone.url}/data/a")[0] == 200
    for path in ("data/a", "v1/files/data/a"):
        assert curl(*login, f"{alone.url}/{path}") == (200, "text")
        assert curl(*login[:3], "x-secret-key: wrong", f"{alone.url}/{path}")[0] == 403
    assert [curl(f"{alone.url}/_{probe}")[0] for probe in ("health", "ready", "metrics")] == [200, 200, 403]
    metrics = curl(*login, f"{alone.url}/_metrics")[1].splitlines()
    assert 'millpond_gateway_requests_total{operation="PutObject",status="200"} 1' in metrics
    assert 'millpond_gateway_received_bytes_total{operation="PutObject"} 4' in metrics
    assert 'millpond_gateway_sent_bytes_total{operation="GetObject"} 4' in metrics


def test_without_keys_any_signature_is_served_but_no_page(alone: Alone, tree: Path) -> None:
    s3, at = alone.start(alone.store, has_key=False), {"Bucket": "data", "Key": "a.html"}
    s3.put_object(**at, Body=b"page")
    assert s3.get_object(**at)["ResponseMetadata"]["HTTPHeaders"]["content-security-policy"] == "sandbox"
    url = s3.generate_presigned_url("get_object", at)
    assert curl(url) == (200, "page")
    assert curl("-H", "Sec-Fetch-Site: same-origin", url)[0] == 403
    assert post(s3.generate_presigned_post("data", "${filename}"), tree / "empty") == 204
    assert keys(s3, "data", "") == ["a.html", "empty"]


@pytest.mark.parametrize("version", ["s3", "s3v4"])
def test_presigned_requests_have_limits(alone: Alone, version: str) -> None:
    alone.start(alone.store, "--memory-limit=64MiB")
    s3, file = alone.cluster.client(alone.url, signature_version=version), alone.dir / "file"
    file.write_bytes(bytes(1 << 20))
    tags = {"tagging": "<Tagging><TagSet><Tag><Key>a</Key><Value>b</Value></Tag></TagSet></Tagging>"}
    form, at = s3.generate_presigned_post("data", "a", tags, [tags]), {"Bucket": "data", "Key": "a"}
    assert [post(form, file), post(form, file, key="other")] == [204, 403]
    assert s3.get_object_tagging(**at)["TagSet"] == [{"Key": "a", "Value": "b"}]
    assert [curl(s3.generate_presigned_url("get_object", at, days * 86400))[0] for days in (7, 8)] == [200, 400]
    file.write_bytes(bytes(30 << 20))
    assert post(form, file) == 400
    # Without a length, the form is refused when it has taken its share of the memory.
    fields = [word for pair in form["fields"].items() for word in ("--form-string", "=".join(pair))]
    assert "EntityTooLarge" in curl("-HTransfer-Encoding: chunked", *fields, f"-Ffile=@{file}", form["url"])[1]
    s3.delete_objects(Bucket="data", Delete={"Objects": [{"Key": "a"}]})
    assert "Contents" not in s3.list_objects(Bucket="data")


def test_slow_clients_stay_within_the_memory_limit_and_stop_nobody(alone: Alone) -> None:
    s3 = alone.start(alone.store, "--memory-limit=64MiB", has_key=False)
    delete = "POST /data?delete HTTP/1.1\nHost: localhost\nContent-Length: {}\n\n"
    assert alone.send(delete.format(9 << 20), b"<Delete>").recv(12) == b"HTTP/1.1 400"
    for n in range(150):
        with (alone.store / f"data/{n}").open("w") as file:
            file.truncate(8 << 20)
        assert alone.send(f"GET /data/{n} HTTP/1.1\nHost: localhost\n\n").recv(12) == b"HTTP/1.1 200"
        alone.send(delete.format(2 << 20), bytes(1 << 20))
    assert read(s3, "data", "0") == bytes(8 << 20)
    s3.put_object(Bucket="data", Key="small", Body=b"x")
    [used] = re.findall(r"RssAnon:\s*(\d+)", Path(f"/proc/{alone.process.child.pid}/status").read_text())
    assert int(used) < 128 << 10


def test_silent_connections_are_closed(alone: Alone) -> None:
    alone.start(alone.store, has_key=False)
    head = "{} HTTP/1.1\nHost: localhost\nContent-Length: 99\n\nx"
    starts = ["", "PRI * HTTP/2.0\n\nSM\n\n", "GET /", head.format("PUT /data/a"), head.format("POST /data?delete")]
    links = [alone.send(start) for start in starts]
    while links:
        readable = select.select(links, [], [], 120)[0]
        assert readable
        links = [link for link in links if link not in readable or link.recv(4096)]


def test_a_formatted_volume_has_buckets_markers_and_the_etags_of_s3(alone: Alone) -> None:
    run(program("millpond"), "format", alone.dir / "volume")
    s3 = alone.start(f"volume+file://{alone.dir}/volume")
    s3.create_bucket(Bucket="made")
    bodies = {"a.txt": b"1", "a/b/c": b"2" * 100_000, "marker/": b""}
    etags = {key: s3.put_object(Bucket="made", Key=key, Body=body)["ETag"] for key, body in bodies.items()}
    assert etags["a.txt"] == '"c4ca4238a0b923820dcc509a6f75849b"'
    upload = {"Bucket": "made", "Key": "parts"}
    upload["UploadId"] = s3.create_multipart_upload(**upload)["UploadId"]
    part = {"PartNumber": 1, "ETag": s3.upload_part(**upload, PartNumber=1, Body=b"3")["ETag"]}
    etags["parts"] = s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [part]})["ETag"]
    assert [(it["Key"], it["ETag"]) for it in s3.list_objects_v2(Bucket="made")["Contents"]] == list(etags.items())
    for key, body in (bodies | {"parts": b"3"}).items():
        assert s3.get_object(Bucket="made", Key=key)["Body"].read() == body
        s3.delete_object(Bucket="made", Key=key)
    s3.delete_bucket(Bucket="made")
