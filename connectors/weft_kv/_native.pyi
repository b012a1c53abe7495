"""Types of the extension module, written in Rust (``connectors/native``)."""

from collections.abc import Buffer, Iterable, Mapping, Sequence
from os import PathLike

__version__: str

def checksum_of(buffer: Buffer) -> str:
    """Return the checksum of a contiguous buffer, in hexadecimal digits."""

def deviations_of(computed: Buffer, stored: Buffer, kind: str) -> list[float]:
    """Return the deviation of each row of two matrices of bytes. ``kind``: PyTorch's name of the type of their numbers."""

def log_to_stderr(level: str) -> None:
    """Write the client's log to stderr, from ``level`` up. Only the first call has an effect."""

def report_off(
    socket: str | PathLike[str], endpoint: str, reason: str, *, url: str | None = None, models: Sequence[str] = ...
) -> None:
    """Tell the node that this engine runs without weft, and why, for as long as this process lives. Returns at once.

    With ``url`` and ``models``, the node registers the engine, so that routers send it requests. If a ``Client`` of the
    engine is still attached, ``url`` has to be the same as there.
    """

def chooses_newest(socket: str | PathLike[str], newest: Contract, former: Contract) -> bool | None:
    """Ask the node whether to attach with the newest layout, or with that of earlier releases; ``None`` if no node says."""

class Identity:
    """All that an engine's KV bytes depend on: a digest, and the settings that it covers, which operators are shown."""

    def __new__(cls, digest: str, settings: Mapping[str, str], *, may_inherit: bool, former: str | None = None) -> Identity:
        """``may_inherit``: the engine may use what earlier releases have stored: without an identity, or under ``former``."""
    @property
    def digest(self) -> str:
        """The digest."""

class NumberLayouts:
    """Where the slots of a store have numbers."""

    def __new__(cls, slots: list[list[tuple[int, int, str]]]) -> NumberLayouts:
        """For each slot in turn: the first byte, the end, and PyTorch's name of the type of each run of numbers."""

class Verdicts:
    """Which blocks an engine has to avoid or to check, and what it may do."""

    @property
    def number(self) -> int:
        """Grows with each change."""
    @property
    def blocks(self) -> tuple[set[bytes], set[bytes], set[bytes]]:
        """The wrong, the disputed and the doubted blocks, by the first 8 bytes of their hashes."""
    @property
    def may_load(self) -> bool:
        """Whether the engine may load blocks."""
    @property
    def fault(self) -> str | None:
        """Why it may not store any; ``None`` if it may."""

class Contract:
    """What engines must have in common to share KV bytes.

    ``parts`` are those of a block, in order: the bytes of each, and the ranks that read and write it. Each rank has one part.
    """

    def __new__(
        cls,
        *,
        model: str,
        revision: str,
        layout: str,
        block_tokens: int,
        parts: Sequence[tuple[int, Sequence[int]]],
        aliases: Sequence[str] = ...,
    ) -> Contract: ...
    @property
    def block_bytes(self) -> int:
        """Bytes of a block with all of its parts."""
    def rank_bytes(self, rank: int) -> int:
        """Bytes that a rank has of every block. Raises when it has no part, or several."""
    @property
    def block_tokens(self) -> int:
        """Tokens of a block."""

class BlockHasher:
    """Weft block hash v1 under a contract, an adapter and a cache salt."""

    def __new__(cls, contract: Contract, *, adapter: str = "", salt: str = "", revision: str | None = None) -> BlockHasher:
        """``revision``: name of the engine's weights, if they have changed since it attached."""
    @property
    def owner(self) -> bytes:
        """Tag of the tenant of these blocks, for ``Client.of``. It does not reveal the salt."""
    def hash(
        self,
        tokens: Sequence[int],
        *,
        before: int = 0,
        parent: bytes | None = None,
        extra: Mapping[int, Sequence[bytes]] | None = None,
    ) -> list[bytes]:
        """Hash the full blocks of ``tokens``, which follow ``before`` blocks whose last has the hash ``parent``.

        ``extra``: what else the KV of a block depends on (images, for example), by the block's number in ``tokens``.
        """
    def inner_ends(
        self, tokens: Sequence[int], unit: int, *, before: int, parent: bytes | None, extra: Mapping[int, Sequence[bytes]]
    ) -> list[bytes]:
        """Hash the inner ends of one block, of which ``tokens`` are known: one for each ``unit`` of them."""
    def named(self, names: Iterable[bytes]) -> list[bytes]:
        """Hash blocks for which the engine gives names instead of tokens.

        Only engines of one kind and configuration use a name for the same bytes, so their contract has to state both. Routers
        only know the tokens of a prompt, from which they can derive SGLang's names, but no other engine's.
        """

class Stored:
    """Result of a store, in blocks."""

    @property
    def stored(self) -> int:
        """Blocks written."""
    @property
    def present(self) -> int:
        """Blocks that the node had already."""
    @property
    def refused(self) -> int:
        """Blocks refused: no room, or no daemon."""

class Lookup:
    """The longest leading run of a prefix that the node has or fetches in time, pinned until it is released."""

    @property
    def done(self) -> bool:
        """Whether the answer has arrived."""
    def wait(self, seconds: float) -> bool:
        """Wait for the answer for at most ``seconds``. Returns whether it has arrived."""
    def __len__(self) -> int: ...
    @property
    def matched(self) -> int:
        """Leading blocks that exist anywhere, with or without tails: 0 before the answer, and after the release."""
    @property
    def stored(self) -> int:
        """Leading blocks of the prompt, with the skipped ones, that the node has in one of its tiers."""
    @property
    def has_room(self) -> bool:
        """Whether the node can take the skipped blocks that it lacks without evicting others."""
    @property
    def inner_end(self) -> int | None:
        """Tokens from token 0 at which the hit ends, if that is inside the last pinned block."""
    @property
    def seconds(self) -> float:
        """How long the answer took: 0 before it, and after the release."""
    @property
    def tiers(self) -> list[str]:
        """Where each pinned block has come from: ``host``, ``disk``, ``peer`` or ``object``."""
    def copy_into(self, out: Buffer, first: int, count: int) -> int:
        """Copy ``count`` blocks from number ``first`` on into ``out``, a row for each. Returns how many were copied."""
    def release(self) -> None:
        """Unpin the blocks, or cancel the lookup."""

class Client:
    """A client of the node daemon, which attaches in the background. Safe from any thread; each wait has a deadline."""

    def __new__(
        cls,
        socket: str | PathLike[str],
        contract: Contract,
        *,
        endpoint: str,
        url: str,
        deadline: float = 1.0,
        rank: int | None = None,
        tenant: str | None = None,
        identity: Identity | None = None,
        device_blocks: int = 0,
        extend_loads: bool = False,
    ) -> Client:
        """Attach the engine, once, with its first rank; or, with ``rank``, another process of the engine as that rank.

        Rows are that rank's part of each block. ``tenant`` is charged for blocks without an owner. Does not wait.
        ``device_blocks``: size of the engine's own cache. ``extend_loads``: deadlines of loads count from their last block.
        """
    def of(self, owner: bytes) -> Client:
        """Return the same client for blocks of this owner (``BlockHasher.owner``): they count towards its tenant's quota."""
    @property
    def attached(self) -> bool:
        """Whether the client is attached to the daemon now."""
    @property
    def fault(self) -> str | None:
        """Why it has never been attached; ``None`` once it has."""
    def lookup(self, blocks: Iterable[bytes], deadline: float) -> Lookup:
        """Pin the longest leading run of ``blocks``, within ``deadline`` seconds. Returns at once."""
    def lookup_usable(self, blocks: Iterable[bytes], deadline: float, *, skip: int = 0) -> Lookup:
        """As ``lookup``, for ``blocks`` from token 0: pin the longest prefix that has the contract's tails, and these.

        ``skip``: leading blocks that the engine has. They count as used, but are not fetched; the lookup begins after them.
        """
    def lookup_within(
        self, blocks: Iterable[bytes], deadline: float, *, skip: int, ends: Mapping[int, bytes], had_tokens: int
    ) -> Lookup:
        """As ``lookup_usable``, for a hit that may also have one of these inner ``ends`` beyond ``had_tokens``."""
    def load(self, blocks: Iterable[bytes], out: Buffer, deadline: float) -> int:
        """Load the longest leading run of ``blocks`` into ``out``, a row for each. Returns how many were loaded."""
    def store(self, blocks: Iterable[bytes], rows: Buffer) -> Stored:
        """Store those of ``blocks`` that the node lacks; ``rows`` has a row for each."""
    def load_pieces(self, blocks: Iterable[bytes], pieces: Sequence[tuple[int, int]], deadline: float) -> int:
        """Load the longest leading run of ``blocks`` into the engine's own memory. Returns how many were loaded.

        ``pieces``: address and bytes of each, as many for each block. They have to stay valid until the call returns.
        """
    def store_pieces(self, blocks: Iterable[bytes], pieces: Sequence[tuple[int, int]]) -> Stored:
        """Store those of ``blocks`` that the node lacks, from the engine's own memory: see ``load_pieces``."""
    def extend(self, blocks: Iterable[bytes], stored: int, *, end: int | None = None) -> int:
        """Call before a prefix is stored beyond its first ``stored`` blocks. The node then evicts its end before its front.

        Returns how many of ``blocks`` the node has slots for. Never waits. With ``end``, only so many of them count.
        """
    def announce_prompt(self, tag: str, tokens: int, blocks: Iterable[bytes], *, stored: bool) -> None:
        """Announce the prompt of a request with a router's ``tag``. ``stored``: the engine stores its blocks at once."""
    def announce_prefill(self, tag: str, tokens: int, device: int, loaded: dict[str, int], seconds: float) -> None:
        """Announce that the engine had some of a prompt's tokens, and loaded others, by tier. Never waits."""
    def announce_response(self, tag: str, blocks: Iterable[bytes]) -> None:
        """Announce that such a request has ended, with the blocks that follow those of its prompt. Never waits."""
    @property
    def wants_backing(self) -> bool:
        """Whether the node's last answer to ``lookup_usable`` has asked the engine to back blocks."""
    @property
    def needs_backing(self) -> bool:
        """Whether, by that answer, backing gains so many hits that it is worth waiting for write-backs."""
    def back(self, blocks: Sequence[bytes]) -> None:
        """Promise to write these blocks back before the device evicts them, and when they are recalled. Never waits."""
    def withdraw(self, blocks: Sequence[bytes]) -> None:
        """End that promise, whether it was kept or not. Never waits."""
    def recalled(self, seconds: float) -> list[bytes]:
        """Wait at most so long for the node to recall blocks, and return them."""
    def writing_back(self) -> Client:
        """Return the same client, whose stores are write-backs."""
    def with_numbers(self, layouts: NumberLayouts) -> Client:
        """Return the same client, whose stores end at the first block in which one of these numbers is NaN or infinite."""
    def computes(self, tokens_per_second: float) -> None:
        """Report how fast the engine computes prompts: the node loads no block that is computed sooner. Never waits."""
    def revise(self, revision: str) -> None:
        """Report that the weights have changed, so that routers look up the engine's blocks by this revision. Never waits."""
    def identify(self, identity: Identity) -> None:
        """Report that the engine has another identity from now on. Never waits."""
    @property
    def inherits(self) -> bool | None:
        """Whether to hash blocks with the contract's revision, instead of the digest of the last identity.

        ``None`` until the node has answered. ``True`` becomes ``False`` if a restarted node finds the inheritance disputed.
        """
    @property
    def inherited(self) -> str | None:
        """A former digest that stands for that of the last identity, once ``inherits`` is known."""
    def verdicts_after(self, number: int) -> Verdicts | None:
        """Return the node's last verdicts; ``None`` if they have this number."""
    def report_check(self, block: bytes, mismatch: str | None = None) -> None:
        """Report that the engine has compared a block with what it computes, and what differed. Never waits."""
    def count_comparison(self, tokens: int, *, is_match: bool) -> None:
        """Count a comparison of so many tokens. Never waits."""
    def count_unidentified(self, reason: str) -> None:
        """Count a request that has bypassed weft. Never waits.

        ``reason``: ``weights``, ``adapter``, ``media``, ``embeddings``, ``streamed_input`` or ``stale_cache``.
        """
    def count_verification(self, tokens: int, mismatch: str | None = None) -> None:
        """Count tokens that the engine has computed, and compared with what it could have loaded. Never waits.

        ``mismatch`` says what differed. Operators see it until the client is closed, or gets another identity.
        """
    def close(self) -> None:
        """Detach: the endpoint leaves the cluster. Afterwards every load is a miss."""

class TierFeed:
    """What the node's tiers store and evict, for the KV events of a client's engine. Only ``take`` waits."""

    def __new__(cls, client: Client) -> TierFeed: ...
    def follow(self, scope: bytes | None) -> None:
        """Follow the blocks that engines of a scope, a digest of 32 bytes, describe; or none. Earlier blocks are removed."""
    def undescribed(self, blocks: Iterable[bytes]) -> list[int]:
        """Return the positions of those of ``blocks`` that need a description."""
    def describe(self, block: bytes, parent: bytes | None, position: int, content: bytes) -> None:
        """Describe a block that the node has, or is about to get. ``position``: number of blocks before it."""
    def repeat(self) -> None:
        """Have all blocks removed and stored again."""
    def take(self, most: int) -> list[tuple[bool, str, bytes, bytes | None, bytes]]:
        """Take the next events, after asking the node if none is left. Only one thread may call this.

        Each has whether the block was stored or removed, the tier (``host`` or ``disk``), the block, its parent and its content.
        """

class ValueClient:
    """Values by key, shared with the node's Redis port: a native client for LMCache's server.

    Safe from any thread. A daemon that is gone or hangs is a miss.
    """

    def __new__(cls, socket: str | PathLike[str], *, endpoint: str, part: str = "1MiB", deadline: float = 2.0) -> ValueClient:
        """``part`` has to be the same as that of the node's Redis port."""
    @property
    def attached(self) -> bool:
        """Whether the client is attached to the node now."""
    def event_fd(self) -> int:
        """Return a file descriptor that is readable when jobs have ended."""
    def submit_batch_exists(self, keys: Sequence[str]) -> int:
        """Look up values, and fetch them to this host. Returns the number of the job."""
    def submit_batch_get(self, keys: Sequence[str], buffers: Sequence[Buffer]) -> int:
        """Copy values into buffers, one for each key and exactly as long. Returns the number of the job."""
    def submit_batch_set(self, keys: Sequence[str], buffers: Sequence[Buffer]) -> int:
        """Store buffers as values. Returns the number of the job."""
    def drain_completions(self) -> list[tuple[int, bool, str, list[bool]]]:
        """Take the jobs that have ended: number, success, error, and for each key whether it succeeded.

        A store fails if any value was refused. A miss is no failure.
        """
    def close(self) -> None:
        """Detach, and abandon the jobs that run."""

class GpuCopier:
    """Copies between the node's memory and an engine's KV cache on a GPU. Safe from any thread.

    Events are PyTorch's numbers for them (``event.cuda_event``).
    """

    def __new__(
        cls,
        device: int,
        layers: Sequence[int],
        *,
        blocks: int,
        block_bytes: int,
        stride_bytes: int,
        ratio: int,
        pinned_bytes: int = ...,
    ) -> GpuCopier:
        """``layers``: address of block 0 of each. ``ratio`` blocks make one of weft's. Raises if the GPU has no such cache."""
    def pin(self, client: Client) -> bool:
        """Register the memory shared with the node, and wait for it: 0.1 s a GB. Returns whether the driver accepts it.

        Copies need not wait for this: the first one has the memory registered in the background.
        """
    def load(self, lookup: Lookup, blocks: Sequence[int], *, skip: int, after: int, first: int = 0) -> int:
        """Copy the blocks of a lookup into ``blocks`` of the engine, after an event. Returns how many of these are copied.

        ``skip``: how many of the engine's blocks to leave out at the beginning of the first of weft's. ``first``: number of the
        first of weft's blocks.
        """
    def store(self, client: Client, hashes: Iterable[bytes], blocks: Sequence[int], *, after: int) -> Stored:
        """Store those that the node lacks, from ``blocks`` of the engine, after an event. Returns when they are stored."""

class Permit:
    """The right to copy some pages of an engine, which ``with`` uses. That raises ``CancelledError`` once it is revoked."""

    def __enter__(self) -> None: ...
    def __exit__(self, *exception: object) -> None: ...
    def revoke(self) -> None:
        """Let no further use begin."""
    @property
    def revoked(self) -> bool:
        """Whether it was revoked."""
    @property
    def in_use(self) -> bool:
        """Whether pages are being copied."""
    def wait(self) -> None:
        """Wait until it is not in use."""

class PageCopier:
    """As ``GpuCopier``, for layers with pages of any size, also in host memory. Safe from any thread.

    A row is the number of a slot's layout, and the engine's pages for it. Page 0 stands for one that is not copied.
    """

    def __new__(
        cls,
        device: int | None,
        layouts: Sequence[Sequence[tuple[int, int, int, int, int]]],
        *,
        pages: int,
        slot_bytes: int,
        pinned_bytes: int,
    ) -> PageCopier:
        """A layout is the runs of a slot: address, bytes and stride of a layer's pages; the first of a row's pages, and how many.

        Without a ``device``, addresses are host memory, which has to stay valid.
        """
    def load(self, lookup: Lookup, first: int, rows: Sequence[tuple[int, Sequence[int]]], *, after: int) -> int:
        """Copy the slots of a lookup from number ``first`` on into rows, after an event. Returns how many are copied."""
    def store(
        self, client: Client, hashes: Iterable[bytes], rows: Sequence[tuple[int, Sequence[int]]], permit: Permit, *, after: int
    ) -> Stored:
        """Store those that the node lacks, from a row each, after an event. The permit is not used while the node answers."""
