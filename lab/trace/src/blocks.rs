//! Gives blocks to a request that names none: by its text, by the stored response that it continues, or by its session.

use xxhash_rust::xxh3::xxh3_64;

use crate::histories::{Histories, History, Link};
use crate::prompt::{Positions, Prompt};
use crate::request::Request;

/// The prompt of a request, as an engine would get it.
pub(crate) struct Blocks {
    pub(crate) tokens: u32,
    pub(crate) ids: Vec<u64>,
    pub(crate) origin: Origin,
}

/// What blocks were made from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    /// The log itself has them, or their text.
    Logged,
    /// An earlier request.
    Earlier,
    /// Only a length: they are new.
    Length,
}

/// What earlier requests of a log have shown.
#[derive(Debug, Default)]
pub(crate) struct BlockMaker {
    positions: Positions,
    histories: Histories,
    /// Requests with a `previous_response_id`, and those among them whose response is unknown.
    stored: u64,
    orphans: u64,
    /// Requests without text that continue a session, their tokens, and those that the log calls cached.
    in_sessions: u64,
    session_tokens: u64,
    cached_tokens: Option<u64>,
}

impl BlockMaker {
    /// `None`: the request has neither text nor a length.
    pub(crate) fn make(&mut self, request: &mut Request, prompt: Option<Prompt>, output_tokens: u32) -> Option<Blocks> {
        let session = request.session.as_ref().map(|session| xxh3_64(session.to_string().as_bytes()));
        let head = request.head.as_ref().map_or(0, Prompt::fingerprint);
        let tokens = request.input.or(prompt.as_ref().map(Prompt::tokens))?;
        let prompt = prompt.filter(|prompt| prompt.can_have(tokens));
        let (mut history, origin) = match (request.previous_response, prompt, session) {
            (Some(previous), ..) => self.after_response(previous, request, head, tokens),
            (None, Some(prompt), _) => {
                let mut history = History::of(&self.positions.blocks(prompt, request.input));
                history.tokens = tokens;
                (history, Origin::Logged)
            }
            (None, None, Some(session)) => self.in_session(session, tokens, request.cached),
            (None, None, None) if request.response.is_some() => {
                (self.histories.after(History::default(), 0, tokens), Origin::Length)
            }
            (None, None, None) => return Some(Blocks { tokens, ids: Vec::new(), origin: Origin::Length }),
        };
        history.output_tokens = output_tokens;
        history.head = head;
        for link in session.map(Link::Session).into_iter().chain(request.response.map(Link::Response)) {
            self.histories.insert(link, history.clone());
        }
        Some(Blocks { tokens: history.tokens, ids: history.blocks(), origin })
    }

    /// The Responses API carries over the messages, but not the tools and instructions before them.
    fn after_response(&mut self, previous: u64, request: &mut Request, head: u64, logged: u32) -> (History, Origin) {
        let earlier = self.histories.claim(Link::Response(previous));
        self.stored += 1;
        self.orphans += u64::from(earlier.is_none());
        let added = logged.saturating_sub(request.head.as_ref().map_or(0, Prompt::tokens));
        let estimate = earlier.as_ref().map(|it| it.tokens.saturating_add(it.output_tokens).saturating_add(added));
        let tokens = request.input.or(estimate).unwrap_or(logged);
        let origin = if earlier.is_some() { Origin::Earlier } else { Origin::Length };
        let earlier = earlier.filter(|earlier| earlier.head == head).unwrap_or_else(|| {
            History::of(&request.head.take().map(|head| self.positions.blocks(head, None)).unwrap_or_default())
        });
        (self.histories.after(earlier, tokens, tokens), origin)
    }

    fn in_session(&mut self, session: u64, tokens: u32, cached: Option<u32>) -> (History, Origin) {
        let (history, is_later) = self.histories.in_session(session, tokens, cached.unwrap_or(0));
        if !is_later {
            return (history, Origin::Length);
        }
        self.in_sessions += 1;
        self.session_tokens += u64::from(tokens);
        if let Some(cached) = cached {
            *self.cached_tokens.get_or_insert(0) += u64::from(cached.min(tokens));
        }
        (history, Origin::Earlier)
    }

    /// What was assumed.
    pub(crate) fn notes(&self) -> impl Iterator<Item = String> {
        let Self { stored, orphans, in_sessions, .. } = self;
        let logged = self.cached_tokens.map(|cached| 100.0 * cached as f64 / self.session_tokens as f64);
        let logged = logged.map(|share| format!(" The log says that {share:.0} % of their tokens were cached."));
        let notes = [
            (stored - orphans, "continue a stored response, and begin with its prompt".to_owned()),
            (
                *orphans,
                "have a previous_response_id that no recent row has as its id: their history counts as new".to_owned(),
            ),
            (
                *in_sessions,
                format!(
                    "have no text, and continue a session.{} Each is taken to begin with the prompt before it, if it is \
                     longer. Clients that change their prefix save less, and sessions with a common system prompt more",
                    logged.unwrap_or_default()
                ),
            ),
        ];
        notes
            .into_iter()
            .filter(|(requests, _)| *requests > 0)
            .map(|(requests, note)| format!("{requests} requests {note}"))
    }
}
