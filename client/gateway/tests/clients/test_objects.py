"""The operations of S3 with boto3, on each kind of store."""

import base64
import hashlib
import random
import zlib
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from cluster import GatewayCluster, keys, read, refused


def test_metadata_is_stored_copied_and_replaced(cluster: GatewayCluster, s3: Any, bucket: str) -> None:
    given = {"Metadata": {"trained-by": "team a"}, "ContentType": "text/x-own", "ContentEncoding": "br"}
    # Over HTTPS, boto3 sends chunks with a trailer.
    put = cluster.client(cluster.node_url).put_object(Bucket=bucket, Key="meta/a +ü%", Body=b"hello", **given)
    assert s3.head_object(Bucket=bucket, Key="meta/a +ü%")["ETag"] == put["ETag"]
    s3.copy_object(Bucket=bucket, Key="meta/b", CopySource=f"{bucket}/meta/a +ü%")
    for key in ("meta/a +ü%", "meta/b"):
        found = s3.get_object(Bucket=bucket, Key=key)
        assert {name: found.get(name) for name in given} == given
        assert found["Body"].read() == b"hello"
    copy = {"Bucket": bucket, "Key": "meta/b"}
    s3.copy_object(**copy, CopySource=copy, Metadata={"new": "1"}, MetadataDirective="REPLACE")
    assert s3.head_object(**copy)["Metadata"] == {"new": "1"}
    assert s3.get_object(**copy, ResponseContentType="a/b")["ContentType"] == "a/b"


@pytest.mark.parametrize("bucket", ["local", "versioned", "azure"], indirect=True)
def test_tags_are_stored_changed_and_deleted(s3: Any, bucket: str) -> None:
    at, tags = {"Bucket": bucket, "Key": "tagged"}, [{"Key": "b", "Value": "2"}]
    s3.put_object(**at, Body=b"x", Tagging="a=x%20y")
    assert s3.get_object_tagging(**at)["TagSet"] == [{"Key": "a", "Value": "x y"}]
    s3.put_object_tagging(**at, Tagging={"TagSet": tags})
    s3.copy_object(Bucket=bucket, Key="tagged-copy", CopySource=at)
    assert s3.get_object_tagging(Bucket=bucket, Key="tagged-copy")["TagSet"] == tags
    s3.delete_object_tagging(**at)
    assert s3.get_object_tagging(**at)["TagSet"] == []
    with refused("NoSuchKey"):
        s3.get_object_tagging(Bucket=bucket, Key="untagged")


def test_conditional_writes_lose_no_update(s3: Any, bucket: str) -> None:
    at = {"Bucket": bucket, "Key": "commit"}
    first = s3.put_object(**at, Body=b"1", IfNoneMatch="*")["ETag"]
    second = s3.put_object(**at, Body=b"22", IfMatch=first)["ETag"]
    for condition in ({"IfNoneMatch": "*"}, {"IfMatch": first}, {"IfNoneMatch": second}):
        with refused("PreconditionFailed"):
            s3.put_object(**at, Body=b"lost", **condition)
    assert read(s3, bucket, "commit") == b"22"


def test_an_upload_moves_between_gateways(cluster: GatewayCluster, s3: Any, bucket: str) -> None:
    other, data = cluster.client(cluster.node_url), random.Random(2).randbytes(5 << 20)
    gateway, url = cluster.start_gateway(f"short-{bucket}", "--nodes-only")
    first, at = cluster.client(url), {"Bucket": bucket, "Key": "parts/whole"}
    s3.put_object(Bucket=bucket, Key="digits", Body=b"0123456789")
    at["UploadId"] = first.create_multipart_upload(
        **at, Metadata={"a": "b"}, ChecksumAlgorithm="CRC32", ChecksumType="FULL_OBJECT"
    )["UploadId"]
    first.upload_part(**at, PartNumber=1, Body=b"replaced")
    first.upload_part_copy(**at, PartNumber=4, CopySource=f"{bucket}/digits", CopySourceRange="bytes=2-4")
    assert gateway.stop() == 0
    other.upload_part(**at, PartNumber=1, Body=data)
    assert [upload["UploadId"] for upload in s3.list_multipart_uploads(Bucket=bucket)["Uploads"]] == [at["UploadId"]]
    assert keys(s3, bucket, ".") == []

    parts = {"Parts": [{name: part[name] for name in ("PartNumber", "ETag")} for part in s3.list_parts(**at)["Parts"]]}
    with refused("BadDigest"):
        s3.complete_multipart_upload(**at, MultipartUpload=parts, ChecksumCRC32="AAAAAA==")
    checksum = base64.b64encode(zlib.crc32(data + b"234").to_bytes(4, "big")).decode()
    s3.complete_multipart_upload(**at, MultipartUpload=parts, ChecksumCRC32=checksum)
    assert read(other, bucket, "parts/whole") == data + b"234"
    assert other.head_object(Bucket=bucket, Key="parts/whole")["Metadata"] == {"a": "b"}
    assert "Uploads" not in s3.list_multipart_uploads(Bucket=bucket)
    with refused("NoSuchUpload"):
        other.list_parts(**at)


@pytest.mark.parametrize("bucket", ["plain", "sealed", "local"], indirect=True)
def test_many_objects_are_listed_and_deleted(s3: Any, bucket: str, pytestconfig: pytest.Config) -> None:
    names = sorted(f"many/{n % 3}/{n} +ü" for n in range(50 if pytestconfig.getoption("quick") else 5000))
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(lambda name: s3.put_object(Bucket=bucket, Key=name, Body=name), names))
    assert keys(s3, bucket, "many/") == names
    pages = s3.get_paginator("list_objects").paginate(Bucket=bucket, Prefix="many/", PaginationConfig={"PageSize": 17})
    assert [(entry["Key"], entry["Size"]) for entry in pages.search("Contents")] == [
        (n, len(n.encode())) for n in names
    ]
    for start in range(0, len(names), 1000):
        assert "Errors" not in s3.delete_objects(
            Bucket=bucket, Delete={"Objects": [{"Key": name} for name in names[start : start + 1000]]}
        )
    assert keys(s3, bucket, "many/") == []


def test_all_checksums_are_verified(s3: Any, plain: str) -> None:
    data = b"123456789"
    sums = {"CRC32": "cbf43926", "CRC32C": "e3069283", "CRC64NVME": "ae8b14860a799888"}
    sums |= {"SHA1": hashlib.sha1(data).hexdigest(), "SHA256": hashlib.sha256(data).hexdigest()}
    for name, digits in sums.items():
        given = {f"Checksum{name}": base64.b64encode(bytes.fromhex(digits)).decode()}
        assert given.items() <= s3.put_object(Bucket=plain, Key="summed", Body=data, **given).items()
        with refused("BadDigest"):
            s3.put_object(Bucket=plain, Key="summed", Body=b"other", **given)
    assert read(s3, plain, "summed") == data


def test_old_versions_are_read_and_restored(s3: Any, versioned: str) -> None:
    at = {"Bucket": versioned, "Key": "model"}
    assert s3.get_bucket_versioning(Bucket=versioned)["Status"] == "Enabled"
    old, new = (s3.put_object(**at, Body=body)["VersionId"] for body in (b"old", b"newer"))
    assert s3.head_object(**at)["VersionId"] == new
    marker = s3.delete_object(**at)["VersionId"]
    with refused("NoSuchKey"):
        s3.get_object(**at)
    listed = s3.list_object_versions(Bucket=versioned, Prefix="model")
    assert [entry["VersionId"] for entry in listed["DeleteMarkers"] + listed["Versions"]] == [marker, new, old]
    assert read(s3, versioned, "model", VersionId=old) == b"old"
    s3.delete_object(**at, VersionId=marker)
    assert read(s3, versioned, "model") == b"newer"
    s3.copy_object(**at, CopySource={**at, "VersionId": old})
    assert read(s3, versioned, "model") == b"old"


def test_unsupported_requests_change_nothing(s3: Any, plain: str) -> None:
    at = {"Bucket": plain, "Key": "kept"}
    s3.put_object(**at, Body=b"kept")
    with refused("InvalidArgument"):
        s3.delete_object(**at, VersionId="other")
    with refused("NotImplemented"):
        s3.put_object(**at, ServerSideEncryption="aws:kms")
    with refused("NotImplemented"):
        s3.put_object_acl(**at, ACL="public-read")
    assert read(s3, plain, "kept", VersionId="null") == b"kept"
