"""How a connector attaches to the node of its host.

An engine attaches once, by its endpoint's name. Each process with a part of its KV cache joins as a rank, and loads and stores
that part of every block. So scheduling and copying may happen in different processes.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from weft_kv._native import Client, Contract, Identity, log_to_stderr

if TYPE_CHECKING:
    from weft_kv.settings import Settings


def endpoint_of(settings: Settings, data_rank: int | None) -> str:
    """Return the name of an engine in the cluster. Data-parallel ranks behind one URL are engines with a name each."""
    return settings.endpoint if data_rank is None else f"{settings.endpoint}-dp{data_rank}"


def url_of(settings: Settings, data_rank: int | None) -> str:
    """Return the URL of an engine in the cluster. Routers name a data-parallel rank in the requests that they send to it."""
    return settings.url if data_rank is None else f"{settings.url}#dp{data_rank}"


def attach(
    settings: Settings,
    contract: Contract,
    rank: int | None = None,
    data_rank: int | None = None,
    identity: Identity | None = None,
    device_blocks: int = 0,
) -> Client:
    """Return the client of the engine, or of one of its ranks. Does not wait for the node.

    ``data_rank``: number of this engine among the data-parallel ranks behind its URL; ``None`` if it is the only one.
    ``device_blocks``: how many its own cache has room for.
    """
    log_to_stderr("info")
    return Client(
        settings.socket,
        contract,
        endpoint=endpoint_of(settings, data_rank),
        url=url_of(settings, data_rank),
        deadline=settings.deadline,
        rank=rank,
        tenant=settings.tenant or None,
        identity=identity,
        device_blocks=device_blocks,
        extend_loads=settings.extend_loads,
    )
