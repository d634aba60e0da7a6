//! Ports that are known before a server listens, and that stay reserved while the server is down.
//!
//! The operating system may give a port that it chose itself (port 0) to another server or connection as soon as the
//! first server closes it. Therefore these ports are below the range from which the system chooses, and each port is
//! returned only once in a process. Test processes that run at the same time share no port: each process reserves a
//! block of ports before it returns one of them. The reservation is a listener on the first port of the block. The
//! system closes it when the process ends.

use std::net::{SocketAddr, TcpListener};
use std::sync::Mutex;

/// The first port, and the first port of the range from which Linux chooses (`net.ipv4.ip_local_port_range`).
const FIRST: u16 = 15_000;
const END: u16 = 32_768;
/// The number of ports in a block, including the port that reserves it.
const BLOCK: u16 = 64;
const BLOCKS: u16 = (END - FIRST) / BLOCK;

/// The ports that this process has reserved.
static CLAIMED: Mutex<Claimed> = Mutex::new(Claimed { claims: Vec::new(), next: 0, left: 0 });

struct Claimed {
    /// The listeners of all reserved blocks. They stay open until the process ends.
    claims: Vec<TcpListener>,
    /// The next port of the current block, and the number of ports left in the block.
    next: u16,
    left: u16,
}

/// A loopback address on which no server listens. No other call returns it, in this test process or in one that runs
/// at the same time.
pub fn free() -> SocketAddr {
    let mut claimed = CLAIMED.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
    loop {
        if claimed.left == 0 {
            claimed.claim_block();
        }
        let address = SocketAddr::from(([127, 0, 0, 1], claimed.next));
        (claimed.next, claimed.left) = (claimed.next + 1, claimed.left - 1);
        if TcpListener::bind(address).is_ok() {
            return address;
        }
    }
}

impl Claimed {
    fn claim_block(&mut self) {
        // Each process begins with another block, so that the ports of a process that has just ended are not used at
        // once.
        let begin = std::process::id() % u32::from(BLOCKS);
        let begin = u16::try_from(begin).expect("less than the number of blocks");
        for number in (begin..BLOCKS).chain(0..begin) {
            let first = FIRST + number * BLOCK;
            if let Ok(claim) = TcpListener::bind(("127.0.0.1", first)) {
                self.claims.push(claim);
                (self.next, self.left) = (first + 1, BLOCK - 1);
                return;
            }
        }
        panic!("every block of ports from {FIRST} to {END} is in use");
    }
}
