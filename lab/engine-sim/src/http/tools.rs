//! Which tool an answer calls. Choices that vLLM 0.35.0 refuses are refused (`ChatCompletionRequest.check_tool_usage`).

use serde::Deserialize;
use serde::de::IgnoredAny;

/// A tool in `tools` or `tool_choice`.
#[derive(Debug, Deserialize)]
#[serde(untagged)]
pub(super) enum Tool {
    Function { function: Function },
    Mode(Mode),
    Other(IgnoredAny),
}

#[derive(Debug, Deserialize)]
pub(super) struct Function {
    name: String,
}

/// A `tool_choice` without a name. No tool is called then.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Mode {
    None,
    Auto,
    Required,
}

/// The name of the tool that the answer has to call, or the reason why the `choice` is invalid.
pub(super) fn called(choice: Option<Tool>, tools: &[Tool]) -> Result<Option<String>, &'static str> {
    match (choice, tools) {
        (None | Some(Tool::Mode(Mode::None | Mode::Auto)), _) | (Some(Tool::Mode(Mode::Required)), [_, ..]) => Ok(None),
        (Some(Tool::Other(_)), _) => {
            Err("invalid tool_choice: expected none, auto, required, or a function with a name")
        }
        (Some(_), []) => Err("tool_choice needs tools: add these, or leave it out"),
        (Some(Tool::Function { function: chosen }), _) => {
            let is_chosen = |tool: &Tool| matches!(tool, Tool::Function { function } if function.name == chosen.name);
            let is_listed = tools.iter().any(is_chosen);
            is_listed
                .then_some(Some(chosen.name))
                .ok_or("the function in tool_choice is not among the tools: add it there")
        }
    }
}
