"""A small S3 client, for the store and for the gateway."""

import hashlib
import hmac
import stat
import time
from contextlib import closing
from dataclasses import dataclass
from http.client import HTTPConnection, HTTPMessage
from urllib.parse import quote, urlencode
from xml.etree import ElementTree

from steps import LINK_TARGETS, describe_entry, to_letters

SIGNED_HEADERS = "host;x-amz-content-sha256;x-amz-date"


@dataclass(frozen=True)
class Response:
    status: int
    headers: HTTPMessage
    body: bytes


class Bucket:
    def __init__(self, address: str, name: str, access_key: str, secret_key: str) -> None:
        self.address = address
        self.name = name
        self.access_key = access_key
        self.secret_key = secret_key
        self.texts: dict[tuple[str, int], str] = {}

    @staticmethod
    def of(options: dict[str, str]) -> "Bucket":
        """Returns the bucket of the S3 server that a mount reaches with `options`."""
        address = options["endpoint"].removeprefix("http://")
        return Bucket(address, "data", options["access_key_id"], options["secret_access_key"])

    def request(self, method: str, key: str, body: bytes = b"", query: str = "") -> Response:
        path = quote(f"/{self.name}/{key}")
        with closing(HTTPConnection(self.address, timeout=120)) as connection:
            connection.request(method, f"{path}?{query}" if query else path, body, self.sign(method, path, query, body))
            response = connection.getresponse()
            return Response(response.status, response.headers, response.read())

    def sign(self, method: str, path: str, query: str, body: bytes) -> dict[str, str]:
        """Returns the headers of AWS Signature Version 4. The query must be sorted."""
        now = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
        scope = f"{now[:8]}/us-east-1/s3/aws4_request"
        body_hash = hashlib.sha256(body).hexdigest()
        headers = dict(zip(SIGNED_HEADERS.split(";"), (self.address, body_hash, now), strict=True))
        lines = [f"{name}:{value}" for name, value in headers.items()]
        request = "\n".join([method, path, query, *lines, "", SIGNED_HEADERS, body_hash])
        text = "\n".join(["AWS4-HMAC-SHA256", now, scope, hashlib.sha256(request.encode()).hexdigest()])
        signature = f"AWS4{self.secret_key}".encode()
        for part in [*scope.split("/"), text]:
            signature = hmac.digest(signature, part.encode(), "sha256")
        fields = f"Credential={self.access_key}/{scope}, SignedHeaders={SIGNED_HEADERS}, Signature={signature.hex()}"
        return {**headers, "authorization": f"AWS4-HMAC-SHA256 {fields}"}

    def etags(self, prefix: str) -> dict[str, str]:
        """Lists the keys below `prefix`, without it."""
        listing = self.request("GET", "", query=urlencode({"list-type": 2, "prefix": prefix}))
        assert listing.status == 200, listing
        objects = ElementTree.fromstring(listing.body).findall("{*}Contents")
        return {item.findtext("{*}Key", "").removeprefix(prefix): item.findtext("{*}ETag", "") for item in objects}

    def remove_all(self, prefix: str) -> None:
        for name in self.etags(prefix):
            self.request("DELETE", prefix + name)

    def survey(self, prefix: str, unit: int, with_modes: bool) -> str:
        """Returns the tree below `prefix`, as the manual says that a mount shows it."""
        etags = {name: etag for name, etag in self.etags(prefix).items() if name and ".millpond-" not in name}
        entries: dict[str, str] = {}
        for name, etag in etags.items():
            # A directory needs no object, and hides a file of its name.
            for parent in (name[:end] for end in range(len(name) - 1) if name[end] == "/"):
                if f"{parent}/" not in etags:
                    entries[parent] = describe_entry(parent, "dir", "", "755" if with_modes else None)
            path = name.removesuffix("/")
            kind = "file" if path == name else "dir"
            mode = None
            if with_modes:
                headers = self.request("HEAD", prefix + name).headers
                bits = int(headers.get("x-amz-meta-mode", 0o644 if kind == "file" else 0o755))
                kind = "link" if stat.S_ISLNK(bits) else kind
                mode = f"{stat.S_IMODE(bits):o}"
            entries[path] = describe_entry(path, kind, self.text(prefix + name, etag, unit), mode)
        return " ".join(sorted(entries.values()))

    def text(self, key: str, etag: str, unit: int) -> str:
        """Returns an object's letters, or a link's target. An ETag is a hash, so each content is fetched only once."""
        if (etag, unit) not in self.texts:
            found = self.request("GET", key)
            target = next((name for name in LINK_TARGETS if found.body == name.encode()), None)
            text = target or to_letters(found.body, unit)
            if found.headers["ETag"] != etag:
                return text
            self.texts[etag, unit] = text
        return self.texts[etag, unit]
