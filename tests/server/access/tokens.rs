//! Invalid tokens are refused. The message says why, and contains nothing else about the token.

use serde_json::json;
use tonic::Code;

use super::SecuredServer;
use harness::Client;
use harness::security::{Signer, now};
use harness::wait::until;

async fn refusal(secured: &SecuredServer, token: &str) -> (Code, String) {
    let client = Client::over(secured.channel(None)).in_hub("a").with_token(token);
    match client.rpc().hello(()).await {
        Ok(_) => (Code::Ok, String::new()),
        Err(status) => (status.code(), status.message().to_owned()),
    }
}

#[tokio::test]
async fn invalid_tokens_are_refused_with_a_reason() {
    let secured = SecuredServer::start(&["--auth-jwt-clock-skew=5m"]).await;
    let signer = &secured.signer;
    assert_eq!(refusal(&secured, &signer.token(&json!({}))).await.0, Code::Ok);
    // One matching audience is enough. An expired token is valid within the clock skew.
    let several = json!({ "aud": ["x", super::AUDIENCE], "exp": now() - 120 });
    assert_eq!(refusal(&secured, &signer.token(&several)).await.0, Code::Ok);

    let valid = signer.token(&json!({}));
    let parts: Vec<&str> = valid.split('.').collect();
    let same_name = Signer::new(&signer.kid);
    for (token, reason) in [
        (signer.token(&json!({ "exp": now() - 360 })), "expired"),
        (signer.token(&json!({ "nbf": now() + 600 })), "not valid yet"),
        (signer.token(&json!({ "aud": "another" })), "another audience"),
        (signer.token(&json!({ "iss": "https://another.test" })), "another issuer"),
        (signer.token(&json!({ "sub": "" })), "no claim sub"),
        (same_name.token(&json!({})), "signature"),
        (Signer::new("unknown").token(&json!({})), "unknown key"),
        (format!("{}.{}.", parts[0], parts[1]), "signature"),
        // {"alg":"none"}
        (format!("eyJhbGciOiJub25lIn0.{}.", parts[1]), "not a signed"),
        (format!("{}.{}", parts[0], parts[1]), "not a signed"),
        ("not-a-token".to_owned(), "not a signed"),
        (String::new(), "not a signed"),
        ("x".repeat(20_000), "too long"),
    ] {
        let (code, text) = refusal(&secured, &token).await;
        assert_eq!(code, Code::Unauthenticated, "{reason}: {text}");
        assert!(text.contains(reason), "{reason}: {text}");
        assert!(token.is_empty() || !text.contains(&token), "{text}");
    }
    let log = secured.server.log();
    assert!(!log.contains(&valid) && !log.contains(parts[2]), "the log contains a token");
    assert!(!log.contains(secured.token("root")), "the log contains a token");
}

#[tokio::test]
async fn expired_static_token_is_refused() {
    let secured = SecuredServer::start(&[]).await;
    let (token, sha256) = durahub_base::auth::new_token().unwrap();
    let entry = |expires: &str| {
        format!("[[token]]\nname='t'\nsha256='{sha256}'\ngrants=['admin@*']\nexpires={expires}\n")
    };
    let path = secured.path("tokens.toml");
    for (expires, code) in
        [("2100-01-01T00:00:00Z", Code::Ok), ("2020-01-01T00:00:00Z", Code::Unauthenticated)]
    {
        std::fs::write(&path, entry(expires)).unwrap();
        secured.send_sighup();
        let answer = async || refusal(&secured, &token).await.0 == code;
        until(format!("the token is answered with {code:?}"), answer).await;
    }
    assert!(refusal(&secured, &token).await.1.contains("expired"));
    // The server keeps the old tokens when the file is invalid, and logs the reason.
    std::fs::write(&path, entry("2100-01-01T00:00:00Z").replace("admin", "owner")).unwrap();
    secured.send_sighup();
    let has_logged = async || secured.server.log().contains("owner@*");
    until("the log names the role that does not exist", has_logged).await;
    assert_eq!(refusal(&secured, &token).await.0, Code::Unauthenticated);
    assert_eq!(refusal(&secured, secured.token("root")).await.0, Code::Unauthenticated);
}
