//! Warns of the set-up in which one restart behind a partition gives a lock two holders (`L17`).

use std::time::Duration;

use crate::coordination::forming::SeedState;
use crate::gossip::Gossip;
use crate::shared::member::MemberId;
use crate::time::Now;

/// How long the set-up must last before it is reported. The first pod of a deployment is its own only seed until DNS
/// lists the others, and resolvers cache their answer for 30 s.
const REPORT_DELAY: Duration = Duration::from_secs(60);

impl Gossip {
    /// Whether a restart of this member behind a partition would create a second group, and that has been so for
    /// [`REPORT_DELAY`]. Call it every few seconds.
    pub fn is_only_seed(&mut self, now: Now) -> bool {
        let since = self.could_bootstrap_alone().then(|| self.locking.only_seed_since.unwrap_or(now.mono));
        self.locking.only_seed_since = since;
        since.is_some_and(|since| now.mono.since(since) >= REPORT_DELAY)
    }

    /// Whether this member is its only seed, has no directory, expects no other member, and a voter runs on another
    /// machine.
    fn could_bootstrap_alone(&self) -> bool {
        let ip = self.member_table.me().address().ip();
        let is_remote = |id: &MemberId| {
            self.member_table.is_live(*id)
                && self.member_table.profile(*id).is_some_and(|voter| voter.address.ip() != ip)
        };
        let has_no_other_seed = || {
            let census = self.seed_census();
            census.has(SeedState::Own) && !census.has_several_seeds()
        };
        !self.persistence.is_on()
            && self.config.bootstrap_expect <= 1
            && !self.config.locks.is_bootstrap_manual
            && !ip.is_loopback()
            && self.locks_term().is_some_and(|term| term.voters.iter().any(is_remote))
            && has_no_other_seed()
    }
}
