//! Engines that are listed in a file of their own, which is replaced as they come and go.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use serde::Deserialize;
use tokio::time::sleep;

use super::{EndpointConfig, Finds, FoundEngine, SourcesConfig};
use crate::endpoint::Endpoint;
use crate::faults::{Faults, in_toml};
use crate::tls::Trust;

/// How often the file is read.
const EVERY: Duration = Duration::from_secs(1);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct List {
    /// `None` is refused: an empty file is more likely an accident than the end of all engines.
    endpoints: Option<Vec<EndpointConfig>>,
}

/// Publishes the engines that the file lists, now and whenever they change, until dropped.
pub(super) async fn follow(file: PathBuf, trust: Option<Arc<Trust>>, finds: Finds, faults: Arc<Faults>) {
    let mut before = None;
    loop {
        let text = read(&file);
        if before.as_ref() != Some(&text) {
            let fault = match text.clone().and_then(|text| listed(&text, trust.as_ref())) {
                Ok(found) => {
                    finds.put(found);
                    None
                }
                Err(reason) => Some(format!(
                    "{} cannot be used: {reason}. Correct it before the router restarts: until then, the engines that \
                     were read before are used",
                    file.display()
                )),
            };
            faults.set("endpoints_file", fault);
            before = Some(text);
        }
        sleep(EVERY).await;
    }
}

/// Checks the file, and the files with API keys that it names.
pub fn check(file: &Path, trust: Option<&Arc<Trust>>) -> Result<(), String> {
    listed(&read(file)?, trust)?.iter().filter_map(|one| one.key.as_ref()).try_for_each(|key| key.check())
}

fn read(file: &Path) -> Result<String, String> {
    fs::read_to_string(file).map_err(|error| error.to_string())
}

/// All endpoints that the file lists, or what is wrong with one.
fn listed(text: &str, trust: Option<&Arc<Trust>>) -> Result<Vec<FoundEngine>, String> {
    let List { endpoints } = toml::from_str(text).map_err(|error| in_toml(text, &error))?;
    let endpoints = endpoints.ok_or("it has no [[endpoints]]: write `endpoints = []` if that is intended")?;
    let config = SourcesConfig { endpoints, ..SourcesConfig::default() };
    config.check().map_err(|error| error.to_string())?;
    for one in &config.endpoints {
        Endpoint::new(one.id.clone(), &one.url, trust).map_err(|error| error.to_string())?;
    }
    Ok(config.endpoints.iter().map(FoundEngine::from).collect())
}

#[cfg(test)]
mod tests {
    use tokio::sync::watch;
    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_file_that_is_missing_or_broken_changes_nothing_and_the_next_good_one_does() {
        const GOOD: &str = "[[endpoints]]\nid = 'a'\nurl = 'http://a'\n";
        const BAD_URL: &str = "[[endpoints]]\nid = 'b'\nurl = 'b:8000'\n";
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("endpoints.toml");
        let all = watch::Sender::new(vec![None]);
        let mut sources = all.subscribe();
        let faults = Arc::<Faults>::default();
        let following = tokio::spawn(follow(file.clone(), None, Finds { all, source: 0 }, Arc::clone(&faults)));
        let mut next = async || {
            let changed = timeout(EVERY * 2, sources.changed()).await;
            changed.ok().map(|changed| {
                changed.map(|()| sources.borrow()[0].as_ref().map_or(0, |found| found.engines.len())).unwrap()
            })
        };
        assert_eq!(next().await, None, "without a file, it is not known where engines are");
        for (text, expected) in [
            (GOOD.to_owned(), Some(1)),
            (String::new(), None),
            (format!("{GOOD}model = 'm'"), None),
            (GOOD.repeat(2), None),
            (format!("{GOOD}{BAD_URL}"), None),
            (format!("{GOOD}{}", GOOD.replace("'a'", "'b'")), Some(2)),
            ("endpoints = []".to_owned(), Some(0)),
        ] {
            fs::write(folder.path().join("next"), &text).unwrap();
            fs::rename(folder.path().join("next"), &file).unwrap();
            assert_eq!(next().await, expected, "{text}");
            assert_eq!(faults.all().is_empty(), expected.is_some(), "{text}");
        }
        following.abort();
    }
}
