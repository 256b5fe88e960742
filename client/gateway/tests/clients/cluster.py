"""A coordinator, a node with encrypted disks, and two gateways: a process of its own, and the node's with HTTPS."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import boto3
import pytest
from botocore.config import Config
from botocore.exceptions import ClientError
from testkit.cluster import FREE_PORT, Cluster
from testkit.processes import Process, program, run, wait_until

ORIGIN = "https://app.example"


class GatewayCluster(Cluster):
    def __init__(self, cleanup: ExitStack, directory: Path) -> None:
        super().__init__(cleanup, directory, "--death-timeout=30s")
        self.start_coordinators()
        self.certificate, self.keyset = directory / "tls.pem", directory / "keys.json"
        subject = ("-subj", "/CN=gateway", "-addext", "subjectAltName=IP:127.0.0.1")
        run("openssl", "req", "-x509", "-nodes", *subject, "-keyout", directory / "tls.key", "-out", self.certificate)
        run(program("millpond"), "keys", "create", self.keyset)
        self.start_serving_node()
        self.url = self.start_gateway("gateway", f"--cors-origin={ORIGIN}", "--domain=s3.example")[1]
        self.gateway_address = self.url.removeprefix("http://")
        self.key = self.new_key()

    def start_serving_node(self) -> None:
        cache = ("--memory=128MiB", "--disk-capacity=2GiB", "--encrypt-disks")
        gateway = ("--s3-listen=127.0.0.1:0", "--s3-tls-certificate=../tls.pem", "--s3-tls-key=../tls.key")
        self.node = self.start_node(*cache, *gateway, name="node")
        self.node_url = "https://" + self.node.ready()["s3"]

    def start_gateway(self, name: str, *flags: str) -> tuple[Process, str]:
        own = (*FREE_PORT, "--state-dir=state", "--coordinator", self.address)
        gateway = self.start(name, program("millpond"), "gateway", *own, *flags)
        return gateway, "http://" + gateway.ready()["listen"]

    def new_key(self, *flags: str) -> str:
        return self.new_token("s3", *flags)

    def add_store(self, name: str, uri: str, **options: object) -> None:
        """Serves a store as the bucket `name`."""
        self.add_mount(f"/{name}", uri, **options)
        both = self.client(), self.client(self.node_url)
        wait_until(lambda: all(s3.list_buckets(Prefix=name)["Buckets"] for s3 in both))

    def add_bucket(self, name: str, **options: object) -> None:
        """Serves the keys `name/…` of the test store as the bucket `name`."""
        self.store_client().put_object(Bucket="data", Key=f"{name}/")
        self.add_store(name, f"s3://data/{name}", **self.store.options, **options)

    def client(self, url: str = "", key: str = "", **config: object) -> Any:
        access, secret = (key or self.key).split(":")
        # A repeated request would hide a failure.
        settings = Config(retries={"total_max_attempts": 1}, **{"signature_version": "s3v4", **config})
        keys = {"aws_access_key_id": access, "aws_secret_access_key": secret}
        return boto3.client("s3", endpoint_url=url or self.url, verify=str(self.certificate), config=settings, **keys)

    def store_client(self) -> Any:
        store = self.store.options
        return self.client(store["endpoint"], f"{store['access_key_id']}:{store['secret_access_key']}")


def read(s3: Any, bucket: str, key: str, **parameters: object) -> bytes:
    return bytes(s3.get_object(Bucket=bucket, Key=key, **parameters)["Body"].read())


def keys(s3: Any, bucket: str, prefix: str) -> list[str]:
    pages = s3.get_paginator("list_objects_v2").paginate(Bucket=bucket, Prefix=prefix)
    return [entry["Key"] for page in pages for entry in page.get("Contents", [])]


@contextmanager
def refused(code: str) -> Iterator[None]:
    with pytest.raises(ClientError) as failure:
        yield
    assert failure.value.response["Error"]["Code"] == code, failure.value


def curl(*flags: object) -> tuple[int, str]:
    """Returns the status and the output of a request."""
    output = run("curl", "-sS", "-w", "%{http_code}", *flags)
    return int(output[-3:]), output[:-3]
