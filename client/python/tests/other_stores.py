"""Mounts of stores that others wrote."""

import base64
import os

from processes import Process, free_ports, is_listening, require, run, wait_until
from servers import Cluster


def mount_seaweedfs(cluster: Cluster) -> str:
    """Starts SeaweedFS, and returns the URL of a bucket of it."""
    require("weed")
    names = [f"{server}.port{kind}" for server in ("s3", "master", "volume", "filer") for kind in ("", ".grpc")]
    ports = free_ports(len(names))
    flags = [f"-{name}={port}" for name, port in zip(names, ports, strict=True)]
    flags += ["-dir=.", "-ip=127.0.0.1", "-master.telemetry=false", "-master.peers=none", "-volume.max=32"]
    flags += ["-s3", "-s3.port.iceberg=0", "-s3.localSocket=s3.sock", "-filer.localSocket=filer.sock"]
    keys = ("AWS_ACCESS_KEY_ID=test", "AWS_SECRET_ACCESS_KEY=secret")
    server = Process(cluster.cleanup, cluster.dir / "weed", "env", *keys, "weed", "-logtostderr", "server", *flags)
    cluster.cleanup.callback(server.child.kill)
    wait_until(lambda: is_listening(ports[0]))
    url = f"http://127.0.0.1:{ports[0]}"
    run("rclone", "mkdir", f":s3,provider=Other,access_key_id=test,secret_access_key=secret,endpoint='{url}':bucket")
    return cluster.add_mount("seaweedfs", "s3://bucket", endpoint=url, access_key_id="test", secret_access_key="secret")


def mount_azurite(cluster: Cluster) -> str:
    """Starts an emulator of Azure, and returns the URL of a container of it."""
    require("azurite-blob")
    [port], key = free_ports(1), base64.b64encode(b"the key of the test").decode()
    os.environ["AZURITE_ACCOUNTS"] = f"test:{key}"
    flags = ("--blobPort", port, "--silent", "--disableTelemetry", "--skipApiVersionCheck")
    cluster.cleanup.callback(Process(cluster.cleanup, cluster.dir / "azure", "azurite-blob", *flags).child.kill)
    wait_until(lambda: is_listening(port))
    url = f"http://127.0.0.1:{port}/test"
    run("rclone", "mkdir", f":azureblob,account=test,key='{key}',endpoint='{url}':blobs")
    return cluster.add_mount("azure", "az://blobs", endpoint=url, account="test", access_key=key)
