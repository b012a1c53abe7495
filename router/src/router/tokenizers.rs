//! The tokenizers of configured models. They are loaded while the router serves, which may take seconds, and those that
//! are missing are downloaded. Until then, their models are routed without: a hub that cannot be reached does not stop a
//! router from starting.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::{error, info, warn};
use weft_engines::faults::Faults;
use weft_engines::models::{LOADING, Tokenizer, Tokenizers};
use weft_service::run::chain;
use weft_tokens::{ModelFiles, TokensError};

use super::BindError;
use crate::config::ModelConfig;
use crate::hub::{Hub, Repository};

/// Delay before a failed download is tried again. It doubles with each further failure.
const PAUSE_MIN: Duration = Duration::from_secs(1);

/// Maximum of this delay: 5 min, within which it is noticed that a licence was accepted.
const PAUSE_MAX: Duration = Duration::from_secs(300);

/// Loads the tokenizer of a model, if it is on this host.
pub(super) fn read(model: &ModelConfig, hub: &Hub) -> Result<Tokenizer, BindError> {
    let Some(folder) = &model.folder else {
        // Errors in the cache are reported when the model's download begins.
        let cached = model.on_hub().and_then(|it| load(&model.name, &hub.cached(&it)?).ok());
        return Ok(cached.ok_or("its tokenizer has not been downloaded yet"));
    };
    match load(&model.name, folder) {
        Err(error @ (TokensError::Tokenizer(_) | TokensError::Damaged(_))) => {
            error!(
                model = %model.name,
                "requests for a model are routed without its tokenizer: {error}. Please report this line with the version"
            );
            Ok(Err("its tokenizer could not be loaded: see the log"))
        }
        loaded => loaded.map(Ok).map_err(|source| BindError::Model { model: model.name.clone(), source }),
    }
}

/// Loads the tokenizers in the background, until `stop`. The returned receiver gets them as they arrive. The task ends
/// when those on this host are loaded, or with the first error; the others are downloaded after that.
pub(super) fn follow(
    models: Vec<ModelConfig>,
    hub: Hub,
    faults: &Arc<Faults>,
    stop: &CancellationToken,
) -> (watch::Receiver<Tokenizers>, JoinHandle<Result<(), BindError>>) {
    let none_yet: Tokenizers = models.iter().map(|model| (model.name.clone(), Err(LOADING))).collect();
    let (tokenizers, there) = watch::channel(none_yet);
    let faults = Arc::clone(faults);
    let stop = stop.clone();
    let loading = tokio::spawn(async move {
        if !models.is_empty() {
            let names = models.iter().map(|model| model.name.as_str()).collect::<Vec<_>>().join(", ");
            info!("loading the tokenizers of {names}: until then, requests are routed by load and earlier requests");
        }
        let mut missing = Vec::new();
        for model in models {
            let name = model.name.clone();
            let on_hub = model.on_hub().filter(|_| model.folder.is_none());
            let hub = hub.clone();
            // To load a large tokenizer takes a second.
            let reading = spawn_blocking(move || read(&model, &hub));
            let files = reading.await.expect("panics of the libraries are contained")?;
            missing.extend(on_hub.filter(|_| files.is_err()).map(|repository| (name.clone(), repository)));
            tokenizers.send_modify(|all| _ = all.insert(name, files));
        }
        tokio::spawn(stop.run_until_cancelled_owned(download(missing, hub, tokenizers, faults)));
        Ok(())
    });
    (there, loading)
}

async fn download(
    mut missing: Vec<(String, Repository)>,
    hub: Hub,
    tokenizers: watch::Sender<Tokenizers>,
    faults: Arc<Faults>,
) {
    let mut pause = PAUSE_MIN;
    while !missing.is_empty() {
        let mut failed = Vec::new();
        let mut reasons = Vec::new();
        for (model, repository) in missing {
            match get(&hub, &model, &repository).await {
                Ok(files) => {
                    info!(model, "loaded the model's tokenizer");
                    tokenizers.send_modify(|all| _ = all.insert(model, Ok(files)));
                }
                Err(reason) => {
                    reasons.push(format!("{model} has no tokenizer yet, so its requests are routed without: {reason}"));
                    failed.push((model, repository));
                }
            }
        }
        faults.set("models", (!reasons.is_empty()).then(|| reasons.join("; ")));
        missing = failed;
        if !missing.is_empty() {
            sleep(pause).await;
            pause = PAUSE_MAX.min(2 * pause);
        }
    }
}

/// Downloads the files of a model, unless they are in the cache, and loads them. Returns why that failed, if it did.
async fn get(hub: &Hub, model: &str, repository: &Repository) -> Result<Arc<ModelFiles>, String> {
    let folder = hub.get(repository).await.map_err(|error| chain(&error))?;
    let model = model.to_owned();
    let at = folder.display().to_string();
    // To load a large tokenizer takes a second.
    let loaded = spawn_blocking(move || load(&model, &folder)).await.map_err(|error| error.to_string())?;
    loaded.map_err(|error| format!("{}. If a file in {at} is damaged, delete it", chain(&error)))
}

fn load(model: &str, folder: &Path) -> Result<Arc<ModelFiles>, TokensError> {
    let files = ModelFiles::load(folder)?;
    if files.template_digest().is_empty() {
        warn!(
            model,
            "{} has no chat template, so chats cannot be looked up in the index: if the engines have a template \
             (`--chat-template`), copy it there as chat_template.jinja",
            folder.display()
        );
    }
    Ok(Arc::new(files))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A merge is longer than any token, where the library of tokenizers panics.
    #[test]
    fn a_folder_that_meets_a_bug_does_not_count_as_a_missing_download() {
        let folder = tempfile::tempdir().unwrap();
        let tokenizer = r#"{"model": {"type": "BPE", "vocab": {"a": 0}, "merges": [["a", "a"]]}}"#;
        std::fs::write(folder.path().join("tokenizer.json"), tokenizer).unwrap();
        let hub = Hub { cache: folder.path().to_owned(), endpoint: None, authorization: None };
        let model = ModelConfig { name: "m".to_owned(), repository: None, folder: Some(folder.path().to_owned()) };
        let reason = read(&model, &hub).unwrap().unwrap_err();
        assert!(reason.contains("could not be loaded"), "{reason}");
    }
}
