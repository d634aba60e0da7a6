//! Finds the chains of a location, and which of them continue each other.
//!
//! Say that a cluster wrote the chain A, lost its location for two hours, and then began the chain B. The bases of B name the
//! last file of A, so A and B are one history. An older copy of the data directory also begins a new chain. But it names an earlier
//! file of A, so the two chains are rivals, and only the user can choose.

use std::collections::BTreeMap;

use super::chain::Chain;
use crate::manifest::ChainLink;
use crate::read::{Inventory, StoredBackup};

/// A backup from which a chain leads on.
#[derive(Clone)]
pub struct Base {
    pub(crate) backup: StoredBackup,
    pub(crate) link: ChainLink,
}

/// A chain with at least one base.
pub(crate) struct BasedChain {
    pub(crate) chain: Chain,
    /// In the order of the log.
    pub(crate) bases: Vec<Base>,
}

pub(crate) async fn chains(inventory: &Inventory) -> anyhow::Result<Vec<BasedChain>> {
    let mut by_name = BTreeMap::<&str, Vec<Base>>::new();
    for backup in &inventory.backups {
        if let Some(link) = backup.link() {
            let base = Base { backup: backup.clone(), link: link.clone() };
            by_name.entry(&link.chain).or_default().push(base);
        }
    }
    let mut chains = Vec::new();
    for (name, mut bases) in by_name {
        bases.sort_by_key(|base| (base.link.after_file, base.link.indexes.clone()));
        chains
            .push(BasedChain { chain: Chain::open(inventory.location.child(name)).await?, bases });
    }
    Ok(chains)
}

/// Returns one list of chains for each history, the oldest chain first. Rivals can have their first chains in common.
pub(crate) async fn histories(chains: &[BasedChain]) -> anyhow::Result<Vec<Vec<&BasedChain>>> {
    let mut histories = Vec::new();
    for chain in chains {
        let mut history = predecessors(chain, chains).await?;
        history.push(chain);
        histories.push(history);
    }
    let earlier = histories.iter().flat_map(|history| &history[..history.len() - 1]);
    let continued: Vec<_> = earlier.map(|it| it.chain.directory.name()).collect();
    histories.retain(|history| {
        history.last().is_some_and(|last| !continued.contains(&last.chain.directory.name()))
    });
    Ok(histories)
}

async fn predecessors<'a>(
    of: &BasedChain,
    chains: &'a [BasedChain],
) -> anyhow::Result<Vec<&'a BasedChain>> {
    // A base that an older node has stored names nothing.
    let lists = of.bases.iter().map(|base| &base.link.earlier_chains);
    let mut found = Vec::new();
    for named in lists.max_by_key(|list| list.len()).into_iter().flatten() {
        if let Some(earlier) = chains.iter().find(|it| it.chain.directory.name() == named.chain)
            && earlier.chain.ends_with(named).await?
        {
            found.push(earlier);
        }
    }
    Ok(found)
}
