//! Several issuers of tokens at once, and the download of their keys.

use std::sync::{Arc, Mutex};

use harness::security::{AUDIENCE, ISSUER, Signer, key_set};
use harness::server::ServerOptions;
use harness::{TestServer, wait};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tonic::Code;

/// Starts an HTTP server on this machine. Returns its address, and the requests in lower case.
async fn serve(answer: impl Fn(&str) -> String + Send + 'static) -> (String, Arc<Mutex<String>>) {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (address, requests) =
        (listener.local_addr().unwrap().to_string(), Arc::<Mutex<String>>::default());
    let seen = requests.clone();
    tokio::spawn(async move {
        while let Ok((mut socket, _)) = listener.accept().await {
            let mut bytes = [0; 2048];
            let length = socket.read(&mut bytes).await.unwrap();
            let request = String::from_utf8_lossy(&bytes[..length]).to_lowercase();
            *seen.lock().unwrap() += &request;
            let answer = answer(&request);
            let _ = socket.write_all(answer.as_bytes()).await;
        }
    });
    (address, requests)
}

/// Returns the result of a call that needs the role reader.
async fn read(server: &TestServer, signer: &Signer, claims: Value) -> Result<(), tonic::Status> {
    let request =
        durahub_proto::wire::GetInstanceRequest { instance_id: "a".into(), ..Default::default() };
    server.client().with_token(&signer.token(&claims)).rpc().get_instance(request).await.map(drop)
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn each_issuer_has_its_own_keys_and_grants() {
    let (people, kubernetes, directory) =
        (Signer::new("one"), Signer::new("one"), tempfile::tempdir().unwrap());
    let file = |name: &str, content: String| {
        std::fs::write(directory.path().join(name), content).unwrap();
        directory.path().join(name).display().to_string()
    };
    // The API server of Kubernetes has these two rules.
    let keys = key_set(&[&kubernetes]);
    let (address, _) = serve(move |request| {
        match request.contains("application/jwk-set+json") && request.contains("bearer pod\r") {
            true => format!("HTTP/1.0 200 OK\r\n\r\n{keys}"),
            false => "HTTP/1.0 406 Not Acceptable\r\n\r\n".to_owned(),
        }
    })
    .await;
    let issuers = format!(
        "[[issuer]]\nname = 'k8s'\nissuer = 'cluster'\naudience = ['{AUDIENCE}']\njwks_url = 'http://{address}/keys'\n\
         jwks_token_file = '{}'\ngrants = ['claim.kubernetes.io.namespace:shop=reader@*']\n",
        file("token", "pod\n".to_owned())
    );
    let server = TestServer::start_with_args(&[
        "--auth-mode=jwt",
        &format!("--auth-jwt-issuer={ISSUER}"),
        &format!("--auth-jwt-audience={AUDIENCE}"),
        &format!("--auth-jwt-jwks-file={}", file("keys", key_set(&[&people]))),
        &format!("--auth-jwt-issuers-file={}", file("issuers", issuers)),
        "--auth-jwt-name-claim=email,sub",
        "--auth-grants=boss@example.com=admin@*,robot=reader@*,claim.groups:ops=admin@*",
    ])
    .await;
    let pod = json!({ "iss": "cluster", "kubernetes.io": { "namespace": "shop" } });
    for (signer, claims, expected) in [
        (&people, json!({ "email": "boss@example.com", "email_verified": true }), Code::Ok),
        (
            &people,
            json!({ "email": "boss@example.com", "email_verified": false }),
            Code::PermissionDenied,
        ),
        (&people, json!({ "sub": "robot" }), Code::Ok),
        (&people, json!({ "kubernetes.io": { "namespace": "shop" } }), Code::PermissionDenied),
        (&people, pod.clone(), Code::Unauthenticated),
        (&kubernetes, pod.clone(), Code::Ok),
        (&kubernetes, json!({ "sub": "robot" }), Code::Unauthenticated),
        (
            &kubernetes,
            json!({ "iss": "cluster", "sub": "robot", "groups": ["ops"] }),
            Code::PermissionDenied,
        ),
        (&kubernetes, json!({ "iss": "another", "sub": "robot" }), Code::Unauthenticated),
    ] {
        let code =
            read(&server, signer, claims.clone()).await.map_or_else(|it| it.code(), |()| Code::Ok);
        assert_eq!(code, expected, "{claims}");
    }
    let denied = read(&server, &kubernetes, json!({ "iss": "cluster" })).await.unwrap_err();
    assert!(denied.message().starts_with("\"k8s/a-user\" may not"), "{denied}");
    file("issuers", String::new());
    wait::until("the issuer is removed", async || {
        read(&server, &kubernetes, pod.clone()).await.is_err()
    })
    .await;
}

#[tokio::test]
async fn keys_are_requested_through_the_proxy_and_without_keys_a_call_can_be_repeated() {
    let (proxy, requests) = serve(|_| "HTTP/1.0 403 Forbidden\r\n\r\n".to_owned()).await;
    // The host of the keys is on this machine too, so nothing leaves it if the node ignores the proxy.
    let issuer = [format!("--auth-jwt-issuer={ISSUER}"), format!("--auth-jwt-audience={AUDIENCE}")];
    let args =
        ["--auth-mode=jwt", "--auth-jwt-jwks-url=https://127.0.0.9:1/keys", &issuer[0], &issuer[1]];
    let env = [("HTTPS_PROXY", format!("http://{proxy}")), ("NO_PROXY", "other.test".to_owned())];
    let (args, env) =
        (args.map(str::to_owned).into(), env.map(|(name, value)| (name.to_owned(), value)).into());
    let server = TestServer::start_with(ServerOptions { args, env, ..Default::default() }).await;
    assert!(requests.lock().unwrap().starts_with("connect 127.0.0.9:1 "), "{requests:?}");
    let status = read(&server, &Signer::new("one"), json!({})).await.unwrap_err();
    assert!(
        status.code() == Code::Unavailable && status.message().contains("could not download"),
        "{status}"
    );
    assert!(status.metadata().contains_key("durahub-not-executed"), "R10.7");
}
