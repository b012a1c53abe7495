//! Which field means what, by any of its usual names. Letter case and punctuation do not matter.

use hashbrown::HashMap;

use crate::options::TimeUnit;

/// Names whose meaning is remembered. Files have a few dozen.
const REMEMBERED_MAX: usize = 4096;

/// What a field says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Field {
    Time,
    /// The day of a time that has only hours.
    Date,
    /// Seconds since the previous request of the session.
    Delta,
    ThinkMs,
    InputTokens,
    /// Prompt tokens that Anthropic's `input_tokens` leaves out.
    CacheReadTokens,
    CacheWriteTokens,
    /// Prompt tokens that were not computed, as part of all.
    CachedTokens,
    OutputTokens,
    /// Langfuse's counts, each of which leaves out the others.
    UsageDetails,
    Blocks,
    BlockTokens,
    Session,
    Turn,
    CallsTool,
    Prompt,
    System,
    Tools,
    Documents,
    /// The effort of reasoning, or an object that has it.
    Effort,
    Salt,
    ResponseId,
    PreviousResponseId,
    /// Several requests with their responses.
    Conversation,
    Output,
    Model,
    Status,
    Error,
    /// What was called.
    Kind,
    CacheHit,
    /// Only Bailian's traces have it.
    ParentChat,
    /// An object with more fields of the request, and one with those of the response.
    Request,
    Response,
}

/// Where a record has several names of one field, the one that comes first here counts.
const NAMES: &[(Field, &str)] = &[
    (
        Field::Time,
        "timestamp starttime startedat arrivaltime arrivedat arrival requesttime requestcreatedat receivedat datetime ts \
         time createdat created eventtime unixtime epoch tstamp endtime",
    ),
    (Field::Date, "date"),
    (Field::Delta, "deltas delays"),
    (Field::ThinkMs, "thinkms"),
    (
        Field::InputTokens,
        "inputlength inputlen prompttokens inputtokens promptlength promptlen contexttokens requesttokens numprompttokens \
         numprefilltokens numinputtokens inputtokencount prompttokencount tokensin tokensprompt isl inputsequencelength \
         genaiusageinputtokens genaiusageprompttokens inputusage",
    ),
    (Field::CacheReadTokens, "cachereadinputtokens"),
    (Field::CacheWriteTokens, "cachecreationinputtokens"),
    (
        Field::OutputTokens,
        "outputlength outputlen completiontokens outputtokens generatedtokens generationtokens responsetokens \
         responselength numdecodetokens numoutputtokens outputtokencount candidatestokencount tokensout tokenscompletion \
         osl outputsequencelength genaiusageoutputtokens genaiusagecompletiontokens outputusage",
    ),
    (Field::CachedTokens, "cachedtokens cachedprompttokens cachedinputtokens promptcachehittokens numcachedtokens"),
    (Field::UsageDetails, "usagedetails"),
    (Field::Blocks, "hashids blockhashes blockids"),
    (Field::BlockTokens, "blocktokens blocksize"),
    (Field::Session, "sessionid session conversationid chatid"),
    (Field::Turn, "turn"),
    (Field::CallsTool, "callstool"),
    (Field::Prompt, "prompttokenids inputids messages prompt input inputs textinput text"),
    (Field::System, "system instructions systemprompt"),
    (Field::Tools, "tools functions tooldefinitions"),
    (Field::Documents, "documents"),
    (Field::Effort, "reasoningeffort reasoning outputconfig"),
    (Field::Salt, "cachesalt"),
    (Field::ResponseId, "responseid id"),
    (Field::PreviousResponseId, "previousresponseid"),
    (Field::Conversation, "conversations conversation"),
    (Field::Output, "outputids choices output completion answer"),
    (Field::Model, "model providedmodelname"),
    (Field::Status, "status statuscode httpstatus level success"),
    (Field::Error, "error errorstr"),
    (Field::Kind, "calltype event type url"),
    (Field::CacheHit, "cachehit"),
    (Field::ParentChat, "parentchatid"),
    (
        Field::Request,
        "request body requestbody obj proxyserverrequest params payload modelparameters attributes extrabody",
    ),
    (Field::Response, "response responsebody out usage metainfo usagemetadata prompttokensdetails inputtokensdetails"),
];

/// Number of fields.
pub(crate) const FIELDS: usize = Field::Response as usize + 1;

/// What a name says.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Meaning {
    pub(crate) field: Field,
    /// The lowest counts. 0: the user has chosen it.
    pub(crate) rank: usize,
    /// The name as [`NAMES`] has it; empty for one of the user's.
    pub(crate) plain: &'static str,
    /// The unit in a name such as `timestamp_ms` or `Time (s)`.
    pub(crate) unit: Option<TimeUnit>,
}

/// Looks up names.
#[derive(Debug)]
pub(crate) struct Names {
    chosen: Vec<(Field, String)>,
    remembered: HashMap<String, Option<Meaning>>,
}

impl Names {
    pub(crate) fn new(chosen: &[(Field, String)]) -> Self {
        Self { chosen: chosen.to_vec(), remembered: HashMap::new() }
    }

    pub(crate) fn meaning(&mut self, name: &str) -> Option<Meaning> {
        if let Some(meaning) = self.remembered.get(name) {
            return *meaning;
        }
        let meaning = self.look_up(name);
        if self.remembered.len() < REMEMBERED_MAX && name.len() < 256 {
            self.remembered.insert(name.to_owned(), meaning);
        }
        meaning
    }

    fn look_up(&self, name: &str) -> Option<Meaning> {
        let whole = plain(name);
        let (stem, unit) = without_unit(name).unzip();
        if let Some((field, _)) = self.chosen.iter().find(|(_, chosen)| plain(chosen) == whole) {
            return Some(Meaning { field: *field, rank: 0, plain: "", unit });
        }
        let time = || Some(Meaning { unit, ..known(&stem?).filter(|it| it.field == Field::Time)? });
        // A table has `usage.prompt_tokens` where JSON has an object.
        let flattened = || {
            let (outer, inner) = name.rsplit_once('.')?;
            let outer = known(&plain(outer.rsplit('.').next()?))?.field;
            let inner = known(&plain(inner))?;
            let is_count = matches!(inner.field, Field::InputTokens | Field::OutputTokens | Field::CachedTokens);
            (outer == Field::Request || outer == Field::Response && is_count).then_some(inner)
        };
        let meaning = known(&whole).or_else(time).or_else(flattened)?;
        self.chosen.iter().all(|(field, _)| *field != meaning.field).then_some(meaning)
    }
}

fn known(plain: &str) -> Option<Meaning> {
    NAMES.iter().find_map(|(field, names)| {
        let (at, plain) = names.split(' ').enumerate().find(|(_, name)| *name == plain)?;
        Some(Meaning { field: *field, rank: at + 1, plain, unit: None })
    })
}

/// Splits off a unit that is a word of its own: `times` is no time in seconds.
fn without_unit(name: &str) -> Option<(String, TimeUnit)> {
    let name = name.replace(['µ', 'μ'], "u");
    let begins = name.char_indices().zip(name.chars().skip(1)).filter_map(|((at, letter), next)| {
        (!letter.is_alphanumeric() || letter.is_lowercase() && next.is_uppercase()).then_some(at + letter.len_utf8())
    });
    begins.take(16).find_map(|at| Some((plain(&name[..at]), TimeUnit::named(&plain(&name[at..]))?)))
}

/// A name without what differs from file to file.
pub(crate) fn plain(name: &str) -> String {
    name.chars().filter(|letter| letter.is_alphanumeric()).flat_map(char::to_lowercase).collect()
}
