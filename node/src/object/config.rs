//! Configuration of the object tier, and opening the bucket that it names.

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use object_store::aws::AmazonS3Builder;
use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreScheme, RetryConfig};
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use url::Url;
use weft_types::ByteSize;

use super::bucket::Provider;
use super::environment::configure;
use super::pack::PACK_BYTES;
use crate::AdmissionRule;
use crate::owner::HostPlace;

/// Retries by the client itself: one, for a connection that was closed while idle.
const RETRIES: usize = 1;

/// Longest time for a request with its retries.
const RETRY_WITHIN: Duration = Duration::from_secs(30);

/// Smallest size of a bucket: 128 MiB, four packs. A full pack exceeds [`PACK_BYTES`] by its table and by up to one
/// block. If the bucket were smaller than that, each pack would be deleted right after it is written.
const SIZE_MIN: u64 = 4 * PACK_BYTES;

/// Settings of the object tier: blocks in one bucket or folder that all nodes of the cluster share.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ObjectConfig {
    /// URL of the bucket or folder: `s3://bucket/prefix`, `gs://bucket/prefix`, `az://container/prefix`, or
    /// `file:///folder` on a file system that all nodes mount. No default. It has to be the same at all nodes that
    /// share blocks. Region, endpoint and credentials come from the provider's own environment variables (`AWS_REGION`,
    /// `AWS_ENDPOINT`, `AWS_ACCESS_KEY_ID`, `GOOGLE_SERVICE_ACCOUNT`, `AZURE_STORAGE_ACCOUNT_NAME` and so on), or from
    /// the host's identity. With an `http://` endpoint, traffic is not encrypted. A missing folder is created with mode
    /// 0700, for the daemon's user only: anyone with access to the folder can read the blocks.
    pub url: String,
    /// Most bytes that all nodes together store in the bucket; beyond that, the oldest blocks are deleted. No default;
    /// at least 128MiB. It has to be the same at all nodes. The first node writes its size to `weft-size.txt` in the
    /// bucket, and blocks are deleted only when they exceed both that size and the node's own. To change the size, set
    /// it at all nodes, then delete that object: a node writes it anew within ten minutes. If the bucket is a folder
    /// whose file system is full, the oldest blocks make room, too.
    /// A bucket that keeps deleted objects, by versioning or soft delete, stores and bills more than this:
    /// the node's log and `weft doctor` say how much, and how to change that.
    pub size: ByteSize,
    /// Which blocks are written to a full bucket: `seen_twice` or `all`, as for `disk`. Default `likeliest`: those of
    /// `seen_twice`, and the others while they are measured to come back at least half as often.
    #[serde(default)]
    pub admission: AdmissionRule,
    /// Most memory for this node's index of the bucket, which takes 40 bytes for each block; at least 1MiB. When it is
    /// full, this node no longer finds the oldest blocks. Default: as for `disk`, and at most 8GiB.
    #[serde(default)]
    pub index_memory: Option<ByteSize>,
}

/// Why a bucket cannot be used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ObjectFault {
    /// Not a URL, or one of an unsupported store.
    #[error(
        "object.url is '{url}': expected s3://, gs:// or az:// with a bucket, or file:/// with a folder ({reason})"
    )]
    Url {
        /// As configured.
        url: String,
        /// Why it was refused.
        reason: String,
    },
    /// Too small for a few packs.
    #[error("object.size is {0}: expected at least 128MiB, since objects of about 32MiB are written")]
    Size(ByteSize),
    /// Credentials in the URL: configuration files are often readable by others.
    #[error(
        "object.url contains a user, a password or a query: set only the bucket, and pass credentials in the \
         environment (AWS_ACCESS_KEY_ID, …)"
    )]
    Secret,
    /// One of the provider's environment variables has an unusable value.
    #[error("{name} in the environment cannot be used for object.url: expected {expected}")]
    Variable {
        /// Name of the variable.
        name: String,
        /// What a valid value looks like.
        expected: &'static str,
    },
    /// The store's client refuses its settings.
    #[error("cannot create a client for object.url '{url}' and the credentials in the environment: {source}")]
    Client {
        /// As configured.
        url: String,
        /// The client's error.
        #[source]
        source: object_store::Error,
    },
    /// The folder cannot be created.
    #[error("object.url: cannot make the folder {}: {source}", path.display())]
    Folder {
        /// The folder.
        path: PathBuf,
        /// The operating system's error.
        #[source]
        source: std::io::Error,
    },
}

/// The clients of a bucket.
pub(super) struct Bucket {
    /// For objects, whoever the provider is.
    pub(super) store: Arc<dyn ObjectStore>,
    pub(super) provider: Provider,
    /// What the names of all objects of weft begin with.
    pub(super) prefix: Path,
}

impl ObjectConfig {
    /// A tier in this bucket, with every default.
    #[must_use]
    pub fn new(url: impl Into<String>, size: ByteSize) -> Self {
        Self { url: url.into(), size, admission: AdmissionRule::default(), index_memory: None }
    }

    /// Checks the URL and the size. Creates nothing and sends no request.
    pub(crate) fn check(&self) -> Result<(), ObjectFault> {
        if self.size.bytes() < SIZE_MIN {
            return Err(ObjectFault::Size(self.size));
        }
        self.open().map(drop)
    }

    /// Creates the folder if the URL names one that does not exist. Does not wait for a file system that hangs.
    pub(crate) async fn make_folder(&self) -> Result<(), ObjectFault> {
        let url = Url::parse(&self.url).ok().filter(|url| url.scheme() == "file");
        let Some(path) = url.and_then(|url| url.to_file_path().ok()) else { return Ok(()) };
        let folder = path.clone();
        let making = spawn_blocking(move || DirBuilder::new().recursive(true).mode(0o700).create(folder));
        if let Ok(Ok(made)) = timeout(HostPlace::ANSWERS_WITHIN, making).await {
            return made.map_err(|source| ObjectFault::Folder { path, source });
        }
        tracing::warn!(folder = %path.display(),
            "the file system of the object tier does not answer: the node serves without the tier until it does");
        Ok(())
    }

    /// Makes the clients of the bucket. Sends no request.
    pub(super) fn open(&self) -> Result<Bucket, ObjectFault> {
        let wrong = |reason: String| ObjectFault::Url { url: self.url.clone(), reason };
        let url = Url::parse(&self.url).map_err(|error| wrong(error.to_string()))?;
        if !url.username().is_empty() || url.password().is_some() || url.query().is_some() {
            return Err(ObjectFault::Secret);
        }
        let (scheme, path) = ObjectStoreScheme::parse(&url).map_err(|error| wrong(error.to_string()))?;
        // The client uses the process's default crypto provider. If one is installed already, it is the same one, so
        // the error is ignored.
        drop(weft_service::tls::provider().install_default());
        let retries = RetryConfig { max_retries: RETRIES, retry_timeout: RETRY_WITHIN, ..RetryConfig::default() };
        let client = |source| ObjectFault::Client { url: self.url.clone(), source };
        let name = url.host_str().unwrap_or_default().to_owned();
        let (store, provider): (Arc<dyn ObjectStore>, _) = match scheme {
            // Rooted at `/`, with the folder as the prefix: unlike a root, a prefix need not exist yet.
            ObjectStoreScheme::Local => (Arc::new(LocalFileSystem::new()), Provider::Folder),
            // An endpoint with `http://` was configured on purpose.
            ObjectStoreScheme::AmazonS3 => {
                let builder = AmazonS3Builder::new().with_allow_http(true);
                let builder = configure("AWS_", builder, AmazonS3Builder::with_config)?;
                let store = builder.with_url(&self.url).with_retry(retries).build().map_err(client)?;
                (Arc::new(store.clone()), Provider::S3(store))
            }
            ObjectStoreScheme::GoogleCloudStorage => {
                let builder = GoogleCloudStorageBuilder::from_env();
                let builder = configure("GOOGLE_", builder, GoogleCloudStorageBuilder::with_config)?;
                let endpoint = builder.get_config_value(&GoogleConfigKey::BaseUrl);
                let endpoint = endpoint.unwrap_or_else(|| "https://storage.googleapis.com".to_owned());
                let store = builder.with_url(&self.url).with_retry(retries).build().map_err(client)?;
                (Arc::new(store.clone()), Provider::Gcs { store, bucket: name, endpoint })
            }
            ObjectStoreScheme::MicrosoftAzure => {
                let builder = MicrosoftAzureBuilder::from_env().with_allow_http(true);
                let builder = configure("AZURE_", builder, MicrosoftAzureBuilder::with_config)?;
                let builder = builder.with_url(&self.url);
                let account = builder.get_config_value(&AzureConfigKey::AccountName).unwrap_or_default();
                let endpoint = builder.get_config_value(&AzureConfigKey::Endpoint);
                let endpoint = endpoint.unwrap_or_else(|| format!("https://{account}.blob.core.windows.net"));
                let store = builder.with_retry(retries).build().map_err(client)?;
                (Arc::new(store.clone()), Provider::Azure { store, account, endpoint })
            }
            other => return Err(wrong(format!("{other:?} is none of them"))),
        };
        Ok(Bucket { store, provider, prefix: path })
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    fn of(url: &str) -> ObjectConfig {
        ObjectConfig::new(url, ByteSize::from_mib(1))
    }

    fn open(url: &str) -> Result<Path, String> {
        of(url).open().map(|bucket| bucket.prefix).map_err(|error| error.to_string())
    }

    #[test]
    fn a_url_is_split_into_bucket_and_prefix() {
        assert_eq!(open("s3://bucket/weft/prod").unwrap().as_ref(), "weft/prod");
        assert_eq!(open("s3://bucket").unwrap().as_ref(), "");
        assert_eq!(open("file:///no/such%20folder").unwrap().as_ref(), "no/such folder");
    }

    #[tokio::test]
    async fn a_created_folder_is_accessible_to_its_user_only() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("bucket");
        of(&format!("file://{}", path.display())).make_folder().await.unwrap();
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o700);
    }

    #[test]
    fn an_unsupported_url_is_refused_and_secrets_in_it_are_not_repeated() {
        for url in ["bucket", "ftp://a/b", "https://example.com/a", "memory:///"] {
            let error = open(url).unwrap_err();
            assert!(error.contains(url) && error.contains("expected s3://"), "{error}");
        }
        for url in ["s3://key:hush@bucket/a", "https://acme.blob.core.windows.net/a?sig=hush"] {
            let error = open(url).unwrap_err();
            assert!(error.contains("in the environment") && !error.contains("hush"), "{error}");
        }
    }
}
