//! Access to the Redis port, errors that LMCache's client can read, and hostile clients.

use std::sync::Arc;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};
use tokio_rustls::rustls::{ClientConfig, RootCertStore};
use weft_metadata_client::MetadataClient;
use weft_node::{BindError, Node, RespConfig, RespFault, RespTls, RespUser};
use weft_service::telemetry::Telemetry;
use weft_transport::{Fabric, Identity, Profile};
use weft_types::{ByteSize, OperatorAction, TenantId, TenantSettings};

use super::client::{Client, Reply, ok, request, value};
use super::node;
use crate::fleet::Fleet;
use crate::world::{self, DEADLINE, Host, metric};

/// Adds a user whose password is its tenant's name twice.
fn user(host: &Host, tenant: &str) -> RespUser {
    let password_file = host.path().join(format!("{tenant}.password"));
    std::fs::write(&password_file, format!("{tenant}{tenant}\n")).unwrap();
    RespUser { tenant: tenant.parse().unwrap(), password_file }
}

#[tokio::test]
async fn tenants_are_told_apart_by_their_passwords() {
    let host = Host::new();
    let telemetry = Telemetry::for_tests();
    let users = vec![user(&host, "a"), user(&host, "b")];
    let node = node(&host, &telemetry, |config| config.resp.as_mut().unwrap().users = users).await;
    let addr = node.resp_addr().unwrap();
    let mut a = Client::connect(addr).await;
    let mut b = Client::connect(addr).await;
    let mut stranger = Client::connect(addr).await;
    assert_eq!(a.command(&[b"AUTH", b"aa"]).await, ok());
    assert!(
        matches!(b.command(&[b"HELLO", b"3", b"AUTH", b"b", b"bb", b"SETNAME", b"x"]).await, Reply::Array(pairs) if pairs.len() == 14)
    );
    assert_eq!(a.set("key", b"of a").await, ok());
    assert_eq!(b.get("key").await, Reply::Null);
    assert_eq!(b.set("key", b"of b").await, ok());
    assert_eq!((a.get("key").await, b.get("key").await), (Reply::Bulk(b"of a".into()), Reply::Bulk(b"of b".into())));

    let refused =
        |reply: Reply, code: &str| assert!(matches!(&reply, Reply::Error(why) if why.starts_with(code)), "{reply:?}");
    refused(stranger.get("key").await, "NOAUTH");
    refused(stranger.set("key", &value(1, 100_000)).await, "NOAUTH");
    refused(stranger.command(&[b"HELLO", b"3"]).await, "NOAUTH");
    refused(stranger.command(&[b"AUTH", b"a", b"bb"]).await, "WRONGPASS");
    refused(stranger.command(&[b"AUTH", b""]).await, "WRONGPASS");
    refused(stranger.command(&[b"HELLO", b"2", b"AUTH", b"a", b"a"]).await, "WRONGPASS");
    assert_eq!(stranger.line().await, None, "three attempts are enough");

    assert_eq!(metric(&telemetry, "weft_node_resp_refused_total", "auth"), 6.0);
    node.drain(DEADLINE).await;
}

#[tokio::test]
async fn a_tenant_that_is_gone_has_neither_a_password_nor_values() {
    let fleet = Fleet::new();
    let metadata = fleet.real_group().await;
    let files = fleet.identity("admin", "operator").read().unwrap();
    let identity = Identity::from_pem(&files.cert, &files.key, &files.ca).unwrap();
    let metrics = weft_transport::Metrics::register(&prometheus::Registry::new());
    let fabric = Fabric::bind("127.0.0.1:0".parse().unwrap(), Profile::Control, &identity, metrics).unwrap();
    let operator = MetadataClient::new(fabric, vec![metadata.addr()]);
    let tenant: TenantId = "acme".parse().unwrap();
    let put = async || {
        let tenant = tenant.clone();
        let settings = TenantSettings::default();
        operator.operate(OperatorAction::PutTenant { tenant, settings, unsalted: false }, DEADLINE).await.unwrap();
    };
    let mut config = fleet.config(0);
    config.metadata = vec![metadata.addr()].into();
    config.resp = Some(RespConfig { users: vec![user(fleet.host(0), "acme")], ..super::resp_config() });
    let node = Node::bind(config, &Telemetry::for_tests()).await.unwrap();
    let let_in = async || {
        let mut client = Client::connect(node.resp_addr().unwrap()).await;
        (client.command(&[b"AUTH", b"acmeacme"]).await == ok()).then_some(client)
    };
    assert!(let_in().await.is_none(), "nobody has heard of this tenant");
    put().await;
    let mut client = world::eventually(let_in).await;
    assert_eq!(client.set("key", b"value").await, ok());
    assert_eq!(client.get("key").await, Reply::Bulk(b"value".to_vec()));

    operator.operate(OperatorAction::RemoveTenant { tenant: tenant.clone() }, DEADLINE).await.unwrap();
    world::eventually(async || matches!(client.get("key").await, Reply::Error(_)).then_some(())).await;
    assert!(let_in().await.is_none());
    put().await;
    let mut namesake = world::eventually(let_in).await;
    assert_eq!(namesake.get("key").await, Reply::Null);
    node.drain(DEADLINE).await;
    metadata.drain(DEADLINE).await;
}

#[tokio::test]
async fn errors_have_the_length_that_the_compiled_client_of_lmcache_reads() {
    let host = Host::new();
    let telemetry = Telemetry::for_tests();
    let node = node(&host, &telemetry, |_| {}).await;
    let addr = node.resp_addr().unwrap();
    let mut compiled = Client::connect(addr).await;
    let mut other = Client::connect(addr).await;
    assert!(matches!(other.command(&[b"HELLO", b"3"]).await, Reply::Array(_)));
    let key = |hash: char| format!("tiny@00010001@0@{}", hash.to_string().repeat(64));
    assert_eq!(compiled.get(&key('a')).await, Reply::Null, "nobody knows how long it would be");
    assert_eq!(compiled.set(&key('b'), &value(1, 8192)).await, ok());
    compiled.send(&request(&[b"GET", key('a').as_bytes()])).await;
    assert_eq!(compiled.line().await.unwrap().len() + 2, "$8192\r\n".len());
    let refused = compiled.set(&key('c'), &vec![0; super::LONGEST + 1]).await;
    assert_eq!(refused, Reply::Error("NO".into()), "as wide as OK");
    assert!(compiled.get(&key('b')).await == Reply::Bulk(value(1, 8192)));
    assert_eq!(compiled.get("another key").await, Reply::Null);
    assert_eq!(other.get(&key('a')).await, Reply::Null);
    node.drain(DEADLINE).await;
}

#[tokio::test]
async fn hostile_clients_get_an_error_and_others_do_not_notice() {
    let host = Host::new();
    let telemetry = Telemetry::for_tests();
    let node = node(&host, &telemetry, |_| {}).await;
    let addr = node.resp_addr().unwrap();
    let mut honest = Client::connect(addr).await;
    let hostile: [&[u8]; 7] = [
        b"*99999999\r\n",
        b"*2\r\n$3\r\nGET\r\n$9999999999\r\n",
        b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$99999999999999\r\n",
        b"*1\r\n$-5\r\n",
        b"*1\r\nGET\r\n",
        &[b'x'; 5000],
        b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1\r\nvvvvv",
    ];
    for bytes in hostile {
        let mut client = Client::connect(addr).await;
        client.send(bytes).await;
        let reply = client.reply().await;
        assert!(matches!(&reply, Reply::Error(why) if why.contains("Protocol error")), "{reply:?}");
        assert_eq!(client.line().await, None);
        assert_eq!(honest.command(&[b"PING"]).await, Reply::Simple("PONG".into()));
    }
    assert_eq!(metric(&telemetry, "weft_node_resp_refused_total", "protocol"), 7.0);
    // Clients that disconnect in the middle of a value, or without reading their replies.
    let mut client = Client::connect(addr).await;
    client.send(b"*3\r\n$3\r\nSET\r\n$4\r\nhalf\r\n$100000\r\nabc").await;
    drop(client);
    let mut client = Client::connect(addr).await;
    assert_eq!(honest.set("long", &value(1, 1_000_000)).await, ok());
    client.send(&request(&[b"GET", b"long"]).repeat(20)).await;
    drop(client);
    assert_eq!(honest.get("half").await, Reply::Null);
    for (words, why) in [
        (&[&b"KEYS"[..], b"*"][..], "unknown command 'KEYS'"),
        (&[b"GET"], "wrong number of arguments for 'get'"),
        (&[b"SET", b"k"], "wrong number of arguments for 'set'"),
        (&[b"SET", b"k", b"v", b"EX", b"10"], "options are not supported"),
        (&[b"SELECT", b"1"], "out of range"),
        (&[b"HELLO", b"4"], "NOPROTO"),
        (&[b"AUTH", b"x"], "without any password"),
    ] {
        let reply = honest.command(words).await;
        assert!(matches!(&reply, Reply::Error(text) if text.contains(why)), "{reply:?}");
    }
    // A web page that is open on this host can make the browser send arbitrary bytes after an HTTP head.
    let mut browser = TcpStream::connect(addr).await.unwrap();
    browser.write_all(b"POST / HTTP/1.1\r\nHost: x\r\n\r\nSET planted 1\r\n").await.unwrap();
    let mut answer = Vec::new();
    // The server may close the connection with unread bytes, which the kernel reports as a reset.
    let _ = browser.read_to_end(&mut answer).await;
    assert_eq!((&answer[..], honest.get("planted").await), (&b""[..], Reply::Null));
    node.drain(DEADLINE).await;
}

/// Replaces the certificate in these files.
fn issue(files: &RespTls) -> CertificateDer<'static> {
    let issued = rcgen::generate_simple_self_signed(vec!["localhost".to_owned()]).unwrap();
    std::fs::write(&files.cert, issued.cert.pem()).unwrap();
    std::fs::write(&files.key, issued.signing_key.serialize_pem()).unwrap();
    issued.cert.into()
}

/// Connects to a node, which has to show this certificate.
async fn connect(node: &Node, expected: &CertificateDer<'static>) -> std::io::Result<Client<TlsStream<TcpStream>>> {
    let mut roots = RootCertStore::empty();
    roots.add(expected.clone()).unwrap();
    let provider = Arc::new(weft_service::tls::provider());
    let config = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions().unwrap();
    let config = config.with_root_certificates(roots).with_no_client_auth();
    let stream = TcpStream::connect(node.resp_addr().unwrap()).await.unwrap();
    let name = ServerName::try_from("localhost").unwrap();
    Ok(Client::new(TlsConnector::from(Arc::new(config)).connect(name, stream).await?))
}

#[tokio::test]
async fn new_clients_are_shown_a_renewed_certificate_and_others_stay() {
    let host = Host::new();
    let files = RespTls { cert: host.path().join("resp.crt"), key: host.path().join("resp.key") };
    let old = issue(&files);
    let node =
        node(&host, &Telemetry::for_tests(), |config| config.resp.as_mut().unwrap().tls = Some(files.clone())).await;
    let mut early = connect(&node, &old).await.unwrap();
    let new = issue(&files);
    let mut late = world::eventually(async || connect(&node, &new).await.ok()).await;
    assert_eq!(early.set("key", b"value").await, ok());
    assert_eq!(late.get("key").await, Reply::Bulk(b"value".to_vec()));
    assert!(connect(&node, &old).await.is_err());
    node.drain(DEADLINE).await;
}

#[tokio::test]
async fn a_port_that_other_hosts_reach_requires_tls_and_passwords() {
    let host = Host::new();
    let refused = |change: &dyn Fn(&mut RespConfig)| {
        let mut resp = super::resp_config();
        resp.listen = "0.0.0.0:0".parse().unwrap();
        change(&mut resp);
        let config = host.config(|config| config.resp = Some(resp));
        async { Node::bind(config, &Telemetry::for_tests()).await.unwrap_err() }
    };
    assert!(matches!(refused(&|_| {}).await, BindError::Resp(RespFault::Exposed(_))));
    let users = vec![user(&host, "a")];
    let error = refused(&|resp| resp.users.clone_from(&users)).await;
    assert!(matches!(error, BindError::Resp(RespFault::Exposed(_))));

    let tls = RespTls { cert: host.path().join("resp.crt"), key: host.path().join("resp.key") };
    let issued = issue(&tls);
    let tls = Some(tls);
    let error = refused(&|resp| resp.tls.clone_from(&tls)).await;
    assert!(matches!(error, BindError::Resp(RespFault::Exposed(_))));

    let telemetry = Telemetry::for_tests();
    let open = |config: &mut weft_node::Config| {
        let resp = config.resp.as_mut().unwrap();
        (resp.tls, resp.users) = (tls.clone(), users.clone());
    };
    let node = node(&host, &telemetry, open).await;
    let mut client = connect(&node, &issued).await.unwrap();
    assert_eq!(client.command(&[b"AUTH", b"aa"]).await, ok());
    assert_eq!(client.set("key", &value(7, 100_000)).await, ok());
    assert!(client.get("key").await == Reply::Bulk(value(7, 100_000)));
    node.drain(DEADLINE).await;
}

#[tokio::test]
async fn a_contract_may_have_no_more_memory_than_the_redis_port_leaves() {
    let host = Host::new();
    let start = async |mib| {
        let config = host.config(|config| {
            (config.resp, config.contract_memory) = (Some(super::resp_config()), Some(ByteSize::from_mib(mib)));
        });
        Node::bind(config, &Telemetry::for_tests()).await
    };
    let error = start(6).await.unwrap_err();
    assert!(matches!(error, BindError::ContractMemory { .. }), "{error}");
    start(4).await.unwrap().drain(DEADLINE).await;
}
