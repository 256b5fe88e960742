"""One class for each protocol: its paths, and its options."""

import dataclasses
from typing import Any, ClassVar

from fsspec.utils import stringify_path

from millpond._options import Options
from millpond._urls import as_url, starts_with_address
from millpond.fsspec._operations import Operations

_DEFAULT_PORT = 7000


class MillpondFileSystem(Operations):
    """The namespace of a cluster: ``millpond://HOST:7000/data/x``. Takes the options of `millpond.Options`.

    Paths keep the address, as those of S3 keep the bucket: ``HOST:7000/data/x``. So one instance serves any cluster,
    and libraries can turn a path back into a URL. A path without an address belongs to the option ``coordinator``.

    >>> import asyncio, fsspec
    >>> async def copy_through_memory():
    ...     fs = fsspec.filesystem("millpond", asynchronous=True)
    ...     await fs._pipe({f"{url}/a": b"first", f"{url}/b": b"second"})
    ...     return await fs._cat_ranges([f"{url}/a", f"{url}/b"], 0, 3)
    >>> asyncio.run(copy_through_memory())
    [b'fir', b'sec']
    """

    protocol = "millpond"

    @classmethod
    def _strip_protocol(cls, path: Any) -> Any:
        if isinstance(path, list):
            return [cls._strip_protocol(each) for each in path]
        path = stringify_path(path)
        url = as_url(path) if path.startswith("millpond:/") else None
        if url:
            address, slash, rest = url.removeprefix("millpond://").partition("/")
            if address and not starts_with_address(address):
                address = f"{address}:{_DEFAULT_PORT}"
            path = address + slash + rest
        return path.rstrip("/") or "/"

    @classmethod
    def _parent(cls, path: Any) -> str:
        directory = str(cls._strip_protocol(path)).rpartition("/")
        return directory[0] or directory[1]

    @staticmethod
    def _get_kwargs_from_urls(path: str) -> dict[str, str]:
        address = path.removeprefix("millpond://").partition("/")[0] if path.startswith("millpond://") else ""
        return {"coordinator": address} if address else {}

    def unstrip_protocol(self, name: Any) -> str:
        path = str(self._strip_protocol(name))
        return f"millpond://{path}" if starts_with_address(path) else f"millpond:///{path.lstrip('/')}"


class _StoreFileSystem(Operations):
    """A store by its own URLs. With the option ``coordinator`` it is read through that cluster, else directly."""

    # The names that the store's own fsspec package has for options, with ours.
    _option_names: ClassVar[dict[str, str]] = {}

    def _own_options(self, given: dict[str, Any]) -> dict[str, Any]:
        given = {**(given.pop("client_kwargs", None) or {}), **given}
        if given.pop("anon", False):
            given["credentials"] = "anonymous"
        own = {field.name for field in dataclasses.fields(Options)}
        store = {self._option_names.get(name, name): given.pop(name) for name in list(given) if name not in own}
        store = {name: value for name, value in store.items() if value is not None}
        if store:
            given["store"] = {**store, **(given.get("store") or {})}
        return super()._own_options(given)

    def unstrip_protocol(self, name: Any) -> str:
        return f"{self.protocol}://{self._strip_protocol(name)}"


class S3FileSystem(_StoreFileSystem):
    """``millpond+s3://BUCKET/KEY``. Takes `millpond.Options`, those of S3 stores, and s3fs's for keys."""

    protocol = "millpond+s3"
    _option_names: ClassVar[dict[str, str]] = {
        "key": "access_key_id",
        "secret": "secret_access_key",
        "token": "session_token",
        "endpoint_url": "endpoint",
        "region_name": "region",
    }


class GcsFileSystem(_StoreFileSystem):
    """``millpond+gs://BUCKET/KEY``. Takes the options of `millpond.Options`, and those of Google Cloud Storage."""

    protocol = "millpond+gs"


class AzureFileSystem(_StoreFileSystem):
    """``millpond+az://CONTAINER/BLOB``. Takes `millpond.Options`, those of Azure, and adlfs's for keys."""

    protocol = "millpond+az"
    _option_names: ClassVar[dict[str, str]] = {"account_name": "account", "account_key": "access_key"}
