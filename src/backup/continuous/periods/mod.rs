//! Lists the times that the chains of a location can restore, and verifies their files.

use std::path::Path;

use futures::TryStreamExt as _;
use tokio::task::spawn_blocking;

use super::chain::{Chain, End};
use super::file::{Defect, RestorePoint};
use super::lineage::{self, Base, BasedChain};
use crate::encryption::SecretKeys;
use crate::manifest::ChainLink;
use crate::read::{Inventory, StoredBackup};

/// A time without a gap in which the restore points of one chain can be restored.
pub struct Period {
    pub chain: Chain,
    /// In the order of the log. There is at least one.
    pub bases: Vec<Base>,
    pub first_millis: i64,
    pub last_millis: i64,
    /// Set if the period ends at a missing or damaged file.
    pub problem: Option<anyhow::Error>,
    last_restore_point: Option<RestorePoint>,
}

/// Returns the periods that begin at the backups of an inventory. Those of each chain are in the order of its log.
pub async fn periods(inventory: &Inventory) -> anyhow::Result<Vec<Period>> {
    let mut chains = lineage::chains(inventory).await?;
    chains.sort_by_key(|chain| chain.bases.first().map(|base| base.backup.order()));
    let mut periods = Vec::new();
    for chain in &chains {
        periods.extend(chain.periods().await?);
    }
    Ok(periods)
}

impl BasedChain {
    pub(crate) async fn periods(&self) -> anyhow::Result<Vec<Period>> {
        let mut periods: Vec<Period> = Vec::new();
        for base in &self.bases {
            match periods.last_mut() {
                Some(period) if base.link.after_file <= period.last_file() => {
                    period.bases.push(base.clone());
                }
                _ => periods.push(Period::from_base(&self.chain, base).await?),
            }
        }
        for period in &mut periods {
            period.include_later_bases().await;
        }
        Ok(periods)
    }
}

impl Period {
    async fn from_base(chain: &Chain, base: &Base) -> anyhow::Result<Period> {
        let base_millis = chain.millis_of(&base.link).await;
        let reach = chain.reach(&base.link, i64::MAX).await?;
        let last_millis =
            reach.restore_point.as_ref().map_or(base_millis, |restore_point| restore_point.millis);
        let problem = match &reach.end {
            End::Defect(number, defect) => Some(chain.broken(*number, defect, last_millis)),
            _ => None,
        };
        let next_millis = match &reach.restore_point {
            Some(last) => chain.first_restore_point(&base.link, last).await.millis,
            None => base_millis,
        };
        Ok(Period {
            chain: chain.clone(),
            bases: vec![base.clone()],
            // The clock of the base may have been ahead.
            first_millis: base_millis.min(next_millis),
            last_millis,
            problem,
            last_restore_point: reach.restore_point,
        })
    }

    /// Moves the ends of the period to the earliest time of any state, and to the time of the last state. Clocks can go back, so
    /// a later base can have the earliest time, and the last state need not have the latest one.
    async fn include_later_bases(&mut self) {
        let is_after_log = |base: &ChainLink| {
            self.last_restore_point.as_ref().is_none_or(|last| !last.follows(base))
        };
        let later = || self.bases[1..].iter().map(|base| &base.link);
        for base in later().rev().take_while(|base| is_after_log(base)) {
            if let Some(millis) = self.chain.credible_millis(base).await {
                self.last_millis = millis;
                break;
            }
        }
        for base in later() {
            if base.millis < self.first_millis
                && let Some(millis) = self.chain.credible_millis(base).await
            {
                self.first_millis = self.first_millis.min(millis);
            }
        }
    }

    pub fn has_base(&self, backup: &StoredBackup) -> bool {
        self.bases.iter().any(|base| base.backup.directory.name() == backup.directory.name())
    }

    fn first_base(&self) -> &ChainLink {
        &self.bases[0].link
    }

    fn last_file(&self) -> u64 {
        self.last_restore_point
            .as_ref()
            .map_or_else(|| self.first_base().after_file, |restore_point| restore_point.file)
    }

    /// Size of the files of the chain in this period.
    pub fn bytes(&self) -> u64 {
        self.chain.bytes(self.first_base().after_file + 1..=self.last_file())
    }

    /// Reads all files, and compares them with their checksums. With a key file, it also decrypts them.
    pub async fn verify(&mut self, key_file: Option<&Path>) -> anyhow::Result<()> {
        let keys = key_file.map(|path| SecretKeys::read(path, &[])).transpose()?;
        let mut reached = self.first_millis;
        let mut files = self.chain.download(self.first_base().after_file + 1..=self.last_file());
        while let Some((number, file)) = files.try_next().await? {
            let keys = keys.clone();
            let check = spawn_blocking(move || {
                let file = file?;
                match file.entries(keys.as_ref()) {
                    Ok(_) | Err(Defect::NeedsKey) => Ok(file.summary().restore_point.clone()),
                    Err(defect) => Err(defect),
                }
            });
            let restore_point =
                check.await?.map_err(|defect| self.chain.broken(number, &defect, reached))?;
            if let Some(restore_point) =
                restore_point.filter(|restore_point| restore_point.follows(self.first_base()))
            {
                reached = restore_point.millis;
            }
        }
        self.problem.take().map_or(Ok(()), Err)
    }
}

#[cfg(test)]
mod tests;
