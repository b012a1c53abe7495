//! Tests against a TLS listener that stands in for the API server.

use std::fs;
use std::sync::Arc;

use bytes::Bytes;
use http::{Request, header};
use http_body_util::{BodyExt, Full};
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use rustls::ServerConfig;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;
use weft_transport::Identity;

use super::*;

struct Sent {
    path: String,
    authorization: String,
    body: Value,
}

impl Sent {
    fn name(&self) -> &str {
        self.body["metadata"]["name"].as_str().unwrap()
    }

    /// The CA in the Secret, read as a pod does that mounts it.
    fn ca(&self) -> Ca {
        let mounted = tempfile::tempdir().unwrap();
        for (file, text) in self.body["stringData"].as_object().unwrap() {
            fs::write(mounted.path().join(file), text.as_str().unwrap()).unwrap();
        }
        Ca::load(mounted.path()).unwrap()
    }
}

/// Runs the command with the Secrets that are mounted in `dir`, against a server that answers every request with
/// `status`. Returns the command's result and the requests.
async fn ask(dir: &Path, status: u16, answer: &'static str) -> (anyhow::Result<()>, Vec<Sent>) {
    ask_for(dir, false, status, answer).await
}

/// Like [`ask`]; `existing` is the argument of that name.
async fn ask_for(dir: &Path, existing: bool, status: u16, answer: &'static str) -> (anyhow::Result<()>, Vec<Sent>) {
    let folder = tempfile::tempdir().unwrap();
    let of_server = rcgen::generate_simple_self_signed(vec!["localhost".to_owned()]).unwrap();
    let cert = of_server.cert.pem();
    let key = of_server.signing_key.serialize_pem();
    for (file, text) in [("token", "t0ken\n"), ("ca.crt", cert.as_str()), ("namespace", "inference")] {
        fs::write(folder.path().join(file), text).unwrap();
    }
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let server = format!("localhost:{}", listener.local_addr().unwrap().port());
    let sent = Arc::new(Mutex::new(Vec::new()));
    let taking = Arc::clone(&sent);
    let serving = tokio::spawn(async move {
        let provider = Arc::new(weft_service::tls::provider());
        let config = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions().unwrap();
        let chain = vec![CertificateDer::from_pem_slice(cert.as_bytes()).unwrap()];
        let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).unwrap();
        let config = config.with_no_client_auth().with_single_cert(chain, key).unwrap();
        let acceptor = TlsAcceptor::from(Arc::new(config));
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            let stream = acceptor.accept(stream).await.unwrap();
            let taking = Arc::clone(&taking);
            let service = service_fn(move |request: Request<hyper::body::Incoming>| {
                let taking = Arc::clone(&taking);
                async move {
                    let path = request.uri().path().to_owned();
                    let authorization = request.headers()[header::AUTHORIZATION].to_str().unwrap().to_owned();
                    let body = request.into_body().collect().await.unwrap().to_bytes();
                    let body = serde_json::from_slice(&body).unwrap();
                    taking.lock().push(Sent { path, authorization, body });
                    http::Response::builder().status(status).body(Full::new(Bytes::from(answer)))
                }
            });
            let _ = hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), service).await;
        }
    });
    let args = SecretArgs {
        name: "weft-ca".to_owned(),
        cluster: "prod".parse().unwrap(),
        existing,
        dir: dir.to_owned(),
        labels: vec!["app.kubernetes.io/part-of=weft".to_owned()],
        api: ApiServer { server, account: folder.path().to_owned() },
    };
    let outcome = run(&args).await;
    serving.abort();
    (outcome, std::mem::take(&mut *sent.lock()))
}

#[tokio::test]
async fn the_secrets_hold_cas_that_each_role_can_issue_its_certificates_from() {
    let nothing = tempfile::tempdir().unwrap();
    let (outcome, sent) = ask(nothing.path(), 201, "{}").await;
    outcome.unwrap();
    for Sent { path, authorization, body } in &sent {
        assert_eq!((path.as_str(), authorization.as_str()), ("/api/v1/namespaces/inference/secrets", "Bearer t0ken"));
        assert_eq!(body["metadata"]["labels"]["app.kubernetes.io/part-of"], "weft");
    }
    let [all, nodes, routers] = &sent[..] else { panic!("{} Secrets", sent.len()) };
    assert_eq!([all.name(), nodes.name(), routers.name()], ["weft-ca", "weft-ca-node", "weft-ca-router"]);
    assert_eq!(all.ca().cluster(), "prod");
    for (secret, role) in [(all, "metadata"), (all, "admin"), (nodes, "node"), (routers, "router")] {
        let issued = secret.ca().issue(role, "1", 1).unwrap();
        Identity::from_pem(&issued.cert, &issued.key, all.ca().cert_pem()).unwrap();
    }
    assert!(nodes.ca().issue("admin", "ann", 1).is_err());
}

#[tokio::test]
async fn a_ca_that_should_exist_is_not_created() {
    let nothing = tempfile::tempdir().unwrap();
    let (outcome, sent) = ask_for(nothing.path(), true, 201, "{}").await;
    let error = outcome.unwrap_err();
    assert_eq!(crate::fault::exit_code(&error), weft_service::exit::USAGE, "the Job ends at this code");
    assert!(error.to_string().contains("kubectl create secret generic weft-ca") && sent.is_empty(), "{error}");
}

/// Earlier releases had only one Secret.
#[tokio::test]
async fn missing_secrets_are_made_from_the_existing_ca() {
    let mounted = tempfile::tempdir().unwrap();
    let ca = Ca::init(mounted.path(), "prod").unwrap();
    ca.delegate("node").unwrap().save(&mounted.path().join("node")).unwrap();
    let (outcome, sent) = ask(mounted.path(), 201, "{}").await;
    outcome.unwrap();
    let [routers] = &sent[..] else { panic!("{} Secrets", sent.len()) };
    assert_eq!(routers.name(), "weft-ca-router");
    let issued = routers.ca().issue("router", "r1", 1).unwrap();
    Identity::from_pem(&issued.cert, &issued.key, ca.cert_pem()).unwrap();
}

#[tokio::test]
async fn secrets_of_an_earlier_ca_are_not_used_with_a_new_one() {
    let mounted = tempfile::tempdir().unwrap();
    Ca::create("prod").unwrap().delegate("node").unwrap().save(&mounted.path().join("node")).unwrap();
    let (outcome, sent) = ask(mounted.path(), 201, "{}").await;
    let error = outcome.unwrap_err().to_string();
    assert!(error.contains("kubectl delete secret") && sent.is_empty(), "{error}");
}

#[tokio::test]
async fn a_replaced_ca_needs_new_restricted_ones() {
    let old = Ca::create("prod").unwrap();
    let new = Ca::create("prod").unwrap();
    let both = |first: &Ca, second: &Ca| format!("{}{}", first.cert_pem(), second.cert_pem());
    // As in the steps of docs/certificates.md: `old` signs, then `new`, then nobody trusts `old`.
    let steps = [(both(&old, &new), &old), (both(&new, &old), &new), (new.cert_pem().to_owned(), &new)];
    for (trusted, signer) in steps {
        let mounted = tempfile::tempdir().unwrap();
        fs::write(mounted.path().join("ca.pem"), trusted).unwrap();
        fs::write(mounted.path().join("ca.key"), signer.key_pem()).unwrap();
        let nodes = mounted.path().join("node");
        old.delegate("node").unwrap().save(&nodes).unwrap();
        let (outcome, sent) = ask(mounted.path(), 201, "{}").await;
        let error = outcome.unwrap_err().to_string();
        assert!(error.contains("--ignore-not-found weft-ca-node weft-ca-router") && sent.is_empty(), "{error}");

        fs::remove_dir_all(&nodes).unwrap();
        Ca::load(mounted.path()).unwrap().delegate("node").unwrap().save(&nodes).unwrap();
        ask(mounted.path(), 201, "{}").await.0.unwrap();
    }
}

#[test]
fn a_restricted_ca_of_another_is_noticed_though_ours_is_in_its_file() {
    let folder = tempfile::tempdir().unwrap();
    let ca = Ca::create("prod").unwrap();
    let other = Ca::create("prod").unwrap();
    for (signer, expected) in [(&ca, true), (&other, false)] {
        let nodes = signer.delegate("node").unwrap();
        fs::write(folder.path().join("ca.pem"), format!("{}\n{}", nodes.signer_pem(), ca.cert_pem())).unwrap();
        assert_eq!(is_made_from(&ca, folder.path()).unwrap(), expected);
    }
}

#[tokio::test]
async fn refusals_of_the_api_server_are_reported() {
    let nothing = tempfile::tempdir().unwrap();
    let (outcome, sent) = ask(nothing.path(), 409, r#"{"message": "secrets \"weft-ca\" already exists"}"#).await;
    let error = outcome.unwrap_err().to_string();
    assert!(error.contains("weft-ca exists already") && sent.len() == 1, "{error}");
    let (outcome, _) = ask(nothing.path(), 403, r#"{"message": "secrets is forbidden"}"#).await;
    let error = outcome.unwrap_err().to_string();
    assert!(error.contains("403 Forbidden: secrets is forbidden"), "{error}");
}

#[tokio::test]
async fn outside_a_pod_the_error_names_the_missing_file() {
    let args = SecretArgs {
        name: "weft-ca".to_owned(),
        dir: "/nowhere".into(),
        cluster: "prod".parse().unwrap(),
        existing: false,
        labels: Vec::new(),
        api: ApiServer { server: "localhost:1".to_owned(), account: "/nowhere".into() },
    };
    let error = format!("{:#}", run(&args).await.unwrap_err());
    assert!(error.contains("/nowhere/namespace") && error.contains("in a pod"), "{error}");
}
