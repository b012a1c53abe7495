//! What an engine did with a prompt, and how a client has changed one (docs/report.md).

use serde::{Deserialize, Serialize};

/// Where the tokens of a prompt came from, by the engine's own count. It has computed the rest.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct PrefillCounts {
    /// All tokens.
    pub tokens: u32,
    /// Those that the engine had without weft.
    pub device: u32,
    /// Those that it loaded from its node's memory, from its drives, from a peer, and from the bucket.
    pub loaded: [u32; 4],
    /// Time that fetching and copying them took, in microseconds.
    pub load_us: u32,
}

impl PrefillCounts {
    /// Those that were not computed.
    #[must_use]
    pub fn hit_tokens(self) -> u32 {
        self.loaded.into_iter().fold(self.device, u32::saturating_add)
    }

    /// Both together, as for a request with several prompts.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        Self {
            tokens: self.tokens.saturating_add(other.tokens),
            device: self.device.saturating_add(other.device),
            loaded: std::array::from_fn(|tier| self.loaded[tier].saturating_add(other.loaded[tier])),
            load_us: self.load_us.saturating_add(other.load_us),
        }
    }
}

/// How a client has changed what it had sent before. Numbers are wire identity.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PrefixChange {
    /// 0: the effort of reasoning, or the template.
    Settings,
    /// 1: other tools.
    Tools,
    /// 2: the same tools in another order.
    ToolOrder,
    /// 3: the members of the tools' schemas in another order.
    SchemaOrder,
    /// 4: another system prompt.
    SystemPrompt,
    /// 5: another text in an earlier message.
    Message,
    /// 6: fewer earlier messages.
    Compaction,
    /// 7: earlier turns without their reasoning. Most often, the model's template leaves it out.
    Reasoning,
}

impl PrefixChange {
    /// Its name in JSON and in metrics.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        self.texts()[0]
    }

    /// What the client does.
    #[must_use]
    pub const fn says(self) -> &'static str {
        self.texts()[1]
    }

    /// What it should do.
    #[must_use]
    pub const fn fix(self) -> &'static str {
        self.texts()[2]
    }

    const fn texts(self) -> [&'static str; 3] {
        match self {
            Self::Settings => {
                ["settings", "changes its reasoning effort or template", "keep them within a conversation"]
            }
            Self::Tools => {
                ["tools", "changes its tools", "send all tools in each turn, and restrict them with `tool_choice`"]
            }
            Self::ToolOrder => ["tool_order", "reorders its tools", "sort the tools by name"],
            Self::SchemaOrder => {
                ["schema_order", "reorders the keys of its tools' schemas", "write JSON with sorted keys"]
            }
            Self::SystemPrompt => [
                "system_prompt",
                "changes its system prompt",
                "move what varies, such as the time, to the newest message",
            ],
            Self::Message => {
                ["message", "rewrites earlier messages", "send them back unchanged, and append what is new"]
            }
            Self::Compaction => {
                ["compaction", "drops or compacts its history", "compact less often, and more at a time"]
            }
            Self::Reasoning => [
                "reasoning",
                "loses the reasoning between tool calls when the user speaks again",
                "send it back, and if the model's template drops it, look for an option in `chat_template_kwargs`",
            ],
        }
    }
}
