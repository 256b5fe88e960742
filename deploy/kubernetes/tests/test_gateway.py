"""The chart's gateways at a real cluster. No pod runs: the tests start the pod's command with its settings."""

import hashlib
import json
import random
import ssl
import threading
from collections.abc import Iterator
from contextlib import ExitStack, closing
from http.client import HTTPConnection, HTTPException, HTTPResponse, HTTPSConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from xml.etree import ElementTree

import pytest
from testkit.cluster import Cluster
from testkit.processes import is_listening, program, run, wait_until

from manifests import helm_template, parse, pod_templates

SERVICE = "millpond-gateway.millpond.svc:9000"
# More than the buffers of a socket hold, so that a download that is not read stays in progress.
CONTENT = random.Random(0).randbytes(24 << 20)
COMMIT = "c" * 40
CONFIG = b'{"model_type": "bert"}'
CONFIG_HASH = hashlib.sha1(b"blob %d\0" % len(CONFIG) + CONFIG).hexdigest()

Secrets = dict[str, dict[str, str]]


class Hub(BaseHTTPRequestHandler):
    """A model hub at which each repository has one commit with the file config.json."""

    def do_GET(self) -> None:
        if "/resolve/" in self.path:
            body = CONFIG
        elif "/tree/" in self.path:
            body = json.dumps(
                [{"type": "file", "path": "config.json", "size": len(CONFIG), "oid": CONFIG_HASH}]
            ).encode()
        else:
            body = json.dumps(
                {"sha": COMMIT, "private": False, "gated": False, "siblings": [{"rfilename": "config.json"}]}
            ).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.send_header("ETag", f'"{CONFIG_HASH}"')
        self.send_header("X-Repo-Commit", COMMIT)
        self.end_headers()
        if self.command == "GET":
            self.wfile.write(body)

    do_HEAD = do_GET


class Gateway:
    """The command of a gateway's pod under the chart's `values`. It gets directories as volumes, and free ports."""

    def __init__(self, cluster: Cluster, name: str, values: str, secrets: Secrets | None = None) -> None:
        self.cleanup = cluster.cleanup
        objects = parse(helm_template(f"--set=gateway.enabled=true,{values}"))
        pod = dict(pod_templates(objects))["millpond-gateway"]["spec"]
        [self.container] = pod["containers"]
        secrets = {"millpond-client-token": {"token": cluster.new_token("client")}, **(secrets or {})}

        root = cluster.dir / name
        volumes = {volume["name"]: volume for volume in pod["volumes"]}
        for mount in self.container["volumeMounts"]:
            directory = root / mount["mountPath"].lstrip("/")
            directory.mkdir(parents=True)
            source = volumes[mount["name"]].get("secret")
            if source and not source.get("optional"):
                for key, text in secrets[source["secretName"]].items():
                    (directory / key).write_text(text)
                    (directory / key).chmod(0o644)

        variables = {"AWS_EC2_METADATA_DISABLED": "true"}
        for variable in self.container["env"]:
            value = variable.get("value", "")
            if source := variable.get("valueFrom", {}).get("secretKeyRef"):
                value = secrets[source["name"]][source["key"]]
            elif value.startswith("/"):
                # The rest of a pod's file system is read-only, and has no Secrets.
                assert any(Path(value).is_relative_to(mount["mountPath"]) for mount in self.container["volumeMounts"])
                value = f"{root}{value}"
            elif value.startswith("0.0.0.0:"):
                # Not loopback, where a gateway asks for no key.
                value = "0.0.0.0:0"
            variables[variable["name"]] = value
        variables["MILLPOND_COORDINATOR"] = cluster.address

        command = [program("millpond"), *self.container["command"][1:], *self.container.get("args", [])]
        self.process = cluster.start(name, "env", "-i", *map("=".join, variables.items()), *command)
        fields = self.process.ready()
        self.port = int(fields["listen"].rpartition(":")[2])
        self.admin_port = int(fields["admin"].rpartition(":")[2])

    def request(
        self, method: str, path: str, key: str = "", body: bytes | None = None, tls: ssl.SSLContext | None = None
    ) -> HTTPResponse:
        """Sends a request as it arrives through the Service. The `key` is ACCESS_KEY:SECRET_KEY."""
        connection = (
            HTTPSConnection("127.0.0.1", self.port, timeout=60, context=tls)
            if tls
            else HTTPConnection("127.0.0.1", self.port, timeout=60)
        )
        self.cleanup.callback(connection.close)
        headers = {"Host": SERVICE}
        if key and path.startswith("/v1/"):
            headers["Authorization"] = f"Bearer {key}"
        elif key:
            headers["x-access-key"], headers["x-secret-key"] = key.split(":")
        connection.request(method, path, body, headers)
        return connection.getresponse()

    def admin_status(self, path: str) -> int:
        with closing(HTTPConnection("127.0.0.1", self.admin_port, timeout=60)) as connection:
            connection.request("GET", path)
            return connection.getresponse().status


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    (tmp_path / "store").mkdir()
    (tmp_path / "store/file").write_bytes(CONTENT)
    with ExitStack() as cleanup:
        started = Cluster(cleanup, tmp_path)
        started.start_coordinators()
        started.start_node("--memory=64MiB", "--local-socket=off").ready()
        started.add_mount("/data", (tmp_path / "store").as_uri())
        yield started


def test_two_gateways_share_keys_and_an_upload_over_https(cluster: Cluster, tmp_path: Path) -> None:
    certificate, private_key = tmp_path / "tls.crt", tmp_path / "tls.key"
    subject = ["-subj", "/CN=gateway", "-addext", "subjectAltName=IP:127.0.0.1"]
    run(
        "openssl",
        "req",
        "-x509",
        "-newkey",
        "rsa:2048",
        "-nodes",
        *subject,
        "-keyout",
        private_key,
        "-out",
        certificate,
    )
    secrets = {"certificate": {path.name: path.read_text() for path in [certificate, private_key]}}
    first, second = (Gateway(cluster, name, "gateway.tlsSecret=certificate", secrets) for name in ["first", "second"])
    tls = ssl.create_default_context(cafile=certificate)
    assert first.request("GET", "/data/file", tls=tls).status == 403
    with pytest.raises((HTTPException, ConnectionError)):
        first.request("GET", "/_health")

    key = cluster.new_token("s3")
    for gateway in [first, second]:
        assert gateway.request("GET", "/data/file", key, tls=tls).read() == CONTENT
        for probe in ["startupProbe", "livenessProbe", "readinessProbe"]:
            assert gateway.admin_status(gateway.container[probe]["httpGet"]["path"]) == 200
        assert gateway.admin_status("/metrics") == 200

    begun = ElementTree.parse(first.request("POST", "/data/new?uploads", key, tls=tls))
    upload = f"/data/new?uploadId={begun.findtext('{*}UploadId')}"
    etag = second.request("PUT", f"{upload}&partNumber=1", key, b"a part", tls).headers["ETag"]
    parts = (
        f"<CompleteMultipartUpload><Part><PartNumber>1</PartNumber><ETag>{etag}</ETag></Part></CompleteMultipartUpload>"
    )
    assert b"<CompleteMultipartUploadResult" in first.request("POST", upload, key, parts.encode(), tls).read()
    assert second.request("GET", "/data/new", key, tls=tls).read() == b"a part"


def test_the_smallest_gateway_takes_keys_from_a_secret_and_ends_its_download_at_sigterm(cluster: Cluster) -> None:
    values = "gateway.insecurePlaintext=true,gateway.keysSecret=own,gateway.resources.limits.memory=128Mi"
    gateway = Gateway(cluster, "gateway", values, {"own": {"keys": "FIRST:secret\nSECOND:other read-only\n"}})
    for key in ["", "SECOND:wrong"]:
        assert gateway.request("GET", "/v1/files/data/file", key).status in {401, 403}
    download = gateway.request("GET", "/v1/files/data/file", "SECOND:other")
    gateway.process.child.terminate()
    wait_until(lambda: not is_listening(gateway.port), "the gateway accepts no connection")
    assert download.read() == CONTENT
    assert gateway.process.child.wait(30) == 0


def test_a_client_of_the_hub_needs_only_the_address(cluster: Cluster) -> None:
    hub = cluster.cleanup.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Hub))
    threading.Thread(target=hub.serve_forever, daemon=True).start()
    cluster.cleanup.callback(hub.shutdown)
    gateway = Gateway(cluster, "gateway", "gateway.insecurePlaintext=true")
    cluster.add_mount("/hub", "hf://", endpoint=f"http://127.0.0.1:{hub.server_port}", hub_rights="true")
    wait_until(lambda: gateway.request("GET", "/v1/hub/api/models/owner/model").status == 200, "the mount is served")
    redirect = gateway.request("GET", "/v1/hub/owner/model/resolve/main/config.json")
    assert redirect.headers["X-Repo-Commit"] == COMMIT
    assert gateway.request("GET", redirect.headers["Location"]).read() == CONFIG
