//! Replaces the cluster under load by a new one, which restores its backup into a random number of partitions.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use durahub_cluster::backup::SnapshotBody;
use durahub_cluster::backup::restore::RestorePoint;
use futures::TryStreamExt as _;

use crate::checks::eventually;
use crate::load::Load;
use crate::process::End;
use crate::world::{between, machines, random, world};

/// A backup in memory.
pub(crate) struct Backup {
    pub(crate) point: RestorePoint,
    pub(crate) snapshots: Vec<(u32, SnapshotBody)>,
}

/// The clients lose their connections when the backup begins, so it contains each acknowledged call. Messages and locks are
/// still on their way.
pub(crate) async fn replace_cluster(load: &Load) -> Result<(), String> {
    let old = machines();
    let processes: Vec<_> = old.iter().filter_map(|machine| machine.process()).collect();
    processes.iter().for_each(|process| drop(process.services.lock().take()));
    world().network.lock().reset_connections_of_clients();
    let source = random().choice(&old).unwrap();
    let admin = source.node().unwrap().cluster.admin();
    let capture = source.process().unwrap().spawn(async move {
        let mut stream = admin.backup(false).await?;
        let mut snapshots = BTreeMap::<u32, Vec<u8>>::new();
        while let Some(piece) = stream.data.try_next().await? {
            snapshots.entry(piece.group).or_default().extend(piece.data);
        }
        anyhow::Ok((stream.header, snapshots))
    });
    let (header, snapshots) =
        capture.await.unwrap().map_err(|error| format!("the backup fails: {error}"))?;
    processes.iter().for_each(|process| process.end_now(End::Killed));

    let (partitions, log_index, time) = (header.partitions, header.log_index, header.time);
    let snapshots =
        snapshots.into_iter().map(|(group, bytes)| (group, SnapshotBody::Memory(bytes.into())));
    let point = RestorePoint { backup_id: 1, partitions, log_index, time };
    let (new_partitions, nodes) = (between(1..6) as u32, *random().choice(&[1, 3]).unwrap());
    tracing::info!(new_partitions, nodes, "a new cluster restores the backup");
    world().partitions.store(new_partitions, Ordering::Relaxed);
    load.replace_machines(nodes, &Arc::new(Backup { point, snapshots: snapshots.collect() }));
    eventually("the new cluster starts", || match machines().iter().all(|it| it.serves_clients()) {
        true => Ok(()),
        false => Err("a node serves no clients".into()),
    })
    .await
}
