"""A version of vLLM that has changed the signature of a hook: it starts and serves, with weft or without."""

import functools
import inspect
import unittest
from unittest import mock

from weft_kv.vllm import idle
from weft_kv.vllm.connector import WeftConnector
from weft_kv.vllm.offloading.tier import WeftTier

from fixture import Fixture
from node import await_that
from test_tier import PROMPT


def hooks_of(ours: type) -> dict[str, type]:
    """Return the methods that a class overrides, each with the class of vLLM that declares it."""
    methods = [name for name, method in vars(ours).items() if inspect.isfunction(method) and not name.startswith("_")]
    return {name: base for name in methods for base in ours.__bases__ if name in vars(base)}


def with_novelty(ours: type, names) -> type:
    """Return the class as a vLLM uses it that passes a further argument to these methods."""
    return type(ours.__name__, (ours,), {name: functools.partialmethod(getattr(ours, name), novelty=1) for name in names})


def accepting(method):
    """Return a method of vLLM with a further parameter."""

    def changed(*args, novelty=None, **kwargs):  # noqa: ARG001
        return method(*args, **kwargs)

    signature = inspect.signature(method)
    named = [one for one in signature.parameters.values() if one.kind != one.VAR_KEYWORD]
    changed.__signature__ = signature.replace(parameters=[*named, inspect.Parameter("novelty", inspect.Parameter.KEYWORD_ONLY)])
    changed.__isabstractmethod__ = getattr(method, "__isabstractmethod__", False)
    return changed


class Hooks(Fixture):
    def kinds(self):
        yield WeftConnector, idle.connector, "weft_kv.vllm.WeftConnector", self.node.engine
        yield WeftTier, idle.tier, "weft_kv.vllm.tier.WeftTier", self.node.tier

    def test_further_arguments_of_all_hooks_are_ignored(self):
        for ours, _, public, transfer in self.kinds():
            with self.subTest(public), mock.patch(public, with_novelty(ours, hooks_of(ours))):
                one, two = (self.start(transfer(f"{ours.__name__.lower()}-{number}")) for number in range(2))
                salts = map(str, range(1 << 20))

                def shares(one=one, two=two, salts=salts):
                    salt = next(salts)
                    return self.cached(one, PROMPT, cache_salt=salt) < self.cached(two, PROMPT, cache_salt=salt)

                await_that("one loads what the other has stored", shares)

    def test_with_a_new_required_parameter_of_any_hook_weft_is_off(self):
        count = 0
        for ours, otherwise, public, transfer in self.kinds():
            for name, base in hooks_of(ours).items():
                count += 1
                with self.subTest(name), mock.patch.object(base, name, accepting(vars(base)[name])):
                    with mock.patch(public, with_novelty(idle.load(ours.__module__, ours.__name__, otherwise), [name])):
                        engine = self.start(transfer(f"e{count}"))
                    self.assertEqual(self.cached(engine, PROMPT), 0)
                    engine.stop()
        await_that("the node shows all", lambda: self.node.metric("weft_node_off_engines") == count)
        self.assertIn("wait_for_save takes ['novelty']: expected []", self.node.log.read_text())

    def test_a_request_whose_load_cannot_be_ordered_is_computed(self):
        one, two = self.engine("one"), self.engine("two")
        self.cached(one, PROMPT)
        with mock.patch("weft_kv.vllm.scheduler.loads.PagedPrefix", side_effect=AttributeError("renamed")):
            self.cached(two, PROMPT)
        self.assertEqual(two.answers, one.answers)


if __name__ == "__main__":
    unittest.main(verbosity=2)
