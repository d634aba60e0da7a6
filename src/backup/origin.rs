//! The random number by which a cluster knows its own backups and chains in a location.
//!
//! Say that an empty cluster replaces a lost one, with the same settings and thus the same cluster id. It must not delete the
//! backups of the lost cluster. So each cluster records a random number at its first start, and puts it into each name.
//!
//! The number is the incarnation of a node. Versions up to 0.1.1 record nothing, and take that of the lowest node id that has
//! registered so far. So a cluster owns the names with the incarnation of any of its nodes.

use std::collections::BTreeSet;

use anyhow::bail;
use durahub_base::clock;
use durahub_cluster::admin::AdminService;
use durahub_cluster::backup::log_source::LogSource;

use super::continuous::chain::chain_origin;
use super::location::Location;
use super::manifest::{BackupName, short_origin};
use super::record::Record;

/// The numbers of a cluster, as they appear in names.
pub(crate) struct Origin {
    /// The number for new names.
    pub(crate) number: u32,
    own: BTreeSet<u32>,
    /// The numbers of the clusters of which this one is a copy.
    originals: Vec<u32>,
}

impl Origin {
    /// Reads the number of the cluster. Records one if the cluster is new, upgraded, or a copy with a new id.
    pub(crate) async fn establish(
        source: &LogSource,
        cluster: &dyn AdminService,
    ) -> anyhow::Result<Origin> {
        let mut record = Record::read(source).await?;
        let before = record.clone();
        let of_nodes = source.incarnations().into_iter().map(short_origin);
        let mut own = BTreeSet::from_iter(of_nodes);
        let mut origin = record.origin.unwrap_or_else(|| cluster.origin());

        // The directories of version 0.1.1 have no record of the cluster id.
        let is_new_copy =
            record.cluster.as_ref().map_or(source.is_copy, |id| *id != source.cluster);
        if is_new_copy {
            own.insert(short_origin(origin));
            own.extend(&record.originals);
            record.clear();
            record.originals = Vec::from_iter(own.clone());
            origin = clock::entropy();
        }
        record.origin = Some(origin);
        record.cluster = Some(source.cluster.clone());
        if record != before {
            record.write(source).await?;
        }

        let number = short_origin(origin);
        own.retain(|number| !record.originals.contains(number));
        own.insert(number);
        Ok(Origin { number, own, originals: record.originals })
    }

    pub(crate) fn owns(&self, number: u32) -> bool {
        self.own.contains(&number)
    }

    /// Refuses the location of the original. A restore from it would otherwise give the state of the copy.
    pub(crate) async fn check_location(&self, location: &Location) -> anyhow::Result<()> {
        if self.originals.is_empty() {
            return Ok(());
        }
        for directory in location.children().await? {
            let of_backup = BackupName::parse(directory.name()).map(|name| name.origin);
            let number = of_backup.or_else(|| chain_origin(&directory));
            if number.is_some_and(|number| self.originals.contains(&number)) {
                bail!(
                    "this cluster is a copy, and {location} has backups of the original, so it stores nothing there; \
                     set another location in backup.to, or remove the backup settings"
                );
            }
        }
        Ok(())
    }
}
