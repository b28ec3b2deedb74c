"""Registers ``--batchSystem muster``. Toil finds this package by its name."""

from toil.batchSystems.registry import add_batch_system_factory


def _load() -> type:
    from .batch_system import MusterBatchSystem

    return MusterBatchSystem


add_batch_system_factory("muster", _load)
