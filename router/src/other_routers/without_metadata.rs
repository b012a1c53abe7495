//! What routers without metadata exchange at their admin ports: their requests in flight at each endpoint, and the
//! prompts that they sent there. So each router finds what is cached, whichever of them a chat came to before.
//!
//! No request waits for it. The alternative would be to pass each request on to the one router that knows its chat.
//! That takes this one router, and something in the request to recognise the chat by, which completions do not have.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use http::{HeaderMap, StatusCode};
use http_body_util::{BodyExt, Limited};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;
use weft_engines::endpoint::Endpoint;
use weft_engines::upstream::Upstream;
use weft_policy::Load;
use weft_prompts::fingerprints::Fingerprints;
use weft_prompts::history::Note;
use weft_service::admin::{Content, Page};
use weft_types::EndpointId;

use crate::gateway::Gateway;

use super::Told;

/// [`Endpoint::location`], which identifies an endpoint between routers. Its name does not: if two engines were found
/// under one name, either may have it.
type Location = (Option<SocketAddr>, String);

#[derive(Serialize, Deserialize)]
struct Says {
    /// Its [`Gateway::number`].
    router: u64,
    loads: Vec<(Location, Load)>,
    /// Always empty. The release of commit f29358a9 has this field.
    #[serde(skip_deserializing)]
    paces: [(); 0],
    /// Notes of its history: number, endpoint, and the chunks that the endpoint was sent.
    sent: Vec<(u64, Location, Vec<u64>)>,
}

/// `/routed/{number}`: requests in flight, and what was sent after the note with this number.
pub(super) fn page(gateway: &Arc<Gateway>) -> Page {
    let gateway = Arc::clone(gateway);
    let answer = move |number: String| {
        let content = number.parse().ok().map(|number| Content::Json(json!(tell(&gateway, number))));
        Box::pin(std::future::ready(content)) as _
    };
    Page { path: "/routed/{number}", answer: Arc::new(answer) }
}

fn tell(gateway: &Gateway, last_note: u64) -> Says {
    let loads = gateway.fleet.lock().loads(Instant::now());
    let models = gateway.models.load();
    let endpoints = models.endpoints();
    let location = |id: &EndpointId| Some(endpoints.get(id)?.location());
    let loads = loads.into_iter().filter_map(|(id, load)| Some((location(&id)?, load))).collect();
    // An endpoint that was out since has another number, and is assumed to have lost what it was sent.
    let numbered: BTreeMap<_, _> = endpoints.values().map(|one| (one.number(), one)).collect();
    let located = |note: Note| Some((note.number, numbered.get(&note.endpoint)?.location(), note.chunks()));
    let sent = gateway.history.notes_after(last_note).into_iter().filter_map(located).collect();
    Says { router: gateway.number, loads, paces: [], sent }
}

/// Another router, at its admin port.
pub(super) struct AdminLink {
    gateway: Arc<Gateway>,
    upstream: Upstream,
    server: Arc<Endpoint>,
    /// Number of the last note that was received; 0: none was.
    last_note: u64,
}

impl AdminLink {
    /// Maximum size of an answer: more than all notes of a router take.
    const BYTES_MAX: usize = 16 << 20;
    /// Timeout for an answer. The first one has all notes, which are 3 MB, or more where prompts are short.
    pub(super) const WITHIN: Duration = Duration::from_secs(10);

    pub(super) fn new(gateway: &Arc<Gateway>, addr: SocketAddr) -> Self {
        let name = "router".parse().expect("letters are a name");
        let server = Endpoint::new(name, &format!("http://{addr}"), None).expect("an address makes a URL");
        let upstream = gateway.limits.upstream(None);
        Self { gateway: Arc::clone(gateway), upstream, server: Arc::new(server), last_note: 0 }
    }

    /// One of its pages.
    pub(super) async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, String> {
        let path = path.parse().expect("the paths have only letters, digits and separators");
        let answer = self.upstream.get(&self.server, &path, &HeaderMap::new()).await;
        let answer = answer.map_err(|error| error.to_string())?;
        if answer.status() != StatusCode::OK {
            return Err(format!("it answers {}: is `routers` set there, and `metadata` not?", answer.status()));
        }
        let body = Limited::new(answer.into_body(), Self::BYTES_MAX).collect().await;
        let body = body.map_err(|error| error.to_string())?.to_bytes();
        serde_json::from_slice(&body).map_err(|error| error.to_string())
    }

    /// Adds the prompts that it sent to the history. Returns the rest; `None`: it is this router itself.
    pub(super) async fn ask(&mut self) -> Result<Option<Told>, String> {
        let Says { router, loads, sent, .. } = self.get(&format!("/routed/{}", self.last_note)).await?;
        if router == self.gateway.number {
            return Ok(None);
        }
        let models = self.gateway.models.load();
        let located: BTreeMap<_, _> = models.endpoints().values().map(|one| (one.location(), one)).collect();
        for (number, location, chunks) in sent {
            self.last_note = number;
            if let Some(endpoint) = located.get(&location) {
                self.gateway.history.record_remote(&Fingerprints::from(chunks), endpoint.number());
            }
        }
        let name = |location: &Location| Some(located.get(location)?.id.clone());
        let loads = loads.into_iter().filter_map(|(location, load)| Some((name(&location)?, load))).collect();
        Ok(Some(Told { loads, coming: None, pauses: None }))
    }
}
