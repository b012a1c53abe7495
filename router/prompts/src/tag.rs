//! How the tag of a request reaches weft's connector in an engine.
//!
//! | engine | API | carrier |
//! |---|---|---|
//! | vLLM 0.32 | all that generate | `weft_tag` in `kv_transfer_params` |
//! | SGLang 1.0.1 | chats, completions, messages | its routing key, in a header (`entrypoints/openai/serving_base.py`) |
//! | | `/generate` | its routing key, in the body |
//! | | responses | the end of `request_id`, since they have no routing key |
//!
//! A request whose client uses that carrier itself gets no tag.

use http::{HeaderMap, HeaderName, HeaderValue};
use weft_engines::upstream::EngineRequest;
use weft_types::{ModelKey, RequestTag};

use crate::prompt::Surface;
use crate::scan::Scan;

/// Names of SGLang's header for a routing key: in 1.0, and before.
const ROUTING_KEYS: [HeaderName; 2] =
    [HeaderName::from_static("x-sgl-routing-key"), HeaderName::from_static("x-smg-routing-key")];

/// The tag of a request, and how each kind of engine can get it.
#[derive(Clone, Copy, Debug)]
pub struct Tagging {
    tag: RequestTag,
    to_vllm: Option<Carrier>,
    to_sglang: Option<Carrier>,
}

#[derive(Clone, Copy, Debug)]
enum Carrier {
    TransferParams,
    RoutingHeader,
    RoutingMember,
    ResponseName,
    /// The body has a name for the response already, which ends with the tag.
    Named,
}

/// The tag of a request for one engine.
#[derive(Clone, Copy, Debug)]
pub struct Tagged {
    /// What the engine will announce.
    pub tag: RequestTag,
    carrier: Carrier,
}

/// A tag that nobody can guess.
pub fn random() -> RequestTag {
    RequestTag(rand::random())
}

impl Tagging {
    /// For a request with a prompt. `is_named`: the router has named its response, with the `tag` at the end.
    pub fn new(tag: RequestTag, surface: Surface, headers: &HeaderMap, scan: &Scan<'_>, is_named: bool) -> Self {
        let to_sglang = match surface {
            Surface::Responses if is_named => Some(Carrier::Named),
            Surface::Responses => (!scan.names_itself).then_some(Carrier::ResponseName),
            _ if scan.is_sglangs_own => Some(Carrier::RoutingMember),
            _ => (!ROUTING_KEYS.iter().any(|name| headers.contains_key(name))).then_some(Carrier::RoutingHeader),
        };
        Self { tag, to_vllm: (!scan.has_transfer_params).then_some(Carrier::TransferParams), to_sglang }
    }

    /// For an engine whose connector has this key.
    pub fn for_key(&self, key: &ModelKey) -> Option<Tagged> {
        let carrier = if key.is_of_sglang() { self.to_sglang } else { self.to_vllm };
        Some(Tagged { tag: self.tag, carrier: carrier? })
    }
}

impl Tagged {
    /// A member that the body has to get, in JSON.
    pub fn member(&self) -> Option<String> {
        let tag = self.tag;
        match self.carrier {
            Carrier::TransferParams => Some(format!(r#""kv_transfer_params":{{"weft_tag":"{tag}"}}"#)),
            Carrier::RoutingMember => Some(format!(r#""routing_key":"weft_{tag}""#)),
            Carrier::ResponseName => Some(format!(r#""request_id":"resp_{tag}""#)),
            Carrier::RoutingHeader | Carrier::Named => None,
        }
    }

    /// Headers that the request has to get.
    pub fn headers(&self) -> impl Iterator<Item = (HeaderName, String)> {
        let names = ROUTING_KEYS.into_iter().filter(|_| matches!(self.carrier, Carrier::RoutingHeader));
        names.map(|name| (name, format!("weft_{}", self.tag)))
    }

    /// The request with the tag.
    pub fn on(&self, request: &EngineRequest) -> EngineRequest {
        let mut tagged = self.member().map_or_else(|| request.clone(), |member| request.with(&member));
        for (name, value) in self.headers() {
            tagged.headers.insert(name, HeaderValue::try_from(value).expect("a tag is visible ASCII"));
        }
        tagged
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The member and the headers that carry a tag.
    fn carried(layout: &str, surface: Surface, header: &'static str, body: &str) -> Option<String> {
        let headers = HeaderMap::from_iter([(HeaderName::from_static(header), HeaderValue::from_static("1"))]);
        let tagging =
            Tagging::new(RequestTag([0; 16]), surface, &headers, &Scan::parse(body.as_bytes()).unwrap(), false);
        let tagged = tagging.for_key(&ModelKey { layout: layout.to_owned(), ..ModelKey::default() })?;
        let all =
            tagged.member().into_iter().chain(tagged.headers().take(1).map(|(name, value)| format!("{name}: {value}")));
        Some(all.collect::<String>().replace(&"0".repeat(32), "T"))
    }

    #[test]
    fn each_engine_gets_the_tag_where_its_connector_sees_it() {
        let sglang = |surface, body| carried("sglang-hicache-1", surface, "a", body).unwrap();
        assert_eq!(
            carried("vllm-1", Surface::Messages, "a", "{}").unwrap(),
            r#""kv_transfer_params":{"weft_tag":"T"}"#
        );
        assert_eq!(sglang(Surface::Messages, "{}"), "x-sgl-routing-key: weft_T");
        assert_eq!(sglang(Surface::Completion, r#"{"text": "a"}"#), r#""routing_key":"weft_T""#);
        assert_eq!(sglang(Surface::Responses, "{}"), r#""request_id":"resp_T""#);
    }

    #[test]
    fn what_a_client_has_sent_is_left_alone() {
        assert_eq!(carried("vllm-1", Surface::Chat, "a", r#"{"kv_transfer_params": {"weft_tag": "00"}}"#), None);
        assert_eq!(carried("sglang-hicache-1", Surface::Chat, "x-sgl-routing-key", "{}"), None);
        assert_eq!(carried("sglang-hicache-1", Surface::Responses, "a", r#"{"request_id": "resp_1"}"#), None);
    }
}
