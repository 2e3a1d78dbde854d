//! Reads logs of writes from other members, and fetches the listed versions that this member lacks.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::log::Row;
use super::{DATAGRAM_ROWS_MAX, RETENTION, STALL_TIMEOUT, TRIM_DELAY};
use crate::rng::Rng;
use crate::shared::entry::Version;
use crate::shared::member::{Liveness, MemberId, REPEATS_RELEASES};
use crate::shared::member_table::MemberTable;
use crate::shared::wire::{KeyVersion, LogId, LogScope, Message, Required, WANTED_WRITES_MAX, WriteList};
use crate::tables::Timed;
use crate::time::Mono;

/// A pull that lacks versions of live writers fails after this time without progress. Their rows expire, so
/// only the pull remembers them.
pub const LIVE_WRITER_TIMEOUT: Duration = Duration::from_secs(600);
/// The least retry interval after [`STALL_TIMEOUT`].
const STALLED_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How often an oversized version is requested, only to learn whether it has expired or been replaced.
const OVERSIZED_RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// The writes of a dead member are given up after this time without progress.
const DEAD_WRITER_TIMEOUT: Duration = Duration::from_millis(250);
/// The same for a member that has left or was replaced. It has handed its writes to a peer, unless it crashed.
const DEPARTED_WRITER_TIMEOUT: Duration = Duration::from_secs(3);
/// Each of these timeouts grows by this many response times.
const RESPONSES_PER_TIMEOUT: u32 = 4;
/// While a long list is on its way, or streams are blocked, short lists are requested for this long.
const LONG_LIST_TIMEOUT: Duration = Duration::from_secs(1);
/// A writer that answers over a stream may pause for this long before its requests are repeated.
const STREAM_PAUSE_MAX: Duration = Duration::from_secs(1);
/// The retry interval doubles this many times. From then on, a request counts as stalled.
const DOUBLINGS_MAX: u32 = 3;
/// A pull reads no further rows while it lacks this many versions.
const MISSING_MAX: usize = 1 << 18;
/// Maximum running pulls, and maximum remembered ones. A further pull fails, and the oldest result is forgotten.
const PULLS_MAX: usize = 1 << 16;

/// What the pulls need of the engine.
pub struct PullContext<'a> {
    pub now: Mono,
    pub member_table: &'a MemberTable,
    pub rng: &'a mut Rng,
    pub coordinator: Option<MemberId>,
    /// How long a peer may take to respond.
    pub response_wait: Duration,
    /// Whether this member has neither this version nor a newer one.
    pub lacks: &'a dyn Fn(KeyVersion) -> bool,
    pub outbox: Vec<(MemberId, Message)>,
    /// Counts the pulls that gave up writes of a member that is gone.
    pub abandoned: u64,
}

impl PullContext<'_> {
    /// Whether the coordinator has learned from `writer` under which locks it wrote its large values.
    fn knows_locks_of(&self, writer: MemberId) -> bool {
        let repeats =
            |id| self.member_table.profile(id).is_some_and(|it| it.revision & REPEATS_RELEASES != 0);
        repeats(writer) && self.coordinator.is_some_and(repeats)
    }
}

/// A wait for the writes in one log.
#[derive(Default)]
struct Pull {
    /// The position up to which the writes are needed.
    until: u64,
    /// The position up to which the rows are known.
    listed: u64,
    /// The listed versions that this member lacks, and their writers, by key hash.
    missing: BTreeMap<u64, (Version, MemberId)>,
    /// A missing version whose value exceeds this member's `limits.valueBytesMax`.
    oversized: Option<KeyVersion>,
    /// The members' own logs to which the rows refer, and the needed position in each.
    awaited: BTreeMap<MemberId, u64>,
    /// How many of the requested versions have yet to arrive.
    requested: usize,
    /// The versions of the last round of requests.
    last_round: Vec<KeyVersion>,
    /// The writer that last answered over a stream, and when.
    streamed: Option<(MemberId, Mono)>,
    /// The number of rounds of requests since the last progress.
    tries: u32,
    /// Whether a request went unanswered. Later ones go to the coordinator too, in case the writer stays silent.
    has_retried: bool,
    /// The hash of one requested key that is still missing, and when it was first requested.
    wanted_since: Option<(u64, Mono)>,
    /// A peer has reported that it lacks a missing version too. That report counts until this time.
    absent_until: Mono,
    /// When the rows expire that a failover has separated from their locks.
    orphans_expire_at: Mono,
    progress_at: Mono,
    poll_at: Mono,
    long_poll_at: Mono,
}

impl Pull {
    fn record_progress(&mut self, now: Mono) {
        (self.progress_at, self.tries) = (now, 0);
    }

    fn has_waited(&self, cx: &PullContext<'_>, timeout: Duration) -> bool {
        self.progress_at + timeout + cx.response_wait * RESPONSES_PER_TIMEOUT <= cx.now
    }

    fn gives_up(&self, cx: &PullContext<'_>, member: MemberId) -> bool {
        let timeout = match cx.member_table.liveness(member) {
            Some(Liveness::Dead) => DEAD_WRITER_TIMEOUT,
            Some(Liveness::Left) | None => DEPARTED_WRITER_TIMEOUT,
            Some(_) => return false,
        };
        self.tries > DOUBLINGS_MAX && self.has_waited(cx, timeout)
    }

    /// Stops waiting for what only members that are gone could supply.
    fn abandon_lost_writes(&mut self, cx: &mut PullContext<'_>, log: LogId) {
        let before = (self.listed, self.missing.len());
        if log.scope == LogScope::Own && self.gives_up(cx, log.owner) {
            self.listed = self.listed.max(self.until);
        }
        let mut missing = std::mem::take(&mut self.missing);
        missing.retain(|_, (_, writer)| !self.gives_up(cx, *writer));
        self.missing = missing;
        cx.abandoned += u64::from(before != (self.listed, self.missing.len()));
    }

    /// The writer of a value that neither this member nor its peers can fetch.
    fn stuck_writer(&self, cx: &PullContext<'_>) -> Option<MemberId> {
        let (key_hash, since) = self.wanted_since?;
        let (_, writer) = self.missing.get(&key_hash)?;
        let has_other_peers = cx.member_table.live_count() > 2;
        let peers_lack_it = cx.now < self.absent_until || !has_other_peers;
        (since + STALL_TIMEOUT <= cx.now && peers_lack_it && !self.is_oversized()).then_some(*writer)
    }

    fn retry_interval(&self, cx: &PullContext<'_>) -> Duration {
        let least = if self.is_oversized() && self.listed >= self.until {
            OVERSIZED_RETRY_INTERVAL
        } else if self.has_waited(cx, STALL_TIMEOUT) {
            STALLED_RETRY_INTERVAL
        } else {
            Duration::ZERO
        };
        least.max(cx.response_wait * (1 << self.tries.min(DOUBLINGS_MAX)))
    }

    fn is_oversized(&self) -> bool {
        self.oversized.is_some_and(|write| self.missing_version(write.key_hash) == Some(write.version))
    }

    fn missing_version(&self, key_hash: u64) -> Option<Version> {
        self.missing.get(&key_hash).map(|(version, _)| *version)
    }

    /// Requests further rows from the log's owner, or else from the coordinator's copy.
    fn request_rows(&mut self, cx: &mut PullContext<'_>, log: LogId) {
        if self.listed >= self.until || cx.now < self.poll_at || self.missing.len() >= MISSING_MAX {
            return;
        }
        let is_long = self.long_poll_at <= cx.now;
        if is_long {
            self.long_poll_at = cx.now + LONG_LIST_TIMEOUT + cx.response_wait;
        }
        self.poll_at = cx.now + self.retry_interval(cx);
        let needs_copy = self.has_retried || !cx.member_table.is_alive(log.owner);
        for to in BTreeSet::from_iter(cx.coordinator.filter(|_| needs_copy).into_iter().chain([log.owner])) {
            cx.outbox.push((to, Message::WritesPoll { is_long, log, after: self.listed, until: self.until }));
        }
    }

    /// Whether many versions are missing, and their writer is sending them over a stream. Its answers are then
    /// queued, not lost, and repeated requests would only crowd the link.
    fn is_streaming_from(&self, cx: &PullContext<'_>, writer: MemberId) -> bool {
        self.missing.len() > WANTED_WRITES_MAX
            && cx.member_table.is_alive(writer)
            && self.streamed.is_some_and(|(from, at)| from == writer && cx.now < at + STREAM_PAUSE_MAX)
    }

    /// Requests missing versions from their writers, or else from any member.
    fn request_versions(&mut self, cx: &mut PullContext<'_>, log: LogId) {
        let mut wanted = BTreeMap::<MemberId, Vec<KeyVersion>>::new();
        self.requested = self.missing.len().min(WANTED_WRITES_MAX);
        if self.wanted_since.is_none_or(|(key_hash, _)| !self.missing.contains_key(&key_hash)) {
            self.wanted_since = self.missing.last_key_value().map(|(key_hash, _)| (*key_hash, cx.now));
        }
        // Anti-entropy starts with the lowest key hashes, and would fetch the same entries at the same time.
        for (&key_hash, &(version, writer)) in self.missing.iter().rev().take(WANTED_WRITES_MAX) {
            wanted.entry(writer).or_default().push(KeyVersion { key_hash, version });
        }
        let last_round =
            std::mem::replace(&mut self.last_round, wanted.values().flatten().copied().collect());
        for (writer, mut versions) in wanted {
            let mut sources = BTreeSet::from([writer]);
            if self.is_streaming_from(cx, writer) {
                versions.retain(|version| !last_round.contains(version));
                if versions.is_empty() {
                    continue;
                }
            } else if self.has_retried || !cx.member_table.is_alive(writer) {
                sources.extend(cx.member_table.pick_alive(cx.rng, 1, &[writer]));
                sources.extend(cx.coordinator.into_iter().chain([log.owner]));
            }
            let is_stalled = self.tries >= DOUBLINGS_MAX && !self.is_oversized();
            let want = Message::WritesWant { is_stalled, versions };
            cx.outbox.extend(sources.into_iter().map(|to| (to, want.clone())));
        }
    }

    /// Forgets the next versions to request if a local write has replaced them.
    fn drop_replaced(&mut self, cx: &PullContext<'_>) {
        while let Some((&key_hash, &(version, _))) = self.missing.last_key_value()
            && !(cx.lacks)(KeyVersion { key_hash, version })
        {
            self.missing.pop_last();
        }
    }
}

#[derive(Default)]
pub struct Pulls {
    /// Each pull is due at its next request.
    running: Timed<LogId, Pull>,
    /// The running pulls that have lacked a version. After a mass release, thousands of others only await one log.
    fetching: BTreeSet<LogId>,
    /// For each log, the position up to which this member has the writes. Due when those rows have expired.
    complete: Timed<LogId, u64>,
    trim_from: Mono,
}

impl Pulls {
    pub fn has(&self, log: LogId, until: u64) -> bool {
        self.complete_until(log) >= until
    }

    pub fn is_running(&self, log: LogId) -> bool {
        self.running.contains(&log)
    }

    /// Whether the pull of this log waits for a value that is too large for this member, and no write that is still
    /// on its way can replace that value.
    pub fn is_oversized(&self, log: LogId) -> bool {
        let Some(pull) = self.running.get(&log) else { return false };
        let referred = pull.awaited.keys().filter_map(|member| self.running.get(&LogId::own(*member)));
        let pulls = referred.chain([pull]);
        let is_at_end =
            |pull: &Pull| pull.listed >= pull.until && (pull.is_oversized() || pull.missing.is_empty());
        pulls.clone().any(Pull::is_oversized) && pulls.into_iter().all(is_at_end)
    }

    /// A member for whose writes the pull of this log waits.
    pub fn awaited_writer(&self, log: LogId) -> Option<MemberId> {
        let pull = self.running.get(&log)?;
        if let Some((_, writer)) = pull.missing.values().next_back() {
            return Some(*writer);
        }
        let member = *pull.awaited.keys().next()?;
        self.awaited_writer(LogId::own(member)).or(Some(member))
    }

    pub fn complete_until(&self, log: LogId) -> u64 {
        self.complete.get(&log).copied().unwrap_or(0)
    }

    /// The position up to which this member has read the rows of a log.
    pub fn listed_until(&self, log: LogId) -> u64 {
        self.running.get(&log).map_or(self.complete_until(log), |pull| pull.listed)
    }

    /// Begins to wait for the writes of a log, up to the position `until`.
    pub fn begin(&mut self, now: Mono, log: LogId, until: u64) {
        if self.has(log, until) {
            return;
        }
        if !self.is_running(log) && self.running.len() < PULLS_MAX {
            let pull = Pull { listed: self.complete_until(log), progress_at: now, ..Pull::default() };
            self.running.insert(log, now, pull);
        }
        if let Some(pull) = self.running.get_mut(&log).filter(|pull| pull.until < until) {
            pull.until = until;
            self.running.hasten(log, now);
        }
    }

    /// Reads a list if it continues the rows that a running pull knows. Returns whether it does.
    pub fn handle_list(&mut self, cx: &PullContext<'_>, list: &WriteList) -> bool {
        let continues = |pull: &&mut Pull| (list.after..list.until).contains(&pull.listed);
        let Some(pull) = self.running.get_mut(&list.log).filter(continues) else { return false };
        let (me, mut referred) = (cx.member_table.my_id(), Vec::new());
        for row in list.rows.iter().filter(|row| row.position > pull.listed && row.member != me) {
            let is_inherited = list.log.scope == LogScope::Own && row.member != list.log.owner;
            if is_inherited || list.log.scope == LogScope::AllLocks {
                let expires_at = Row::from_wire(cx.now, row, Duration::ZERO).expires_at;
                pull.orphans_expire_at = pull.orphans_expire_at.max(expires_at);
            }
            match row.required {
                Required::Write(write) if (cx.lacks)(write) => {
                    let wanted = pull.missing.entry(write.key_hash).or_insert((write.version, row.member));
                    *wanted = (write.version, row.member).max(*wanted);
                }
                // References never nest, so two pulls cannot wait for each other.
                Required::Log(until) if list.log.scope != LogScope::Own => {
                    let needed = pull.awaited.entry(row.member).or_default();
                    *needed = until.max(*needed);
                    referred.push((LogId::own(row.member), until));
                }
                _ => {}
            }
        }
        (pull.listed, pull.poll_at) = (list.until, cx.now);
        if list.rows.len() > DATAGRAM_ROWS_MAX {
            pull.long_poll_at = cx.now;
        }
        pull.record_progress(cx.now);
        if !pull.missing.is_empty() {
            self.fetching.insert(list.log);
        }
        self.running.hasten(list.log, cx.now);
        referred.into_iter().for_each(|(log, until)| self.begin(cx.now, log, until));
        true
    }

    /// Handles an entry from a peer. It counts even if the store is full, because waiting would not help.
    pub fn handle_entry(&mut self, now: Mono, key_hash: u64, version: Version) {
        if !self.fetching.is_empty() {
            self.stop_awaiting(now, key_hash, |wanted, _| wanted <= version);
        }
    }

    /// Records that a peer has answered WRITES_WANT over a stream.
    pub fn handle_streamed_answer(&mut self, now: Mono, from: MemberId) {
        let is_next_writer =
            |pull: &Pull| pull.missing.values().next_back().is_some_and(|(_, writer)| *writer == from);
        for log in self.fetching_logs(is_next_writer) {
            let Some(pull) = self.running.get_mut(&log) else { continue };
            pull.streamed = Some((from, now));
        }
    }

    /// Handles an entry that is too large for this member. `version` is `None` for a response to WRITES_WANT that
    /// could not be read to its end; a peer sends no version older than the requested one.
    pub fn handle_oversized(&mut self, now: Mono, key_hash: u64, version: Option<Version>) {
        let is_awaited = |wanted: Version| version.is_none_or(|version| wanted <= version);
        let awaits =
            |pull: &Pull| !pull.is_oversized() && pull.missing_version(key_hash).is_some_and(is_awaited);
        for log in self.fetching_logs(awaits) {
            let Some(pull) = self.running.get_mut(&log) else { continue };
            pull.oversized = pull.missing_version(key_hash).map(|version| KeyVersion { key_hash, version });
            self.running.hasten(log, now);
        }
    }

    /// Handles a peer's report that it lacks these versions. Those that it wrote itself have expired everywhere.
    pub fn handle_absent(&mut self, now: Mono, from: MemberId, versions: &[KeyVersion]) {
        for absent in versions {
            for log in self.fetching_logs(|pull| pull.missing.contains_key(&absent.key_hash)) {
                let Some(pull) = self.running.get_mut(&log) else { continue };
                pull.absent_until = now + STALL_TIMEOUT;
            }
            self.stop_awaiting(now, absent.key_hash, |version, writer| {
                (version, writer) == (absent.version, from)
            });
        }
    }

    fn stop_awaiting(&mut self, now: Mono, key_hash: u64, is_settled: impl Fn(Version, MemberId) -> bool) {
        let awaits =
            |pull: &Pull| pull.missing.get(&key_hash).is_some_and(|(v, writer)| is_settled(*v, *writer));
        for log in self.fetching_logs(awaits) {
            let Some(pull) = self.running.get_mut(&log) else { continue };
            pull.missing.remove(&key_hash);
            pull.requested = pull.requested.saturating_sub(1);
            pull.record_progress(now);
            if pull.requested == 0 {
                self.running.hasten(log, now);
            }
        }
    }

    fn fetching_logs(&self, filter: impl Fn(&Pull) -> bool) -> Vec<LogId> {
        self.fetching.iter().filter(|log| self.running.get(log).is_some_and(&filter)).copied().collect()
    }

    /// Continues the pulls that are due. Returns whether any has completed, has failed or is oversized.
    pub fn advance(&mut self, cx: &mut PullContext<'_>) -> bool {
        let mut has_outcome = false;
        while let Some((log, _, mut pull)) = self.running.take_due(cx.now) {
            if let Some(due) = self.step(cx, log, &mut pull) {
                self.running.insert(log, due, pull);
                has_outcome |= self.is_oversized(log);
                continue;
            }
            has_outcome = true;
            self.fetching.remove(&log);
            if log.scope == LogScope::Own {
                let waiting = self.running.iter().filter(|(_, other)| other.awaited.contains_key(&log.owner));
                for waiting in Vec::from_iter(waiting.map(|(log, _)| *log)) {
                    self.running.hasten(waiting, cx.now);
                }
            }
        }
        has_outcome
    }

    /// Sends the next requests of a pull, and returns when it is due again. `None` if it has completed or failed.
    fn step(&mut self, cx: &mut PullContext<'_>, log: LogId, pull: &mut Pull) -> Option<Mono> {
        pull.awaited.retain(|member, until| !self.has(LogId::own(*member), *until));
        pull.drop_replaced(cx);
        if pull.orphans_expire_at <= cx.now {
            self.drop_stuck_orphans(cx, log, pull);
        }
        // A failed pull forgets its missing versions, whose rows may have expired by the next grant. While any
        // version is missing, it therefore keeps retrying the rows that it cannot read.
        if !pull.missing.is_empty() {
            pull.awaited.iter().for_each(|(member, until)| self.begin(cx.now, LogId::own(*member), *until));
        }
        if !pull.awaited.keys().all(|member| self.is_running(LogId::own(*member))) {
            return None;
        }
        if pull.tries > DOUBLINGS_MAX {
            pull.abandon_lost_writes(cx, log);
        }
        if pull.listed >= pull.until && pull.missing.is_empty() {
            if !pull.awaited.is_empty() {
                let recheck_at = pull.orphans_expire_at.max(cx.now + STALLED_RETRY_INTERVAL);
                return Some(if log.scope == LogScope::AllLocks { recheck_at } else { Mono::FAR });
            }
            self.record_complete(cx.now, log, pull.listed);
            return None;
        }
        let lacks_only_rows = pull.missing.is_empty() && pull.awaited.is_empty();
        if pull.has_waited(cx, if lacks_only_rows { STALL_TIMEOUT } else { LIVE_WRITER_TIMEOUT }) {
            return None;
        }
        if pull.tries > 0 && !pull.has_retried {
            (pull.has_retried, pull.long_poll_at) = (true, cx.now);
        }
        pull.request_rows(cx, log);
        pull.request_versions(cx, log);
        let due = cx.now + pull.retry_interval(cx);
        pull.tries += 1;
        Some(due)
    }

    /// Stops waiting for a stuck writer where that would block locks that it has never held. Its own locks keep
    /// waiting, because it has repeated their releases to the new coordinator.
    fn drop_stuck_orphans(&self, cx: &PullContext<'_>, log: LogId, pull: &mut Pull) {
        let stuck_writer = |pull: &Pull| pull.stuck_writer(cx).filter(|writer| cx.knows_locks_of(*writer));
        match log.scope {
            LogScope::AllLocks => pull.awaited.retain(|member, _| {
                self.running.get(&LogId::own(*member)).is_none_or(|own| stuck_writer(own) != Some(*member))
            }),
            // A former coordinator lists the writes of other members in its own log.
            LogScope::Own => {
                if let Some(stuck) = stuck_writer(pull).filter(|writer| *writer != log.owner) {
                    pull.missing.retain(|_, (_, writer)| *writer != stuck);
                }
            }
            LogScope::Lock(_) => {}
        }
    }

    fn record_complete(&mut self, now: Mono, log: LogId, until: u64) {
        self.complete.insert(log, now + RETENTION + TRIM_DELAY, until);
        if self.complete.len() > PULLS_MAX {
            self.complete.take_due(Mono::FAR);
        }
    }

    pub fn deadline(&self) -> Mono {
        self.running.deadline().min(self.complete.deadline().max(self.trim_from))
    }

    pub fn trim(&mut self, now: Mono) {
        if self.trim_from <= now {
            self.trim_from = now + TRIM_DELAY;
            while self.complete.take_due(now).is_some() {}
        }
    }
}
