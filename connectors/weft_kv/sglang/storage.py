"""The storage backend that SGLang loads: shares pages of its host pools through the node, by SGLang's own page hashes.

SGLang creates one for each rank, which has its part of every page. No method raises, whatever its arguments: a failure turns weft
off, and every page is missing from then on. For the same reason, all that can be missing is imported late.
"""

# ruff: noqa: ANN401, ARG002, PLC0415 - SGLang has no types here, and dictates the parameters

from __future__ import annotations

import functools
import threading
from collections import Counter
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from sglang.srt.mem_cache import hicache_storage

from weft_kv.injected import failures
from weft_kv.settings import Settings
from weft_kv.sglang.hooks import Hooks
from weft_kv.sglang.listing import Listing
from weft_kv.sglang.log import logger
from weft_kv.sglang.ranks import Ranks, new_store
from weft_kv.sglang.scheduler import Observer, find_scheduler
from weft_kv.sglang.unsupported import UnsupportedError
from weft_kv.sglang.weights import Weights

if TYPE_CHECKING:
    import torch
    from sglang.srt.mem_cache.hicache_storage import PoolTransfer, PoolTransferResult
    from sglang.srt.mem_cache.pool_host import HostKVCache

    from weft_kv.sglang.cache import Cache


def _guarded(miss: Callable[[list[Any]], object] = lambda _: None) -> Callable[[Callable[..., Any]], Callable[..., Any]]:
    """Let a method answer with ``miss`` of its first list of keys or transfers if it fails, or if it returns ``None``."""

    def decorate(method: Callable[..., Any]) -> Callable[..., Any]:
        @functools.wraps(method)
        def guarded(self: WeftStorage, *args: Any, **kwargs: Any) -> Any:
            try:
                if (result := method(self, *args, **kwargs)) is not None:
                    return result
            except Exception as error:
                self._turn_off(method.__name__, error)
            return miss(next((list(value) for value in (*args, *kwargs.values()) if isinstance(value, list | tuple)), []))

        return guarded

    return decorate


def _check(config: Any, settings: Settings) -> None:
    if settings.require_salt:
        message = "require_salt needs --weft: SGLang does not tell its storage whether a request has a salt"
        raise UnsupportedError(message)
    if not (config.extra_config or {}).get("interface_v1"):
        message = "the extra configuration lacks 'interface_v1': set it to 1, or SGLang passes pages in another order"
        raise UnsupportedError(message)


def _no_pages(keys: list[str]) -> list[bool]:
    return [False] * len(keys)


def _no_transfers(transfers: list[PoolTransfer]) -> dict[str, list[bool]]:
    return {getattr(one, "name", ""): _no_pages(getattr(one, "keys", None) or []) for one in transfers}


class WeftStorage(hicache_storage.HiCacheStorage):  # type: ignore[misc]  # SGLang has no types here
    """Saves the pages that SGLang backs up, and gives those it prefetches."""

    rank_keyed_mha_drafts = True
    """Has every rank store its heads of a draft model, also if the first alone stores the pages of the model itself."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        self._config: Any = next((value for value in (*args, *kwargs.values()) if hasattr(value, "extra_config")), None)
        self.counts: Counter[str] = Counter()
        """Pages loaded, stored, present and refused so far, of all pools."""
        self._pools: dict[str, HostKVCache] = {}
        self._hooks = Hooks(self._turn_off)
        self._scheduler = find_scheduler()
        self._listing = Listing(self._scheduler, self._config)
        self._observer: Observer | None = None
        self._cache: Cache | None = None
        """``None`` when weft is off."""
        self._off = threading.Lock()
        """Taken for good when weft turns off."""
        self._starts_with_scheduler = getattr(self._scheduler, "is_initializing", False)
        self._prepare()

    @_guarded()
    def register_mem_pool_host(self, mem_pool_host: HostKVCache) -> None:
        """Take the pool of keys and values, which SGLang has allocated."""
        failures.forget()
        self._pools["kv"] = self.mem_pool_host = mem_pool_host

    @_guarded()
    def register_mem_host_pool_v2(self, host_pool: HostKVCache, host_pool_name: str) -> None:
        """Take another pool. SGLang passes that of keys and values here again."""
        super().register_mem_host_pool_v2(host_pool, host_pool_name)
        self._pools.setdefault(str(host_pool_name), host_pool)

    @_guarded()
    def on_host_pools_registered(self) -> None:
        """Attach an engine that is already running."""
        if not self._starts_with_scheduler:
            self._start()

    @_guarded(lambda _: 0)
    def batch_exists(self, keys: list[str], extra_info: Any = None) -> int | None:
        """Count the leading pages that are available. Those of other nodes are fetched first."""
        return self._cache.find(keys, []).kv_hit_pages if self._cache else None

    @_guarded(lambda _: hicache_storage.PoolTransferResult.empty())
    def batch_exists_v2(
        self, keys: list[str], pool_transfers: list[PoolTransfer] | None = None, extra_info: Any = None
    ) -> PoolTransferResult | None:
        """Count the leading pages that are available, with the pages that other pools need for them."""
        return self._cache.find(keys, pool_transfers or []) if self._cache else None

    @_guarded(_no_pages)
    def batch_get_v1(self, keys: list[str], host_indices: torch.Tensor, extra_info: Any = None) -> list[bool] | None:
        """Load pages into the pool. Returns whether each was loaded."""
        return self._move(self._cache.load, "kv", keys, host_indices) if self._cache else None

    @_guarded(_no_pages)
    def batch_set_v1(self, keys: list[str], host_indices: torch.Tensor, extra_info: Any = None) -> list[bool] | None:
        """Store pages of the pool. Returns whether the node has each."""
        return self._move(self._cache.store, "kv", keys, host_indices) if self._cache else None

    @_guarded(_no_transfers)
    def batch_get_v2(self, transfers: list[PoolTransfer], extra_info: Any = None) -> dict[str, list[bool]] | None:
        """Load pages into several pools, each as ``batch_get_v1``."""
        return self._move_all(self._cache.load, transfers) if self._cache else None

    @_guarded(_no_transfers)
    def batch_set_v2(self, transfers: list[PoolTransfer], extra_info: Any = None) -> dict[str, list[bool]] | None:
        """Store pages of several pools, each as ``batch_set_v1``."""
        return self._move_all(self._cache.store, transfers) if self._cache else None

    @_guarded(lambda _: False)
    def exists(self, key: str) -> bool:
        """Whether a page is available."""
        return bool(self.batch_exists([key]))

    # SGLang calls these only without `interface_v1`, where its pages have another byte order: weft is off then.

    @_guarded()
    def get(self, key: str, target_location: Any = None, target_sizes: Any = None) -> None:
        """Nothing."""

    @_guarded(lambda keys: [None] * len(keys))
    def batch_get(self, keys: list[str], target_locations: Any = None, target_sizes: Any = None) -> None:
        """Nothing."""

    @_guarded(lambda _: False)
    def set(self, key: str, value: Any = None, target_location: Any = None, target_sizes: Any = None) -> None:
        """Nothing."""

    @_guarded(lambda _: False)
    def batch_set(self, keys: list[str], values: Any = None, target_locations: Any = None, target_sizes: Any = None) -> None:
        """Nothing."""

    @_guarded()
    def clear(self) -> None:
        """Forget all earlier pages."""
        if self._observer:
            self._observer.weights.suspect(cleared=True)
        elif self._cache:
            self._cache.session.weights.suspect(cleared=True)
            self._cache.session.weights.refresh()

    @_guarded()
    def close(self) -> None:
        """Leave the cluster."""
        self._hooks.remove()
        self._detach()
        self._listing.release()

    @_guarded()
    def _prepare(self) -> None:
        if self._starts_with_scheduler:
            # By then the pools of a draft model are there, too.
            self._hooks.add(self._scheduler, "init_request_dispatcher", after=self._start)

    def _start(self) -> None:
        ranks = Ranks(self._config, new_store())
        if self._off.locked():
            return
        settings = Settings.read(self._listing.settings())
        if self._scheduler is not None:
            self._observer = Observer(self._scheduler, self._hooks, ranks, settings.revision)

        from weft_kv.sglang.announcer import Announcer
        from weft_kv.sglang.cache import Cache
        from weft_kv.sglang.detours import Detours
        from weft_kv.sglang.engine import Engine
        from weft_kv.sglang.session import Session

        engine = Engine.of(self._scheduler)
        _check(self._config, settings)
        weights = self._observer.weights if self._observer else Weights(lambda: "of the contract", "", has_computed=False)
        session = Session(self._config, settings, self._pools, engine, ranks, weights, self.counts)
        self._cache = Cache(session)
        if self._observer:
            prefills = self._cache.prefills.announce
            announcer = Announcer(self._scheduler, session, self._hooks, prefills, names_pairs=engine.names_pairs)
            if session.is_first:
                Detours(self._scheduler, session, self._hooks, names_pairs=engine.names_pairs)

            def on_request(request: Any, reason: str | None) -> None:
                session.count_request(reason)
                if session.is_first:
                    announcer.add_prompt(request)

            self._observer.on_request = on_request
        session.start(self._turn_off)

    def _move_all(self, way: Callable[..., int], transfers: list[PoolTransfer]) -> dict[str, list[bool]]:
        results: dict[str, list[bool]] = {}
        for one in transfers:
            results.setdefault(one.name, []).extend(self._move(way, str(one.name), one.keys or [], one.host_indices))
        return results

    def _move(self, way: Callable[..., int], name: str, keys: list[str], indices: torch.Tensor | None) -> list[bool]:
        """Load or store pages of a pool. Returns whether that succeeded for each."""
        # If there are fewer indices than pages, SGLang has no room for the pages, and needs none of them.
        has_room = indices is not None and len(indices) == len(keys) * self._pools[name].page_size
        done = way(name, keys, indices) if has_room else 0
        return [position < done for position in range(len(keys))]

    def _detach(self) -> None:
        cache, self._cache = self._cache, None
        if self._observer:
            self._observer.on_request = None
        if cache:
            logger.info("weft: %s", dict(self.counts))
            cache.session.close()

    def _turn_off(self, where: str, error: Exception) -> None:
        if not self._off.acquire(blocking=False):
            return
        self._detach()
        self._listing.report_off(where, error)


# A method that a later SGLang declares abstract must not keep it from starting.
WeftStorage.__abstractmethods__ = frozenset()
