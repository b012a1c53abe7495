"""With default settings, an engine writes back where that gains hits, and loses no turns to it where it does not."""

import dataclasses
import unittest
from unittest import mock

import agents

# isort: split
from weft_kv.vllm.scheduler.prefills import Prefills

from hosts import HOSTS, Host
from serving import serving

TURNS = 200


def run(host: Host, logs: str, **weft) -> agents.Result:
    return agents.run(dataclasses.replace(host, device_tokens=6 << 17), 2.5, logs, weft, turns=TURNS)


class WriteBacks(unittest.TestCase):
    def test_logs_that_fit_into_memory_are_not_saved_again(self):
        result = run(HOSTS["70b"], "fit")
        self.assertLess(result.saved - result.computed, result.loaded / 8, result)

    def test_a_few_hits_of_resting_agents_do_not_hold_the_others_to_the_pace_of_saves(self):
        host = HOSTS["70b-one-core"]
        defaults, never = run(host, "resting"), run(host, "resting", write_back=False)
        self.assertGreater(defaults.turns_per_minute, 0.8 * never.turns_per_minute, (defaults, never))

    def test_logs_that_need_the_device_too_are_written_back_rather_than_computed(self):
        # At the full speed of saves, the shortage is on the verge of severe, and chance decides when the node rates it so.
        host = dataclasses.replace(HOSTS["70b"], save_speed=HOSTS["70b"].save_speed / 2)
        result = run(host, "tight")
        # An engine that never waits for write-backs computes everything.
        self.assertLess(result.computed, 0.3, result)

    def test_a_queue_behind_a_write_back_is_not_searched_and_the_wait_is_reported(self):
        host = dataclasses.replace(HOSTS["70b"], device_tokens=1 << 16)
        with serving(host, 1, {}, max_num_batched_tokens=2048) as engine:
            for number in range(16):
                engine.add([number] * 8192, tokens=1)
                engine.finish()
            names = [engine.add([number] * 8192, tokens=1) for number in range(2, 8)]
            cache = engine.core.scheduler.kv_cache_manager
            with mock.patch.object(cache, "get_computed_blocks", wraps=cache.get_computed_blocks) as search:
                engine.step()
            self.assertEqual([call.args[0].request_id for call in search.call_args_list], names[:1])
            with mock.patch.object(Prefills, "add", autospec=True, side_effect=Prefills.add) as add:
                engine.finish()
            self.assertGreater(add.call_args_list[0].args[-1], 4096 * host.token_bytes / host.save_speed)

    def test_a_request_waits_for_slow_saves_no_longer_than_computing_their_blocks_takes(self):
        host, tokens = dataclasses.replace(HOSTS["8b"], device_tokens=1 << 17), 1 << 15
        with serving(host, 1, {}) as engine:
            for number in range(6):
                engine.add([number] * tokens, tokens=1)
                engine.finish()
            engine.device.host = dataclasses.replace(host, save_speed=1e8)
            engine.add([0] * tokens, tokens=1)
            with mock.patch.object(Prefills, "add", autospec=True, side_effect=Prefills.add) as add:
                engine.finish()
            # The blocks that it evicts, and as many that are being written back.
            self.assertAlmostEqual(add.call_args_list[0].args[-1], 2 * tokens / host.prefill_speed, delta=0.4)
