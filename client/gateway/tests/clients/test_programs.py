"""Programs that use a gateway with no other change than their endpoint."""

import os
import shutil
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import duckdb
import duckdb_extensions
import pyarrow.fs
import pyarrow.parquet
import pytest
from testkit.processes import Process, require, run, wait_until

from cluster import GatewayCluster, curl, keys, read


@pytest.mark.parametrize("bucket", ["plain", "sealed"], indirect=True)
def test_awscli_uploads_in_parts_and_curl_resumes(
    cluster: GatewayCluster, bucket: str, tree: Path, long_file: Path
) -> None:
    aws, back = ("aws", "--endpoint-url", cluster.url, "s3"), tree.with_name("back")
    (tree / "long").symlink_to(long_file)
    run(*aws, "sync", tree, f"s3://{bucket}/aws")
    run(*aws, "sync", f"s3://{bucket}/aws", back)
    run("diff", "-r", tree, back)
    os.truncate(back / "long", 1_234_567)
    assert curl("-C-", "-o", back / "long", run(*aws, "presign", f"s3://{bucket}/aws/long").strip())[0] == 206
    run("cmp", long_file, back / "long")
    shutil.rmtree(back)
    run(*aws, "rm", "--recursive", f"s3://{bucket}/aws")
    assert keys(cluster.client(), bucket, "aws") == []


def test_awscli_uploads_a_file_after_an_empty_one(cluster: GatewayCluster, s3: Any, plain: str, tmp_path: Path) -> None:
    source, settings = tmp_path / "source", tmp_path / "config"
    source.mkdir()
    (source / "a").write_text("")
    (source / "b").write_text("b")
    # So both take the same connection.
    settings.write_text("[default]\ns3 =\n  max_concurrent_requests = 1\n")
    aws = ("env", f"AWS_CONFIG_FILE={settings}", "aws", "--cli-read-timeout=10", "--endpoint-url", cluster.url)
    run(*aws, "s3", "sync", source, f"s3://{plain}/after-empty")
    assert read(s3, plain, "after-empty/b") == b"b"


def test_rclone(cluster: GatewayCluster, bucket: str, tree: Path) -> None:
    access, secret = cluster.key.split(":")
    remote = f":s3,provider=Other,endpoint='{cluster.url}',access_key_id={access},secret_access_key={secret}:{bucket}"
    rclone = ("rclone", "--retries=1", "--low-level-retries=1", "--s3-upload-cutoff=1k")
    run(*rclone, "copy", tree, f"{remote}/rclone")
    run(*rclone, "check", "--download", tree, f"{remote}/rclone")
    assert run(*rclone, "lsl", f"{remote}/rclone/empty") == run(*rclone, "lsl", tree / "empty")


def test_s3cmd(cluster: GatewayCluster, bucket: str, tree: Path) -> None:
    s3cmd = (
        "s3cmd",
        "--no-ssl",
        f"--host={cluster.gateway_address}",
        f"--host-bucket={cluster.gateway_address}",
        "--max-retries=0",
    )
    run(*s3cmd, "sync", f"{tree}/", f"s3://{bucket}/s3cmd/")
    run(*s3cmd, "sync", f"s3://{bucket}/s3cmd/", f"{tree}-back/")
    run("diff", "-r", tree, f"{tree}-back")
    run(*s3cmd, "mv", f"s3://{bucket}/s3cmd/a b+c", f"s3://{bucket}/s3cmd/moved")
    assert "File size: 500" in run(*s3cmd, "info", f"s3://{bucket}/s3cmd/moved")


def test_s3cmd_signs_with_version_2(cluster: GatewayCluster, s3: Any, plain: str, tree: Path) -> None:
    address = cluster.gateway_address
    s3cmd = ("s3cmd", "--no-ssl", f"--host={address}", f"--host-bucket={address}", "--max-retries=0", "--signature-v2")
    run(*s3cmd, "put", tree / "a b+c", f"s3://{plain}/v2/")
    assert "v2/a b+c" in run(*s3cmd, "ls", f"s3://{plain}/v2/")
    assert s3.get_object(Bucket=plain, Key="v2/a b+c")["Body"].read() == (tree / "a b+c").read_bytes()


def test_s3fs(cluster: GatewayCluster, s3: Any, plain: str, tree: Path, tmp_path: Path) -> None:
    require("s3fs")
    point = tmp_path / "mnt"
    point.mkdir()
    with ExitStack() as cleanup:
        Process(cleanup, tmp_path, "s3fs", plain, point, "-f", "-o", f"url={cluster.url},use_path_request_style")
        wait_until(point.is_mount)
        run("cp", "-a", tree, point / "s3fs")
        (point / "s3fs").rename(point / "s3fs-moved")
        run("diff", "-r", tree, point / "s3fs-moved")
        assert read(s3, plain, "s3fs-moved/a b+c") == b"a b+c" * 100
        shutil.rmtree(point / "s3fs-moved")
    assert keys(s3, plain, "s3fs") == []


def test_the_second_run_of_duckdb_sends_no_request_to_the_store(cluster: GatewayCluster) -> None:
    cluster.add_bucket("tables", metadata_ttl="1h")
    access, secret = cluster.key.split(":")
    files = pyarrow.fs.S3FileSystem(endpoint_override=cluster.url, access_key=access, secret_key=secret)
    table = pyarrow.table({"n": range(300_000), "part": [n % 3 for n in range(300_000)]})
    pyarrow.parquet.write_to_dataset(table, "tables/numbers", ["part"], filesystem=files)
    duckdb_extensions.import_extension("httpfs")

    def query(url: str) -> None:
        with duckdb.connect(config={"autoinstall_known_extensions": False}) as database:
            endpoint = f"ENDPOINT '{url.removeprefix('http://')}', URL_STYLE 'path', USE_SSL false"
            database.sql(f"CREATE SECRET (TYPE s3, {endpoint}, KEY_ID '{access}', SECRET '{secret}')")
            assert database.sql("SELECT sum(n) FROM 's3://tables/numbers/*/*.parquet'").fetchall() == [
                (sum(range(300_000)),)
            ]

    query(cluster.url)
    cluster.store.take_requests()
    query(cluster.url)
    assert cluster.store.take_requests()["requests"] == 0
    # Another gateway finds the data at the node.
    query(cluster.start_gateway("second")[1])
    assert cluster.store.take_requests()["gets"] == 0
    assert pyarrow.parquet.read_table("tables/numbers", filesystem=files).sort_by("n")["n"] == table["n"]
