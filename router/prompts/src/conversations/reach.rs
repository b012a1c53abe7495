//! Learns how far a turn begins with the blocks of the one before. That depends on the model's template and on clients.
//!
//! | the blocks are the same up to | because |
//! |---|---|
//! | the end of the response | the response comes back as it was generated |
//! | the end of the prompt | its reasoning is dropped, or it is rendered in another way |
//! | the user's last message | a new message of the user makes the template drop the reasoning between calls of tools |

use std::collections::HashMap;

use weft_types::{Conversation, ReuseOutcome};

use crate::content::{MessageEnd, Role};

/// Weight of all earlier outcomes. Once the same has come a few times, it takes three others to change the expectation.
const DECAY: f32 = 0.75;
/// Most pairs of a model key and a continuation. Beyond that, all is learnt anew: keys come and go with weights.
const KINDS_MAX: usize = 1 << 12;

/// What a prompt has added to the one before.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Continuation(u8);

impl Continuation {
    // Other routers get these bits.
    const RESPONSE: u8 = 1;
    const USER: u8 = 2;
    const REASONING: u8 = 4;
    /// More text, in a completion.
    pub(super) const TEXT: Self = Self(8 | Self::RESPONSE);

    /// That of a prompt which has added these messages.
    pub(super) fn of(messages: &[MessageEnd]) -> Self {
        let bits = |message: &MessageEnd| {
            let role = match message.role {
                Role::Assistant => Self::RESPONSE,
                Role::User => Self::USER,
                Role::System | Role::Tool => 0,
            };
            role | if message.has_reasoning { Self::REASONING } else { 0 }
        };
        Self(messages.iter().map(bits).fold(0, |all, bits| all | bits))
    }

    pub(super) fn has_user(self) -> bool {
        self.0 & Self::USER != 0
    }

    /// What it shows that a prompt had so many `common` blocks with the request `before`; `None`: nothing.
    pub(super) fn outcome(self, before: &Conversation, common: usize) -> Option<ReuseOutcome> {
        // The last block of a prompt may have tokens that only begin the response.
        let reached = Reach::ALL.map(|reach| reach.blocks(before).abs_diff(common) <= 1);
        (reached.contains(&true) && reached.contains(&false)).then_some(ReuseOutcome { continuation: self.0, reached })
    }
}

/// Where the common blocks of two turns end.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Reach {
    Response,
    Prompt,
    UsersMessage,
}

impl Reach {
    /// In the order of [`ReuseOutcome::reached`].
    const ALL: [Self; 3] = [Self::Response, Self::Prompt, Self::UsersMessage];

    /// Number of a conversation's blocks up to there.
    pub(super) fn blocks(self, conversation: &Conversation) -> usize {
        let all = conversation.blocks.len();
        match self {
            Self::Response => all,
            Self::Prompt => all.min(conversation.prompt_blocks as usize),
            Self::UsersMessage => all.min(conversation.turn_blocks as usize),
        }
    }
}

/// How often each reach was right of late, by model key and continuation.
#[derive(Debug, Default)]
pub(super) struct Reaches(HashMap<(u64, u8), [f32; 3]>);

impl Reaches {
    /// The most likely one, and of equally likely ones the longest.
    pub(super) fn of(&self, key: u64, continuation: Continuation) -> Reach {
        let scores = self.0.get(&(key, continuation.0)).copied().unwrap_or_default();
        let possible =
            Reach::ALL.into_iter().zip(scores).skip(usize::from(continuation.0 & Continuation::RESPONSE == 0));
        possible.rev().max_by(|(_, one), (_, other)| one.total_cmp(other)).map_or(Reach::Prompt, |(reach, _)| reach)
    }

    pub(super) fn learn(&mut self, key: u64, outcome: ReuseOutcome) {
        if self.0.len() == KINDS_MAX {
            self.0.clear();
        }
        let scores = self.0.entry((key, outcome.continuation)).or_default();
        for (score, reached) in scores.iter_mut().zip(outcome.reached) {
            *score = *score * DECAY + f32::from(u8::from(reached));
        }
    }
}
