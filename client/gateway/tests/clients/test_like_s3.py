"""Keys, ETags, checksums and repeated requests: the same on each kind of store."""

import base64
import hashlib
import random
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
from testkit.processes import wait_until

from cluster import GatewayCluster, keys, read, refused


def sha256(data: bytes) -> str:
    return base64.b64encode(hashlib.sha256(data).digest()).decode()


def etags(s3: Any, bucket: str, key: str) -> set[str]:
    """Returns the ETags that a HEAD and a listing have for one object."""
    listed = s3.list_objects_v2(Bucket=bucket, Prefix=key, MaxKeys=1)["Contents"][0]
    return {listed["ETag"], s3.head_object(Bucket=bucket, Key=key)["ETag"]}


# The longer one goes to the store in parts.
@pytest.mark.parametrize("size", [0, 1000, 33 << 20])
def test_the_etag_is_the_md5_and_the_checksum_is_kept(cluster: GatewayCluster, s3: Any, bucket: str, size: int) -> None:
    at, data = {"Bucket": bucket, "Key": f"md5/{size}"}, b"x" * size
    md5, other = f'"{hashlib.md5(data).hexdigest()}"', cluster.client(cluster.node_url)
    assert s3.put_object(**at, Body=data, ChecksumAlgorithm="SHA256")["ETag"] == md5
    assert etags(other, bucket, at["Key"]) == {md5}
    found = other.head_object(**at, ChecksumMode="ENABLED", IfMatch=md5)
    assert (found["ChecksumSHA256"], found["Metadata"]) == (sha256(data), {})
    if size == 1000:
        assert s3.copy_object(Bucket=bucket, Key="md5/copy", CopySource=at)["CopyObjectResult"]["ETag"] == md5
        assert "ChecksumSHA256" not in s3.get_object(**at, Range="bytes=0-1", ChecksumMode="ENABLED")
        # S3 has no room for a digest beside this, and computes the MD5 of what it gets.
        etag = s3.put_object(**at, Body=data, Metadata={"m": "x" * 2047})["ETag"]
        assert etags(other, bucket, at["Key"]) == {etag} and (etag == md5) == (bucket != "sealed")


def test_parts_are_known_after_a_completion_that_is_repeated(cluster: GatewayCluster, s3: Any, bucket: str) -> None:
    at, parts = {"Bucket": bucket, "Key": "joined"}, [random.Random(3).randbytes(5 << 20), b"end"]
    upload = {**at, "UploadId": s3.create_multipart_upload(**at, ChecksumAlgorithm="SHA256")["UploadId"]}
    sent = [
        s3.upload_part(**upload, PartNumber=n, Body=part, ChecksumAlgorithm="SHA256") for n, part in enumerate(parts, 1)
    ]
    listed = {"Parts": [{"PartNumber": n, "ETag": part["ETag"]} for n, part in enumerate(sent, 1)]}
    etag = hashlib.md5(b"".join(hashlib.md5(part).digest() for part in parts)).hexdigest() + "-2"
    for client in (s3, cluster.client(cluster.node_url)):
        assert (
            client.complete_multipart_upload(**upload, MultipartUpload=listed, IfNoneMatch="*")["ETag"] == f'"{etag}"'
        )
    assert etags(s3, bucket, "joined") == {f'"{etag}"'}

    last = s3.get_object(**at, PartNumber=2)
    assert (last["Body"].read(), last["PartsCount"], last["ChecksumSHA256"]) == (b"end", 2, sha256(b"end"))
    with refused("InvalidPartNumber"):
        s3.get_object(**at, PartNumber=3)
    found = s3.get_object_attributes(**at, ObjectAttributes=["ETag", "ObjectParts", "Checksum"], PartNumberMarker=1)
    assert (found["ETag"], found["Checksum"]["ChecksumType"]) == (etag, "COMPOSITE")
    assert found["ObjectParts"]["Parts"] == [{"PartNumber": 2, "Size": 3, "ChecksumSHA256": sha256(b"end")}]


def test_keys_come_in_order_page_by_page_from_any_gateway(cluster: GatewayCluster, s3: Any, bucket: str) -> None:
    names = sorted(f"order/{name}" for name in ("a/b", "a/c/d", "a-b", "a.c", "a0", "b-1/x", "b-2", "ü"))
    for name in names:
        s3.put_object(Bucket=bucket, Key=name)
    clients = [s3, cluster.client(cluster.node_url)]
    for n, name in enumerate(names):
        page = clients[n % 2].list_objects_v2(Bucket=bucket, Prefix="order/", StartAfter=name, MaxKeys=2)
        assert [entry["Key"] for entry in page.get("Contents", [])] == names[n + 1 : n + 3]
    grouped = s3.list_objects_v2(Bucket=bucket, Prefix="order/", Delimiter="-")
    assert grouped["CommonPrefixes"] == [{"Prefix": "order/a-"}, {"Prefix": "order/b-"}]


@pytest.mark.parametrize("bucket", ["plain", "sealed", "local", "azure"], indirect=True)
def test_markers_are_objects_and_prefixes_end_with_their_last_one(s3: Any, bucket: str) -> None:
    left = ["marked/a/", "marked/a/b/c/d", "marked/e/", "marked/e/f"]
    for key in left:
        s3.put_object(Bucket=bucket, Key=key, Body=b"" if key == "marked/a/" else b"text")
    assert read(s3, bucket, "marked/e/") == b"text"
    with refused("PreconditionFailed"):
        s3.put_object(Bucket=bucket, Key="marked/e/f", IfNoneMatch="*")
    for key in ("marked/a/b/c/d", "marked/e/", "marked/e/f", "marked/a/"):
        assert keys(s3, bucket, "marked") == left
        s3.delete_object(Bucket=bucket, Key=key)
        left.remove(key)
    assert s3.list_objects_v2(Bucket=bucket, Prefix="marked", Delimiter="/")["KeyCount"] == 0


def test_a_write_survives_the_end_of_its_prefix(cluster: GatewayCluster, s3: Any, local: str) -> None:
    clients = [s3, cluster.client(cluster.node_url)]

    def come_and_go(n: int) -> None:
        clients[n % 2].put_object(Bucket=local, Key=f"busy/a/b/{n}", Body=b"x")
        clients[n % 2].delete_object(Bucket=local, Key=f"busy/a/b/{n}")

    with ThreadPoolExecutor(3) as pool:
        list(pool.map(come_and_go, range(30)))
    assert keys(s3, local, "busy") == []


@pytest.mark.parametrize("bucket", ["plain", "sealed", "azure"], indirect=True)
def test_an_object_stands_beside_the_keys_below_it(s3: Any, bucket: str) -> None:
    names = ["both/a/b", "both/a", "both/a/b/c"]
    for name in names:
        s3.put_object(Bucket=bucket, Key=name, Body=name)
    assert keys(s3, bucket, "both") == sorted(names)
    assert [read(s3, bucket, name).decode() for name in names] == names
    s3.copy_object(Bucket=bucket, Key="both/copy", CopySource=f"{bucket}/both/a")
    for name in ("both/a", "both/a/b/c"):
        s3.delete_object(Bucket=bucket, Key=name)
        with refused("NoSuchKey"):
            read(s3, bucket, name)
    assert [read(s3, bucket, key) for key in keys(s3, bucket, "both")] == [b"both/a/b", b"both/a"]


@pytest.mark.parametrize("bucket", ["plain"], indirect=True)
def test_a_marker_is_deleted_after_a_read_of_the_object_that_stands_beside_it(s3: Any, bucket: str) -> None:
    s3.put_object(Bucket=bucket, Key="twins/a/")
    s3.put_object(Bucket=bucket, Key="twins/a", Body=b"x")
    assert read(s3, bucket, "twins/a") == b"x"
    s3.delete_object(Bucket=bucket, Key="twins/a/")
    assert keys(s3, bucket, "twins") == ["twins/a"]


@pytest.mark.parametrize("bucket", ["plain", "azure"], indirect=True)
def test_storage_classes_reach_the_stores_that_have_them(s3: Any, bucket: str, local: str) -> None:
    s3.put_object(Bucket=bucket, Key="cool", StorageClass="STANDARD_IA", ServerSideEncryption="AES256")
    assert s3.head_object(Bucket=bucket, Key="cool")["StorageClass"] == "STANDARD_IA"
    with refused("InvalidStorageClass"):
        s3.put_object(Bucket=bucket, Key="cool", StorageClass="WARM")
    with refused("NotImplemented"):
        s3.put_object(Bucket=local, Key="cool/a", ServerSideEncryption="AES256")
    with refused("NotImplemented"):
        s3.create_multipart_upload(Bucket=local, Key="cool/a", StorageClass="GLACIER")
    assert keys(s3, local, "cool") == []


def test_a_store_does_not_learn_the_md5_of_an_encrypted_object(cluster: GatewayCluster, s3: Any) -> None:
    cluster.add_bucket("digests", encryption=cluster.keyset)
    [md5] = {s3.put_object(Bucket="digests", Key=key, Body=b"known")["ETag"].strip('"') for key in "ab"}
    a, b = (cluster.store_client().head_object(Bucket="data", Key=f"digests/{key}")["Metadata"] for key in "ab")
    assert a != b and md5 not in str(a)


def test_a_listing_has_the_mounts_in_its_bucket(cluster: GatewayCluster, s3: Any, tmp_path: Path) -> None:
    cluster.add_bucket("outer")
    for key in ("a", "m/inner/covered", "m/z", "z/1"):
        s3.put_object(Bucket="outer", Key=key)
    (tmp_path / "file").touch()
    cluster.millpond("mounts", "add", "/outer/m/inner", f"file://{tmp_path}")
    wait_until(lambda: keys(s3, "outer", "") == ["a", "m/inner/file", "m/z", "z/1"])


def test_buckets_are_made_below_a_path_of_the_cluster(cluster: GatewayCluster, s3: Any, plain: str) -> None:
    url = cluster.start_gateway("buckets", f"--buckets-in=/{plain}/buckets")[1]
    own = cluster.client(url)
    with refused("AccessDenied"):
        cluster.client(url, cluster.new_key("--read-only")).create_bucket(Bucket="new")
    own.create_bucket(Bucket="new")
    # A bucket without a marker outlives its last object, too.
    s3.put_object(Bucket=plain, Key="buckets/old/a")
    own.delete_object(Bucket="old", Key="a")
    assert [entry["Name"] for entry in own.list_buckets()["Buckets"]] == ["new", "old"]
    for name in ("new", "old"):
        own.delete_bucket(Bucket=name)
    assert own.list_buckets()["Buckets"] == keys(s3, plain, "buckets") == []
