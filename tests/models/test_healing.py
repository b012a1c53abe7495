"""One of three engines computes wrongly. The others return to right responses and to hits, without an operator."""

import time

from processes import await_that, connector, tier

from fleet import Fleet, ids
from forked import generate, greedy, scheduler, settle

SYSTEM = ids("system", 320)
CHATS = [SYSTEM + ids(number, 20) for number in range(4)]
DEFAULT = {"verify_share": None}


def damage(llm, factor: float) -> None:
    """As a faulty device or kernel: the result of the first layer's MLP is off by this factor from now on."""
    model = llm.llm_engine.model_executor.driver_worker.get_model()
    layer = next(layer for name, layer in model.named_modules() if name.endswith("layers.0.mlp"))
    layer.register_forward_hook(lambda _, __, result: result * factor)


def is_tie(llm, prompt, tokens) -> bool:
    """Whether these tokens are about equally likely after a prompt. The rounding of another batch then decides between them."""
    parameters = greedy(1)
    parameters.logprobs = 2
    salted = {"prompt_token_ids": prompt, "cache_salt": str(time.time_ns())}
    (best,) = llm.generate(salted, parameters, use_tqdm=False)[0].outputs[0].logprobs
    settle(llm)
    return best.keys() == set(tokens) and abs(best[tokens[0]].logprob - best[tokens[1]].logprob) < 0.15


def is_wrong(engine, prompt, tokens) -> bool:
    for at, pair in enumerate(zip(tokens, engine.compute(prompt, tokens=4).tokens, strict=True)):
        if pair[0] != pair[1]:
            return not engine.call(is_tie, [*prompt, *tokens[:at]], pair)
    return False


def unsalted_and_right(engine, prompts):
    """Send these at once. Returns the number of wrong responses, and the shortest hit."""
    responses = engine.call(generate, prompts, tokens=4)
    wrong = sum(is_wrong(engine, prompt, one.tokens) for prompt, one in zip(prompts, responses, strict=True))
    return wrong, min(one.cached for one in responses)


def compute_unsalted(llm, prompt) -> None:
    """A request for the prompt's logprobs uses no cache."""
    parameters = greedy(1)
    parameters.prompt_logprobs, parameters.skip_reading_prefix_cache = 0, True
    llm.generate({"prompt_token_ids": prompt}, parameters, use_tqdm=False)
    settle(llm)


def steadily(llm, prompts, clients: int = 8) -> list[tuple[list[int], bool]]:
    """Each client sends its next prompt when it has a response. Nobody waits for weft.

    Returns each response, and whether its request was sent during a check.
    """
    engine, responses, overtakes = llm.llm_engine, {}, []
    open_probes = scheduler(llm).connector._scheduler.hidden.probes._open  # noqa: SLF001
    for sent in range(len(prompts) + clients):
        while len(responses) <= sent - clients:
            responses |= {int(one.request_id): list(one.outputs[0].token_ids) for one in engine.step() if one.finished}
        if sent < len(prompts):
            overtakes.append(bool(open_probes))
            engine.add_request(str(sent), {"prompt_token_ids": prompts[sent]}, greedy(4))
    settle(llm)
    return [(responses[number], overtook) for number, overtook in enumerate(overtakes)]


class Healing(Fleet):
    def three(self, model="llama", how=connector):
        engines = [self.start(model, how, node=node, weft=DEFAULT) for node in (1, 2, 2)]
        return [self.attached(engine) for engine in engines]

    def heals(self, engine, bound: int, prompts=CHATS, *, forgets=False) -> int:
        """Returns the number of wrong responses, which has to stay within the bound."""
        rounds = []
        for _ in range(bound // len(prompts) + 6):
            if forgets:
                engine.forget()
            rounds.append(unsalted_and_right(engine, prompts))
        wrong, hits = zip(*rounds, strict=True)
        print(f"\n  wrong responses of each {len(prompts)}: {wrong}, shortest hits: {hits}", flush=True)
        self.assertLessEqual(sum(wrong), bound)
        self.assertEqual(wrong[-5:], (0,) * 5)
        self.assertGreater(hits[-1], 0)
        return sum(wrong)

    def check_fleet(self, model: str, how, bound: int, *, forgets: bool):
        faulty, first, second = self.three(model, how)
        other = ids("other", 330)
        faulty.call(damage, -2.0)
        for prompt in ([*SYSTEM, 7], CHATS[0], other):
            faulty.ask(prompt)
        self.cluster.await_listed()
        self.assertGreater(self.heals(first, bound, forgets=forgets), 0, "the fault has no effect")
        self.heals(second, 0, forgets=forgets)
        self.assertEqual(unsalted_and_right(second, [other])[0], 0, "what else it has stored is checked before it is used")
        self.await_shown("doctor", f"{faulty.name} is at fault")

        faulty.ask(ids("later"))
        self.cluster.await_listed()
        self.assertEqual(first.ask(ids("later")), first.compute(ids("later")), "it no longer stores")
        for engine in (faulty, first, second):
            engine.stop()
        self.await_shown("doctor", f"{faulty.name} was at fault")
        wrong, hit = unsalted_and_right(self.engine(model, how), CHATS)
        self.assertEqual(wrong, 0)
        self.assertGreater(hit, 0, "a new engine finds the right blocks")

    def test_with_blocks_that_the_devices_keep(self):
        self.check_fleet("llama", connector, 12, forgets=False)

    def test_with_recurrent_states(self):
        self.check_fleet("qwen35", connector, 12, forgets=True)

    def test_with_the_tier(self):
        """It is asked once for a whole batch."""
        self.check_fleet("llama", tier, 36, forgets=True)

    def wrong_under_load(self, engine, prefix, count: int = 160) -> tuple[int, int]:
        """Returns after how many requests all responses are right, and how many of these were sent during a check.

        The second number depends on the machine: a tiny model may finish a response sooner than a thread does a comparison.
        """
        questions = [prefix + ids(number, 12) for number in range(8)]
        right = [one.tokens for one in engine.call(generate, questions, salt=engine.name, tokens=4)]
        responses = engine.call(steadily, questions * (count // 8))
        until = max((at + 1 for at, (tokens, _) in enumerate(responses) if tokens != right[at % 8]), default=0)
        self.assertLess(until, count - 8, "the last responses are still wrong")
        return until, sum(overtook for _, overtook in responses[:until])

    def test_under_steady_load_wherever_the_wrong_part_is(self):
        # The thirds are checked after 8, 24 and 16 requests. A round of the clients may have begun by then.
        for wrong, bound in enumerate((16, 32, 24)):
            with self.subTest(wrong_third=wrong):
                self.setUp()
                # At one node: an engine that has measured a tiny model does not wait for a peer.
                faulty, first, second = (self.engine("llama_deep", weft=DEFAULT) for _ in range(3))
                faulty.call(damage, -2.0)
                writer, prefix = self.engine("llama_deep"), []
                for third in range(3):
                    prefix += ids(f"part {third}", 192)
                    (faulty if third == wrong else writer).ask([*prefix, 7])
                until, overtaking = self.wrong_under_load(first, prefix)
                print(f"\n  third {wrong + 1}: all responses are right after {until} requests, {overtaking} during checks")
                self.assertIn(until - overtaking, range(1, bound + 1))
                self.await_shown("doctor", "no further engine has said yet who is right")
                self.assertEqual(self.wrong_under_load(second, prefix, 16), (0, 0))
                self.await_shown("doctor", f"{faulty.name} is at fault")
            self.doCleanups()

    def test_an_engine_that_has_continued_a_wrong_prefix_is_not_blamed(self):
        faulty, *judges = (self.engine("llama_deep", weft=DEFAULT) for _ in range(3))
        honest, prefix = self.engine("llama_deep"), SYSTEM + ids("document", 256)
        faulty.call(damage, -2.0)
        # The judges have the right system prompt only on their devices, as after losing a race to store it.
        faulty.ask([*SYSTEM, 7])
        for judge in judges:
            judge.call(compute_unsalted, [*SYSTEM, 7])
        honest.ask([*prefix, 7])
        for engine in (*judges, honest):
            until, overtaking = self.wrong_under_load(engine, prefix)
            self.assertLess(until - overtaking, 40)
        self.assertNotIn(f"{honest.name} is at fault", self.weft("doctor").stdout)
        self.await_shown("doctor", f"{faulty.name} is at fault")

    def test_a_faulty_verifier_does_not_empty_the_cache(self):
        faulty, first, second = self.three()
        prompts = [ids(number) for number in range(4)]
        right = first.call(generate, prompts)
        self.cluster.await_listed()
        faulty.call(damage, -2.0)
        for _ in range(10):
            faulty.call(generate, prompts)
        self.assertIn("stored KV deviates", faulty.log.read_text())
        self.await_shown("doctor", "no further engine has said yet who is right")
        for _ in range(2):
            self.assertEqual([one.tokens for one in second.call(generate, prompts)], [one.tokens for one in right])
        self.await_shown("doctor", f"{faulty.name} is at fault: it computes other KV than")
        self.assertEqual(self.engine().call(generate, prompts), [one._replace(cached=384) for one in right])

    def test_nan_is_never_served(self):
        for model, how, factor in (("llama", connector, "nan"), ("qwen35", connector, "inf"), ("llama", tier, "nan")):
            with self.subTest(model=model, how=how.__name__):
                refused = self.counter("weft_node_non_finite_blocks_total")
                faulty, healthy = (self.engine(model, how, weft={"verify_share": 0}) for _ in range(2))
                faulty.call(damage, float(factor))
                faulty.ask(ids(1))
                self.assertEqual(healthy.ask(ids(1)), healthy.compute(ids(1)))
                self.assertGreater(healthy.ask_anew(ids(1)).cached, 0)
                await_that("the node counts it", refused)
            self.doCleanups()
