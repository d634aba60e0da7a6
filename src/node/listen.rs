//! Opens the ports of a node. If a port cannot be opened, the error says what to do.
//!
//! The node binds all its ports before it opens the data directory. So a port that is in use ends the start before any
//! data changes. While a node starts, the connections of other nodes must be refused, because these nodes would
//! otherwise wait for an answer. Therefore [`reserve`] binds the peer port without listening. The operating system
//! refuses all connections to the port until [`ReservedPort::listen`] is called.
//!
//! [`reserve`] fails if another process already listens at the address. If two processes have reserved the same
//! address, the second call of [`ReservedPort::listen`] fails.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;

use anyhow::anyhow;
use durahub_base::platform::{FORBIDDEN_PORTS, REUSES_ADDRESSES, port_owner_command};
use tokio::net::{TcpListener, TcpSocket};

/// Maximum number of connections to a port that wait until the server accepts them.
const BACKLOG: u32 = 1024;

/// Binds an address and listens. `flag` is the flag that sets the address, without the leading dashes, such as
/// `grpc-addr`.
///
/// # Errors
/// If the address is in use, does not belong to this machine, or is not permitted. The message names the flag, the
/// address and the remedy.
pub(crate) fn bind(flag: &'static str, addr: SocketAddr) -> anyhow::Result<TcpListener> {
    reserve(flag, addr)?.listen()
}

/// A port that is bound but does not listen yet. The system refuses all connections to it.
#[derive(Debug)]
pub(crate) struct ReservedPort {
    flag: &'static str,
    addr: SocketAddr,
    socket: TcpSocket,
}

/// Binds an address without listening. `flag` is the flag that sets the address, as for [`bind`].
///
/// # Errors
/// The same as for [`bind`].
pub(crate) fn reserve(flag: &'static str, addr: SocketAddr) -> anyhow::Result<ReservedPort> {
    let bind = || -> io::Result<_> {
        let socket = if addr.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
        socket.set_reuseaddr(REUSES_ADDRESSES)?;
        socket.bind(addr)?;
        Ok((socket.local_addr()?, socket))
    };
    let (addr, socket) = bind().map_err(|error| bind_error(flag, addr, &error))?;
    Ok(ReservedPort { flag, addr, socket })
}

impl ReservedPort {
    /// The address of the port. If the configured port is 0, the system has selected a free port.
    pub(crate) fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// Starts to listen at the reserved address.
    ///
    /// # Errors
    /// If another process has reserved the same address and already listens.
    pub(crate) fn listen(self) -> anyhow::Result<TcpListener> {
        let Self { flag, addr, socket } = self;
        socket.listen(BACKLOG).map_err(|error| bind_error(flag, addr, &error))
    }
}

fn bind_error(flag: &'static str, addr: SocketAddr, error: &io::Error) -> anyhow::Error {
    let variable = format!("DURAHUB_{}", flag.replace('-', "_").to_ascii_uppercase());
    let remedy = format!("set another address with --{flag} or {variable}");
    let advice = match error.kind() {
        ErrorKind::AddrInUse => format!(
            "the address is in use; stop the process that uses it (`{}` shows it), or {remedy}",
            port_owner_command(addr.port())
        ),
        ErrorKind::AddrNotAvailable => format!("this machine has no such address; {remedy}"),
        ErrorKind::PermissionDenied => {
            format!("this user may not open the port ({FORBIDDEN_PORTS}); {remedy}")
        }
        _ => format!("{error}; {remedy}"),
    };
    anyhow!("cannot listen on {addr} (--{flag}): {advice}")
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpStream;

    use super::*;

    #[tokio::test]
    async fn error_for_an_address_in_use_names_flag_address_and_remedy() {
        let first = bind("grpc-addr", "127.0.0.1:0".parse().unwrap()).unwrap();
        let addr = first.local_addr().unwrap();
        let error = bind("grpc-addr", addr).unwrap_err().to_string();
        for part in [&addr.to_string(), "--grpc-addr", "DURAHUB_GRPC_ADDR", "in use"] {
            assert!(error.contains(part), "{part} is missing in: {error}");
        }
    }

    #[tokio::test]
    async fn reserved_port_refuses_connections_until_it_listens() {
        let reserved = reserve("peer-addr", "127.0.0.1:0".parse().unwrap()).unwrap();
        let addr = reserved.addr();
        let refused = TcpStream::connect(addr).await.unwrap_err();
        assert_eq!(refused.kind(), ErrorKind::ConnectionRefused);
        let listener = reserved.listen().unwrap();
        let (client, server) = tokio::join!(TcpStream::connect(addr), listener.accept());
        client.and(server).unwrap();
        let error = reserve("peer-addr", addr).unwrap_err().to_string();
        assert!(error.contains("--peer-addr") && error.contains("in use"), "{error}");
    }

    #[tokio::test]
    async fn error_for_an_address_of_another_machine_says_so() {
        let error = bind("http-addr", "192.0.2.1:0".parse().unwrap()).unwrap_err().to_string();
        assert!(error.contains("no such address"), "{error}");
    }
}
