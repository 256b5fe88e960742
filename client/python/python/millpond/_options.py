"""The options of the client, and their defaults."""

import dataclasses
import functools
import logging
import os
from collections.abc import Callable, Mapping
from typing import Any, Literal, ParamSpec

from millpond import _native
from millpond._state_dir import shared_state_dir
from millpond._urls import AnyPath


@dataclasses.dataclass(frozen=True, kw_only=True, repr=False)
class Options:
    """Settings for reaching clusters and stores. They hold no connection, and can be sent to other processes.

    An option that is None comes from its variable, or else has its default. The variables are ``MILLPOND_COORDINATOR``,
    ``MILLPOND_TOKEN_FILE``, and for the others ``MILLPOND_PYTHON__MEMORY`` and so on. Sizes are bytes or texts such as
    ``"1GiB"``; times are seconds or texts such as ``"500ms"``.

    >>> options = millpond.Options(label="job=train", timeout=10)
    >>> options
    Options(label='job=train', timeout=10)
    >>> millpond.exists(url, options=options)
    True
    """

    coordinator: str | None = None
    """``HOST:PORT,…`` of the cluster for ``millpond:///PATH`` and ``millpond+s3://``."""
    token_file: AnyPath | None = None
    """File with a token from ``millpond token create``. Needed if the coordinators are on other hosts."""
    label: str | None = None
    """Name under which ``millpond top`` counts this program; by default the host name."""
    zone: str | None = None
    """Failure domain of this host. Nodes in it are asked first."""
    memory: int | str | None = None
    """Memory of the whole process for read-ahead and data. The largest value of any call holds; 256 MiB without one."""
    timeout: float | str | None = None
    """Longest wait for a lookup, or for the next 8 MiB of a read; 30 s by default."""
    metadata: Literal["strict", "ttl", "immutable"] | None = None
    """Caching of sizes and listings on mounts that do not set it; ``ttl`` by default."""
    metadata_ttl: float | str | None = None
    """Time for which they are cached in mode ``ttl``; 1 s by default."""
    transport: Literal["auto", "quic", "tcp"] | None = None
    """Transport to nodes on other hosts; ``auto`` by default."""
    encryption: Literal["on", "off"] | None = None
    """``off`` reads blocks over plain TCP from nodes that permit it."""
    local_socket: bool | None = None
    """False to read nodes on this host through the network too."""
    nodes_only: bool | None = None
    """True to take no credentials of stores. The nodes then make all calls."""
    read_only: bool | None = None
    """True to refuse all changes."""
    staging_size: int | str | None = None
    """Most bytes in the temporary directory for files that are being written; 16 GiB by default."""
    state_dir: AnyPath | None = None
    """Directory for the certificate and the last view of the cluster; by default a temporary one."""
    store: Mapping[str, str] | None = dataclasses.field(default=None, hash=False)
    """Options of a store that is read without a cluster, such as ``endpoint`` and ``region``."""

    def __post_init__(self) -> None:
        # A wrong value is reported here, and not by the first read of some worker.
        _native.Client(self._texts(), self._store_texts())

    def __repr__(self) -> str:
        given = {name: value for name, value in self._given().items() if value is not None}
        if self.store:
            given["store"] = dict.fromkeys(self.store, "***")
        return f"Options({', '.join(f'{name}={value!r}' for name, value in given.items())})"

    def __getstate__(self) -> dict[str, Any]:
        return self._given()

    def _given(self) -> dict[str, Any]:
        return {field.name: getattr(self, field.name) for field in dataclasses.fields(self)}

    def _texts(self) -> dict[str, str]:
        """Returns the options that are set, here or in the environment, except those of the store."""
        texts = {}
        for name, value in self._given().items():
            if value is None:
                value = os.environ.get(_variable(name)) or None
            if value is not None and name != "store":
                texts[name] = os.fsdecode(value) if isinstance(value, os.PathLike) else str(value)
        return texts

    def _store_texts(self) -> dict[str, str]:
        options = (self.store or {}).items()
        return {name: str(value).lower() if isinstance(value, bool) else str(value) for name, value in options}

    @functools.cached_property
    def _client(self) -> _native.Client:
        _native.start_logging(logging.getLogger("millpond").getEffectiveLevel())
        texts = self._texts()
        # The limit is that of the process, so it holds even if no call uses the options of `configure`.
        if _default and _default.memory:
            texts.setdefault("memory", str(_default.memory))
        if "state_dir" not in texts:
            texts["state_dir"] = shared_state_dir()
        return _native.Client(texts, self._store_texts())


def _variable(option: str) -> str:
    # The programs have variables too: `MILLPOND_MEMORY` is that of a cache node.
    is_common = option in ("coordinator", "token_file")
    return f"MILLPOND_{'' if is_common else 'PYTHON__'}{option.upper()}"


_default: Options | None = None
P = ParamSpec("P")


def _with_parameters_of(_: Callable[P, object]) -> Callable[[Callable[..., None]], Callable[P, None]]:
    """Makes type checkers compare the arguments of a function with the parameters of another."""
    return lambda function: function


@_with_parameters_of(Options)
def configure(**options: Any) -> None:
    """Sets the options of all later calls that get none, in this process and its forks. Takes those of `Options`.

    >>> millpond.configure(label="job=train", memory="512MiB")
    >>> millpond.configure()  # back to the variables and the defaults
    """
    global _default
    _default = Options(**options)


def options_or_default(options: Options | None) -> Options:
    """Returns `options`, or for None those that `configure` has set."""
    global _default
    if options is not None:
        return options
    if _default is None:
        _default = Options()
    return _default


def client_for(options: Options | None) -> _native.Client:
    return options_or_default(options)._client
