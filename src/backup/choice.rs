//! Chooses what a restore loads: a full backup, and perhaps the log up to a later restore point.

use anyhow::{anyhow, bail};

use super::continuous::chain::{Chain, End, chain_origin};
use super::continuous::file::RestorePoint;
use super::continuous::lineage::{self, Base, BasedChain};
use super::continuous::periods::Period;
use super::location::Location;
use super::manifest::{CLOCK_TOLERANCE_MILLIS, ChainLink, NANOS_PER_MILLI, format_millis};
use super::read::{Inventory, StoredBackup, no_backup};
use super::timeline::{Stretch, fitting};

/// The wanted time of a restore without `--at`.
const NEWEST: i64 = i64::MAX;

/// The state that a restore will reach.
pub struct Choice {
    pub backup: StoredBackup,
    pub log: Option<LogToApply>,
    pub warnings: Vec<String>,
    /// The time of the state, in milliseconds since the Unix epoch.
    pub millis: i64,
}

/// The part of a chain between a base and a restore point.
pub struct LogToApply {
    pub(crate) chain: Chain,
    pub(crate) base: ChainLink,
    pub(crate) restore_point: RestorePoint,
}

/// The best that one backup offers for the wanted time.
struct Candidate {
    choice: Choice,
    /// Set if a file is of no use that may have a better restore point.
    problem: Option<anyhow::Error>,
}

impl From<StoredBackup> for Choice {
    fn from(mut backup: StoredBackup) -> Choice {
        let warnings = Vec::from_iter(backup.warning.take());
        Choice { warnings, millis: backup.manifest.millis(), backup, log: None }
    }
}

impl Choice {
    /// Finds the last state at or before `at`, or the newest one. `from` is a location, a chain or one backup. Without `at`,
    /// one backup stands for exactly its own state.
    pub async fn find(from: &Location, at: Option<i64>) -> anyhow::Result<Choice> {
        let wanted = at.map_or(NEWEST, |nanos| nanos.div_euclid(NANOS_PER_MILLI));
        if let Some(backup) = StoredBackup::open(from).await? {
            if at.is_none() {
                return Ok(backup.into());
            }
            let candidate = Candidate::of_backup(backup, wanted).await?;
            if candidate.choice.millis > wanted {
                return Err(too_early(from, candidate.choice.millis, wanted));
            }
            return candidate.accept();
        }
        choose(from, Inventory::read(from).await?, wanted).await
    }

    /// See [`StoredBackup::order`].
    fn order(&self) -> i64 {
        let of_log =
            self.log.as_ref().map_or(0, |log| log.restore_point.command_time / NANOS_PER_MILLI);
        of_log.max(self.backup.order())
    }

    /// Within one cluster, the log decides. After a clock was ahead, all later names and commands have almost the same time.
    fn is_after(&self, other: &Choice) -> bool {
        match (self.entries(), other.entries()) {
            (Some(own), Some(of_other)) if self.backup.has_cluster_of(&other.backup) => {
                (own, self.millis) > (of_other, other.millis)
            }
            _ => self.order() > other.order(),
        }
    }

    /// The sum of the log indexes of all groups.
    fn entries(&self) -> Option<u64> {
        match &self.log {
            Some(log) => Some(log.restore_point.indexes.iter().sum()),
            None => self.backup.manifest.entries,
        }
    }
}

async fn choose(from: &Location, inventory: Inventory, wanted: i64) -> anyhow::Result<Choice> {
    let chains = lineage::chains(&inventory).await?;
    let mut search = Search { wanted, earliest: None };
    let mut of_chains: Vec<Candidate> = Vec::new();
    let mut histories_that_fit = 0;
    for history in lineage::histories(&chains).await? {
        let mut candidates = search.in_history(&history).await?;
        candidates.retain(|new| of_chains.iter().all(|known| !known.has_backup_of(new)));
        histories_that_fit += usize::from(!candidates.is_empty());
        of_chains.extend(candidates);
    }
    let of_plain_backups = search.in_plain_backups(&inventory.backups);

    let Inventory { directories, mut unreadable, has_chain_without_base, .. } = inventory;
    let choice = decide(of_plain_backups, of_chains, histories_that_fit > 1, wanted)?;
    // An older state would lose more work, so only the user may choose it. An unreadable base can also hide its chain.
    unreadable.retain(|(millis, _)| *millis <= wanted);
    if let Some((millis, error)) = unreadable.pop()
        && (has_chain_without_base || choice.as_ref().is_none_or(|choice| choice.order() < millis))
    {
        return Err(error);
    }
    let Some(mut choice) = choice else {
        return Err(match search.earliest {
            Some(earliest) => too_early(from, earliest, wanted),
            None => no_backup(from),
        });
    };
    if chain_origin(from).is_none() {
        choice.warnings.extend(choice.backup.warn_of_other_clusters(&directories));
    }
    Ok(choice)
}

/// Looks for the states that fit a time.
struct Search {
    wanted: i64,
    /// The first time that can be restored, of all that the search has seen.
    earliest: Option<i64>,
}

impl Search {
    async fn in_history(&mut self, history: &[&BasedChain]) -> anyhow::Result<Vec<Candidate>> {
        if self.wanted == NEWEST {
            let Some(BasedChain { chain, bases }) = history.last() else { return Ok(Vec::new()) };
            let Some(base) = bases.last() else { return Ok(Vec::new()) };
            return Ok(vec![Candidate::follow(chain, base, NEWEST).await?]);
        }
        let mut stretches = Vec::new();
        for chain in history {
            for period in chain.periods().await? {
                let candidate = Candidate::in_period(&period, self.wanted).await?;
                let stretch = self.stretch(period.first_millis, period.last_millis, candidate);
                let time_before = period.bases[0].link.time_before_streak;
                stretches.push(Stretch { time_before, ..stretch });
            }
        }
        Ok(fitting(stretches))
    }

    fn in_plain_backups(&mut self, backups: &[StoredBackup]) -> Vec<Candidate> {
        let mut plain = backups.iter().filter(|backup| backup.link().is_none()).cloned();
        if self.wanted == NEWEST {
            return Vec::from_iter(plain.next_back().map(Candidate::plain));
        }
        let stretch = |backup: StoredBackup| {
            let millis = backup.manifest.millis();
            self.stretch(millis, millis, Candidate::plain(backup))
        };
        fitting(plain.map(stretch).collect())
    }

    fn stretch(
        &mut self,
        first_millis: i64,
        last_millis: i64,
        best: Candidate,
    ) -> Stretch<Candidate> {
        self.earliest = Some(self.earliest.map_or(first_millis, |it| it.min(first_millis)));
        let millis = best.choice.millis;
        Stretch {
            time_before: None,
            first_millis,
            last_millis,
            state: (millis <= self.wanted).then_some((best, millis)),
        }
    }
}

/// Decides between the backups without a chain and the states of chains. `are_rivals` says that the latter come from several
/// histories.
fn decide(
    mut plain: Vec<Candidate>,
    mut of_chains: Vec<Candidate>,
    are_rivals: bool,
    wanted: i64,
) -> anyhow::Result<Option<Choice>> {
    let is_later = |it: &&Choice| of_chains.iter().all(|chain| it.is_after(&chain.choice));
    let Some(later) = plain.last().map(|it| &it.choice).filter(is_later) else {
        return only_one(of_chains, are_rivals);
    };
    // A broken chain may have gone on after a manual backup, but it has ended before a scheduled one without a link.
    if !later.backup.is_scheduled() && of_chains.iter().any(|chain| chain.problem.is_some()) {
        let mention =
            |error| anyhow!("{error}; the backup {} has a later state", later.backup.directory);
        return only_one(of_chains, are_rivals).map_err(mention);
    }
    // If the later state has a far earlier time, a clock was wrong.
    let latest_in_order = later.millis + CLOCK_TOLERANCE_MILLIS;
    of_chains.retain(|chain| wanted != NEWEST && chain.choice.millis > latest_in_order);
    of_chains.append(&mut plain);
    only_one(of_chains, false)
}

fn only_one(mut candidates: Vec<Candidate>, are_rivals: bool) -> anyhow::Result<Option<Choice>> {
    if candidates.len() <= 1 {
        return candidates.pop().map(Candidate::accept).transpose();
    }
    let describe = |directory: &Location, choice: &Choice| {
        format!("{directory} (reaches {})", format_millis(choice.millis))
    };
    if !are_rivals {
        let backups = candidates.iter().map(|it| describe(&it.choice.backup.directory, &it.choice));
        bail!(
            "several states fit this time, because the clock of a node was wrong; pass one of these backups to --from, and \
             keep --at; each has a later state than the one before it: {}",
            Vec::from_iter(backups).join(", ")
        );
    }
    // The newest chain is often the wrong one: it may come from an empty node that has replaced the lost one.
    candidates.sort_by_key(|candidate| candidate.choice.millis);
    let chains = candidates.iter().filter_map(|Candidate { choice, .. }| {
        Some(describe(
            &choice.backup.directory.parent().child(&choice.backup.link()?.chain),
            choice,
        ))
    });
    bail!(
        "several chains fit, because several clusters or copies of a data directory have used this location; restore from \
         one of them instead of the location: {}",
        Vec::from_iter(chains).join(", ")
    )
}

/// Each function returns the first state if all are after the wanted time.
impl Candidate {
    fn plain(backup: StoredBackup) -> Candidate {
        Candidate { choice: backup.into(), problem: None }
    }

    async fn of_backup(backup: StoredBackup, wanted: i64) -> anyhow::Result<Candidate> {
        let Some(link) = backup.link().cloned() else {
            let mut candidate = Candidate::plain(backup);
            let warning = "no continuous backup follows this backup, so --at adds nothing to it";
            candidate.choice.warnings.push(warning.into());
            return Ok(candidate);
        };
        let chain = Chain::open(backup.directory.parent().child(&link.chain)).await?;
        Candidate::follow(&chain, &Base { backup, link }, wanted).await
    }

    async fn in_period(period: &Period, wanted: i64) -> anyhow::Result<Candidate> {
        let Period { chain, bases, .. } = period;
        for base in bases[1..].iter().rev().filter(|base| base.link.millis <= wanted) {
            if chain.credible_millis(&base.link).await.is_some_and(|millis| millis <= wanted) {
                return Candidate::follow(chain, base, wanted).await;
            }
        }
        Candidate::follow(chain, &bases[0], wanted).await
    }

    async fn follow(chain: &Chain, base: &Base, wanted: i64) -> anyhow::Result<Candidate> {
        let mut choice = Choice::from(base.backup.clone());
        let reach = chain.reach(&base.link, wanted).await?;
        choice.millis = match &reach.restore_point {
            Some(restore_point) => restore_point.millis,
            None => chain.millis_of(&base.link).await,
        };
        let mut problem = None;
        match &reach.end {
            _ if choice.millis == wanted => {}
            End::Defect(number, defect) => problem = Some(chain.broken(*number, defect, choice.millis)),
            End::NewStreak => choice.warnings.push(format!(
                "the continuous backup has a gap after {}; `durahub backup list` shows the times that can be restored",
                format_millis(choice.millis)
            )),
            End::NoFurtherRestorePoint => {}
        }
        let log = |restore_point| LogToApply {
            chain: chain.clone(),
            base: base.link.clone(),
            restore_point,
        };
        choice.log = reach.restore_point.map(log);
        Ok(Candidate { choice, problem })
    }

    fn has_backup_of(&self, other: &Candidate) -> bool {
        self.choice.backup.directory.name() == other.choice.backup.directory.name()
    }

    fn accept(self) -> anyhow::Result<Choice> {
        self.problem.map_or(Ok(self.choice), Err)
    }
}

fn too_early(from: &Location, earliest: i64, wanted: i64) -> anyhow::Error {
    anyhow!(
        "{from} has no state at or before {}; choose a time from {} on",
        format_millis(wanted),
        format_millis(earliest)
    )
}
