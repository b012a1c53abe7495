//! What a request body may contain, and the errors for invalid ones.

#![expect(clippy::unwrap_used, reason = "a panic shows where a test failed")]

use std::path::PathBuf;
use std::sync::LazyLock;

use proptest::prelude::*;
use serde_json::{Value, json};
use weft_tokens::{ModelFiles, TokensError};

static FOLDER: LazyLock<PathBuf> =
    LazyLock::new(|| PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../../weft/assets/sim-8b"));
static FILES: LazyLock<ModelFiles> = LazyLock::new(|| ModelFiles::load(&FOLDER).unwrap());

fn completion(body: &Value) -> Result<Vec<u32>, TokensError> {
    completion_of(&FILES, body)
}

fn completion_of(files: &ModelFiles, body: &Value) -> Result<Vec<u32>, TokensError> {
    files.completion_prompt(body.to_string().as_bytes())
}

/// The prompt that a template renders from a body, as text.
fn rendered(template: &Value, body: &Value) -> Result<String, TokensError> {
    let tokenizer = std::fs::read_to_string(FOLDER.join("tokenizer.json")).unwrap();
    let config =
        json!({"chat_template": template, "bos_token": {"content": "<|endoftext|>"}, "eos_token": "<|im_end|>"});
    let files = ModelFiles::from_parts(&tokenizer, &config.to_string())?;
    files.decode(&files.chat_prompt(body.to_string().as_bytes())?)
}

#[test]
fn a_prompt_is_a_text_or_ids_of_the_vocabulary() {
    assert_eq!(completion(&json!({"prompt": "Hello there"})).unwrap(), FILES.encode("Hello there").unwrap());
    assert_eq!(completion(&json!({"prompt": [5, 4095, 0]})).unwrap(), [5, 4095, 0]);
    assert_eq!(completion(&json!({"prompt": []})).unwrap(), [0_u32; 0]);
    assert_eq!(completion(&json!({"text": "Hello", "input_ids": null})).unwrap(), FILES.encode("Hello").unwrap());
    assert_eq!(completion(&json!({"text": "Hello", "input_ids": [5, 0]})).unwrap(), [5, 0]);
}

#[test]
fn vllms_generate_has_its_prompt_as_ids() {
    let tokens = |body: Value| FILES.tokens_prompt(body.to_string().as_bytes());
    let params = json!({"max_tokens": 1});
    assert_eq!(tokens(json!({"token_ids": [5, 4095, 0], "sampling_params": params})).unwrap(), [5, 4095, 0]);
    assert_eq!(tokens(json!({"token_ids": [5], "features": null})).unwrap(), [5]);
    for (body, message) in [
        (json!({"sampling_params": params}), "missing field `token_ids`"),
        (json!({"token_ids": [4096]}), "unknown token id 4096"),
        (json!({"token_ids": [-1]}), "expected u32"),
    ] {
        let error = tokens(body).unwrap_err();
        assert!(error.is_bad_request() && error.to_string().contains(message), "{error}");
    }
    let image = json!({"token_ids": [5], "content_parts": [{"type": "image_url", "url": "u"}]});
    assert!(!tokens(image).unwrap_err().is_bad_request());
}

#[test]
fn bad_prompts_are_refused_with_a_reason() {
    for (body, message) in [
        (json!({"prompt": [-1]}), "expected a token id"),
        (json!({"prompt": [1.5]}), "expected a token id"),
        (json!({"prompt": 7}), "expected a prompt: a text or an array of token ids"),
        (json!({"prompt": [5, 4096]}), "unknown token id 4096: expected 0 to 4095"),
        (json!({"prompt": [[1, 2], [4096]]}), "token id 4096"),
        (json!({"prompt": [1, "600"]}), "expected either"),
        (json!({"model": "sim-8b"}), "it has no 'prompt'"),
    ] {
        let error = completion(&body).unwrap_err();
        assert!(error.is_bad_request() && error.to_string().contains(message), "{body}: {error}");
    }
}

/// The text was printed by CPython 3.11, which has integers of any length, as have vLLM and SGLang.
#[test]
fn integers_of_tools_reach_the_template_with_all_digits() {
    let template = "{% for tool in tools %}{{ tool.function.parameters | tojson }}{% endfor %}\
                    {% for call in messages[0].tool_calls %}{{ call.function.arguments | tojson }}{% endfor %}";
    let schema = r#"{"maximum": 115792089237316195423570985008687907853269984665640564039457584007913129639935, "minimum": -18446744073709551616, "multipleOf": 1.5}"#;
    let arguments = r#"{"amount": 18446744073709551616}"#;
    let tokenizer = std::fs::read_to_string(FOLDER.join("tokenizer.json")).unwrap();
    let files = ModelFiles::from_parts(&tokenizer, &json!({"chat_template": template}).to_string()).unwrap();
    let call = json!({"id": "1", "type": "function", "function": {"name": "pay", "arguments": arguments}});
    let turn = json!({"role": "assistant", "content": "", "tool_calls": [call]});
    let function = format!(r#"{{"name": "pay", "parameters": {schema}}}"#);
    let chat = format!(r#"{{"messages": [{turn}], "tools": [{{"type": "function", "function": {function}}}]}}"#);
    assert_eq!(files.decode(&files.chat_prompt(chat.as_bytes()).unwrap()).unwrap(), format!("{schema}{arguments}"));

    let schema = schema.replace("}", r#", "type": "object"}"#);
    let used = format!(r#"{{"type": "tool_use", "id": "1", "name": "pay", "input": {arguments}}}"#);
    let declared = format!(r#"{{"name": "pay", "input_schema": {schema}}}"#);
    let message = format!(
        r#"{{"messages": [{{"role": "assistant", "content": [{used}]}}], "tools": [{declared}], "max_tokens": 1}}"#
    );
    let prompt = files.messages_prompt(message.as_bytes()).unwrap();
    assert_eq!(files.decode(&prompt).unwrap(), format!("{schema}{arguments}"));
}

#[test]
fn prompts_that_only_the_engine_can_tokenise_are_unsupported() {
    for (body, message) in [
        (json!({"prompt": ["one", "two"]}), "prompt is a batch"),
        (json!({"prompt": [[1, 2], [3]]}), "prompt is a batch"),
        (json!({"prompt_embeds": "AAAA"}), "prompt_embeds"),
        (json!({"text": "What is it?", "image_data": "AAAA"}), "image_data"),
        (json!({"prompt": "def f(", "suffix": ")"}), "suffix"),
        (json!({"prompt": "long", "truncate_prompt_tokens": 1}), "truncate_prompt_tokens"),
    ] {
        let error = completion(&body).unwrap_err();
        assert!(!error.is_bad_request() && error.to_string().contains(message), "{error}");
    }
}

#[test]
fn bad_messages_are_refused_with_a_reason() {
    for (messages, message) in [
        (json!([{"content": "no role"}]), "missing field `role`"),
        (json!(["text"]), "expected a message: an object with role and content"),
        (json!([{"role": "user", "content": 5}]), "content is a text or a list of parts"),
        (json!("hello"), "expected a sequence"),
    ] {
        let error = FILES.chat_prompt(json!({"messages": messages}).to_string().as_bytes()).unwrap_err();
        assert!(error.is_bad_request() && error.to_string().contains(message), "{messages}: {error}");
    }
}

#[test]
fn messages_that_only_the_engine_can_tokenise_are_unsupported_not_bad() {
    let image = json!({"type": "image_url", "image_url": {"url": "data:,"}});
    for body in [
        json!({"messages": [{"role": "user", "content": [image]}]}),
        json!({"messages": [{"role": "user", "content": [{"image_url": "data:,"}]}]}),
        json!({"messages": [], "continue_final_message": true}),
        json!({"messages": [], "chat_template": "{{ 1 }}"}),
    ] {
        let error = FILES.chat_prompt(body.to_string().as_bytes()).unwrap_err();
        assert!(matches!(error, TokensError::Unsupported(_)), "{body}: {error}");
    }
}

#[test]
fn templates_speak_jinja_with_the_extensions_of_hugging_face() {
    let body =
        json!({"messages": [{"role": "user", "content": " Hi "}], "tools": [{"function": {"name": "<b>"}, "z": 1}]});
    for (template, text) in [
        ("{{ bos_token }}{{ messages[0].content.strip() }}{{ eos_token }}", "<|endoftext|>Hi<|im_end|>"),
        ("{% for i in range(9) %}{% if i == 2 %}{% break %}{% endif %}{{ i }}{% endfor %}", "01"),
        (
            "{{ tools | tojson }}",
            r#"[{"type": "function", "function": {"name": "<b>", "description": null, "parameters": null}}]"#,
        ),
        ("{% if add_generation_prompt %}\n    {%- generation %}x{% endgeneration %}\n{% endif %}\n", "x"),
        ("{{ strftime_now('%d %b %Y') | length }}", "11"),
        ("{{ tools is iterable }} {{ documents is iterable }} {{ documents | string }}", "True False None"),
        ("{{ [messages[0].role, documents] }}", "['user', None]"),
        ("{{ messages[0]['content'].split('H')[-1] }}{% if documents is none %}.{% endif %}", "i ."),
    ] {
        assert_eq!(rendered(&json!(template), &body).unwrap(), text, "{template}");
    }
}

/// The expected texts are those that `render_jinja_template` of `transformers` 5.19 creates from the same messages and
/// variables.
#[test]
fn values_turn_into_text_as_in_python() {
    let variables = json!({"list": ["a", null, 1e16, {"it's": true}], "text": "\u{1c} a\n\u{1f}"});
    let messages = json!([{"role": "user", "content": "it's"}]);
    let body = json!({"messages": messages, "chat_template_kwargs": variables});
    for (template, text) in [
        ("{{ list | trim }}", r#"['a', None, 1e+16, {"it's": True}]"#),
        ("{% for one in list + [list] %}{{ one is sequence }} {% endfor %}", "True False False True True "),
        ("{{ list ~ 1 }}", r#"['a', None, 1e+16, {"it's": True}]1"#),
        ("{{ [list, none] | join(' ') }}", r#"['a', None, 1e+16, {"it's": True}] None"#),
        ("{{ list | upper }}", r#"['A', NONE, 1E+16, {"IT'S": TRUE}]"#),
        ("{{ list | replace('a', 'b') }}", r#"['b', None, 1e+16, {"it's": True}]"#),
        (
            "{% for m in messages %}{% for part in m.content %}{% endfor %}{{ m.content | trim }}{% endfor %}",
            r#"[{'type': 'text', 'text': "it's"}]"#,
        ),
        (
            "{{ {'b': 'é', 'a': list} | tojson(sort_keys=true, ensure_ascii=true, separators=(',', ':')) }}",
            r#"{"a":["a",null,1e+16,{"it's":true}],"b":"\u00e9"}"#,
        ),
        ("{{ text.rstrip() ~ '|' ~ text.lstrip() ~ '|' ~ text | trim }}", "\u{1c} a|a\n\u{1f}|a"),
        ("{{ 'a\n\nb\n' | indent(2) }}|{{ 'a\n' | indent(width=1, first=true, blank=true) }}", "a\n\n  b\n| a\n "),
        ("{{ 'a-b-c'.rsplit('-', 1) }}{{ 'abc'.removeprefix('a').removesuffix('c') }}", "['a-b', 'c']b"),
        (
            "{{ (1, list[2]) }} {{ ('a',) }} {{ () }} {{ list[3] | items | list }}",
            r#"(1, 1e+16) ('a',) () [("it's", True)]"#,
        ),
        ("{% set comma = joiner(',') %}{{ comma() }}a{{ comma() }}b", "a,b"),
        ("{% if true %}\r\na\r{% endif %}\r\n'\r\n'", "a\n'\n'"),
    ] {
        assert_eq!(rendered(&json!(template), &body).unwrap(), text, "{template}");
    }
}

#[test]
fn a_template_that_loops_over_parts_gets_parts() {
    let template = json!("{% for m in messages %}{% for p in m['content'] %}[{{ p.text }}]{% endfor %}{% endfor %}");
    let parts = json!([{"type": "text", "text": "a"}, {"type": "text", "text": "b"}]);
    let body = json!({"messages": [{"role": "user", "content": "x"}, {"role": "user", "content": parts}]});
    assert_eq!(rendered(&template, &body).unwrap(), "[x][a][b]");
}

#[test]
fn tool_calls_reach_the_template_with_their_arguments_as_an_object() {
    let template = json!("{{ messages[0].tool_calls[0].function.arguments.city }}{{ messages[0].content }}|");
    let function = json!({"name": "weather", "arguments": "{\"city\": \"Bonn\"}"});
    let call = json!({"id": "1", "type": "function", "function": function});
    let body = json!({"messages": [{"role": "assistant", "content": null, "tool_calls": [call]}]});
    assert_eq!(rendered(&template, &body).unwrap(), "Bonn|");
}

#[test]
fn keys_keep_the_order_in_which_the_client_wrote_them() {
    let tokenizer = std::fs::read_to_string(FOLDER.join("tokenizer.json")).unwrap();
    let config = json!({"chat_template": "{{ tools | tojson }}"}).to_string();
    let files = ModelFiles::from_parts(&tokenizer, &config).unwrap();
    let body =
        br#"{"messages": [], "tools": [{"function": {"parameters": {"z": {"b": 1, "a": 2}, "c": 3}, "name": "f"}}]}"#;
    let text = files.decode(&files.chat_prompt(body).unwrap()).unwrap();
    assert!(
        text.contains(r#""name": "f", "description": null, "parameters": {"z": {"b": 1, "a": 2}, "c": 3}"#),
        "{text}"
    );
}

#[test]
fn a_chat_with_tools_takes_the_template_for_tools() {
    let templates = json!([{"name": "default", "template": "plain"}, {"name": "tool_use", "template": "tools"}]);
    assert_eq!(rendered(&templates, &json!({"messages": []})).unwrap(), "plain");
    assert_eq!(
        rendered(&templates, &json!({"messages": [], "tools": [{"function": {"name": "f"}}]})).unwrap(),
        "tools"
    );
}

#[test]
fn messages_that_a_template_refuses_or_fails_for_are_not_bad_requests() {
    let refused =
        rendered(&json!("{{ raise_exception('roles must alternate') }}"), &json!({"messages": []})).unwrap_err();
    assert!(matches!(&refused, TokensError::Refused(why) if why.contains("roles must alternate")), "{refused}");
    assert!(!refused.is_bad_request());
    let broken = rendered(&json!("{{ messages[0].no.such }}"), &json!({"messages": []})).unwrap_err();
    assert!(matches!(broken, TokensError::Unsupported(_)), "{broken}");
    let harmony = rendered(&json!("<|start|>assistant<|channel|>final"), &json!({"messages": []})).unwrap_err();
    assert!(matches!(harmony, TokensError::Unsupported(_)), "{harmony}");
    let none = rendered(&Value::Null, &json!({"messages": []})).unwrap_err();
    assert!(matches!(none, TokensError::NoTemplate), "{none}");
}

#[test]
fn a_template_file_takes_the_place_of_the_one_in_the_configuration() {
    let folder = tempfile::tempdir().unwrap();
    for name in ["tokenizer.json", "tokenizer_config.json"] {
        std::fs::copy(FOLDER.join(name), folder.path().join(name)).unwrap();
    }
    std::fs::write(folder.path().join("chat_template.jinja"), "from the file").unwrap();
    let files = ModelFiles::load(folder.path()).unwrap();
    assert_eq!(files.decode(&files.chat_prompt(br#"{"messages": []}"#).unwrap()).unwrap(), "from the file");
    assert_ne!(files.template_digest(), FILES.template_digest());
    assert_eq!(files.tokenizer_digest(), FILES.tokenizer_digest());
}

fn shipped() -> Value {
    serde_json::from_str(&std::fs::read_to_string(FOLDER.join("tokenizer.json")).unwrap()).unwrap()
}

/// The shipped tokenizer. With a `flag`, the normalizer puts an x before every piece, and that flag of `<|im_start|>`
/// is inverted.
fn with_flag(flag: Option<&str>) -> String {
    let mut tokenizer = shipped();
    if let Some(flag) = flag {
        let value = &mut tokenizer["added_tokens"][1][flag];
        *value = json!(!value.as_bool().unwrap());
        tokenizer["normalizer"] = json!({"type": "Prepend", "prepend": "x"});
    }
    tokenizer.to_string()
}

/// The shipped tokenizer with this post-processor. It also puts an x before the first piece only, as Llama 2's does
/// with a `▁`.
fn with_post_processor(processor: Value) -> String {
    let mut tokenizer = shipped();
    tokenizer["pre_tokenizer"] =
        json!({"type": "Metaspace", "replacement": "x", "prepend_scheme": "first", "split": false});
    tokenizer["post_processor"] = processor;
    tokenizer.to_string()
}

/// Post-processors of public models: a template, one after another processor as in Llama 3, and those that are older
/// than templates.
fn post_processors() -> [Value; 4] {
    let text = |id: &str| json!({"Sequence": {"id": id, "type_id": 0}});
    let special = |id: &str| json!({"SpecialToken": {"id": id, "type_id": 0}});
    let template = json!({
        "type": "TemplateProcessing",
        "single": [special("begin"), text("A"), special("end")],
        "pair": [text("A"), text("B")],
        "special_tokens": {
            "begin": {"id": "begin", "ids": [0, 1], "tokens": ["<|endoftext|>", "<|im_start|>"]},
            "end": {"id": "end", "ids": [2], "tokens": ["<|im_end|>"]},
        },
    });
    let bytes = json!({"type": "ByteLevel", "add_prefix_space": true, "trim_offsets": false, "use_regex": true});
    let first = json!(["<|endoftext|>", 0]);
    let last = json!(["<|im_end|>", 2]);
    [
        json!({"type": "Sequence", "processors": [bytes, template]}),
        template,
        json!({"type": "RobertaProcessing", "cls": first, "sep": last, "trim_offsets": true, "add_prefix_space": true}),
        json!({"type": "BertProcessing", "cls": first, "sep": last}),
    ]
}

static VARIANTS: LazyLock<Vec<(ModelFiles, tokenizers::Tokenizer)>> = LazyLock::new(|| {
    [None, Some("lstrip"), Some("rstrip"), Some("single_word"), Some("normalized")]
        .into_iter()
        .map(with_flag)
        .chain(post_processors().map(with_post_processor))
        .map(|json| (ModelFiles::from_parts(&json, "{}").unwrap(), json.parse().unwrap()))
        .collect()
});

proptest! {
    /// The tokens are always those of the tokenizer itself, regardless of the order of texts and of how they are cut.
    #[test]
    fn the_cache_never_changes_an_answer(
        pieces in proptest::collection::vec(
            prop_oneof![
                Just("<|im_start|>".to_owned()), Just("<|im_end|>".to_owned()), Just("<|im_".to_owned()),
                Just("|><|".to_owned()), Just("\n \n".to_owned()), "[a-z ]{0,12}", "\\PC{0,6}",
            ],
            0..24,
        ),
    ) {
        for (files, tokenizer) in VARIANTS.iter() {
            for upto in [pieces.len() / 2, pieces.len(), pieces.len()] {
                let text = pieces[..upto].concat();
                for special in [false, true] {
                    let expected = tokenizer.encode(text.as_str(), special).unwrap();
                    let body = json!({"prompt": text, "add_special_tokens": special});
                    prop_assert_eq!(completion_of(files, &body).unwrap(), expected.get_ids());
                }
            }
        }
    }
}
