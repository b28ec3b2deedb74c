"""Registers the ``muster`` backend with joblib lazily, so that Muster never imports joblib first."""

from __future__ import annotations

import importlib.util
import sys
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Any


def register_with_joblib() -> None:
    """Registers the back end now, or when joblib is imported. joblib has no entry points."""
    if hasattr(sys.modules.get("joblib"), "register_parallel_backend"):
        _register(sys.modules["joblib"])
    else:
        sys.meta_path.insert(0, _Finder())


def _register(joblib: ModuleType) -> None:
    def make(**options: Any) -> Any:
        from ._joblib import MusterBackend

        return MusterBackend(**options)

    joblib.register_parallel_backend("muster", make)


class _Finder:
    """An import hook that registers the backend after joblib has been loaded."""

    def __init__(self) -> None:
        self._is_searching = False

    def find_spec(self, name: str, path: Any = None, target: Any = None) -> ModuleSpec | None:
        if name != "joblib" or self._is_searching:
            return None
        self._is_searching = True
        try:
            spec = importlib.util.find_spec(name)
        finally:
            self._is_searching = False
        if spec is not None and spec.loader is not None:
            spec.loader = _Loader(spec.loader)  # type: ignore[assignment]
        return spec


class _Loader:
    def __init__(self, loader: Any) -> None:
        self._loader = loader

    def __getattr__(self, name: str) -> Any:
        return getattr(self._loader, name)

    def exec_module(self, module: ModuleType) -> None:
        self._loader.exec_module(module)
        if hasattr(module, "register_parallel_backend"):
            _register(module)
