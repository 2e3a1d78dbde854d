//! Swarm runs of the whole system: every member uses the state, updates, locks and messages at once, under
//! deployments, limits and load. The checks are safety, recovery and no silent failure; `README.md` in
//! this directory describes them.

mod assumptions;
mod availability;
mod draw;
mod health;
mod history;
mod holders;
mod writers;

use std::time::Duration;

use hearsay_locks::types::LockRule;
use hearsay_proto::Config;
use hearsay_proto::config::RepairRule;
use hearsay_proto::gossip::UpdateRule;
use serde::{Deserialize, Serialize};

use super::Case;
use crate::fault::{Fault, Timed};
use crate::histories::Figures;
use crate::world::Broken;
pub use draw::draw;
use history::History;

/// From this write rate on, the change log is smaller by [`LOG_SCALE`]. Repair then works as at a rate that
/// is as many times higher.
const HIGH_RATE: u32 = 200;
const LOG_SCALE: usize = 256;

/// A rule that is switched off, to show that the checks notice it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Rule {
    Lock(LockRule),
    Update(UpdateRule),
    Messages(Broken),
    /// Members vote, and count as synced, with a partial copy of the state.
    SyncedVoters,
    /// Members report no problems.
    Health,
}

/// The rules that can be switched off, by their names on the command line.
pub const RULES: [(&str, Rule); 9] = [
    ("call-seeds", Rule::Lock(LockRule::CallSeeds)),
    ("await-calls", Rule::Lock(LockRule::AwaitCalls)),
    ("synced-voters", Rule::SyncedVoters),
    ("saved-voters", Rule::Lock(LockRule::SavedVoters)),
    ("collect", Rule::Lock(LockRule::Collect)),
    ("all-live", Rule::Update(UpdateRule::AllLive)),
    ("resume", Rule::Update(UpdateRule::Resume)),
    ("numbers", Rule::Messages(Broken::Numbers)),
    ("health", Rule::Health),
];

/// A limit of the state that is half as much again as the application needs.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Limit {
    /// Whether it is `limits.entriesMax`. Otherwise it is `limits.storeBytesMax`.
    pub counts_entries: bool,
    /// The only host with the limit; `None` for all.
    pub host: Option<usize>,
}

/// How the application is deployed and loaded.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Application {
    /// The first hosts are the seeds of all.
    pub seeds: usize,
    /// The physical machine of each host.
    pub machines: Vec<usize>,
    /// Whether each process has a new name and address, as a pod does.
    pub has_new_addresses: bool,
    /// Number of 4 kB values that are written once.
    pub documents: u32,
    /// Rate of small writes in the whole cluster.
    pub writes_per_second: u32,
    pub limit: Option<Limit>,
    #[serde(skip)]
    pub without: Option<Rule>,
}

impl Application {
    fn machine_of(&self, host: usize) -> usize {
        self.machines.get(host).copied().unwrap_or(host)
    }

    fn config(&self, mut config: Config, host: usize, has_limit: bool) -> Config {
        config.host_hash = Some(1 + self.machine_of(host) as u64);
        if self.writes_per_second >= HIGH_RATE {
            config.limits.change_log_max /= LOG_SCALE;
        }
        let (entries, bytes) = writers::state_size(self.documents);
        match self.limit.filter(|_| has_limit) {
            Some(Limit { counts_entries: true, .. }) => config.limits.entries_max = entries * 3 / 2,
            Some(_) => config.limits.store_bytes_max = bytes * 3 / 2,
            None => {}
        }
        match self.without {
            Some(Rule::Lock(rule)) => config.locks.without = Some(rule),
            Some(Rule::SyncedVoters) => {
                config.locks.without = Some(LockRule::SyncedVoters);
                config.anti_entropy.without = Some(RepairRule::Interrupted);
            }
            _ => {}
        }
        config
    }
}

/// Runs a case. After the load has stopped, the members must converge within `bound`.
pub(super) fn run(
    case: &Case,
    application: &Application,
    bound: Duration,
    traced: Option<usize>,
) -> Result<Figures, String> {
    let mut history = History::new(case, application, traced);
    let exists = |timed: &&Timed| timed.fault.hosts().iter().all(|host| *host < case.members);
    (0..case.members).try_for_each(|host| history.apply(&Fault::Start { host }))?;
    for timed in case.schedule.iter().filter(exists) {
        history.run_to_ms(timed.at_ms.min(case.length_ms))?;
        history.inject(&timed.fault)?;
    }
    history.run_to_ms(case.length_ms)?;
    history.recover()?;
    history.finish(bound)
}
