//! Single requests to the API server, from a pod. Token and CA are read each time, since Kubernetes replaces them.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, bail};
use http::header::CONTENT_TYPE;
use http::{Method, StatusCode};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::{Certificate, Client};
use serde_json::Value;

const SERVER: &str = "kubernetes.default.svc:443";
const ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
/// Longest wait for a response.
const WITHIN: Duration = Duration::from_secs(30);
/// Items of a list that are read at a time.
const PAGE_ITEMS: usize = 50;
/// Largest response that is read: a page of pods has less than 1 MiB.
const RESPONSE_BYTES_MAX: usize = 8 << 20;

/// The API server, and the service account that calls it.
#[derive(Clone, Debug, clap::Args)]
pub struct ApiServer {
    /// Name and port of the API server.
    #[arg(long, default_value = SERVER)]
    pub server: String,
    /// Folder with `token`, `ca.crt` and `namespace` of the pod's service account.
    #[arg(long, default_value = ACCOUNT)]
    pub account: PathBuf,
}

impl Default for ApiServer {
    fn default() -> Self {
        Self { server: SERVER.to_owned(), account: ACCOUNT.into() }
    }
}

impl ApiServer {
    /// The namespace of this pod.
    pub fn namespace(&self) -> anyhow::Result<String> {
        self.read("namespace")
    }

    /// The object at a path; `None`: there is none.
    pub async fn get(&self, path: &str) -> anyhow::Result<Option<Value>> {
        self.call(Method::GET, path, String::new(), StatusCode::NOT_FOUND).await
    }

    /// Creates an object in the collection at a path. Returns false if it exists already.
    pub async fn create(&self, path: &str, object: &Value) -> anyhow::Result<bool> {
        Ok(self.call(Method::POST, path, object.to_string(), StatusCode::CONFLICT).await?.is_some())
    }

    /// Replaces the object at a path, unless that has changed since it was read.
    pub(crate) async fn replace(&self, path: &str, object: &Value) -> anyhow::Result<()> {
        self.call(Method::PUT, path, object.to_string(), StatusCode::CONFLICT).await.map(drop)
    }

    /// What `pick` makes of each pod with these labels, in the namespace of this one.
    pub async fn pods<T>(&self, selector: &str, pick: impl Fn(&Value) -> T) -> anyhow::Result<Vec<T>> {
        self.pods_in(&self.namespace()?, selector, pick).await
    }

    /// The same in any namespace.
    pub(crate) async fn pods_in<T>(
        &self,
        namespace: &str,
        selector: &str,
        pick: impl Fn(&Value) -> T,
    ) -> anyhow::Result<Vec<T>> {
        let namespace = escaped(namespace);
        let path =
            format!("/api/v1/namespaces/{namespace}/pods?limit={PAGE_ITEMS}&labelSelector={}", escaped(selector));
        let mut picked = Vec::new();
        let mut next = String::new();
        loop {
            let page = self.get(&format!("{path}&continue={next}")).await?.unwrap_or_default();
            picked.extend(page["items"].as_array().into_iter().flatten().map(&pick));
            next = escaped(page["metadata"]["continue"].as_str().unwrap_or_default());
            if next.is_empty() {
                return Ok(picked);
            }
        }
    }

    /// `None`: the response has the `expected` status of failure.
    async fn call(
        &self,
        method: Method,
        path: &str,
        body: String,
        expected: StatusCode,
    ) -> anyhow::Result<Option<Value>> {
        let token = self.read("token")?;
        let roots = Certificate::from_pem_bundle(self.read("ca.crt")?.as_bytes());
        let roots = roots.context("ca.crt of the service account is not PEM")?;
        // reqwest uses the cryptography provider of the process. If one is installed already, it is the same.
        drop(weft_service::tls::provider().install_default());
        let client = Client::builder().tls_certs_only(roots).no_proxy().timeout(WITHIN).build()?;
        let request = client.request(method, format!("https://{}{path}", self.server));
        let request = request.bearer_auth(token).header(CONTENT_TYPE, "application/json").body(body);
        let mut response = request.send().await.with_context(|| format!("cannot reach {}", self.server))?;
        let mut bytes = Vec::new();
        while let Some(chunk) = response.chunk().await? {
            bytes.extend_from_slice(&chunk);
            if bytes.len() > RESPONSE_BYTES_MAX {
                bail!("the API server's response for {path} has more than {RESPONSE_BYTES_MAX} bytes");
            }
        }
        let object: Value = serde_json::from_slice(&bytes).unwrap_or_default();
        match response.status() {
            status if status.is_success() => Ok(Some(object)),
            status if status == expected => Ok(None),
            status => {
                let text = String::from_utf8_lossy(&bytes);
                bail!("the API server refused {path}: {status}: {}", object["message"].as_str().unwrap_or(text.trim()))
            }
        }
    }

    fn read(&self, name: &str) -> anyhow::Result<String> {
        let path = self.account.join(name);
        let text = std::fs::read_to_string(&path).map(|text| text.trim().to_owned());
        text.with_context(|| {
            format!("cannot read {}: run this in a pod that mounts its service account", path.display())
        })
    }
}

/// A text as one segment of a path, or one value of a query.
pub(crate) fn escaped(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}
