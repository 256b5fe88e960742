"""Encrypted data through mounts, gateways, and the tools of its formats."""

import os
import re
import shutil
import sys
from pathlib import Path
from typing import Any

from testkit.processes import program, run

from cluster import GatewayCluster, keys, read, refused

MANUAL = Path(__file__).parents[4] / "docs/optional/encryption.md"


def test_one_mount_writes_and_everything_else_reads(
    cluster: GatewayCluster, s3: Any, long_file: Path, tmp_path: Path
) -> None:
    cluster.add_bucket("vault", encryption=cluster.keyset, encrypt_names="true", compression="zstd")
    writer, reader = cluster.mount("/vault", name="writer"), cluster.mount("/vault", name="reader")
    (writer / "run").mkdir()
    shutil.copyfile(long_file, writer / "run/checkpoint")
    run(program("millpond"), "keys", "rotate", cluster.keyset)
    run("cmp", long_file, reader / "run/checkpoint")
    s3.download_file("vault", "run/checkpoint", tmp_path / "file")
    run("cmp", long_file, tmp_path / "file")

    # The program in the manual decrypts with Tink.
    [key] = [key for key in keys(cluster.store_client(), "data", "vault/") if not key.endswith("/")]
    assert "checkpoint" not in key
    cluster.store_client().download_file("data", key, tmp_path / "object")
    assert (tmp_path / "object").stat().st_size < long_file.stat().st_size * 0.6
    [source] = re.findall(r"```python\n(.*?)```", MANUAL.read_text(), re.DOTALL)
    run(sys.executable, "-c", source, cluster.keyset, tmp_path / "object", tmp_path / "file.zst", "checkpoint")
    run("zstd", "-df", tmp_path / "file.zst")
    run("cmp", long_file, tmp_path / "file")
    shutil.rmtree(tmp_path)


def test_a_mount_changes_a_file_that_it_has_begun_to_send(cluster: GatewayCluster, s3: Any, sealed: str) -> None:
    point, expected = cluster.mount("/sealed", name="changer"), bytearray(b"data" * (14 << 20))
    (point / "before").mkdir()
    with (point / "before/f").open("wb") as file:
        file.write(expected)
        file.seek(0)
        file.write(b"head")
    expected[:4] = b"head"
    assert read(s3, sealed, "before/f") == expected
    os.truncate(point / "before/f", 10)
    with (point / "before/f").open("ab") as file:
        file.write(b"tail")
    (point / "before").rename(point / "after")
    assert read(s3, sealed, "after/f") == b"headdatadatail"


def test_a_modified_object_is_an_error_and_no_timeout(cluster: GatewayCluster, s3: Any) -> None:
    cluster.add_bucket("modified", encryption=cluster.keyset)
    s3.put_object(Bucket="modified", Key="good", Body=b"x" * 100_000)
    store = cluster.store_client()
    store.put_object(Bucket="data", Key="modified/bad", Body=read(store, "data", "modified/good")[:-1])
    cluster.millpond("fs", "refresh", "/modified/bad")
    with refused("InternalError"):
        read(s3, "modified", "bad")


def test_disks_of_nodes_hold_no_plaintext_and_survive_a_restart(cluster: GatewayCluster, s3: Any) -> None:
    cluster.add_bucket("cached", metadata_ttl="1h")
    data = b"confidential" * 12_345
    cluster.store_client().put_object(Bucket="data", Key="cached/f", Body=data)
    assert read(s3, "cached", "f") == data
    assert cluster.node.stop() == 0
    files = [file for file in (cluster.dir / "node").rglob("*") if 0 <= file.stat().st_size - len(data) < 4096]
    assert files and not any(b"confidential" in file.read_bytes() for file in files)
    cluster.start_serving_node()
    cluster.store.take_requests()
    assert read(cluster.client(cluster.node_url), "cached", "f") == data
    assert cluster.store.take_requests()["gets"] == 0
