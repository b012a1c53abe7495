//! Parses a request's headers and body, finds its model, and waits until the request may go to an engine.

use std::sync::{Arc, LazyLock, OnceLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue};
use weft_engines::endpoint::{PrefillRole, TURN_HEADER};
use weft_engines::models::Model;
use weft_engines::upstream::Bodies;
use weft_prompts::caller::Caller;
use weft_prompts::history;
use weft_prompts::prompt::{Prompt, Surface};
use weft_prompts::scan::{BadRequest, Scan};
use weft_prompts::tag::{self, Tagging};
use weft_prompts::turns::Origin;

use super::attempt::Routing;
use super::context_length::fitting;
use super::head::Visit;
use super::model_query::{MayServe, ModelQuery};
use super::responses::{self, StoredResponses};
use super::salts::Isolated;
use super::{CLIENTS_ID_HEADER, Gateway};
use crate::admission;
use crate::exchange::Exchange;
use crate::refusal::Refusal;
use crate::request_id::RequestId;
use crate::response_lengths::ResponseKey;

/// Longest request id of a client that is recorded, in bytes.
const CLIENTS_ID_MAX: usize = 128;
/// Headers with a caller's name for a session: among endpoints that cost the same, its requests stay at one. The second and
/// third are Codex's, the others those of Claude Code and opencode.
static SESSION_HEADERS: [HeaderName; 5] = [
    HeaderName::from_static("x-session-id"),
    HeaderName::from_static("session-id"),
    HeaderName::from_static("session_id"),
    HeaderName::from_static("x-claude-code-session-id"),
    HeaderName::from_static("x-session-affinity"),
];
/// Some editors and clients put this before text in UTF-8.
const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

impl Gateway {
    /// Parses a request, and waits until it may go to an engine.
    pub(crate) async fn prepare(
        &self,
        visit: &mut Visit,
        id: RequestId,
        headers: &HeaderMap,
        body: Bytes,
    ) -> Result<Routing, Refusal> {
        let body_read_at = Instant::now();
        let surface = visit.surface;
        let deadline = admission::deadline(headers)?;
        let session = SESSION_HEADERS.iter().find_map(|name| headers.get(name)).map(HeaderValue::as_bytes);
        let mut body = without_byte_order_mark(body);
        let mut scan = Scan::of(surface, headers, &body)?;
        let sender = Sender::of(&visit.caller, self.callers.know_tenants(), surface, &scan, &body)?;
        let tag = LazyLock::new(tag::random);
        let responses = StoredResponses::read(surface, &body, &visit.caller, || *tag)?;
        let may_serve = self.may_serve(visit, headers, &scan, &sender, responses.previous.as_deref()).await?;
        let has_choice = matches!(may_serve, MayServe::Isolating { .. });
        let number = OnceLock::new();
        let chat = || *number.get_or_init(|| chat_number(session, &scan, &body));
        let query = ModelQuery { name: scan.model.as_deref(), may_serve, chat: &chat, deadline };
        let (model, let_through) = self.admit(visit, headers, &scan, &query).await?;
        for edit in Edit::ALL {
            let Some(changed) = self.edited(edit, &scan, &body, &model) else { continue };
            body = changed;
            scan = Scan::of(surface, headers, &body)?;
        }
        let mut prompt = self.prompts.read(surface, &model, &body, &scan, &sender.caller).await?;
        if surface == Surface::Responses {
            visit.exchange.lengths = Some(Arc::clone(&self.response_lengths));
        }
        if let Some(tokens) =
            responses.previous.and_then(|id| self.response_lengths.get(ResponseKey::of(id.as_bytes())))
        {
            prompt.follow_response(tokens);
        }
        let model = fitting(model, &prompt);
        let tagging =
            prompt.is_tracked().then(|| Tagging::new(*tag, surface, headers, &scan, responses.name.is_some()));
        let space = history::space(&model.name, &sender.caller);
        let application = surface.has_prompt().then(|| self.accounting.application(headers));
        let origin = application.map(|name| Origin::new(space, &name, &scan));
        // Requests with the same key begin alike: they should go where the others went.
        let session = session.or(scan.cache_key);
        let salt = prompt.salt.as_deref().unwrap_or(sender.caller.salt());
        let bodies = bodies(&scan, &body, salt, responses.name.as_deref(), &mut visit.exchange)?;
        // Only an engine can let a request with a priority pass others.
        let has_priority = self.engine_priority || scan.has_priority || headers.contains_key(TURN_HEADER);
        Ok(Routing {
            id,
            clients_id: clients_id(headers),
            session: session.map(|name| history::session(space, name)),
            sender: application.zip(origin),
            tagging,
            // The first event of `/v1/responses` shows no speed: engines report failures in it, too, and may hold it back
            // until a whole message is generated.
            streamed: scan.stream && surface != Surface::Responses,
            may_be_held: self.admission.holds() && surface.has_prompt() && has_choice && !has_priority,
            isolated: visit.isolated,
            bodies,
            caller: sender.caller,
            model,
            prompt,
            body_read_at,
            let_through,
            deadline,
        })
    }

    /// Which engines may get a request. `previous`: id of the stored response that its body continues.
    async fn may_serve(
        &self,
        visit: &Visit,
        headers: &HeaderMap,
        scan: &Scan<'_>,
        sender: &Sender,
        previous: Option<&str>,
    ) -> Result<MayServe, Refusal> {
        if let Some(response) = visit.response.as_deref().or(previous) {
            // Boxed, since few requests need it: otherwise it would enlarge the future of every request.
            let keeper = Box::pin(self.keeper(response, scan.model.as_deref(), &visit.caller, headers)).await?;
            return Ok(MayServe::Keeper(keeper));
        }
        let isolated = if sender.needs_isolation { visit.isolated } else { Isolated::All };
        Ok(MayServe::Isolating { isolated, or_unknown: !self.callers.know_tenants() })
    }

    /// Waits until a request may go to an engine. Returns its model as it is then, and when it was let through.
    async fn admit(
        &self,
        visit: &mut Visit,
        headers: &HeaderMap,
        scan: &Scan<'_>,
        query: &ModelQuery<'_>,
    ) -> Result<(Arc<Model>, Instant), Refusal> {
        let Visit { caller, exchange, .. } = visit;
        self.wait_for_engine(query, self.limits.engine_within, exchange).await;
        let model = self.model(query)?;
        let counts = self.metrics.by_model.of(&model);
        exchange.set_model(Arc::clone(counts));
        exchange.several = scan.several;
        refuse_several(scan, &model)?;
        let tokens = Prompt::tokens_by_size(scan.text_bytes);
        exchange.passing = self.admission.pass(caller, headers, query.deadline, tokens, &counts.waiting).await?;
        let let_through = Instant::now();
        if exchange.passing.is_none() {
            return Ok((model, let_through));
        }
        // Other engines may serve the model by now. But the request no longer waits for one to start: it has been let
        // through, and would hold up the requests behind it.
        self.wait_for_engine(query, Duration::ZERO, exchange).await;
        Ok((self.model(query)?, let_through))
    }

    /// The body after an edit; `None`: it stays as it is.
    fn edited(&self, edit: Edit, scan: &Scan<'_>, body: &[u8], model: &Model) -> Option<Bytes> {
        match edit {
            Edit::ModelName => scan.renamed(body, &model.name),
            // Without an index, somebody else may want the report.
            Edit::FullReport => scan.without_full_report(body).filter(|_| self.prompts.index_age().is_some()),
            Edit::EmptyTransferParams => scan.without_empty_transfer_params(body),
        }
    }
}

/// A part of a body that engines get in another form.
#[derive(Clone, Copy)]
enum Edit {
    ModelName,
    FullReport,
    EmptyTransferParams,
}

impl Edit {
    const ALL: [Self; 3] = [Self::ModelName, Self::FullReport, Self::EmptyTransferParams];
}

/// Whose cached blocks a request may use.
struct Sender {
    caller: Arc<Caller>,
    /// Whether an engine has to keep the request apart from others, who could find out by timing what it sent.
    needs_isolation: bool,
}

impl Sender {
    /// A gateway in front may send a `cache_salt` to keep its own tenants apart, and an application to keep its users
    /// apart. Whoever has a salt may not name data that engines keep for all.
    fn of(
        caller: &Arc<Caller>,
        has_tenants: bool,
        surface: Surface,
        scan: &Scan<'_>,
        body: &[u8],
    ) -> Result<Self, BadRequest> {
        let sent_salt = scan.salt(body);
        let has_others = has_tenants || sent_salt.is_some();
        let caller = match sent_salt {
            Some(cache_salt) => Arc::new(caller.with_sent(cache_salt)),
            None => Arc::clone(caller),
        };
        if caller.salt().is_empty() {
            return Ok(Self { caller, needs_isolation: false });
        }
        scan.refuse_names(surface, body)?;
        Ok(Self { caller, needs_isolation: has_others })
    }
}

/// Engines skip the byte order mark, too.
fn without_byte_order_mark(body: Bytes) -> Bytes {
    if body.starts_with(BYTE_ORDER_MARK) { body.slice(BYTE_ORDER_MARK.len()..) } else { body }
}

/// Refuses requests for several answers (`n`) to engines that work in pairs. The one that computes the prompt would
/// send its blocks to one place for all answers, and all but one of these would wait for minutes (sglang#26486).
fn refuse_several(scan: &Scan<'_>, model: &Model) -> Result<(), Refusal> {
    if scan.several && model.served.iter().any(|served| served.endpoint.prefill_role == PrefillRole::Decodes) {
        let reason = "leave out `n`: this model's engines give one answer at a time";
        return Err(Refusal::BadRequest(reason.to_owned()));
    }
    Ok(())
}

/// Identifies the chat that a request belongs to, by the name of its `session` or by how it begins.
fn chat_number(session: Option<&[u8]>, scan: &Scan<'_>, body: &[u8]) -> u64 {
    match session {
        Some(name) => history::session(0, name),
        None => scan.chat(body),
    }
}

/// The client's own id for a request, if it is short.
fn clients_id(headers: &HeaderMap) -> Option<String> {
    let id = headers.get(CLIENTS_ID_HEADER)?.to_str().ok()?;
    (id.len() <= CLIENTS_ID_MAX).then(|| id.to_owned())
}

/// The request's bodies for engines. `name`: the router's name for the response, for engines that get the salt.
fn bodies(
    scan: &Scan<'_>,
    body: &Bytes,
    salt: &str,
    name: Option<&str>,
    exchange: &mut Exchange,
) -> Result<Bodies, Refusal> {
    let put = Some(salt).filter(|salt| !salt.is_empty());
    let salted = match name {
        Some(name) => {
            // Adding the name copies the body.
            exchange.reserve_body(body.len())?;
            let named = responses::named(body, name);
            Scan::parse(&named)?.salted(&named, put)
        }
        None => scan.salted(body, put),
    };
    Ok(Bodies { salted, plain: scan.salted(body, None), salt: Bytes::copy_from_slice(salt.as_bytes()) })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sender(salt: &str, has_tenants: bool, body: &str) -> Result<(String, bool), BadRequest> {
        let caller = Arc::new(Caller::new(None, 1, salt.to_owned(), Vec::new()));
        let scan = Scan::parse(body.as_bytes())?;
        let sender = Sender::of(&caller, has_tenants, Surface::Chat, &scan, body.as_bytes())?;
        Ok((sender.caller.salt().to_owned(), sender.needs_isolation))
    }

    #[test]
    fn a_request_is_kept_apart_if_it_has_a_salt_and_there_are_others() {
        let plain = |salt: &str, has_tenants| sender(salt, has_tenants, "{}").unwrap();
        assert_eq!(plain("", true), (String::new(), false));
        assert_eq!(plain("s", false), ("s".to_owned(), false), "the only tenant");
        assert_eq!(plain("s", true), ("s".to_owned(), true));
        let [one, other] = [r#"{"cache_salt": "1"}"#, r#"{"cache_salt": "2"}"#].map(|body| sender("", false, body));
        let (salt, needs_isolation) = one.unwrap();
        assert!(needs_isolation && !salt.is_empty());
        assert_ne!(salt, other.unwrap().0);
    }

    #[test]
    fn only_who_has_a_salt_may_not_name_what_engines_keep_for_all() {
        let body = r#"{"messages": [{"content": [{"image_url": null, "uuid": "1"}]}]}"#;
        assert!(sender("", true, body).is_ok());
        assert!(sender("s", true, body).unwrap_err().to_string().starts_with("`uuid`"));
    }
}
