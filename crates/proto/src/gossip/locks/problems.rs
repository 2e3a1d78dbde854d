//! Explains to the user why no lock is granted.

use std::sync::Arc;
use std::time::Duration;

use hearsay_locks::VoterState;
use hearsay_locks::types::Presence;

use crate::gossip::Gossip;
use crate::health::SeedMismatch;
use crate::shared::member::MemberId;
use crate::shared::wire::ProcessRecord;
use crate::time::Now;

/// Ends each error about a missing quorum.
pub(super) const RECOVERY_ADVICE: &str = "restore the network or the seeds first; if you have confirmed that the missing \
                               processes have stopped, run `hearsay recover`";
const MANUAL_BOOTSTRAP_ADVICE: &str =
    "locks.bootstrap is 'manual' in this cluster, so run `hearsay bootstrap-locks` once";
/// A rollout removes no old pod until the new one is ready, so a new pod can wait for old ones forever.
const CRASH_LOOP_ADVICE: &str = "if they are old pods that crash-loop, scale to zero and up again";

/// Explains why exited voters still count (`L15`).
const LATE_EXITS: &str =
    "these exits were noticed too late to rule out newer voters behind a partition, as after a reboot";

/// Maximum number of members that an error names for not agreeing to a bootstrap.
const NAMED_DISSENTERS_MAX: usize = 8;

/// How long after a pause of this process lock errors still name the pause as their cause.
const PAUSE_REASON_TTL: Duration = Duration::from_secs(2);

impl Gossip {
    /// Which voters are missing, as text for the user:
    /// `1 of 3 voters answers; missing: api-2 (dead for 40 s)`. `None` if all are alive.
    pub fn describe_missing_voters(&self) -> Option<String> {
        if self.needs_manual_bootstrap() {
            return Some(MANUAL_BOOTSTRAP_ADVICE.to_owned());
        }
        if let Some(wait) = self.earlier_voters_wait() {
            return Some(wait.describe(&wait.voters));
        }
        match self.locks_state() {
            Some(state) => self.describe_absent_voters(&state.voters),
            None => Some(self.describe_missing_group()),
        }
    }

    /// Whether locks wait for nothing but an operator's `bootstrapLocks`.
    pub(in crate::gossip) fn needs_manual_bootstrap(&self) -> bool {
        let locks = &self.locking.locks;
        locks.awaits_operator()
            && locks.is_bootstrap_manual()
            && self.earlier_voters_wait().is_none()
            && !self.with_view(|view| self.forming.are_directories_back(view, locks))
    }

    fn describe_absent_voters(&self, voters: &[VoterState]) -> Option<String> {
        let absent = Vec::from_iter(voters.iter().filter(|voter| voter.presence != Presence::Alive));
        if absent.is_empty() {
            return None;
        }
        let (all, live) = (voters.len(), voters.len() - absent.len());
        let answer = if live == 1 { "answers" } else { "answer" };
        let text = format!("{live} of {all} voters {answer}; missing: {}", self.list_absent_voters(&absent));
        if !self.locking.locks.has_late_exits() {
            return Some(text);
        }
        Some(match self.config.deployment_size {
            _ if self.locking.locks.is_bootstrap_manual() => format!("{text}; {LATE_EXITS}"),
            0 => format!("{text}; {LATE_EXITS}; to prevent this in future, set storage"),
            size => format!(
                "{text}; {LATE_EXITS}; locks resume once exactly {size} members (deploymentSize) are live, unless a member that was lost with the quorum is still dead"
            ),
        })
    }

    /// Names the voters that this member has a record of, and counts the others.
    fn list_absent_voters(&self, absent: &[&VoterState]) -> String {
        let (mut list, mut unnamed_exited, mut unnamed_dead) = (Vec::new(), 0, 0);
        for voter in absent {
            let has_exited = voter.presence == Presence::Exited;
            match self.forming.record_of(voter.id) {
                Some(ProcessRecord { name, .. }) => {
                    let which = if self.has_namesake(voter.id, &name) { "an earlier process, " } else { "" };
                    let how = if has_exited { "exited" } else { "dead" };
                    list.push(format!("{name} ({which}{how} for {} s)", voter.since.as_secs()));
                }
                None if has_exited => unnamed_exited += 1,
                None => unnamed_dead += 1,
            }
        }
        if unnamed_exited > 0 {
            list.push(format!("{unnamed_exited} that exited"));
        }
        if unnamed_dead > 0 {
            list.push(format!("{unnamed_dead} that this member has no record of"));
        }
        list.join(", ")
    }

    /// Whether the member table has another process than `id` under its name.
    pub(super) fn has_namesake(&self, id: MemberId, name: &str) -> bool {
        self.member_table.by_name(name).is_some_and(|member| member.id() != id)
    }

    /// Why this member has no group of voters yet.
    fn describe_missing_group(&self) -> String {
        let cause = self.describe_missing_members().or_else(|| self.describe_awaited_seeds());
        if let Some(text) = cause.or_else(|| self.describe_dissenters()) {
            return text;
        }
        let mut text = self.describe_bootstrap_wait();
        let dead = Vec::from_iter(self.member_table.dead_ids().filter_map(|id| self.name_of(id)));
        if !dead.is_empty() {
            text += &format!("; dead: {}", dead.join(", "));
        }
        let unseen = self.with_view(|view| self.forming.unknown_seeds(view));
        if !unseen.is_empty() {
            text += &format!("; not seen yet: {}", self.list_seeds(&unseen));
        }
        text
    }

    /// Why this member has met too few members or seeds for a bootstrap, if it has.
    pub(super) fn describe_missing_members(&self) -> Option<String> {
        if let Some((met, expected)) = self.with_view(|view| self.forming.awaited_members(view)) {
            return Some(format!("a new cluster needs {expected} members (bootstrapExpect), and has {met}"));
        }
        if let Some(seed) = self.with_view(|view| self.forming.unjoinable_seeds(view)).first() {
            return Some(format!(
                "a process runs at {seed} that this member cannot join, so it forms no new cluster; see health() \
                 for the cause, and correct or stop that process"
            ));
        }
        if self.with_view(|view| self.forming.waits_for_seeds(view)) {
            return Some("this member has not joined a cluster yet, because no seed has answered".to_owned());
        }
        if let Some(text) = self.describe_missing_seeds() {
            return Some(text);
        }
        let (met, expected) = self.with_view(|view| self.forming.awaited_for_locks(view))?;
        Some(format!("after a restart, locks need {expected} members (bootstrapExpect), and have {met}"))
    }

    fn describe_missing_seeds(&self) -> Option<String> {
        let census = self.seed_census();
        let (here, unseen) = (census.reached(), census.missing());
        if self.forming.has_seen_majority() || unseen.is_empty() {
            return None;
        }
        let (all, unseen) = (here + unseen.len(), self.list_seeds(&unseen));
        if self.forming.was_last_voter() {
            return Some(format!(
                "the cluster was scaled down to this member, but its other seeds may have started a new \
                 one since: {unseen}; start them, or remove them from seeds if they no longer run"
            ));
        }
        let locks = &self.locking.locks;
        if let Some(text) = self.describe_awaited_seeds().filter(|_| !locks.has_saved_terms()) {
            return Some(text);
        }
        let when = if locks.has_saved_terms() { "after a restart" } else { "before the first lock" };
        Some(format!(
            "{when}, more than half of the seeds must be members; {here} of {all} are; not seen yet: {unseen}"
        ))
    }

    /// Names the seeds that keep this member from bootstrapping, where the next group needs all of them (`L17`).
    fn describe_awaited_seeds(&self) -> Option<String> {
        let missing = self.with_view(|view| self.forming.missing_seeds(view));
        if missing.is_empty()
            || !self.with_view(|view| self.forming.needs_all_seeds(view, &self.locking.locks))
        {
            return None;
        }
        let foreign = missing.iter().filter(|seed| self.describe_foreign_seed(seed).is_some()).count();
        let remedy = match foreign {
            0 => "start them, or remove them from seeds",
            _ if foreign == missing.len() => "remove them from seeds, or correct these options",
            _ => "remove those of another cluster from seeds, and start or remove the others",
        };
        let missing = self.list_seeds(&missing);
        Some(format!("before the first lock, every seed must be a member; missing: {missing}; {remedy}"))
    }

    /// Lists seeds that are not members, each with what is known about its process.
    fn list_seeds(&self, seeds: &[String]) -> String {
        let label = |seed: &String| {
            let name = || Some(self.member_table.name_at(seed.parse().ok()?)?.to_string());
            let detail = self.describe_foreign_seed(seed).map(str::to_owned).or_else(name);
            detail.map_or_else(|| seed.clone(), |detail| format!("{seed} ({detail})"))
        };
        Vec::from_iter(seeds.iter().map(label)).join(", ")
    }

    fn describe_foreign_seed(&self, seed: &str) -> Option<&'static str> {
        Some(match self.health.foreign_seeds.mismatch_at(&seed.parse().ok()?)? {
            SeedMismatch::Label => "runs with another `cluster` label",
            SeedMismatch::KeysOrLabel => {
                "rejects this member: it has other `keys` or another `cluster` label"
            }
        })
    }

    fn describe_dissenters(&self) -> Option<String> {
        let dissenters = self.locking.locks.dissenters().filter_map(|id| self.name_of(id));
        let names = Vec::from_iter(dissenters.take(NAMED_DISSENTERS_MAX)).join(", ");
        if names.is_empty() {
            return None;
        }
        Some(format!(
            "before the first lock, every member must see all of its own seeds; not agreed yet: {names}"
        ))
    }

    /// What the first lock waits for, once this member has met enough seeds.
    fn describe_bootstrap_wait(&self) -> String {
        let mut sources =
            self.join.dead_sources(&self.member_table).filter(|id| !self.has_exit_evidence(*id));
        if !self.locking.locks.has_bootstrap_majority() {
            "a majority of the members must answer before the first lock".to_owned()
        } else if let Some(name) = sources.find_map(|id| self.name_of(id)).filter(|_| !self.join.is_ready()) {
            format!(
                "this member waits for the state of {name}; if that process has exited, call forceLeave for it"
            )
        } else if !self.join.status().is_synced_or_matched {
            "this member must join and receive the whole state before the first lock".to_owned()
        } else {
            "the live members have not yet agreed on the first voters".to_owned()
        }
    }

    pub(super) fn describe_recent_pause(&self, now: Now) -> Option<String> {
        let recorded = self.locking.pause.filter(|(at, _)| now.mono.since(*at) < PAUSE_REASON_TTL);
        // JavaScript can resume before the engine has recorded the pause.
        let pause = self.missed_deadline_by(now).or(recorded.map(|(_, pause)| pause))?;
        Some(format!("this process was paused for {:.0} s; try again", pause.as_secs_f64()))
    }

    /// Explains to the user why a lock call timed out while it waited for [`Gossip::may_lock`]. `None` if the
    /// cause is the initial state transfer.
    pub fn describe_lock_catch_up(&self, now: Now) -> Option<String> {
        const CATCHING_UP: &str =
            "this member was unreachable and is fetching the writes that it missed; try again";
        self.describe_recent_pause(now)
            .or_else(|| self.join.has_all_it_can_store().then(|| CATCHING_UP.to_owned()))
    }

    /// Explains to the user why a lock was not granted although no voter is dead yet: this process was
    /// paused, or some voters have stopped responding.
    pub(super) fn describe_silent_voters(&self, now: Now) -> String {
        // After a pause of this process, all others look silent.
        if let Some(pause) = self.describe_recent_pause(now) {
            return pause;
        }
        let voters = self.locks_state().map_or(Vec::new(), |state| state.voters);
        let threshold = self.config.detector.threshold;
        let is_silent =
            |id: MemberId| self.detector.phi(now, id, &self.member_table).is_some_and(|phi| phi >= threshold);
        let silent = voters.iter().filter(|v| is_silent(v.id)).filter_map(|v| self.name_of(v.id));
        let silent: Vec<Arc<str>> = silent.collect();
        if silent.is_empty() {
            return "no lock coordinator has answered yet".to_owned();
        }
        let (count, all, names) = (silent.len(), voters.len(), silent.join(", "));
        format!("{count} of {all} voters do not answer: {names}; {RECOVERY_ADVICE}")
    }

    /// Why no lock can be granted, as text for the user. `None` if locks can be granted, or if no member has
    /// ever requested one. [`Gossip::bootstrap_problem`] reports a wait for earlier voters.
    pub fn locks_problem(&self) -> Option<String> {
        self.locks_state().filter(|state| !state.can_decide && self.earlier_voters_wait().is_none())?;
        self.describe_missing_voters()
    }

    /// Why this member has no quorum, and what an operator can do. `None` if it has one.
    pub(in crate::gossip) fn describe_missing_quorum(&self) -> Option<String> {
        if self.locking.locks.can_decide() {
            return None;
        }
        let missing = self.describe_missing_voters()?;
        Some(if self.needs_manual_bootstrap() {
            missing
        } else if let Some(wait) = self.earlier_voters_wait() {
            format!("{missing}; {}", wait.advice())
        } else if self.locks_state().is_none() {
            format!("{missing}; {RECOVERY_ADVICE}; {CRASH_LOOP_ADVICE}")
        } else {
            format!("{missing}; {RECOVERY_ADVICE}")
        })
    }

    /// The names of the live voters without storage; empty if this member has none either. No directory can prove
    /// their exits, so locks may need an operator after a crash of all members (`L31`, `L33`).
    pub fn voters_without_storage(&self) -> Vec<Arc<str>> {
        if !self.persistence.is_on() {
            return Vec::new();
        }
        let Some(term) = self.locks_term() else { return Vec::new() };
        let live = term.voters.iter().filter(|id| self.member_table.is_live(**id));
        let diskless =
            live.filter_map(|id| self.member_table.profile(*id)).filter(|voter| !voter.has_storage());
        let mut names = Vec::from_iter(diskless.map(|voter| voter.name.clone()));
        names.sort();
        names
    }
}
