//! A TCP load balancer whose connections can break.

use std::time::Duration;

use tokio::io::{copy, copy_bidirectional, sink};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

/// A connection loses all bytes for this time before it closes.
const LOSS_TIME: Duration = Duration::from_millis(500);

pub(super) struct Relay {
    pub(super) address: String,
    cuts: watch::Sender<()>,
    _listener: JoinSet<()>,
}

impl Relay {
    /// Each connection goes to the first target that accepts it.
    pub(super) async fn start(targets: Vec<String>) -> Relay {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (address, cuts) = (listener.local_addr().unwrap().to_string(), watch::Sender::new(()));
        let (mut task, sender) = (JoinSet::new(), cuts.clone());
        task.spawn(async move {
            loop {
                let (client, _) = listener.accept().await.unwrap();
                tokio::spawn(forward(client, targets.clone(), sender.subscribe()));
            }
        });
        Relay { address, cuts, _listener: task }
    }

    /// Breaks the open connections.
    pub(super) fn cut(&self) {
        self.cuts.send_replace(());
    }
}

async fn forward(mut client: TcpStream, targets: Vec<String>, mut cuts: watch::Receiver<()>) {
    let addresses: Vec<_> = targets.iter().map(|it| it.parse().unwrap()).collect();
    let Ok(mut server) = TcpStream::connect::<&[std::net::SocketAddr]>(&addresses).await else {
        return;
    };
    let _ = (client.set_nodelay(true), server.set_nodelay(true));
    tokio::select! {
        _ = copy_bidirectional(&mut client, &mut server) => return,
        _ = cuts.changed() => {}
    }
    let lose = async |mut stream: TcpStream| copy(&mut stream, &mut sink()).await;
    let _ =
        tokio::time::timeout(LOSS_TIME, async { tokio::join!(lose(client), lose(server)) }).await;
}
