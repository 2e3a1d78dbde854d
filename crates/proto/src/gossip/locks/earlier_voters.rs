//! Explains to the user which voters from before a restart locks wait for (`L31`, `L33`), and what to do.

use std::sync::Arc;

use super::problems::RECOVERY_ADVICE;
use crate::gossip::Gossip;
use crate::shared::member::MemberId;

/// Why a member cannot bootstrap a group of voters after a restart.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct EarlierVotersWait {
    /// Sorted by name. Never empty.
    pub voters: Vec<EarlierVoter>,
    /// What else the bootstrap lacks, as text for the user.
    missing_members: Option<String>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct EarlierVoter {
    /// `None` if this member has no record of the voter.
    pub name: Option<Arc<str>>,
    /// The name, and what tells the voter from a later process with that name.
    label: String,
    /// It had no storage directory, so locks wait only for evidence of its exit.
    pub is_diskless: bool,
    /// This member's storage directory is a copy of the voter's.
    is_copied: bool,
    /// Its name now belongs to a later process.
    pub has_namesake: bool,
}

impl EarlierVotersWait {
    /// Describes the wait for some of its voters.
    pub fn describe(&self, voters: &[EarlierVoter]) -> String {
        let list = |is_diskless: bool, awaited: &str| {
            let labels = voters.iter().filter(|voter| voter.is_diskless == is_diskless);
            let labels = Vec::from_iter(labels.map(|voter| voter.label.as_str())).join(", ");
            (!labels.is_empty()).then(|| format!("after a restart, locks wait for {awaited}: {labels}"))
        };
        let is_copy = voters.iter().any(|voter| voter.is_copied);
        let causes = [
            is_copy.then(|| {
                "this member's storage directory is a copy, and only the original counts".to_owned()
            }),
            list(false, "the storage directories of the last voters"),
            list(true, "earlier voters without storage, which may be running behind a partition"),
            self.missing_members.clone(),
        ];
        Vec::from_iter(causes.into_iter().flatten()).join("; ")
    }

    /// Whether `forceLeave` for each voter ends the wait. Otherwise only a recovery does.
    pub fn is_force_leave_enough(&self) -> bool {
        self.missing_members.is_none() && self.voters.iter().all(|voter| voter.name.is_some())
    }

    pub(super) fn advice(&self) -> String {
        if !self.is_force_leave_enough() {
            return RECOVERY_ADVICE.to_owned();
        }
        let names = self.voters.iter().filter_map(|voter| voter.name.as_deref());
        let mut commands =
            Vec::from_iter(names.map(|name| format!("hearsay force-leave --yes {}", quote_for_shell(name))));
        commands.dedup();
        let needs_directory = self.voters.iter().any(|voter| !voter.is_diskless);
        let copies = if needs_directory { " (a copy of a directory does not count)" } else { "" };
        format!(
            "start or reconnect them first{copies}; if you have confirmed that they have stopped permanently, run `{}`",
            commands.join("; ")
        )
    }
}

/// Quotes a member's name as the last argument of a command.
fn quote_for_shell(name: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "_.:@%+=,/-".contains(c);
    let quoted = format!("'{}'", name.replace('\'', "'\\''"));
    if name.starts_with('-') {
        format!("-- {quoted}")
    } else if name.chars().all(is_plain) {
        name.to_owned()
    } else {
        quoted
    }
}

impl Gossip {
    /// Why an operator's bootstrap is rejected, as text for the user. `None` while members are still arriving, because
    /// they may bring the missing directories.
    pub(in crate::gossip) fn describe_rejected_bootstrap(&self) -> Option<String> {
        let must_resume = self.with_view(|view| self.forming.must_resume(view, &self.locking.locks));
        let wait = self.earlier_voters_wait().filter(|_| must_resume)?;
        let is_lasting = wait.missing_members.is_none() && self.forming.have_directories_settled();
        is_lasting.then(|| format!("{}; {}", wait.describe(&wait.voters), wait.advice()))
    }

    /// The wait for the voters from before a restart, if that is what keeps this member from having a group.
    pub(in crate::gossip) fn earlier_voters_wait(&self) -> Option<EarlierVotersWait> {
        let awaited = self.with_view(|view| self.forming.missing_directories(view, &self.locking.locks));
        if awaited.is_empty() || !self.locking.locks.lacks_group() {
            return None;
        }
        // A member that knows a term needs no seeds (`L17`).
        let missing_members =
            if self.locks_term().is_none() { self.describe_missing_members() } else { None };
        let mut voters = Vec::from_iter(awaited.into_iter().map(|id| self.describe_earlier_voter(id)));
        voters.sort();
        Some(EarlierVotersWait { voters, missing_members })
    }

    fn describe_earlier_voter(&self, id: MemberId) -> EarlierVoter {
        let is_diskless = self.locking.locks.is_diskless(id);
        let is_copied = self.locking.copied_voters.contains(&id);
        let Some(record) = self.forming.record_of(id) else {
            let label = if is_copied {
                "the process that used the original"
            } else {
                "one that this member has no record of"
            };
            return EarlierVoter {
                name: None,
                label: label.to_owned(),
                is_diskless,
                is_copied,
                has_namesake: false,
            };
        };
        let has_namesake = self.has_namesake(id, &record.name);
        let label = if !has_namesake {
            record.name.to_string()
        } else if record.address.ip().is_unspecified() {
            format!("{} (an earlier process)", record.name)
        } else {
            format!("{} (an earlier process at {})", record.name, record.address)
        };
        EarlierVoter { name: Some(record.name), label, is_diskless, is_copied, has_namesake }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_stays_one_argument_in_a_shell() {
        let quoted = ["web-1", "web 1; id", "it's", "-f"].map(quote_for_shell);
        assert_eq!(quoted, ["web-1", "'web 1; id'", r"'it'\''s'", "-- '-f'"]);
    }
}
