//! Downloads one small document over HTTPS: the keys, the configuration or a token of a token issuer.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use axum::http::Uri;
use bytes::{Bytes, BytesMut};
use reqwest::{Client, RequestBuilder, Response, StatusCode};
use serde_json::Value;

use crate::tls::{ClientFiles, ClientTls, HTTP1};

/// Time limit for the whole download.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum size of the document in bytes.
const MAX_BYTES: usize = 1 << 20;

/// Downloads the document at a URL. Redirects are not followed.
pub(crate) async fn get(url: &str, ca: Option<PathBuf>) -> anyhow::Result<Bytes> {
    send(url, |client| client.get(url), ca).await
}

pub(super) fn is_local(url: &Uri) -> bool {
    matches!(url.host(), Some("localhost" | "127.0.0.1" | "[::1]"))
}

/// Sends a request to `url`, and returns the document in its response. `HTTPS_PROXY` and `NO_PROXY` apply.
pub(crate) async fn send(
    url: &str,
    request: impl FnOnce(Client) -> RequestBuilder,
    ca: Option<PathBuf>,
) -> anyhow::Result<Bytes> {
    // The file with CA certificates is read for each download, because it may have been replaced.
    let client = ClientTls::load(&ClientFiles { ca, identity: None }, HTTP1)?.http_client_builder();
    let client =
        if url.parse().is_ok_and(|url| is_local(&url)) { client.no_proxy() } else { client };
    // Kubernetes offers its keys only with the second type.
    let request =
        request(client.build()?).header("accept", "application/json, application/jwk-set+json");
    let response = request.timeout(TIMEOUT).send().await.context("the request failed")?;
    let (status, document) = (response.status(), read_document(response).await);
    if status != StatusCode::OK {
        let answer: Value =
            document.ok().and_then(|it| serde_json::from_slice(&it).ok()).unwrap_or_default();
        let reasons = ["error", "error_description"]
            .map(|field| answer[field].as_str().map(|it| format!(": {it:.300}")));
        bail!(
            "the response has the status {status} instead of 200{}",
            reasons.into_iter().flatten().collect::<String>()
        );
    }
    document.context("the response cannot be read")
}

async fn read_document(mut response: Response) -> anyhow::Result<Bytes> {
    let has = |header: &str| response.headers().contains_key(header);
    let has_length = has("content-length") || has("transfer-encoding");
    let is_end = |error: &io::Error| error.kind() == io::ErrorKind::UnexpectedEof;
    let mut document = BytesMut::new();
    while document.len() <= MAX_BYTES {
        match response.chunk().await.map_err(anyhow::Error::from) {
            Ok(Some(chunk)) => document.extend_from_slice(&chunk),
            Ok(None) => break,
            // A document without a length ends with the connection. Some servers send no TLS closing message then. A
            // truncated document is detected later, because its JSON is invalid.
            Err(it) if !has_length && it.chain().filter_map(|it| it.downcast_ref()).any(is_end) => {
                break;
            }
            Err(error) => return Err(error),
        }
    }
    ensure!(document.len() <= MAX_BYTES, "length limit exceeded");
    Ok(document.freeze())
}

#[cfg(test)]
mod tests {
    use futures::stream;
    use http_body::Frame;
    use http_body_util::StreamBody;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    /// Downloads a document from a server that sends this response and closes the connection.
    async fn get_from(response: String) -> anyhow::Result<Bytes> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/keys", listener.local_addr().unwrap());
        let serving = async {
            let (mut tcp, _) = listener.accept().await.unwrap();
            let mut request = [0; 1024];
            assert!(tcp.read(&mut request).await.unwrap() > 0);
            // The client closes the connection when a response is too large, so this write may fail.
            let _ = tcp.write_all(response.as_bytes()).await;
        };
        tokio::join!(get(&url, None), serving).0
    }

    #[tokio::test]
    async fn only_complete_documents_of_limited_size_are_accepted() {
        let response = |head: &str, bytes: usize| {
            format!("HTTP/1.1 {head}\r\nconnection: close\r\n\r\n{}", "x".repeat(bytes))
        };
        let document = get_from(response("200 OK\r\ncontent-length: 5", 5)).await.unwrap();
        assert_eq!(document, "xxxxx");
        for (refused, reason) in [
            (response("302 Found\r\nlocation: /other", 0), "status 302"),
            (
                response("401 No", 0)
                    + r#"{"error": "invalid_client", "error_description": "expired"}"#,
                "invalid_client: expired",
            ),
            (response("200 OK\r\ncontent-length: 5", 4), "cannot be read"),
            (response("200 OK", 2 * MAX_BYTES), "length limit exceeded"),
            ("hello".to_owned(), "the request failed"),
        ] {
            let error = format!("{:#}", get_from(refused).await.unwrap_err());
            assert!(error.contains(reason), "{reason:?} is missing in {error}");
        }
    }

    #[tokio::test]
    async fn a_document_without_a_length_may_end_without_a_tls_closing_message() {
        let end = axum::Error::new(io::Error::from(io::ErrorKind::UnexpectedEof));
        let frames = [Ok(Frame::data(Bytes::from("{}"))), Err(end)];
        let body = reqwest::Body::wrap(StreamBody::new(stream::iter(frames)));
        assert_eq!(read_document(hyper::Response::new(body).into()).await.unwrap(), "{}");
    }
}
