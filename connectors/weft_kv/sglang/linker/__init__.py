"""Weft as the host tier of SGLang, without a host pool between them: ``--weft``.

``interface`` is what SGLang calls, in the scheduler of each rank. The first rank has a ``planner``, whose ``orders`` the ``tier``
passes to the ``group``. Each ``rank`` then copies its part. ``tree`` and ``description`` know SGLang's cache.
"""

from weft_kv.sglang.linker.interface import WeftLinker

__all__ = ["WeftLinker"]
