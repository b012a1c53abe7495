//! The provider of a bucket, for what the client that all have in common does not do.

use std::time::{Duration, SystemTime};

use futures_util::stream::{BoxStream, StreamExt as _, iter};
use object_store::aws::AmazonS3;
use object_store::azure::MicrosoftAzure;
use object_store::gcp::GoogleCloudStorage;
use object_store::list::{PaginatedListOptions, PaginatedListStore as _};
use object_store::path::Path;
use object_store::{Error, ObjectMeta, ObjectStore};

use super::pack::names_of;
use super::packs::packs_max;

/// A bucket by its provider.
#[derive(Debug)]
pub(super) enum Provider {
    /// A file system.
    Folder,
    /// S3, or a store with its API.
    S3(AmazonS3),
    /// Google Cloud Storage.
    Gcs {
        store: GoogleCloudStorage,
        bucket: String,
        /// Start of its URLs, without a slash at the end.
        endpoint: String,
    },
    /// Azure Blob Storage.
    Azure {
        store: MicrosoftAzure,
        account: String,
        /// Start of the account's URLs, without a slash at the end.
        endpoint: String,
    },
}

/// Bits of a pack's time, in milliseconds, that the names of packs from about the same time need not share: 20, or 17
/// minutes. So one or two requests list those of the last five.
const DIFFERENT_BITS: u32 = 20;

impl Provider {
    /// Lists the packs whose names say that they were made at most `age` ago, and perhaps some others.
    pub(super) async fn recent(
        &self,
        store: &dyn ObjectStore,
        prefix: &Path,
        age: Duration,
    ) -> Result<BoxStream<'static, Result<ObjectMeta, Error>>, Error> {
        let Self::Azure { store, .. } = self else {
            let prefix = Some(prefix).filter(|prefix| !prefix.as_ref().is_empty());
            let offset = prefix.cloned().unwrap_or_default().join(names_of(age));
            return Ok(store.list_with_offset(prefix, &offset));
        };
        // `List Blobs` has had an offset, `startFrom`, since 2025. It is ignored in requests of earlier versions of the
        // API, such as those of this client (2023-11-03), which get the whole container. Every version can filter by how
        // names begin.
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        let mut found = Vec::new();
        for start in starts_of_names(now.saturating_sub(age), now + age) {
            let start = prefix.clone().join(start);
            let mut page_token = None;
            while found.len() < packs_max(0) {
                let options = PaginatedListOptions { page_token, ..PaginatedListOptions::default() };
                let page = store.list_paginated(Some(start.as_ref()), options).await?;
                found.extend(page.result.objects);
                page_token = page.page_token;
                if page_token.is_none() {
                    break;
                }
            }
        }
        Ok(iter(found).map(Ok).boxed())
    }

    /// How to have the bucket delete objects at once.
    pub(super) fn remedy(&self) -> String {
        match self {
            Self::Folder => String::new(),
            Self::S3(_) => "suspend versioning, or add a lifecycle rule that expires noncurrent versions after a day \
                            (NoncurrentVersionExpiration)"
                .to_owned(),
            Self::Gcs { bucket, .. } => {
                format!("run `gcloud storage buckets update gs://{bucket} --clear-soft-delete --no-versioning`")
            }
            Self::Azure { account, .. } => format!(
                "turn off soft delete for blobs, and versioning, in the storage account {account}, or give the container \
                 an account of its own"
            ),
        }
    }

    /// The permission that a node needs to read how long the bucket keeps deleted objects.
    pub(super) fn permission(&self) -> &'static str {
        match self {
            Self::Folder => "",
            Self::S3(_) => "s3:GetBucketVersioning and s3:GetLifecycleConfiguration",
            Self::Gcs { .. } => "storage.buckets.get, without which assume 7 days, the default of new buckets",
            Self::Azure { .. } => "Microsoft.Storage/storageAccounts/blobServices/read",
        }
    }
}

/// What the names of packs begin with that were made between these times since 1970.
fn starts_of_names(from: Duration, to: Duration) -> Vec<String> {
    let part = |time: Duration| time.as_millis() >> DIFFERENT_BITS;
    let digits = 12 - DIFFERENT_BITS as usize / 4;
    (part(from)..=part(to)).map(|part| format!("{part:0digits$x}")).collect()
}

#[cfg(test)]
mod tests {
    use object_store::azure::MicrosoftAzureBuilder;

    use super::super::mock::Mock;
    use super::*;

    #[test]
    fn names_of_packs_begin_as_expected() {
        for millis in [0x0001_9b2f_ffff_u64, 0x0001_9b30_0000, 0x0001_9b3a_bcde] {
            let time = Duration::from_millis(millis);
            let name = format!("{:012x}-0123456789abcdef", time.as_millis());
            let starts =
                starts_of_names(time.saturating_sub(Duration::from_secs(300)), time + Duration::from_secs(300));
            assert!((1..=2).contains(&starts.len()), "{starts:?}");
            assert!(starts.iter().any(|start| name.starts_with(start)), "{name}: {starts:?}");
        }
    }

    /// A container with a pack of each hour. As documented for the version of the API that the client names, it filters
    /// by `prefix` and ignores `startFrom`.
    #[tokio::test]
    async fn azure_lists_only_recent_packs() {
        let names: Vec<_> =
            (0..100).map(|age| names_of(Duration::from_secs(3600 * age)) + "-0123456789abcdef").collect();
        let newest = names[0].clone();
        let mock = Mock::start(move |request| {
            let url = url::Url::parse(&format!("http://mock{}", request.path)).unwrap();
            let prefix = url.query_pairs().find(|(name, _)| name == "prefix").map(|(_, prefix)| prefix.into_owned());
            let blobs = names
                .iter()
                .map(|name| format!("weft/{name}"))
                .filter(|name| name.starts_with(&*prefix.clone().unwrap_or_default()));
            let blobs = blobs.map(|name| {
                format!(
                    "<Blob><Name>{name}</Name><Properties><Last-Modified>Thu, 01 Jan 2026 00:00:00 GMT</Last-Modified>\
                     <Content-Length>7</Content-Length><Content-Type>x</Content-Type><Etag>1</Etag></Properties></Blob>"
                )
            });
            (
                200,
                format!(
                    "<EnumerationResults><Blobs>{}</Blobs><NextMarker/></EnumerationResults>",
                    blobs.collect::<String>()
                ),
            )
        })
        .await;
        let store = MicrosoftAzureBuilder::new()
            .with_account("acme")
            .with_access_key("a2V5")
            .with_container_name("kv")
            .with_endpoint(mock.url())
            .with_allow_http(true)
            .build()
            .unwrap();
        let provider = Provider::Azure { store: store.clone(), account: "acme".to_owned(), endpoint: mock.url() };
        let recent = provider.recent(&store, &Path::from("weft"), Duration::from_secs(300)).await.unwrap();
        let recent: Vec<_> = recent.map(|meta| meta.unwrap().location.to_string()).collect().await;
        assert_eq!(recent, [format!("weft/{newest}")]);
    }
}
