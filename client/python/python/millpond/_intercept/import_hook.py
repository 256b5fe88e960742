"""Calls a function when a module is imported, so that no library has to be imported just to be adapted."""

import importlib.abc
import importlib.util
import logging
import sys
from collections.abc import Callable, Mapping
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Any

Adapter = Callable[[Any], None]


def after_import(adapters: Mapping[str, Adapter]) -> None:
    """Calls each adapter with its module: now if that is imported, and else when it is."""
    waiting = {name: adapter for name, adapter in adapters.items() if name not in sys.modules}
    sys.meta_path.insert(0, _Finder(waiting))
    for name in adapters.keys() - waiting.keys():
        _adapt(adapters[name], sys.modules[name])


def _adapt(adapter: Adapter, module: ModuleType) -> None:
    try:
        adapter(module)
    except AttributeError as error:
        # Another release of a library must not keep the program from starting.
        logging.getLogger("millpond").warning("%s does not take URLs in this release: %s", module.__name__, error)


class _Finder(importlib.abc.MetaPathFinder):
    def __init__(self, adapters: dict[str, Adapter]) -> None:
        self._adapters = adapters
        self._searching: set[str] = set()

    def find_spec(self, fullname: str, path: object = None, target: object = None) -> ModuleSpec | None:
        if fullname not in self._adapters or fullname in self._searching:
            return None
        self._searching.add(fullname)
        try:
            spec = importlib.util.find_spec(fullname)
        finally:
            self._searching.remove(fullname)
        if spec and spec.loader:
            spec.loader = _Loader(spec.loader, self._adapters[fullname])
        return spec


class _Loader(importlib.abc.Loader):
    def __init__(self, loader: importlib.abc.Loader, adapter: Adapter) -> None:
        self._loader = loader
        self._adapter = adapter

    def __getattr__(self, name: str) -> Any:
        return getattr(self._loader, name)

    def create_module(self, spec: ModuleSpec) -> ModuleType | None:
        return self._loader.create_module(spec)

    def exec_module(self, module: ModuleType) -> None:
        # The module is to see its real loader.
        module.__loader__ = self._loader
        if module.__spec__:
            module.__spec__.loader = self._loader
        self._loader.exec_module(module)
        _adapt(self._adapter, module)
