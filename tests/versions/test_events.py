"""KV events for the node's blocks, as a subscriber of vLLM's own publisher gets them."""

import time
import unittest
from unittest import mock

import msgspec
import zmq
from vllm.config.kv_events import KVEventsConfig
from vllm.distributed.kv_events import BlockRemoved, KVEventBatch

from engine import BLOCK, Engine
from fixture import Fixture
from node import Node, await_that

PROMPT = list(range(1, 400))
PAGES = len(PROMPT) // 64 * 64 // BLOCK
"""The engine's blocks of the prompt that are in whole blocks of weft."""


class Subscriber:
    """Keeps an index of an engine's events by the stricter rules of Dynamo and llm-d."""

    def __init__(self, address: str) -> None:
        self.socket = zmq.Context.instance().socket(zmq.SUB)
        self.socket.subscribe(b"")
        self.socket.connect(address)
        self.blocks: dict[str, dict] = {"GPU": {}, "CPU": {}}

    def of(self, medium: str) -> dict:
        """Return all that events have said about each block in a medium, by its hash."""
        while self.socket.poll(0):
            for event in msgspec.msgpack.decode(self.socket.recv_multipart()[-1])[1]:
                self._apply(event)
        return self.blocks[medium]

    def await_blocks(self, count: int) -> dict:
        await_that(f"{count} blocks are in the node's memory", lambda: len(self.of("CPU")) == count)
        return self.of("CPU")

    def _apply(self, event: dict) -> None:
        if event["type"] == "AllBlocksCleared":
            self.blocks = {medium: {} for medium in self.blocks}
        elif event["type"] == "BlockRemoved":
            for block in event["block_hashes"]:
                self.blocks[event["medium"]].pop(block, None)
        elif event["kv_cache_spec_kind"] == "full_attention":
            self._store(event)

    def _store(self, event: dict) -> None:
        medium, parent, hashes = event.pop("medium"), event.pop("parent_block_hash"), event.pop("block_hashes")
        tokens, keys, size = event.pop("token_ids"), event.pop("extra_keys"), event["block_size"]
        assert (len(tokens), len(keys)) == (size * len(hashes), len(hashes))
        for at, block in enumerate(hashes):
            assert medium == "GPU" or block not in self.blocks[medium], "llm-d would wait for a second removal"
            self.blocks[medium][block] = event | {"parent": parent, "tokens": tokens[at * size :][:size], "keys": keys[at]}
            parent = block


class Events(Fixture):
    def publishing(self, name: str, window: int = 0, **settings) -> tuple[Engine, Subscriber]:
        address = f"ipc://{self.folder}/{name}"
        subscriber = Subscriber(address)
        self.addCleanup(subscriber.socket.close, 0)
        events = KVEventsConfig(enable_kv_cache_events=True, publisher="zmq", endpoint=address)
        engine = self.engine(name, window, vllm={"kv_events_config": events}, **settings)
        # A publisher drops what it sends before it has a subscription.
        subscriber.blocks["GPU"]["probe"] = {}
        probe = KVEventBatch(ts=0.0, events=[BlockRemoved(block_hashes=["probe"], medium="GPU")])
        await_that(
            "it is subscribed", lambda: engine.core.scheduler.kv_event_publisher.publish(probe) or not subscriber.of("GPU")
        )
        return engine, subscriber

    def test_every_engine_of_the_host_publishes_what_the_one_that_computed_says_of_its_device(self):
        for window in (0, 64):
            with self.subTest(window=window):
                one, first = self.publishing(f"one-{window}", window, revision=f"window-{window}")
                _, idle = self.publishing(f"idle-{window}", window, revision=f"window-{window}")
                self.cached(one, PROMPT, cache_salt="salt")
                blocks = first.await_blocks(PAGES)
                self.assertEqual(blocks, {block: first.of("GPU")[block] for block in blocks})
                self.assertEqual(list(idle.await_blocks(PAGES).items()), list(blocks.items()))
                self.assertEqual(next(iter(blocks.values()))["keys"], ["salt"])

    def test_an_engine_that_starts_later_publishes_the_node_for_routers_that_subscribe_before_its_first_request(self):
        one, first = self.publishing("one")
        self.cached(one, PROMPT)
        blocks = first.await_blocks(PAGES)
        later, subscriber = self.publishing("later")
        time.sleep(0.5)
        subscriber.of("CPU").clear()
        self.cached(later, [1, 2, 3])
        self.assertEqual(subscriber.await_blocks(PAGES), blocks)

    def test_prompts_reach_only_the_subscribers_of_engines_that_serve_the_same_clients(self):
        one, first = self.publishing("one")
        apart = {"tenant": "acme"}, {"require_salt": True}, {"revision": "second"}, {"publish_tiers": False}
        others = [self.publishing(f"other-{at}", **settings)[1] for at, settings in enumerate(apart)]
        self.cached(self.engine("silent"), PROMPT[::-1])
        self.cached(one, PROMPT)
        first.await_blocks(PAGES)
        time.sleep(0.5)
        self.assertEqual([len(subscriber.of("CPU")) for subscriber in (first, *others)], [PAGES, 0, 0, 0, 0])

        self.assertEqual(self.cached(one, PROMPT[::-1]), PAGES * BLOCK)
        first.await_blocks(2 * PAGES)

    def test_an_idle_engine_publishes_what_others_make_the_node_evict(self):
        self.node.stop()
        self.node = Node(self.folder / "small", memory="2MiB")
        self.addCleanup(self.node.stop)
        # The node would go on listing what it can recall from the device.
        one, subscriber = self.publishing("one", write_back=False)
        self.cached(one, PROMPT)
        subscriber.await_blocks(PAGES)
        other = self.engine("other")
        for first in range(30):
            self.cached(other, [first, *[7] * 1000])
        subscriber.await_blocks(0)

    def test_blocks_are_published_again_after_a_reset_and_a_restart_of_the_node(self):
        one, subscriber = self.publishing("one")
        self.cached(one, PROMPT)
        blocks = dict(subscriber.await_blocks(PAGES))
        one.core.reset_prefix_cache()
        await_that("the device is empty", lambda: not subscriber.of("GPU"))
        self.assertEqual(subscriber.await_blocks(PAGES), blocks)

        self.node.stop()
        subscriber.await_blocks(0)
        self.node.start()
        self.assertEqual(subscriber.await_blocks(PAGES), blocks)

    def test_blocks_that_the_engine_would_not_load_are_removed(self):
        def update(engine: Engine) -> None:
            engine.worker.weights += 1
            engine.core.reset_prefix_cache()
            self.cached(engine, PROMPT[:10])

        def fail(engine: Engine) -> None:
            with mock.patch("weft_kv.vllm.scheduler.hits.may_load", side_effect=AttributeError):
                self.cached(engine, PROMPT)

        def clear(engine: Engine) -> None:
            engine.core.reset_prefix_cache(reset_connector=True)

        for change in (update, fail, clear):
            with self.subTest(change=change.__name__):
                engine, subscriber = self.publishing(change.__name__)
                self.cached(engine, PROMPT)
                subscriber.await_blocks(PAGES)
                change(engine)
                time.sleep(0.3)
                subscriber.await_blocks(0)


if __name__ == "__main__":
    unittest.main(verbosity=2)
