//! Tokenizers from the Hugging Face hub. They are stored in the cache that its Python client uses on this host, so that
//! either finds what the other has downloaded.
//!
//! ```text
//!   models--ORG--NAME/refs/REVISION             the commit of this revision
//!   models--ORG--NAME/snapshots/COMMIT/FILE
//!   models--ORG--NAME/.no_exist/COMMIT/FILE     empty: the repository has no such file
//! ```
//! `tokenizer.json` is downloaded last: if it is there, so are the others.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{env, io};

use http::StatusCode;
use http::header::{AUTHORIZATION, HeaderValue};
use reqwest::redirect::Policy;
use reqwest::{Client, RequestBuilder, Response};
use tokio::fs;
use weft_tokens::FILES;

/// Folder with an empty file for each one that a repository is known not to have.
const ABSENT: &str = ".no_exist";

/// Maximum size of a file: 128 MiB. Gemma's `tokenizer.json`, with 262,144 tokens, has 33.
const FILE_BYTES_MAX: usize = 128 << 20;

/// Timeout for a file: 5 min, which is enough for the largest ones at 1 Mbit/s.
const FILE_WITHIN: Duration = Duration::from_secs(300);

/// Timeout for connecting, and for each further part of an answer.
const SILENCE_MAX: Duration = Duration::from_secs(20);

/// Where models are downloaded from, and where they are stored.
#[derive(Clone, Debug)]
pub struct Hub {
    /// Folder of the cache, with one for each repository.
    pub cache: PathBuf,
    /// URL of the hub; `None`: nothing may be downloaded.
    pub endpoint: Option<String>,
    /// `Authorization` header for models that are not public.
    pub authorization: Option<HeaderValue>,
}

/// A model on the hub, at a branch, a tag or a commit.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Repository {
    name: String,
    revision: String,
}

/// Why the files of a model are not available.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum HubError {
    /// The files are not in the cache, and nothing may be downloaded.
    #[error("HF_HUB_OFFLINE is set, and there is no tokenizer in {}", .folder.display())]
    Offline {
        /// Folder that the repository would have in the cache.
        folder: PathBuf,
    },
    /// The hub was not reached, or the connection broke.
    #[error("cannot download {url}")]
    Request {
        /// URL of the request.
        url: String,
        /// What went wrong.
        #[source]
        source: reqwest::Error,
    },
    /// The hub answered with an error.
    #[error("{url} returned {status}{}", remedy(.status))]
    Refused {
        /// URL of the request.
        url: String,
        /// Status of the answer.
        status: StatusCode,
    },
    /// The answer is not one that a hub would give.
    #[error("{url} returned an answer {what}: is HF_ENDPOINT a model hub?")]
    Strange {
        /// URL of the request.
        url: String,
        /// What is wrong with the answer.
        what: &'static str,
    },
    /// The cache cannot be written.
    #[error("cannot write {}: set HF_HOME to a folder where this user may write", .path.display())]
    Cache {
        /// Path of the file.
        path: PathBuf,
        /// What went wrong.
        #[source]
        source: io::Error,
    },
}

impl Repository {
    /// Parses `ORG/NAME` or `ORG/NAME@REVISION`; `None`: it is neither.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (name, revision) = text.split_once('@').unwrap_or((text, "main"));
        // Folders in the cache are named after these.
        let is_plain = |part: &str| {
            let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
            !part.is_empty() && !part.starts_with('.') && part.bytes().all(is_plain)
        };
        let is_one = name.split('/').count() == 2 && name.split('/').chain(revision.split('/')).all(is_plain);
        is_one.then(|| Self { name: name.to_owned(), revision: revision.to_owned() })
    }
}

impl Hub {
    /// Reads the environment variables that the Python client uses, too, and as it does (`constants.py` and
    /// `utils/_auth.py` of `huggingface_hub` 2.8).
    #[must_use]
    pub fn of_environment() -> Self {
        Self::of_vars(env::vars_os())
    }

    fn of_vars(environment: impl IntoIterator<Item = (OsString, OsString)>) -> Self {
        let environment: BTreeMap<_, _> = environment.into_iter().filter(|(_, value)| !value.is_empty()).collect();
        let value = |name: &str| environment.get(OsStr::new(name));
        let text = |name: &str| value(name)?.to_str().map(str::to_owned);
        // systemd and Kubernetes pass `~` and variables on as they are.
        let path = |name: &str| Some(expand(value(name)?, |name| text(name)));
        let caches = || path("XDG_CACHE_HOME").unwrap_or_else(|| path("HOME").unwrap_or("/".into()).join(".cache"));
        let home = path("HF_HOME").unwrap_or_else(|| caches().join("huggingface"));
        let token = text("HF_TOKEN").or_else(|| text("HUGGING_FACE_HUB_TOKEN")).or_else(|| {
            let file = path("HF_TOKEN_PATH").unwrap_or_else(|| home.join("token"));
            std::fs::read_to_string(file).ok()
        });
        let authorization = token.filter(|token| !token.trim().is_empty()).and_then(|token| {
            let mut value = HeaderValue::try_from(format!("Bearer {}", token.trim())).ok()?;
            value.set_sensitive(true);
            Some(value)
        });
        let is_yes = |said: &OsString| ["1", "ON", "YES", "TRUE"].iter().any(|yes| said.eq_ignore_ascii_case(yes));
        let endpoint = text("HF_ENDPOINT").unwrap_or_else(|| "https://huggingface.co".to_owned());
        let is_offline = value("HF_HUB_OFFLINE").or_else(|| value("TRANSFORMERS_OFFLINE")).is_some_and(is_yes);
        let cache = path("HF_HUB_CACHE").or_else(|| path("HUGGINGFACE_HUB_CACHE"));
        Self {
            cache: cache.unwrap_or_else(|| home.join("hub")),
            endpoint: (!is_offline).then(|| endpoint.trim_end_matches('/').to_owned()),
            authorization,
        }
    }

    /// Folder with the files of a model, if it is in the cache.
    #[must_use]
    pub fn cached(&self, repository: &Repository) -> Option<PathBuf> {
        let folder = self.folder(repository);
        let commit = std::fs::read_to_string(folder.join("refs").join(&repository.revision));
        // A revision that is no branch or tag is a commit itself.
        let commit = commit.as_deref().map_or(repository.revision.as_str(), str::trim);
        let files = folder.join("snapshots").join(commit);
        // Another program may have downloaded `tokenizer.json` alone. The hub has the rest, if it may be asked.
        let config = "tokenizer_config.json";
        let is_whole = self.endpoint.is_none()
            || files.join(config).exists()
            || folder.join(ABSENT).join(commit).join(config).exists();
        if is_whole && files.join("tokenizer.json").exists() {
            return Some(files);
        }
        // A program that asked for a single file of a newer commit has moved the revision there. The model itself is
        // still that of an older one.
        if self.endpoint.is_none() { latest_with_tokenizer(&folder.join("snapshots")) } else { None }
    }

    /// Folder with the files of a model, which are downloaded unless they are in the cache.
    ///
    /// # Errors
    /// The files cannot be downloaded, or cannot be written to the cache.
    pub async fn get(&self, repository: &Repository) -> Result<PathBuf, HubError> {
        if let Some(files) = self.cached(repository) {
            return Ok(files);
        }
        let Repository { name, revision } = repository;
        let folder = self.folder(repository);
        let Some(endpoint) = &self.endpoint else { return Err(HubError::Offline { folder }) };
        let url = |revision: &str, file: &str| {
            let revision = revision.replace('/', "%2F");
            format!("{endpoint}/{name}/resolve/{revision}/{file}")
        };
        let client = |redirects| self.client(redirects).map_err(|source| failed(endpoint, source));
        // All files are taken from one commit, even if another is published meanwhile.
        let commit = commit(&client(on_hub())?, &url(revision, "tokenizer.json")).await?;
        let client = client(Policy::default())?;
        let files = Path::new("snapshots").join(&commit);
        for file in FILES {
            let path = files.join(file);
            if folder.join(&path).exists() {
                continue;
            }
            match download(&client, &url(&commit, file)).await? {
                Some(bytes) => write(&folder, &path, &bytes).await?,
                None => write(&folder, &Path::new(ABSENT).join(&commit).join(file), &[]).await?,
            }
        }
        if *revision != commit {
            write(&folder, &Path::new("refs").join(revision), commit.as_bytes()).await?;
        }
        Ok(folder.join(files))
    }

    fn folder(&self, repository: &Repository) -> PathBuf {
        self.cache.join(format!("models--{}", repository.name.replace('/', "--")))
    }

    fn client(&self, redirects: Policy) -> reqwest::Result<Client> {
        // reqwest uses the cryptography provider of the process. If one is installed already, it is the same.
        drop(weft_service::tls::provider().install_default());
        let authorization = self.authorization.iter().map(|value| (AUTHORIZATION, value.clone()));
        Client::builder()
            .default_headers(authorization.collect())
            .user_agent(concat!("weft/", env!("CARGO_PKG_VERSION")))
            .connect_timeout(SILENCE_MAX)
            .read_timeout(SILENCE_MAX)
            .timeout(FILE_WITHIN)
            .redirect(redirects)
            .build()
    }
}

/// A path with its `~`, `$NAME` and `${NAME}` replaced, as Python's `expanduser` and `expandvars` do. Unknown variables
/// stay as they are.
fn expand(path: &OsStr, variable: impl Fn(&str) -> Option<String>) -> PathBuf {
    let Some(mut rest) = path.to_str() else { return path.into() };
    let mut expanded = String::new();
    if let Some(in_home) = rest.strip_prefix('~').filter(|rest| rest.is_empty() || rest.starts_with('/')) {
        expanded += &variable("HOME").unwrap_or_else(|| "~".to_owned());
        rest = in_home;
    }
    while let Some(at) = rest.find('$') {
        let (before, after) = rest.split_at(at);
        expanded += before;
        let inner = after.strip_prefix("${").and_then(|inner| inner.split_once('}'));
        let is_name = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
        let len = after.bytes().skip(1).take_while(|byte| is_name(*byte)).count();
        let (name, len) = inner.map_or((&after[1..=len], 1 + len), |(name, _)| (name, name.len() + 3));
        expanded += &variable(name).unwrap_or_else(|| after[..len].to_owned());
        rest = &after[len..];
    }
    (expanded + rest).into()
}

/// The folder among these that was changed last, of those with a tokenizer.
fn latest_with_tokenizer(snapshots: &Path) -> Option<PathBuf> {
    let snapshots = std::fs::read_dir(snapshots).ok()?.flatten().map(|entry| entry.path());
    let whole = snapshots.filter(|files| files.join("tokenizer.json").exists());
    whole.max_by_key(|files| files.metadata().and_then(|about| about.modified()).ok())
}

/// Follows redirects to a repository's new name, but not to other hosts.
fn on_hub() -> Policy {
    Policy::custom(|attempt| {
        let stays = attempt.previous().last().is_some_and(|hub| hub.authority() == attempt.url().authority());
        if stays { Policy::default().redirect(attempt) } else { attempt.stop() }
    })
}

/// The commit that a file belongs to. Only the hub reports it, not the store for large files that it redirects to.
async fn commit(client: &Client, url: &str) -> Result<String, HubError> {
    let answer = answer(client.head(url), url).await?;
    let commit = answer.headers().get("x-repo-commit").and_then(|commit| commit.to_str().ok());
    let is_commit = |commit: &&str| !commit.is_empty() && commit.bytes().all(|byte| byte.is_ascii_hexdigit());
    let strange = || HubError::Strange { url: url.to_owned(), what: "without X-Repo-Commit" };
    commit.filter(is_commit).map(str::to_owned).ok_or_else(strange)
}

/// Downloads a whole file; `None`: the repository has no file of this name.
async fn download(client: &Client, url: &str) -> Result<Option<Vec<u8>>, HubError> {
    let mut answer = match answer(client.get(url), url).await {
        Err(HubError::Refused { status: StatusCode::NOT_FOUND, .. }) => return Ok(None),
        answer => answer?,
    };
    let mut bytes = Vec::new();
    while let Some(chunk) = answer.chunk().await.map_err(|source| failed(url, source))? {
        bytes.extend_from_slice(&chunk);
        if bytes.len() > FILE_BYTES_MAX {
            return Err(HubError::Strange { url: url.to_owned(), what: "of more than 128 MiB" });
        }
    }
    Ok(Some(bytes))
}

/// Sends a request. Returns the answer once its head is there, unless its status is an error.
async fn answer(request: RequestBuilder, url: &str) -> Result<Response, HubError> {
    let answer = request.send().await.map_err(|source| failed(url, source))?;
    let status = answer.status();
    if status.is_client_error() || status.is_server_error() {
        return Err(HubError::Refused { url: url.to_owned(), status });
    }
    Ok(answer)
}

fn failed(url: &str, source: reqwest::Error) -> HubError {
    // The error's own URL may be one that gives anybody access to the file.
    HubError::Request { url: url.to_owned(), source: source.without_url() }
}

/// Writes a file into a repository's folder atomically, since other processes may read it at any time.
async fn write(folder: &Path, file: &Path, bytes: &[u8]) -> Result<(), HubError> {
    let path = folder.join(file);
    let part = folder.join(format!("{:x}.incomplete", rand::random::<u64>()));
    let written = async {
        fs::create_dir_all(path.parent().unwrap_or(folder)).await?;
        fs::write(&part, bytes).await?;
        fs::rename(&part, &path).await
    };
    let written = written.await;
    if written.is_err() {
        drop(fs::remove_file(&part).await);
    }
    written.map_err(|source| HubError::Cache { path, source })
}

/// Advice on an error status, if there is any.
fn remedy(status: &StatusCode) -> &'static str {
    match *status {
        // Without a token, the hub gives the same answer for a repository that does not exist.
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => {
            ": check the name. For a gated or private model, accept its licence on its page, and set HF_TOKEN to a \
             token of the same account"
        }
        StatusCode::NOT_FOUND => {
            ": there is no such repository or revision, or it has no tokenizer.json. To create that with transformers, \
             see docs/prompts.md"
        }
        _ => "",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repository_is_named_as_on_its_page() {
        let parsed = |text| Repository::parse(text).map(|Repository { name, revision }| (name, revision));
        let of = |name: &str, revision: &str| Some((name.to_owned(), revision.to_owned()));
        assert_eq!(parsed("Qwen/Qwen3-8B"), of("Qwen/Qwen3-8B", "main"));
        assert_eq!(parsed("Qwen/Qwen3-8B@refs/pr/1"), of("Qwen/Qwen3-8B", "refs/pr/1"));
        for none in ["", "qwen", "/models/qwen", "a/b/c", "../b", "a/b@", "a/b@../../c", "a/b c", "a/b?x"] {
            assert_eq!(parsed(none), None, "{none}");
        }
    }

    #[test]
    fn environment_variables_are_read_as_pythons_client_reads_them() {
        let folder = tempfile::tempdir().unwrap();
        let home = folder.path().to_str().unwrap();
        std::fs::write(folder.path().join("token"), "of-the-file\n").unwrap();
        let read = |variables: &[(&str, &str)]| {
            let hub = Hub::of_vars(variables.iter().map(|(name, value)| (name.into(), value.into())));
            assert!(!format!("{hub:?}").contains("Bearer"), "a secret is not shown");
            let authorization = hub.authorization.map(|value| value.to_str().unwrap().to_owned());
            (hub.cache.to_str().unwrap().to_owned(), hub.endpoint, authorization)
        };
        let public = Some("https://huggingface.co".to_owned());
        assert_eq!(read(&[("HOME", "/a")]), ("/a/.cache/huggingface/hub".to_owned(), public.clone(), None));
        let cache = read(&[("HOME", "/a"), ("XDG_CACHE_HOME", "/b"), ("HF_HOME", "")]).0;
        assert_eq!(cache, "/b/huggingface/hub");
        let of_file = Some("Bearer of-the-file".to_owned());
        assert_eq!(read(&[("HF_HOME", home)]), (format!("{home}/hub"), public, of_file));
        let all = [("HF_HOME", home), ("HF_HUB_CACHE", "/c"), ("HF_TOKEN", "mine"), ("HF_ENDPOINT", "http://mirror/")];
        let mirror = Some("http://mirror".to_owned());
        let mine = Some("Bearer mine".to_owned());
        assert_eq!(read(&all), ("/c".to_owned(), mirror, mine));
        assert_eq!(read(&[("HF_HUB_OFFLINE", "1"), ("HF_ENDPOINT", "http://mirror")]).1, None);

        let old =
            [("HUGGINGFACE_HUB_CACHE", "/d"), ("HUGGING_FACE_HUB_TOKEN", "mine"), ("TRANSFORMERS_OFFLINE", "yes")];
        assert_eq!(read(&old), ("/d".to_owned(), None, Some("Bearer mine".to_owned())));
        for (path, cache) in
            [("~/b", "/a/b/hub"), ("$HOME/b", "/a/b/hub"), ("/x${B}y/$B.$C", "/xby/b.$C/hub"), ("~b/$", "~b/$/hub")]
        {
            assert_eq!(read(&[("HOME", "/a"), ("B", "b"), ("HF_HOME", path)]).0, cache);
        }
    }

    #[test]
    fn without_the_hub_an_older_commit_is_used_if_the_newest_has_no_tokenizer() {
        let cache = tempfile::tempdir().unwrap();
        let folder = cache.path().join("models--org--model");
        for (path, content) in [
            ("refs/main", "c2"),
            ("snapshots/c1/tokenizer.json", "{}"),
            ("snapshots/c1/tokenizer_config.json", "{}"),
            ("snapshots/c2/config.json", "{}"),
        ] {
            std::fs::create_dir_all(folder.join(path).parent().unwrap()).unwrap();
            std::fs::write(folder.join(path), content).unwrap();
        }
        let model = Repository::parse("org/model").unwrap();
        let hub = |endpoint| Hub { cache: cache.path().to_owned(), endpoint, authorization: None };
        assert_eq!(hub(None).cached(&model), Some(folder.join("snapshots/c1")));
        assert_eq!(hub(Some("http://mirror".to_owned())).cached(&model), None, "it can be downloaded");
    }
}
