//! Downloads one small document over HTTPS: the keys, the configuration or a token of a token issuer.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use bytes::{Bytes, BytesMut};
use http_body::Body;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;
use tonic::codegen::StdError;
use tonic::codegen::http::{Request, Response, StatusCode, request};

use crate::tls::{ClientFiles, ClientTls, Dialer, HTTP1};

/// Time limit for the whole download.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum size of the document in bytes.
const MAX_BYTES: usize = 1 << 20;

/// Downloads the document at a URL. Redirects are not followed.
pub(crate) async fn get(url: &str, ca: Option<PathBuf>) -> anyhow::Result<Bytes> {
    send(Request::get(url), Bytes::new(), ca).await
}

/// Sends a request, and returns the document in its response.
pub(crate) async fn send(
    request: request::Builder,
    body: Bytes,
    ca: Option<PathBuf>,
) -> anyhow::Result<Bytes> {
    // The file with CA certificates is read for each download, because it may have been replaced.
    let tls = ClientTls::load(&ClientFiles { ca, identity: None }, HTTP1)?;
    let client = Client::builder(TokioExecutor::new()).build(Dialer(tls));
    let request = request
        .header("accept", "application/json")
        .header("user-agent", concat!("durahub/", env!("CARGO_PKG_VERSION")))
        .body(Full::new(body))
        .context("the URL is invalid")?;
    let download = async {
        let response = client.request(request).await.context("the request failed")?;
        let status = response.status();
        ensure!(status == StatusCode::OK, "the response has the status {status} instead of 200");
        read_document(response).await
    };
    match tokio::time::timeout(TIMEOUT, download).await {
        Ok(downloaded) => downloaded,
        Err(_) => bail!("the server did not respond within {TIMEOUT:?}"),
    }
}

async fn read_document<B>(response: Response<B>) -> anyhow::Result<Bytes>
where
    B: Body<Data = Bytes, Error: Into<StdError>> + Unpin,
{
    let has = |header: &str| response.headers().contains_key(header);
    let has_length = has("content-length") || has("transfer-encoding");
    let mut body = Limited::new(response.into_body(), MAX_BYTES);
    let mut document = BytesMut::new();
    while let Some(frame) = body.frame().await {
        match frame {
            Ok(frame) => document.extend_from_slice(&frame.into_data().unwrap_or_default()),
            Err(error) => {
                let source = error.source().and_then(|source| source.downcast_ref::<io::Error>());
                let is_end = source.is_some_and(|it| it.kind() == io::ErrorKind::UnexpectedEof);
                // If the response does not state its length, the document ends when the server closes the connection.
                // Some servers do this without a TLS closing message, so a missing closing message is not an error. A
                // truncated document is detected later, because its JSON is invalid.
                if is_end && !has_length {
                    break;
                }
                return Err(anyhow::Error::from_boxed(error).context("the response cannot be read"));
            }
        }
    }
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
        let response = Response::new(StreamBody::new(stream::iter(frames)));
        assert_eq!(read_document(response).await.unwrap(), "{}");
    }
}
