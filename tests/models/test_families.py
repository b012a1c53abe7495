"""Each family of models with the README's one flag: hits with the tokens that the engine's own cache gives."""

from processes import await_that

from families import WHOLE
from fleet import Fleet, ids
from forked import block_tokens, forget, generate, greedy, scheduler, settle


def free_pages(llm) -> int:
    settle(llm)
    return scheduler(llm).kv_cache_manager.block_pool.get_num_free_blocks()


def drafts(llm, prompt, salt=None) -> tuple[int, list]:
    """Return the cached tokens of a prompt, and every token that the draft model proposes for it."""
    proposed, schedule = [], scheduler(llm).schedule

    def recording(*args, **kwargs):
        step = schedule(*args, **kwargs)
        proposed.extend(token for tokens in step.scheduled_spec_decode_tokens.values() for token in tokens)
        return step

    scheduler(llm).schedule = recording
    (response,) = generate(llm, [prompt], salt, tokens=30)
    del scheduler(llm).schedule
    return response.cached, proposed


def abort_while_loading(llm, prompt) -> None:
    forget(llm)
    llm.llm_engine.add_request("aborted", {"prompt_token_ids": prompt}, greedy())
    (request,) = scheduler(llm).requests.values()
    while request.status.name == "WAITING":
        llm.llm_engine.step()
    assert request.status.name == "WAITING_FOR_REMOTE_KVS", request.status
    llm.llm_engine.abort_request(["aborted"])


def preempted(llm, prompt) -> list[int]:
    """Return the tokens of a request that loses all of its pages after the first one."""
    llm.llm_engine.add_request("preempted", {"prompt_token_ids": prompt}, greedy())
    (request,) = scheduler(llm).requests.values()
    while not request.output_token_ids:
        llm.llm_engine.step()
    assert llm.reset_prefix_cache(reset_running_requests=True)
    while llm.llm_engine.has_unfinished_requests():
        llm.llm_engine.step()
    assert request.num_preemptions == 1
    return list(request.output_token_ids)


class Families(Fleet):
    def member(self, family, **more):
        settings = family.settings | more
        if "model" in (speculative := settings.get("speculative_config", {})):
            settings["speculative_config"] = speculative | {"model": str(self.model(speculative["model"]))}
        return self.engine(family.model, **settings)

    def check(self, family):
        one, prompt = self.member(family), ids(1, 600)
        free, size = one.call(free_pages), one.call(block_tokens)
        self.assertEqual(one.ask(prompt).cached, 0)
        own = one.ask(prompt)
        self.assertEqual(own.cached, 576)
        self.assertEqual(one.ask_anew(prompt), own)

        await_that("the index has it", lambda: self.indexed(prompt) == own.cached)
        two = self.member(family, node=2)
        self.assertEqual(two.ask(prompt), own, "through another node")

        one.call(abort_while_loading, prompt)
        self.assertEqual(one.ask_anew(prompt), own)
        # Its first token is then part of a prefill, whose kernels round differently.
        resumed = own.tokens[:1] + one.ask(prompt + own.tokens[:1], tokens=9).tokens
        self.assertEqual(one.call(preempted, prompt), resumed)

        turn = prompt + own.tokens + ids(2, 200)
        self.assertEqual(one.ask_anew(turn).cached, own.cached, "the next turn of a chat")
        self.assertEqual(one.ask(turn).tokens, one.ask_anew(turn).tokens)

        # The first prompt that leaves another shows where a tail is needed.
        branches = [prompt[:200] + ids(seed, 500) for seed in (3, 4)]
        one.ask_anew(branches[0])
        loaded = one.ask_anew(branches[1])
        self.assertEqual(loaded.cached, 200 // size * size, "a shared system prompt")
        self.assertEqual(loaded.tokens, [one.ask(each, salt="own") for each in (prompt, *branches)][-1].tokens)

        if "speculative_config" in family.settings:
            self.check_drafts(one)
        self.about("clear", prompt, "--yes")
        self.assertEqual(two.ask_anew(prompt).cached, 0)
        self.assertEqual(one.call(free_pages), free)

    def check_drafts(self, engine):
        prompt = ids(5, 600)
        engine.ask(prompt)
        own = engine.call(drafts, prompt)
        self.assertGreater(len(set(own[1])), 5)
        engine.call(forget)
        self.assertEqual(engine.call(drafts, prompt), own)
        is_shifted = engine.call(lambda llm: llm.llm_engine.vllm_config.num_prefill_lookahead_tokens)
        self.assertEqual(engine.ask_anew([*prompt[:128], 300, *ids(6)]).cached, 64 if is_shifted else 128)


for key, each in WHOLE.items():
    setattr(Families, f"test_{key}", lambda self, family=each: self.check(family))
