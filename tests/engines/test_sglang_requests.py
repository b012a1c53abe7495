"""Names of pages cover the content of a request's adapter and media.

Media run in a whole SGLang. Its LoRA layers need a GPU, so adapters are tested with its classes.
"""

import json
import tempfile
import unittest
from array import array
from pathlib import Path
from types import SimpleNamespace

import sglang
import torch
import transformers
from PIL import Image
from safetensors.torch import load_file, save_file
from sglang.srt.configs.load_config import LoadConfig
from sglang.srt.lora.lora import LoRAAdapter
from sglang.srt.lora.lora_config import LoRAConfig
from sglang.srt.lora.lora_registry import LoRARef
from sglang.srt.managers.scheduler import MultimodalInputs, Req
from sglang.srt.mem_cache.events import KvEventLoraNames
from sglang.srt.mem_cache.utils import storage_namespace_seed
from sglang.srt.sampling.sampling_params import SamplingParams
from weft_kv.sglang.namespaces import Namespaces

from processes import await_that
from sglang_fixture import SglangFixture

IS_OLD = sglang.__version__.startswith("0.")


class Keys(unittest.TestCase):
    def setUp(self):
        self.manager = SimpleNamespace(loras={}, lora_refs={})
        self.events = KvEventLoraNames()
        worker = SimpleNamespace(model_runner=SimpleNamespace(lora_manager=self.manager))
        self.scheduler = SimpleNamespace(tp_worker=worker, _record_kv_event_lora_name=self.events.register)
        self.namespaces = Namespaces(self.scheduler, "one")

    def load(self, lora_id: str, weight: float = 1, alpha: int = 8) -> str:
        """Loads an adapter from a new folder, which is gone afterwards."""
        with tempfile.TemporaryDirectory() as folder:
            config = {"peft_type": "LORA", "r": 8, "lora_alpha": alpha, "target_modules": ["o_proj"]}
            Path(folder, "adapter_config.json").write_text(json.dumps(config))
            adapter = LoRAAdapter(lora_id, LoRAConfig(folder), transformers.LlamaConfig(num_hidden_layers=2), LoadConfig(), None)
        name = "base_model.model.model.layers.1.self_attn.o_proj"
        tensors = {f"{name}.lora_A.weight": torch.ones(8, 4096), f"{name}.lora_B.weight": torch.ones(4096, 8)}
        tensors[f"{name}.lora_B.weight"][1000, 3] = weight
        adapter.initialize_weights_from_tensors(tensors)
        self.manager.loras[lora_id] = adapter
        self.manager.lora_refs[lora_id] = LoRARef(lora_id, "sql", folder)
        return lora_id

    def seed(self, lora_id: str | None, reason: str | None = None, **more) -> str | None:
        """What the names of a request's pages are derived from."""
        request = Req("id", "", array("q", [1, 2]), SamplingParams(), lora_id=lora_id, **more)
        self.assertEqual(self.namespaces.assign(request, 0), reason)
        self.assertEqual(self.events.resolve(request.extra_key), lora_id and "sql", "KV events name the adapter")
        return storage_namespace_seed(request.extra_key, request.cache_salt)

    def test_a_retrained_adapter_has_other_pages_under_the_same_id(self):
        seeds = {self.seed(self.load("a", **change)) for change in ({}, {"weight": 2}, {"alpha": 16})}
        self.assertEqual(len(seeds), 3)

    def test_the_same_content_has_the_same_pages_under_any_id_and_folder(self):
        self.assertEqual(self.seed(self.load("a")), self.seed(self.load("b")))
        self.assertNotEqual(self.seed("a"), self.seed("a", extra_key="own"))

    def test_plain_requests_keep_the_names_that_routers_derive(self):
        self.assertIsNone(self.seed(None))

    def test_media_are_shared_only_if_sglang_hashes_their_content(self):
        self.scheduler.server_args = SimpleNamespace(trust_mm_content_hashes=False)
        keys = set()
        for epoch in range(2):
            request = Req("id", "", array("q", [1, 2]), SamplingParams())
            request.multimodal_inputs = MultimodalInputs(mm_items=[])
            self.assertEqual(self.namespaces.assign(request, epoch), "media" if IS_OLD else None)
            keys.add(request.extra_key)
        self.assertEqual(len(keys), 2 if IS_OLD else 1)

    def test_embeddings_are_not_shared(self):
        self.assertIsNotNone(self.seed(None, "embeddings", input_embeds=[[0.5], [1.5]]))

    def test_an_unreadable_adapter_is_not_shared(self):
        self.manager.loras[self.load("a")].layers[1].weights.clear()
        first = self.seed("a", "adapter")
        self.namespaces = Namespaces(self.scheduler, "two")
        self.assertNotEqual(self.seed("a", "adapter"), first)


def make_llava(text: Path, folder: Path) -> None:
    """Creates a model in which an image takes 256 tokens, with the shape and the tokenizer of a text model."""
    tokenizer = transformers.AutoTokenizer.from_pretrained(text)
    tokenizer.add_special_tokens({"additional_special_tokens": ["<image>"]})
    vision = transformers.CLIPVisionConfig(
        hidden_size=64, intermediate_size=64, num_hidden_layers=2, num_attention_heads=2, image_size=64, patch_size=4
    )
    config = transformers.LlavaConfig(
        vision_config=vision,
        text_config=transformers.AutoConfig.from_pretrained(text),
        image_token_index=tokenizer.convert_tokens_to_ids("<image>"),
        image_seq_length=256,
    )
    transformers.LlavaForConditionalGeneration(config).to(torch.bfloat16).save_pretrained(folder)
    weights = load_file(folder / "model.safetensors")
    named = {name.replace("vision_tower.", "vision_tower.vision_model."): one for name, one in weights.items()}
    save_file(named, folder / "model.safetensors", {"format": "pt"})
    images = transformers.CLIPImageProcessor(size={"shortest_edge": 64}, crop_size={"height": 64, "width": 64})
    transformers.LlavaProcessor(
        images, tokenizer, patch_size=4, vision_feature_select_strategy="default", num_additional_image_tokens=1
    ).save_pretrained(folder)


@unittest.skipIf(IS_OLD, "SGLang 0.5 cannot load this model")
class Media(SglangFixture, unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        make_llava(cls.root / "model", cls.root / "llava")

    def answers(self, *colours: str, **settings) -> list[tuple[int, list[int]]]:
        """An engine of its own answers for each image, all of which the caller gives the same hash."""
        answers = []
        for colour in colours:
            engine = self.engine("llava", **settings)
            image = Image.new("RGB", (64, 64), colour)
            answers.append(self.ask(engine, "<image> What is this?", image_data=image, mm_hashes=["ab" * 8]))
            engine.stop()
        return answers

    def test_an_image_never_gets_the_pages_of_another(self):
        red, blue, again = self.answers("red", "blue", "red")
        self.assertEqual((red[0], blue[0]), (0, 0))
        self.assertNotEqual(red[1], blue[1])
        self.assertEqual(again, (256, red[1]))

    def test_images_are_not_shared_if_callers_name_them(self):
        before = self.unidentified("media")
        self.assertEqual([cached for cached, _ in self.answers("green", "green", trust_mm_content_hashes=True)], [0, 0])
        await_that("they are counted", lambda: self.unidentified("media") == before + 2)


if __name__ == "__main__":
    unittest.main(verbosity=2)
