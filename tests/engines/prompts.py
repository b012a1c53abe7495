"""Records how a real vLLM tokenises requests: prompts.py [FOLDER]

For every template in FOLDER/templates and every body below, FOLDER/prompts.json gets the token ids that vLLM's own renderer
passes to its engine, or the error. The router has to get the same result: `cargo test -p weft-tokens prompts::` compares
them, and reads the folder from PROMPTS. By default, this script updates the test's own folder. Use another one to compare
templates of public models.
"""

import asyncio
import json
import logging
import sys
import tempfile
from pathlib import Path

from vllm.config import ModelConfig, VllmConfig
from vllm.entrypoints.anthropic.protocol import AnthropicMessagesRequest
from vllm.entrypoints.anthropic.serving import AnthropicServingMessages
from vllm.entrypoints.openai.chat_completion.protocol import ChatCompletionRequest
from vllm.entrypoints.openai.completion.protocol import CompletionRequest
from vllm.entrypoints.openai.responses.protocol import ResponsesRequest
from vllm.renderers import renderer_from_config
from vllm.renderers.online_renderer import OnlineRenderer

ROOT = Path(__file__).resolve().parents[2]
TESTS = ROOT / "router/tokens/tests/prompts"
TOKENIZER = ROOT / "weft/assets/sim-8b"

CHAT, COMPLETIONS, MESSAGES, RESPONSES = "/v1/chat/completions", "/v1/completions", "/v1/messages", "/v1/responses"


def turn(role: str, content: object, **more: object) -> dict:
    return {"role": role, "content": content} | more


def call(name: str, arguments: object, number: str = "call00001") -> dict:
    return {"id": number, "type": "function", "function": {"name": name, "arguments": arguments}}


SCHEMA = {"type": "object", "required": ["city"], "properties": {"city": {"type": "string", "description": "<name> & 'state'"}}}
# Has its keys in an unusual order, an unknown key, and no optional ones.
WEATHER = {"function": {"parameters": SCHEMA, "name": "weather", "more": 1, "description": "How it is"}, "type": "function"}
# Has a parameter whose type is a list.
ROUTE = {
    "type": "function",
    "function": {
        "name": "route",
        "parameters": SCHEMA
        | {
            "properties": {
                "to": {"type": ["string", "null"], "enum": ["it's", '"far"', None, 1.5, True], "default": {"a": [None]}}
            }
        },
    },
}
CLOCK = {"type": "function", "function": {"name": "clock", "strict": True}}
ASKED = [turn("system", " Be brief. "), turn("user", "What is the weather in Ürümqi? 🌦")]
CALLED = turn("assistant", None, tool_calls=[call("weather", '{"city": "Ürümqi", "days": 1.0}')])
TOLD = turn("tool", "18 °C", tool_call_id="call00001", name="weather")
ANSWERED = turn("assistant", "It is mild.\n")
THANKS = turn("user", "Thanks! \n")

BODIES = [
    (COMPLETIONS, {"prompt": "Once upon <|im_start|> a time"}),
    (COMPLETIONS, {"prompt": [5, 6, 7]}),
    (COMPLETIONS, {"prompt": "Once", "add_special_tokens": False}),
    (CHAT, {"messages": ASKED}),
    (CHAT, {"messages": ASKED, "add_generation_prompt": False}),
    (CHAT, {"messages": ASKED, "add_special_tokens": True}),
    (CHAT, {"messages": [*ASKED, ANSWERED, THANKS]}),
    (CHAT, {"messages": [turn("user", [{"type": "text", "text": " one "}, {"type": "text", "text": "two"}, "three"])]}),
    (CHAT, {"messages": [turn("system", [{"type": "text", "text": "one"}]), turn("user", [{"type": "text", "text": "two"}])]}),
    (CHAT, {"messages": [turn("developer", "Be kind."), turn("user", "Hi")]}),
    (CHAT, {"messages": [turn("system", "One."), turn("developer", "Two."), turn("user", "Hi")]}),
    (CHAT, {"messages": [turn("user", "Hi", name="ann")]}),
    (CHAT, {"messages": [turn("user", "Hi"), turn("user", "there")]}),
    (CHAT, {"messages": [turn("user", "Hi"), turn("assistant", "Hello", tool_calls=[]), turn("user", "there")]}),
    (CHAT, {"messages": [turn("user", "Hi"), turn("assistant", "<think>\nhm\n</think>\n\nHello"), turn("user", "there")]}),
    (CHAT, {"messages": [turn("user", "Hi"), turn("assistant", "Hello", reasoning="hm"), turn("user", "there")]}),
    (CHAT, {"messages": [turn("user", "Hi"), turn("assistant", "Hello", reasoning_content="hm")]}),
    (CHAT, {"messages": ASKED, "tools": [WEATHER, CLOCK]}),
    (CHAT, {"messages": ASKED, "tools": [WEATHER], "tool_choice": "none"}),
    (CHAT, {"messages": ASKED, "tools": [ROUTE]}),
    (
        CHAT,
        {
            "messages": [
                *ASKED,
                turn("assistant", None, tool_calls=[call("route", '{"to": ["a", null], "by": {"b": 0.1}}')]),
                TOLD,
            ]
        },
    ),
    (CHAT, {"messages": ASKED, "tools": []}),
    (CHAT, {"messages": ASKED, "tools": None}),
    (CHAT, {"messages": [*ASKED, CALLED, TOLD], "tools": [WEATHER]}),
    (CHAT, {"messages": [*ASKED, CALLED, TOLD | {"content": [{"type": "text", "text": "18"}, {"type": "text", "text": "°C"}]}]}),
    (CHAT, {"messages": [*ASKED, CALLED, TOLD, ANSWERED, THANKS], "tools": [WEATHER]}),
    (
        CHAT,
        {
            "messages": [
                *ASKED,
                turn("assistant", "I look.", tool_calls=[call("weather", ""), call("clock", "{}", "call00002")]),
                TOLD,
                TOLD | {"tool_call_id": "call00002"},
            ],
            "tools": [WEATHER, CLOCK],
        },
    ),
    (CHAT, {"messages": [*ASKED, turn("assistant", None, tool_calls=[call("weather", "no JSON")]), TOLD]}),
    (CHAT, {"messages": [*ASKED, turn("assistant", None, tool_calls=[call("weather", "[1]")]), TOLD]}),
    (CHAT, {"messages": ASKED, "reasoning_effort": "low"}),
    (CHAT, {"messages": ASKED, "reasoning_effort": "none"}),
    (CHAT, {"messages": ASKED, "chat_template_kwargs": {"enable_thinking": False}}),
    (CHAT, {"messages": ASKED, "reasoning_effort": "low", "chat_template_kwargs": {"enable_thinking": False}}),
    (CHAT, {"messages": [turn("system", "x-anthropic-billing-header: cch=1\nBe brief."), turn("user", "Hi")]}),
]

TEXT = {"type": "text", "text": "Look it up."}
TOOL = {"name": "weather", "description": "How it is", "input_schema": SCHEMA}
USE = {"type": "tool_use", "id": "toolu_001", "name": "weather", "input": {"city": "Ürümqi", "days": 1.0}}
RESULT = {
    "type": "tool_result",
    "tool_use_id": "toolu_001",
    "content": [{"type": "text", "text": "18"}, {"type": "text", "text": "°C"}],
}
THOUGHT = {"type": "thinking", "thinking": "hm", "signature": "x"}

BODIES += [
    (MESSAGES, {"messages": [turn("user", "Hi")]}),
    (MESSAGES, {"system": "Be brief.", "messages": [turn("user", "Hi"), turn("assistant", "Hello"), turn("user", "there")]}),
    (
        MESSAGES,
        {
            "system": [
                {"type": "text", "text": "x-anthropic-billing-header: 1"},
                {"type": "text", "text": "Be brief."},
                {"type": "text", "text": "Be kind.", "cache_control": {"type": "ephemeral"}},
            ],
            "messages": [turn("user", [TEXT, {"type": "text", "text": "Now."}])],
        },
    ),
    (MESSAGES, {"messages": [turn("user", [TEXT])], "tools": [TOOL]}),
    (
        MESSAGES,
        {
            "messages": [turn("user", [TEXT])],
            "tools": [TOOL, {"name": "clock", "input_schema": {}}],
            "tool_choice": {"type": "any"},
        },
    ),
    (
        MESSAGES,
        {"messages": [turn("user", [TEXT]), turn("assistant", [THOUGHT, TEXT, USE]), turn("user", [RESULT])], "tools": [TOOL]},
    ),
    (MESSAGES, {"messages": [turn("user", [TEXT]), turn("assistant", [USE]), turn("user", [RESULT, TEXT])], "tools": [TOOL]}),
    (
        MESSAGES,
        {
            "messages": [
                turn("user", "Hi"),
                turn("assistant", [USE]),
                turn("user", [RESULT | {"content": "18 °C"}]),
                turn("assistant", "Mild."),
                turn("user", "Thanks"),
            ]
        },
    ),
    (MESSAGES, {"messages": [turn("user", "Hi"), turn("assistant", [THOUGHT]), turn("user", "there")]}),
    (MESSAGES, {"system": "Be brief.", "messages": [turn("user", "Hi"), turn("system", "Be kind."), turn("user", "there")]}),
    (MESSAGES, {"messages": [turn("user", "Hi")], "thinking": {"type": "enabled", "budget_tokens": 1024}}),
    (MESSAGES, {"messages": [turn("user", "Hi")], "thinking": {"type": "disabled"}}),
    (MESSAGES, {"messages": [turn("user", "Hi")], "output_config": {"effort": "low"}}),
]

FUNCTION = {"type": "function", "name": "weather", "description": "How it is", "parameters": SCHEMA, "strict": True}
FUNCTION_CALL = {"type": "function_call", "call_id": "call00001", "name": "weather", "arguments": '{"city": "Ürümqi"}'}
OUTPUT = {"type": "function_call_output", "call_id": "call00001", "output": "18 °C"}
REASONING = {"type": "reasoning", "id": "rs_1", "summary": [], "content": [{"type": "reasoning_text", "text": "hm"}]}
MESSAGE = {
    "type": "message",
    "id": "msg_1",
    "role": "assistant",
    "status": "completed",
    "content": [{"type": "output_text", "text": "Mild.", "annotations": []}],
}

BODIES += [
    (RESPONSES, {"input": "Hi"}),
    (RESPONSES, {"input": "Hi", "instructions": "Be brief."}),
    (
        RESPONSES,
        {"input": [turn("user", "Hi"), turn("assistant", "Hello"), turn("user", [{"type": "input_text", "text": "there"}])]},
    ),
    (RESPONSES, {"input": [turn("user", "Hi", type="message")], "tools": [FUNCTION]}),
    (RESPONSES, {"input": [turn("user", "Hi"), FUNCTION_CALL, OUTPUT], "tools": [FUNCTION]}),
    (
        RESPONSES,
        {"input": [turn("user", "Hi"), REASONING, FUNCTION_CALL, OUTPUT, MESSAGE, turn("user", "Thanks")], "tools": [FUNCTION]},
    ),
    (RESPONSES, {"input": [turn("user", "Hi"), MESSAGE, FUNCTION_CALL, FUNCTION_CALL | {"call_id": "call00002"}, OUTPUT]}),
    (RESPONSES, {"input": "Hi", "reasoning": {"effort": "low"}}),
    (RESPONSES, {"input": "Hi", "reasoning": {"effort": "none"}}),
]


def renderer(folder: Path):

    model = ModelConfig(model=str(folder), tokenizer=str(folder), dtype="float32", max_model_len=100_000)
    return OnlineRenderer(
        model_config=model,
        renderer=renderer_from_config(VllmConfig(model_config=model)),
        request_logger=None,
        chat_template=None,
        chat_template_content_format="auto",
        enable_auto_tools=True,
        tool_parser="hermes",
    )


async def rendered(online, path: str, body: dict) -> dict:
    """Returns the token ids, or the error."""

    body = {"model": "m"} | body
    try:
        if path == COMPLETIONS:
            inputs = await online.render_completion(CompletionRequest.model_validate(body))
        elif path == RESPONSES:
            result = await online.render_responses(ResponsesRequest.model_validate(body))
            inputs = [result.engine_input]
        else:
            if path == MESSAGES:
                merge = AnthropicServingMessages._should_merge_inline_system(online)  # noqa: SLF001 - as its constructor does
                asked = AnthropicMessagesRequest.model_validate(body | {"max_tokens": 4096})
                request = AnthropicServingMessages.to_chat_completion_request(asked, merge_inline_system=merge)
            else:
                request = ChatCompletionRequest.model_validate(body)
            _, inputs = await online.render_chat(request)
        return {"tokens": list(inputs[0]["prompt_token_ids"])}
    except Exception as error:
        return {"refused": f"{type(error).__name__}: {error}"[:200]}


async def main(home: Path) -> None:
    logging.disable(logging.CRITICAL)
    config = {
        "architectures": ["LlamaForCausalLM"],
        "model_type": "llama",
        "vocab_size": 4096,
        "hidden_size": 64,
        "intermediate_size": 64,
        "num_hidden_layers": 1,
        "num_attention_heads": 2,
        "num_key_value_heads": 2,
        "max_position_embeddings": 100_000,
    }
    # This tokenizer adds a token in front if special tokens are requested, which shows where they are not.
    begun = json.loads((TOKENIZER / "tokenizer.json").read_text())
    first = {"SpecialToken": {"id": "<|endoftext|>", "type_id": 0}}
    begun["post_processor"] = {
        "type": "TemplateProcessing",
        "single": [first, {"Sequence": {"id": "A", "type_id": 0}}],
        "pair": [{"Sequence": {"id": "A", "type_id": 0}}, {"Sequence": {"id": "B", "type_id": 1}}],
        "special_tokens": {"<|endoftext|>": {"id": "<|endoftext|>", "ids": [0], "tokens": ["<|endoftext|>"]}},
    }
    made = {}
    for template in sorted((home / "templates").glob("*.jinja")):
        with tempfile.TemporaryDirectory() as name:
            folder = Path(name)
            (folder / "tokenizer.json").write_text(json.dumps(begun))
            tokenizer = json.loads((TOKENIZER / "tokenizer_config.json").read_text())
            tokenizer |= {"chat_template": template.read_text(), "bos_token": "<|endoftext|>"}
            (folder / "tokenizer_config.json").write_text(json.dumps(tokenizer))
            (folder / "config.json").write_text(json.dumps(config))
            online = renderer(folder)
            made[template.stem] = [await rendered(online, path, body) for path, body in BODIES]
    lines = [
        json.dumps({"path": path, "body": body, "prompts": {name: of[index] for name, of in made.items()}}, ensure_ascii=False)
        for index, (path, body) in enumerate(BODIES)
    ]
    (home / "prompts.json").write_text("[\n" + ",\n".join(lines) + "\n]\n")


if __name__ == "__main__":
    asyncio.run(main(Path(sys.argv[1]) if len(sys.argv) > 1 else TESTS))
