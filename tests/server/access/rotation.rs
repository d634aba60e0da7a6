//! Keys, tokens and certificates can be replaced while streams are open. Only streams with withdrawn credentials end.

use std::time::Duration;

use durahub_proto::wire;
use durahub_proto::wire::work_item::Request as Item;
use futures::{FutureExt as _, StreamExt as _};
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tonic::{Code, Streaming};

use super::SecuredServer;
use harness::security::{Ca, Pair, Signer, key_set, now};
use harness::{Client, TestServer, wait};

/// An open worker stream.
struct Stream {
    items: Streaming<wire::WorkItem>,
    starts: Client,
    started: u32,
}

impl Stream {
    async fn open(worker: &Client, starts: Client) -> Stream {
        let request = wire::GetWorkItemsRequest {
            max_concurrent_orchestration_work_items: 100,
            ..Default::default()
        };
        let items = worker.rpc().get_work_items(request).await.unwrap().into_inner();
        Stream { items, starts, started: 0 }
    }

    /// Waits until the stream ends, and checks its status code.
    async fn assert_ended_with(&mut self, code: Code) {
        let end = async {
            loop {
                if let Err(status) = self.items.message().await {
                    return status;
                }
            }
        };
        let end = wait::within("the stream ends", end).await;
        assert_eq!(end.code(), code, "{end}");
    }

    /// Checks that the stream is open: the turn of a new instance must arrive on it.
    async fn assert_open(&mut self) {
        self.started += 1;
        let id = format!("live-{}", self.started);
        self.starts.start(&id, "Live", "").await;
        let arrival = async {
            loop {
                let item = self.items.message().await.expect("the stream is open").expect("no end");
                if let Some(Item::OrchestratorRequest(turn)) = item.request
                    && turn.instance_id == id
                {
                    return;
                }
            }
        };
        wait::within("the work item of a new instance arrives", arrival).await;
    }
}

async fn code(client: &Client) -> Code {
    client.rpc().hello(()).await.map_or_else(|status| status.code(), |_| Code::Ok)
}

async fn until(client: &Client, wanted: Code) {
    let change = async || code(client).await == wanted;
    wait::until(format!("a call is answered with {wanted:?}"), change).await;
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn key_file_is_reloaded_while_a_stream_is_open() {
    let secured = SecuredServer::start(&[]).await;
    let over = Client::over(secured.channel(None)).in_hub("a");
    let by = |signer: &Signer| over.with_token(&signer.token(&json!({ "role": "contributor" })));
    let (old, next) = (&secured.signer, Signer::new("two"));
    let mut stream = Stream::open(&by(old), secured.client("contributor")).await;
    stream.assert_open().await;

    // The next key is published. The server notices the changed file without a signal.
    std::fs::write(secured.path("keys.json"), key_set(&[old, &next])).unwrap();
    until(&by(&next), Code::Ok).await;
    assert_eq!(code(&by(old)).await, Code::Ok);
    stream.assert_open().await;
    // The old key is removed. Streams that were opened with it end.
    let mut newer = Stream::open(&by(&next), secured.client("contributor")).await;
    std::fs::write(secured.path("keys.json"), key_set(&[&next])).unwrap();
    until(&by(old), Code::Unauthenticated).await;
    assert_eq!(code(&by(&next)).await, Code::Ok);
    stream.assert_ended_with(Code::Unauthenticated).await;
    newer.started = stream.started;
    newer.assert_open().await;
}

/// An HTTP server on this machine that returns a key set and counts the requests. While the key set is empty, the
/// server does not answer.
struct Issuer {
    url: String,
    keys: std::sync::Arc<std::sync::Mutex<(String, u32)>>,
}

impl Issuer {
    async fn start(keys: String) -> Issuer {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/keys", listener.local_addr().unwrap());
        let keys = std::sync::Arc::new(std::sync::Mutex::new((keys, 0)));
        let shared = keys.clone();
        tokio::spawn(async move {
            while let Ok((mut socket, _)) = listener.accept().await {
                let mut request = [0; 1024];
                let _ = socket.read(&mut request).await;
                let body = {
                    let mut shared = shared.lock().unwrap();
                    shared.1 += 1;
                    shared.0.clone()
                };
                if body.is_empty() {
                    tokio::spawn(async move {
                        std::future::pending::<()>().await;
                        drop(socket)
                    });
                    continue;
                }
                let head = "HTTP/1.0 200 OK\r\ncontent-type: application/json\r\n\r\n";
                let _ = socket.write_all(format!("{head}{body}").as_bytes()).await;
            }
        });
        Issuer { url, keys }
    }

    fn set(&self, keys: String) {
        self.keys.lock().unwrap().0 = keys;
    }

    fn asked(&self) -> u32 {
        self.keys.lock().unwrap().1
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn key_set_is_fetched_again_for_an_unknown_key() {
    let (old, next) = (Signer::new("one"), Signer::new("two"));
    let issuer = Issuer::start(key_set(&[&old])).await;
    let server = TestServer::start_with_args(&[
        "--auth-mode=jwt",
        &format!("--auth-jwt-jwks-url={}", issuer.url),
        "--auth-jwt-issuer",
        super::ISSUER,
        "--auth-jwt-audience",
        super::AUDIENCE,
        "--auth-grants=claim.role:worker=contributor@default",
        // Only the unknown key makes the server fetch the key set, not the refresh interval.
        "--auth-jwt-jwks-refresh=24h",
    ])
    .await;
    let by =
        |signer: &Signer| server.client().with_token(&signer.token(&json!({ "role": "worker" })));
    let mut stream = Stream::open(&by(&old), by(&old)).await;
    stream.assert_open().await;
    assert_eq!(code(&by(&next)).await, Code::Unauthenticated);
    issuer.set(key_set(&[&old, &next]));
    until(&by(&next), Code::Ok).await;
    stream.assert_open().await;
    // Tokens with unknown keys make the server fetch the key set every few seconds at most.
    let (before, stranger) = (issuer.asked(), Signer::new("three"));
    for _ in 0..50 {
        assert_eq!(code(&by(&stranger)).await, Code::Unauthenticated);
    }
    assert!(issuer.asked() - before <= 2, "asked {} times", issuer.asked() - before);
}

/// Calls with tokens of unknown keys wait while the server fetches the key set. Their number is limited, because the
/// callers are not authenticated.
#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn unauthenticated_calls_that_wait_for_keys_are_limited() {
    let issuer = Issuer::start(key_set(&[&Signer::new("one")])).await;
    let server = TestServer::start_with_args(&[
        "--auth-mode=jwt",
        &format!("--auth-jwt-jwks-url={}", issuer.url),
        "--auth-jwt-issuer",
        super::ISSUER,
        "--auth-jwt-audience",
        super::AUDIENCE,
    ])
    .await;
    let stranger = Signer::new("two").token(&json!({}));
    issuer.set(String::new());
    // The server fetches the key set again only some time after the start.
    let before = issuer.asked();
    let first = server.client().with_token(&stranger);
    let first = tokio::spawn(async move { while code(&first).await != Code::Ok {} });
    wait::until("the issuer is asked", async || issuer.asked() != before).await;
    let clients = [server.client().with_token(&stranger), server.client().with_token(&stranger)];
    let mut calls: futures::stream::FuturesUnordered<_> =
        (0..1100).map(|call| code(&clients[call % 2])).collect();
    // 1,024 calls may wait, and the first call is one of them.
    for _ in 0..77 {
        let refused = wait::within("a call is refused", calls.next()).await;
        assert_eq!(refused, Some(Code::Unauthenticated));
    }
    assert!(calls.next().now_or_never().is_none(), "the others wait for the issuer");
    first.abort();
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn tokens_and_grants_change_while_a_stream_is_open() {
    let secured = SecuredServer::start(&[]).await;
    let mut stream = Stream::open(&secured.client("worker"), secured.client("contributor")).await;
    stream.assert_open().await;
    let mut other = Stream::open(&secured.client("admin"), secured.client("contributor")).await;
    let path = secured.path("tokens.toml");
    let text = std::fs::read_to_string(&path).unwrap();
    // The worker's token is withdrawn: the server refuses new calls and ends the worker's stream. Other streams stay
    // open.
    let without = text.split("[[token]]").filter(|entry| !entry.contains("'worker'"));
    let without: Vec<_> = without.collect();
    std::fs::write(&path, without.join("[[token]]")).unwrap();
    until(&secured.client("worker"), Code::Unauthenticated).await;
    stream.assert_ended_with(Code::Unauthenticated).await;
    other.started = stream.started;
    other.assert_open().await;
    std::fs::write(&path, text).unwrap();
    until(&secured.client("worker"), Code::Ok).await;
    other.assert_open().await;
}

/// Whether the server shows a certificate that the CA in `ca_file` has signed.
async fn is_certificate_trusted(secured: &SecuredServer) -> bool {
    let client = Client::over(secured.channel(None));
    client.rpc().hello(()).await.is_err_and(|status| status.code() == Code::Unauthenticated)
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn certificates_are_replaced_without_a_dropped_stream() {
    let mut secured = SecuredServer::start(&[]).await;
    let contributor = secured.client("contributor");
    let mut stream = Stream::open(&secured.client("worker"), contributor).await;
    stream.assert_open().await;

    // The new certificate has another CA, so that a connection shows which certificate the server uses.
    let next = Ca::new("next");
    let directory = secured.directory.path().to_owned();
    let pair = next.issue(&directory, "next", &["localhost"], "server");
    let Pair { cert, key } = secured.server_pair.clone();
    let old_ca = secured.ca_file.clone();

    // The server does not load a key that does not match the certificate. It keeps the old pair.
    let old_key = std::fs::read(&key).unwrap();
    std::fs::copy(&pair.key, &key).unwrap();
    secured.send_sighup();
    let is_told =
        async || secured.server.log().contains("not reloaded, the old version stays in use");
    wait::until("the log says that the old certificate stays", is_told).await;
    assert!(is_certificate_trusted(&secured).await, "the old certificate is shown");
    std::fs::write(&key, old_key).unwrap();

    std::fs::copy(&pair.cert, &cert).unwrap();
    std::fs::copy(&pair.key, &key).unwrap();
    secured.ca_file = next.write(&directory.join("next-ca.pem"));
    wait::until("the new certificate is shown", async || is_certificate_trusted(&secured).await)
        .await;
    secured.ca_file = old_ca;
    assert!(
        !is_certificate_trusted(&secured).await,
        "the server no longer uses the old certificate"
    );
    // The stream of the old connection is still open.
    stream.assert_open().await;
}

/// The log and the metrics show that a certificate expires soon, until the file is replaced.
#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn certificate_that_expires_soon_is_reported() {
    const DAY: Duration = Duration::from_secs(24 * 3600);
    let directory = tempfile::tempdir().unwrap();
    let (ca, hosts) = (Ca::new("nodes"), ["localhost"]);
    let ca_file = ca.write(&directory.path().join("ca.pem"));
    let Pair { cert, key } = ca.issue_for(10 * DAY + DAY / 2, directory.path(), "node", &hosts);
    let args = [("cert", &cert), ("key", &key), ("ca", &ca_file)];
    let args = args.map(|(name, path)| format!("--peer-tls-{name}-file={}", path.display()));
    let args = args.each_ref().map(String::as_str);
    let check_config = || {
        let mut command = std::process::Command::new(harness::binary());
        String::from_utf8(wait::output(command.args(["config", "check"]).args(args)).stdout)
            .unwrap()
    };
    let checked = check_config();
    let warning = "a certificate in peer_tls.cert_file expires in 10 days";
    assert!(checked.contains(&format!("# Warning: {warning}")), "{checked}");

    let server = TestServer::start_with_args(&args).await;
    server.wait_for_log(warning).await;
    assert!(
        !server.log().contains("peer_tls.ca_file expires"),
        "the authority is valid for longer"
    );
    let days_left = async || {
        let (_, metrics) = server.http_get("/metrics").await.unwrap();
        let series = "durahub_certificate_expiry_timestamp_seconds{file=\"peer_tls.cert_file\"} ";
        let expiry = metrics.lines().find_map(|line| line.strip_prefix(series)).unwrap();
        (expiry.parse::<f64>().unwrap() - now() as f64) / DAY.as_secs_f64()
    };
    assert!((10.0..11.0).contains(&days_left().await));

    let next = ca.issue_for(100 * DAY, directory.path(), "next", &hosts);
    std::fs::rename(next.cert, &cert).unwrap();
    std::fs::rename(next.key, &key).unwrap();
    wait::until("the new expiry is reported", async || days_left().await > 99.0).await;
    assert_eq!(server.log().matches("expires in").count(), 1, "there is no other warning");

    ca.issue_for(Duration::ZERO, directory.path(), "node", &hosts);
    let checked = check_config();
    assert!(checked.contains("a certificate in peer_tls.cert_file has expired"), "{checked}");
}

/// A named pipe in place of a file, so that the test decides when the server's read of the file ends.
struct Pipe(std::path::PathBuf);

impl Pipe {
    fn new(path: std::path::PathBuf) -> Pipe {
        assert!(std::process::Command::new("mkfifo").arg(&path).status().unwrap().success());
        Pipe(path)
    }

    /// Waits for a reader and writes the text.
    async fn write_to_reader(&self, text: &'static str) {
        let path = self.0.clone();
        tokio::task::spawn_blocking(move || std::fs::write(path, text)).await.unwrap().unwrap();
    }

    /// Waits for a reader. Its read does not end before the returned file is closed.
    async fn open_reader(&self) -> std::fs::File {
        let path = self.0.clone();
        let open = move || std::fs::OpenOptions::new().write(true).open(path).unwrap();
        tokio::task::spawn_blocking(open).await.unwrap()
    }
}

/// The issuer withdraws a key while the server reloads its files. The reload must not restore the key.
#[tokio::test]
#[cfg_attr(any(windows, not(feature = "slow-tests")), ignore = "slow, and needs Unix signals")]
async fn reload_does_not_restore_a_withdrawn_key() {
    const GRANTS: &str = "grants = ['claim.role:worker=contributor@default']\n";
    let (old, next) = (Signer::new("one"), Signer::new("two"));
    let issuer = Issuer::start(key_set(&[&old, &next])).await;
    let directory = tempfile::tempdir().unwrap();
    let grants = Pipe::new(directory.path().join("grants.toml"));
    let args = [
        "--auth-mode=jwt".to_owned(),
        format!("--auth-jwt-jwks-url={}", issuer.url),
        format!("--auth-jwt-issuer={}", super::ISSUER),
        format!("--auth-jwt-audience={}", super::AUDIENCE),
        format!("--auth-grants-file={}", grants.0.display()),
        "--auth-jwt-jwks-refresh=1s".to_owned(),
    ];
    let args: Vec<_> = args.iter().map(String::as_str).collect();
    let (server, ()) =
        tokio::join!(TestServer::start_with_args(&args), grants.write_to_reader(GRANTS));
    let by =
        |signer: &Signer| server.client().with_token(&signer.token(&json!({ "role": "worker" })));
    until(&by(&old), Code::Ok).await;
    server.signal("HUP");
    // The server has begun to read. The key is withdrawn now.
    let mut reading = grants.open_reader().await;
    issuer.set(key_set(&[&next]));
    until(&by(&old), Code::Unauthenticated).await;
    std::io::Write::write_all(&mut reading, GRANTS.as_bytes()).unwrap();
    drop(reading);
    wait::until("the files are read", async || {
        server.log().contains("\"what\":\"authentication\"")
    })
    .await;
    server.wait_for_log("authentication reloaded").await;
    assert_eq!(code(&by(&old)).await, Code::Unauthenticated);
    assert_eq!(code(&by(&next)).await, Code::Ok);
}

/// The server reads an invalid file again even if size and time of the file stay the same, because the file may have
/// been incomplete.
#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn invalid_file_is_read_again() {
    let secured = SecuredServer::start(&[]).await;
    let path = secured.path("tokens.toml");
    let whole = std::fs::read_to_string(&path).unwrap();
    let time = std::time::SystemTime::now();
    let put = |text: &str| {
        let new = secured.path("new");
        std::fs::write(&new, text).unwrap();
        std::fs::File::options().write(true).open(&new).unwrap().set_modified(time).unwrap();
        std::fs::rename(&new, &path).unwrap();
    };
    // The new file has the size and the time of the old one.
    let without = whole.split("[[token]]").filter(|entry| !entry.contains("'worker'"));
    let without = without.collect::<Vec<_>>().join("[[token]]");
    let filled = format!("{without}{}", "#".repeat(whole.len() - without.len()));
    put(&"[".repeat(whole.len()));
    let failures =
        || secured.server.log().matches("not reloaded, the old version stays in use").count();
    wait::until("the log says that the old tokens stay", async || failures() > 0).await;
    assert_eq!(code(&secured.client("worker")).await, Code::Ok, "the old ones stay");
    put(&filled);
    until(&secured.client("worker"), Code::Unauthenticated).await;
    assert_eq!(failures(), 1, "the failure is logged once");
    assert_eq!(code(&secured.client("contributor")).await, Code::Ok);
}
