//! A TCP relay for tests that stop a command with `SIGSTOP`.
//!
//! A command that waits for a slow location still reads its socket. A stopped one does not, and the server would close the
//! connection after 20 s. So the relay reads in its place.

use std::net::SocketAddr;

use tokio::io::{copy_bidirectional, duplex};
use tokio::net::{TcpListener, TcpStream};

/// More than the window of HTTP/2.
const BUFFER_BYTES: usize = 256 << 20;

/// Returns the address of a relay that runs until the end of the test.
pub(crate) async fn start(server: SocketAddr) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let server = TcpStream::connect(server).await.unwrap();
            let (near, far) = duplex(BUFFER_BYTES);
            for (mut socket, mut buffer) in [(client, near), (server, far)] {
                tokio::spawn(async move { copy_bidirectional(&mut socket, &mut buffer).await });
            }
        }
    });
    address.to_string()
}
