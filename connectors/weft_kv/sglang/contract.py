"""Derives contracts from SGLang's host pools and arguments, or says why weft cannot serve the engine."""

from __future__ import annotations

import re
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

from sglang.srt.mem_cache import utils

from weft_kv import fingerprint, kernels, tails
from weft_kv._native import Contract
from weft_kv.sglang.pools import KV, RankShape
from weft_kv.sglang.unsupported import UnsupportedError

if TYPE_CHECKING:
    from sglang.srt.mem_cache.hicache_storage import HiCacheStorageConfig

    from weft_kv.settings import Settings
    from weft_kv.sglang.plan import Group


class Placement(NamedTuple):
    """Where one rank has its part of a group."""

    contract: Contract
    rank: int
    """Its number in that contract."""
    first: Contract
    """The contract of the first host, from whose hashes those of further hosts are derived."""


def check(config: HiCacheStorageConfig) -> None:
    """Raise ``UnsupportedError`` if weft cannot serve this engine."""
    if not hasattr(utils, "storage_namespace_seed"):
        message = "page names of this SGLang do not include salts and adapters, so these would share pages: upgrade SGLang"
        raise UnsupportedError(message)
    if config.attn_cp_size * config.dcp_size > 1:
        message = "context parallelism is not supported, only tensor, pipeline and data parallelism"
        raise UnsupportedError(message)


class Model(NamedTuple):
    """What all contracts of an engine have in common."""

    name: str
    served: str
    revision: str
    layout: str

    def place(self, group: Group, groups: Sequence[Group], ranks: Sequence[RankShape], rank: int) -> Placement:
        """Return the contract of a rank for a group that is no tail. Ranks with the same bytes have their writer's contract."""
        hosts: dict[str, list[int]] = {}
        for member, writer in group.writers.items():
            hosts.setdefault(ranks[writer].host, []).append(member)
        layout = self._layout(group, groups, ranks)
        contracts = []
        placements: dict[int, Placement] = {}
        for number, members in enumerate(hosts.values()):
            parts: dict[int, list[int]] = {}
            for index, member in enumerate(members):
                parts.setdefault(group.writers[member], []).append(index)
            contract = Contract(
                model=self.name,
                revision=self.revision,
                # `Contract::further_hosts` (types/src/contract.rs) reads this.
                layout=layout if len(hosts) == 1 else f"{layout}:host{number}of{len(hosts)}",
                block_tokens=ranks[rank].pools[group.name].page_size,
                parts=[(group.page_bytes[writer], readers) for writer, readers in parts.items()],
                aliases=[self.served],
            )
            contracts.append(contract)
            placements |= {member: Placement(contract, index, contracts[0]) for index, member in enumerate(members)}
        return placements[rank]

    def _layout(self, group: Group, groups: Sequence[Group], ranks: Sequence[RankShape]) -> str:
        # From the first component, routers know which engine's names the blocks have.
        layout = ["sglang-hicache-1", ranks[min(group.writers)].pools[group.name].layout, self.layout]
        if group.name != KV:
            layout.append(f"pool-{group.name}")
        if any(len(one.pools) > 1 or one.tail for one in groups) or any(rank.pools != ranks[0].pools for rank in ranks):
            layout.append(f"pools-{fingerprint.of_text(repr([sorted(rank.pools.items()) for rank in ranks]))[:16]}")
        if group.name == KV and (declared := [one.tail for one in groups if one.tail]):
            layout.append(tails.layout_of(declared))
        return ":".join(layout)


def model_of(config: HiCacheStorageConfig, arguments: Any, format_tag: str | None, settings: Settings) -> Model:  # noqa: ANN401
    """Describe an engine's model. ``arguments``: those that SGLang was started with."""
    path = str(getattr(arguments, "model_path", None) or config.model_name or "")
    layout = [
        f"tp{config.tp_size}",
        kernels.of_this_machine(),
        # A pool's type is the storage type, which is the same for all types of eight bits.
        f"kv-{getattr(arguments, 'kv_cache_dtype', None)}",
        f"q-{getattr(arguments, 'quantization', None)}",
    ]
    if (overrides := getattr(arguments, "json_model_override_args", None) or "{}") != "{}":
        # They may change the rotary embedding, which is applied to keys before they are stored.
        layout.append(f"overrides-{fingerprint.of_text(overrides)}")
    if scales := getattr(arguments, "quantization_param_path", None):
        # Keys and values of fp8 are multiplied by them.
        layout.append(f"scales-{fingerprint.of_text(Path(scales).read_text())}")
    if config.pp_size > 1:
        layout.append(f"pp{config.pp_size}")
    try:
        revision = settings.revision or fingerprint.of_model(path, getattr(arguments, "revision", None))
    except fingerprint.FingerprintError:
        if arguments is None:
            # Outside of an engine, no checksum tells weights apart.
            raise
        revision = fingerprint.UNNAMED
    # SGLang adds its pool's storage format and type to the model's name. Clients ask for the model without them.
    model = config.model_name or path
    served = re.sub(r"-dtype_\w+$", "", model).removesuffix(f"-{format_tag}")
    return Model(settings.model or Path(model).name, served, revision, ":".join(layout))
