//! The configuration of a member. Most fields are options of `Cluster.start`, and this is their only
//! declaration.
//!
//! An option's doc comment is written for users: it is copied to the TypeScript type and to
//! `docs/reference/options.md`.

mod setting;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;

use std::net::SocketAddr;
use std::time::Duration;

use hearsay_locks::types::LocksConfig;

use crate::algorithms::phi::Model;
use crate::shared::member::POLLS_RUMORS;
use crate::shared::mtu::BASE_DATAGRAM_BYTES;
use crate::shared::record::Hashes;
use setting::{Above, ValidRange, choices, options};

pub use setting::{ConfigError, Setting};

/// How records are gossiped (`gossip.style`). In every style, liveness statements are sent in full, and
/// anti-entropy repairs what gossip misses.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Style {
    /// Records follow the relay tree. Rumors are its fallback: new ones are sent in full, and older ones are
    /// announced by ID.
    Tree,
    /// Records are always sent in full.
    Push,
    /// Members poll random peers for the IDs of new entries (`R7`).
    Pull,
    /// Members exchange entries with random peers in both directions (`R8`).
    PushPull,
    /// Records are only announced by ID, and members request those that they lack.
    LazyPush,
}

/// How a member decides to stop gossiping a rumor, after Demers et al. (1987).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Loss {
    /// Each time that the rumor is sent to a peer, stop with probability 1/k. With feedback, only peers that
    /// already knew the rumor count.
    Coin,
    /// Stop after sending the rumor k times. With feedback, only consecutive sends to peers that already knew
    /// it count.
    Counter,
}

/// When a rumor goes cold, which means that a member stops gossiping it (`gossip.rumor`).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Interest {
    /// After ceil(ln N / 3) + 1 gossip rounds in a cluster of N members.
    Adaptive,
    /// By the rules of Demers et al. (1987).
    Demers {
        /// Whether a contact counts only if the peer already knew the rumor.
        feedback: bool,
        loss: Loss,
        /// How persistent the gossip is: a rumor stops after k contacts, or with probability 1/k after each.
        /// At least 1.
        k: u8,
    },
}

/// Which member may create the group of voters that elects the lock coordinator (`locks.bootstrap`).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Bootstrap {
    /// The first member that needs a lock.
    Auto,
    /// Only a member on which an operator has requested it.
    Manual,
}

choices! {
    Bootstrap { "auto" = Auto, "manual" = Manual }
    Style { "tree" = Tree, "push" = Push, "pull" = Pull, "push-pull" = PushPull, "lazy-push" = LazyPush }
    Loss { "coin" = Coin, "counter" = Counter }
    Model { "normal" = Normal, "exponential" = Exponential, "pekko" = Pekko }
}

/// Parses `adaptive`, or the fields of [`Interest::Demers`] separated by spaces, as in `false coin 3`.
impl Setting for Interest {
    fn read(text: &str) -> Option<Interest> {
        if text == "adaptive" {
            return Some(Interest::Adaptive);
        }
        let mut words = text.split(' ');
        let (feedback, loss, k) =
            (words.next()?.parse().ok()?, Loss::read(words.next()?)?, words.next()?.parse().ok()?);
        if k == 0 { None } else { Some(Interest::Demers { feedback, loss, k }) }
    }
}

options! {
    /// Settings for the replication of records.
    #[derive(Clone, Copy, PartialEq, Debug)]
    pub struct GossipOptions {
        /// The gossip algorithm (docs/concepts/how-it-works.md#push-and-pull). `'tree'` forwards writes along a
        /// broadcast tree. `'push'`, `'pull'`, `'push-pull'` and `'lazy-push'` gossip with random peers.
        pub style: Style = Style::Tree => "gossip.style",
        /// Interval between gossip rounds while there are updates to send, and always if members poll. It does
        /// not affect small writes in the style `'tree'`.
        pub interval: Duration = ms(200) => "gossip.intervalMs" in 10..=60_000,
        /// Number of members that are contacted in each round. It does not affect small writes in the style
        /// `'tree'`.
        pub fanout: usize = 3 => "gossip.fanout" in 1..=16,
        // `ts/options/gossip.ts` applies the default of each style.
        /// Sends a new write to peers immediately. With `false`, a write waits for the next gossip round at every
        /// hop, as in the literature. The style `'tree'` rejects `false`, and `'pull'` always waits for a poll.
        /// Default true, but false in the styles `'push'` and `'push-pull'`.
        pub flush: bool = true => "gossip.flush",
        /// Number of members to which a new rumor is sent without waiting for a gossip round.
        pub flush_peers: usize = 4 => in 1..=16,
        /// When a member stops gossiping an update. `'adaptive'` stops after ceil(ln N / 3) + 1 rounds with N
        /// members, and `{ feedback, loss, k }` follows Demers et al. 1987. The style `'tree'` accepts only
        /// `'adaptive'`. Default `'adaptive'`.
        pub interest: Interest = Interest::Adaptive => "gossip.rumor",
        /// Simulations disable this to get a member that has the style `Tree`, but does not relay.
        #[doc(hidden)]
        pub relay: bool = true,
        /// Size ratio between consecutive blocks of the relay tree (`T2`). Must be odd and at least 3.
        pub relay_width: usize = 3,
    }
}

impl GossipOptions {
    /// The capability bits that follow from these settings.
    pub(crate) fn capabilities(&self) -> u64 {
        if self.polls() { POLLS_RUMORS } else { 0 }
    }

    /// Whether records are replicated along the relay tree.
    pub(crate) fn has_tree(&self) -> bool {
        self.relay && self.style == Style::Tree
    }

    /// Whether each gossip round exchanges entries with random peers in both directions (`R8`).
    pub(crate) fn exchanges(&self) -> bool {
        self.style == Style::PushPull
    }

    /// Whether a member polls its peers in every gossip round, and responds to their polls (`R7`, `R8`).
    pub fn polls(&self) -> bool {
        matches!(self.style, Style::Pull | Style::PushPull)
    }

    /// Rejects the settings that only the random styles have.
    fn check_style(&self) -> Result<(), ConfigError> {
        if self.style == Style::Tree && (!self.flush || self.interest != Interest::Adaptive) {
            return Err(ConfigError { path: "gossip.style", must: "push, pull, push-pull or lazy-push" });
        }
        Ok(())
    }
}

options! {
    /// Settings of the failure detector (rules `D1`-`D16`).
    #[derive(Clone, Copy, PartialEq, Debug)]
    pub struct Detector {
        // With the normal model, phi(t) = -log10(1 - F((t - mu) / max(sigma, `min_std_dev`))), where F is the
        // normal distribution function (Hayashibara et al. 2004, section V-B). Pekko approximates F with a
        // logistic function. The exponential model uses t / (mu ln 10).
        /// The assumed distribution of heartbeat intervals: `'normal'` as in the phi accrual paper,
        /// `'exponential'` as in Cassandra, or `'pekko'`. With `'exponential'`, phi reaches 8 only after 37 s
        /// of silence.
        pub model: Model = Model::Normal => "failureDetector.model",
        // A probe starts after the silence t at which phi(t) = threshold. In the normal model, t = mu + z
        // max(sigma, `min_std_dev`), with z = 5.612 for a threshold of 8. That is 2.56 s if heartbeats arrive
        // on time. In the exponential model, t = mu ln 10 x threshold.
        /// The phi at which a silent member is probed and then suspected. With the other defaults, phi reaches 8
        /// after 2.56 s and 12 after 2.70 s. To tolerate longer pauses, raise `patienceMs` or `minStdDevMs` instead.
        pub threshold: f64 = 8.0 => "failureDetector.threshold" in Above(0.0),
        // The window starts with two samples: `beat_period` plus and minus 10 %.
        /// Number of recent heartbeat intervals from which phi is computed.
        pub window_size: usize = 64 => "failureDetector.windowSize" in 2..=10_000,
        // With this interval h, a member that has n partners sends one BEAT every h / n. If w members monitor
        // a peer that crashes, the first suspects it after about t - h w / (w + 1) + P. Here t is the silence
        // that starts a probe, and P is the probe's duration.
        /// Interval between the heartbeats of one pair of members.
        pub beat_period: Duration = ms(2_000) => "failureDetector.heartbeatIntervalMs" in 50..=600_000,
        /// Number of heartbeat partners that each member picks. Monitoring is mutual, so each member has
        /// about twice as many watchers.
        pub partners: usize = 2 => "failureDetector.partners" in 1..=16,
        /// Lower bound for the standard deviation of heartbeat intervals in the phi formula.
        pub min_std_dev: Duration = ms(100) => "failureDetector.minStdDevMs" in 0..=600_000,
        // A round takes clamp(2 srtt + 4 rttvar, 100 ms, 250 ms), using the smoothed round-trip time and its
        // variation from RFC 6298, section 2.
        /// Number of unanswered rounds of direct and relayed pings before a member is suspected. A round
        /// takes 100 to 250 ms.
        pub probe_rounds: u32 = 5 => "failureDetector.probeRounds" in 1..=20,
        /// Number of relays in each probe round. A live member is falsely suspected only if all
        /// `probe_rounds` direct pings and all (`probe_rounds` - 1) x `relays` relayed pings are lost.
        pub relays: usize = 3 => in 1..=16,
        // Each member starts the timeout when it learns of the suspicion. It waits `patience` if there are
        // enough `accusers` or a statement of death, and twice as long otherwise. A suspicion with one accuser is
        // gossiped again after `patience`. All members know of a crash about `patience` after the first
        // suspicion.
        /// How long a suspect has to respond before it is declared dead, doubled while only one member
        /// suspects it. Detecting a failed host takes about this plus 1.5 s, and shorter pauses are tolerated
        /// (docs/protocol/failure-detection.md#how-patient).
        pub patience: Duration = ms(4_000) => "failureDetector.patienceMs" in 100..=3_600_000,
        /// Number of accusers that cut a suspect's timeout from 2 x `patience` to `patience`. One is enough
        /// while only two members are live.
        pub accusers: usize = 2 => in 1..=2,
        /// Up to this many live members, every pair exchanges heartbeats.
        pub observe_all_up_to: usize = 8 => "failureDetector.observeAllUpTo" in 0..=64,
        /// Enables liveness connections: idle TCP connections that reveal a killed process within a fraction
        /// of a second (docs/protocol/failure-detection.md#killed-processes). Both ends must enable them.
        /// Disable them behind a service mesh sidecar.
        pub lines: bool = true => "failureDetector.lines",
    }
}

options! {
    /// Settings of anti-entropy (rules `S1`-`S7`).
    #[derive(Clone, Copy, PartialEq, Debug)]
    pub struct AntiEntropy {
        /// Minimum age of the entries that members compare, so that writes in flight do not count as
        /// differences.
        pub settle_secs: u8 = 3 => "antiEntropy.settleMs" in 1_000..=60_000,
        /// How long a difference between two members must persist before it is repaired.
        pub confirm: Duration = ms(1_000) => "antiEntropy.confirmMs" in 100..=60_000,
        /// Keeps long-absent members from resurrecting deleted values (`S7`). Simulations disable it to show
        /// that the values would come back.
        #[doc(hidden)]
        pub long_absence_check: bool = true,
        /// The size of the coverage's tables (`S7`). Simulations lower it to make them overflow.
        #[doc(hidden)]
        pub coverage_rows: usize = crate::shared::coverage::KEY_ROWS_KEPT,
        /// The rule that an experiment disables.
        #[doc(hidden)]
        pub without: Option<RepairRule> = None,
    }
}

/// A rule that protects against lost entries. An experiment can disable it to check that the simulator
/// detects the loss.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RepairRule {
    /// `S5`: two listed records with the same short key hash count as versions of one entry only if neither
    /// has an exact match in the other list. Disabling this also disables the full exchange (`S8`), which
    /// would hide the loss.
    Lists,
    /// `S8`: if a difference persists, anti-entropy exchanges every record in the differing buckets.
    Whole,
    /// `J5`: a leaving member offloads its writes to a member that stays.
    Offload,
    /// Values that expired too early, because the local clock was ahead, are restored.
    Lifetimes,
    /// `J1`: a member that has downloaded no entries becomes ready only after comparing its state with a
    /// peer's as of its own start time or later.
    Present,
    /// `J1`: a comparison with one peer makes a member ready only if that peer is ready.
    Vouched,
    /// `J1`: a ready member does not let a peer become ready by comparing the state as of a second in which
    /// the ready member itself may have missed writes.
    Skipped,
    /// `J1`: members whose initial sync was interrupted wait for a dead member that may have more state.
    Interrupted,
    /// `S10`: a key's tombstone is kept for as long as any overwritten version of the key required.
    Inheritance,
    /// `S14`: when two histories meet, the established one wins.
    Ranking,
    /// `S7`: a member that is sent a deleted value repeats the delete.
    RepeatedDeletes,
    /// `S7`: a member takes a peer's coverage only once it has all of that peer's entries.
    CompleteCopy,
    /// `S7`: a member that cannot load all entries discards its saved coverage.
    CompleteRestore,
    /// `S7`: a value that has expired under a fast clock does not count as deleted.
    EarlyExpiry,
    /// `S7`: a write with an outdated timestamp is not covered by its writer's row.
    Backdating,
    /// `S7`: members pass on the last row of a departed writer.
    LastRows,
    /// `S7`: such a row goes only to a peer that is known to have the entries.
    ProvenRows,
}

impl AntiEntropy {
    /// Whether an experiment has disabled this rule. Only the simulator enables the `experiments` feature.
    pub(crate) fn experiment_disables(&self, rule: RepairRule) -> bool {
        cfg!(feature = "experiments") && self.without == Some(rule)
    }
}

options! {
    /// Limits on sizes and counts.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub struct Limits {
        /// Maximum size of the member list, including dead and left members. The longest departed are evicted
        /// first. With this many live members, no more can join.
        pub members_max: usize = 16_384 => "limits.membersMax" in 2..=65_535,
        /// Maximum size of a state key in bytes. The prefix that hearsay adds for claims, sessions and
        /// namespaces counts too.
        pub key_bytes_max: usize = 512 => "limits.keyBytesMax" in 1..=512,
        /// Maximum size of an encoded value, message or answer in bytes.
        pub value_bytes_max: usize = 1_048_576 => "limits.valueBytesMax" in 1..=16_777_216,
        /// Maximum number of state entries; further entries are rejected. Deleted and expired keys count for
        /// a day, and use about 0.2 kB of memory each.
        pub entries_max: usize = 16_000_000 => "limits.entriesMax" in 1..,
        /// Maximum total size of state keys and values in bytes; further writes are rejected.
        pub store_bytes_max: usize = 4_294_967_296 => "limits.storeBytesMax" in 1_024..,
        /// Maximum number of entries being gossiped at a time.
        pub hot_entries_max: usize = 4_096,
        /// Maximum number of local writes waiting for their first transmission.
        pub unflushed_max: usize = 4_096,
        /// Maximum number of outstanding requests for records that rumors announced.
        pub wants_max: usize = 512,
        /// Maximum number of records that anti-entropy found missing and has not yet requested.
        pub needs_max: usize = 65_536,
        /// Maximum length of the store's change log, which reconstructs the state as of an earlier second.
        pub change_log_max: usize = 262_144,
        /// Maximum size of a UDP datagram in bytes. The default fits every network path. Larger datagrams are
        /// sent only where MTU probes succeed (docs/production/networking.md#mtu).
        pub datagram_bytes_max: usize = 1_232 => "limits.datagramBytesMax" in 1_200..=65_000,
    }
}

options! {
    /// The lock options that users can set. [`LocksConfig`] holds all lock settings, with times in
    /// microseconds.
    pub struct LockTimes {
        /// A process whose event loop is blocked for this long releases its locks (docs/guides/locks.md).
        pub blocked_max: Duration = ms(30_000) => "locks.blockedMaxMs" in 1_000..=86_400_000,
        /// Treats a member that has been dead this long as exited, so that locks recover after most voters'
        /// hosts are lost. During a longer partition, two members can then hold the same lock
        /// (docs/reference/guarantees.md#lock-mutual-exclusion). In a cluster of three or more, a member that
        /// reaches no peer waits a minute longer. Default never.
        pub presume_dead_after: Option<Duration> = None => "locks.presumeDeadAfterMs" in 10_000..=31_536_000_000,
        /// With `'auto'`, the first member that needs a lock bootstraps the group of voters, once every seed
        /// is a member. With `'manual'`, an operator does (docs/production/quorum.md#bootstrap-manually). With
        /// `storage` that is needed only once: after a restart of all members, locks resume when the directories of
        /// the last voters are back. A member without the option follows the members that have it.
        pub bootstrap: Bootstrap = Bootstrap::Auto => "locks.bootstrap",
        /// With `false`, this member uses locks but becomes a voter only while no other member can
        /// (docs/production/quorum.md#members-that-do-not-vote). Use it for scripts and short-lived machines.
        pub voter: bool = true => "locks.voter",
    }
}

impl LockTimes {
    fn of(config: &LocksConfig) -> LockTimes {
        LockTimes {
            blocked_max: Duration::from_micros(config.blocked_max),
            presume_dead_after: config.presume_dead_after.map(Duration::from_micros),
            bootstrap: if config.is_bootstrap_manual { Bootstrap::Manual } else { Bootstrap::Auto },
            voter: !config.declines_to_vote,
        }
    }

    fn within(self, config: LocksConfig) -> LocksConfig {
        let micros = |time: Duration| time.as_micros() as u64;
        LocksConfig {
            blocked_max: micros(self.blocked_max),
            presume_dead_after: self.presume_dead_after.map(micros),
            is_bootstrap_manual: self.bootstrap == Bootstrap::Manual,
            declines_to_vote: !self.voter,
            ..config
        }
    }
}

options! {
    /// The configuration of a member. Validate it with [`Config::check`].
    #[derive(Clone, PartialEq, Debug)]
    pub struct Config {
        /// The cluster's label. Datagrams and streams with a different label are dropped.
        pub label: String = String::new(),
        /// Replication of records and liveness statements.
        pub gossip: GossipOptions = GossipOptions::lan(),
        /// Failure detection.
        pub detector: Detector = Detector::lan(),
        /// Detection and repair of differences between replicas.
        pub anti_entropy: AntiEntropy = AntiEntropy::lan(),
        /// Outgoing limit for membership and state, in bytes per second including headers. Set the same on
        /// all members, because each forwards the others' writes. Unless you set it, UDP uses at most 4 MB/s
        /// of it and TCP the rest. Heartbeats count but are never delayed, and a new member's initial sync
        /// has a separate 10 MB/s. If set, it is also the default of `messageBytesPerSecondMax`.
        pub bytes_per_second_max: u64 = 250_000_000 => "bandwidth.bytesPerSecondMax" in 10_000..,
        /// The part of `bytes_per_second_max` that datagrams may use. UDP has no congestion control, so this
        /// is raised only when the user sets the bandwidth explicitly.
        pub datagram_bytes_per_second_max: u64 = 4_000_000,
        /// Outgoing limit for broadcasts, requests, queries and answers, in bytes per second to all members
        /// combined.
        pub message_bytes_per_second_max: u64 = 2_000_000_000 => "bandwidth.messageBytesPerSecondMax" in 10_000..,
        /// How long dead and left members stay in the member list. Until then, dead members are contacted
        /// periodically so that partitions heal.
        pub forget_dead_after: Duration = ms(86_400_000) => "forgetDeadAfterMs" in 1_000..=31_536_000_000,
        /// How long broadcasts are retained. A member that is unreachable for less than this receives the
        /// ones it missed.
        pub broadcast_retention: Duration = ms(60_000) => "broadcastRetentionMs" in 1_000..=3_600_000,
        /// How long the tombstones of deleted keys are kept.
        pub tombstone_lifetime: Duration = ms(86_400_000),
        /// How long `start` and `join` wait for another member's state. Joining then continues in the
        /// background. If you omit this option, `start` waits up to 10 s longer while the state is arriving. A seed
        /// function that takes longer than this timeout emits `seedFailed`, but its result is still used.
        pub join_timeout: Duration = ms(1_000) => "joinTimeoutMs" in 10..=600_000,
        /// How many members must meet before they form a new cluster. Until then they are not ready, and grant no
        /// lock, update or claim. Workers that share a port count once. A member that finds a running cluster does not
        /// wait. A member that restarts from `storage` is ready without this wait, but its locks and updates
        /// still wait (docs/production/quorum.md#set-the-expected-size).
        /// Set more than half of your deployment's size on all members.
        pub bootstrap_expect: usize = 1 => "bootstrapExpect" in 1..=65_535,
        /// The most members that ever run at the same time, or 0 if that is not fixed. Workers that share a port count
        /// once, and members with `locks.voter: false` not at all. While exactly this many are live, locks resume after a
        /// reboot of most voters (docs/production/quorum.md#state-a-fixed-size). If more ever run, a lock can have two holders.
        pub deployment_size: usize = 0 => "deploymentSize" in 0..=65_535,
        /// Timeouts and limits of the locks.
        pub locks: LocksConfig = LockTimes::lan().within(LocksConfig::lan()),
        /// How long an atomic update may hold the lock of its key without making progress (`U9`).
        pub update_stall_timeout: Duration = ms(2_000),
        /// Maximum time after the join for which a member waits to learn whether its remaining seeds are running.
        pub seed_discovery_timeout: Duration = ms(5_250),
        /// Limits on sizes and counts.
        pub limits: Limits = Limits::lan(),
        /// Bytes that the host adds to each datagram: 24 with encryption, otherwise 8 for a checksum.
        pub seal_bytes: usize = 24,
        /// Identifies the machine that this member runs on. If `None`, its IP address is used instead
        /// (`L12`).
        pub host_hash: Option<u64> = None,
        /// The round-trip time to assume until one has been measured.
        pub rtt_initial: Duration = ms(100),
        /// Width of the hashes that identify records in messages. Simulations use short hashes to show that
        /// collisions lose no records.
        #[doc(hidden)]
        pub hashes: Hashes = Hashes::Whole,
    }
}

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

impl Config {
    /// Defaults for members on one machine.
    pub fn local() -> Config {
        let mut c = Config::lan();
        c.detector.patience = ms(2_000);
        c
    }

    /// Defaults for members in several regions.
    pub fn wan() -> Config {
        let mut c = Config::lan();
        c.detector.patience = ms(8_000);
        c.rtt_initial = ms(250);
        // Each level of the relay tree adds a trip between regions, so use a wider tree with fewer levels.
        c.gossip.relay_width = 5;
        c.locks = LockTimes::lan().within(LocksConfig::wan());
        c
    }

    /// Lets locks, claims and atomic updates outlast a stall, for tests on a busy machine. Locks in use are renewed
    /// as often, and failovers take longer. Peers are not told (`L32`), so all members of a cluster must do this.
    pub fn extend_leases(&mut self) {
        // A wait for both leases to expire then takes 47 s, which is within the minute that tests allow.
        const FACTOR: u32 = 6;
        self.locks.session *= u64::from(FACTOR);
        self.locks.lease *= u64::from(FACTOR);
        self.locks.margin *= u64::from(FACTOR);
        self.locks.hold *= u64::from(FACTOR);
        self.update_stall_timeout *= FACTOR;
        self.seed_discovery_timeout *= FACTOR;
    }

    /// The bandwidth limit for datagrams, in bytes per second.
    pub fn datagram_rate(&self) -> u64 {
        self.bytes_per_second_max.min(self.datagram_bytes_per_second_max)
    }

    /// The bandwidth limit for bulk transfers over streams and all other traffic combined, in bytes per
    /// second.
    ///
    /// `None` if the limit is below 10 MB/s, which disables bulk transfers. Datagrams are then just as fast,
    /// because a busy writer sends each record to only one peer (`T4`).
    pub fn bulk_rate(&self) -> Option<u64> {
        Some(self.bytes_per_second_max).filter(|rate| *rate >= 10_000_000)
    }

    /// Maximum size of a stream frame in bytes: the largest value plus 64 KiB of overhead.
    pub fn frame_bytes_max(&self) -> usize {
        self.limits.value_bytes_max + 64 * 1024
    }

    /// Maximum total size of the messages in one datagram. This excludes the header, and the bytes added by
    /// encryption or the checksum.
    pub fn max_payload(&self) -> usize {
        self.limits.datagram_bytes_max.saturating_sub(self.seal_bytes + crate::shared::wire::HEADER_BYTES)
    }

    /// Maximum bytes of messages in a datagram that fits every network path.
    pub fn base_max_payload(&self) -> usize {
        let bytes = self.limits.datagram_bytes_max.min(BASE_DATAGRAM_BYTES);
        bytes.saturating_sub(self.seal_bytes + crate::shared::wire::HEADER_BYTES)
    }

    /// Sets the option with the public name `path` to the value parsed from `text`. Durations are in
    /// milliseconds.
    ///
    /// # Errors
    /// [`ConfigError`] if the option is unknown, or the value is invalid or out of range.
    pub fn set(&mut self, path: &str, text: &str) -> Result<(), ConfigError> {
        let mut locks = LockTimes::of(&self.locks);
        if locks.put(path, text)? {
            locks.check_ranges()?;
            self.locks = locks.within(self.locks.clone());
            return Ok(());
        }
        let is_known = self.gossip.put(path, text)?
            || self.detector.put(path, text)?
            || self.anti_entropy.put(path, text)?
            || self.limits.put(path, text)?
            || self.put(path, text)?;
        if path == "bandwidth.bytesPerSecondMax" {
            self.datagram_bytes_per_second_max = self.bytes_per_second_max;
        }
        if is_known { self.check() } else { Err(ConfigError { path: "the list of options", must: "" }) }
    }

    /// Validates the fields that have a range, and the settings of the gossip style.
    ///
    /// # Errors
    /// [`ConfigError`] naming the first invalid field.
    pub fn check(&self) -> Result<(), ConfigError> {
        if self.label.len() > 255 {
            return Err(ConfigError { path: "cluster", must: "0..=255 bytes" });
        }
        self.detector.check_ranges()?;
        self.gossip.check_ranges()?;
        self.gossip.check_style()?;
        self.anti_entropy.check_ranges()?;
        self.limits.check_ranges()?;
        self.check_ranges()
    }
}

/// A seed and the result of its DNS lookup.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Seed {
    /// The seed as the user wrote it.
    pub name: String,
    /// The resolved addresses, or the reason why the lookup failed. Empty if DNS has no addresses for the
    /// name.
    pub addresses: Result<Vec<SocketAddr>, SeedError>,
}

/// Why a seed is unusable.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct SeedError {
    /// The cause, as text for the user.
    pub text: String,
    /// The seed is on another machine, and this member is bound to loopback.
    pub is_beyond_loopback: bool,
}

impl<T: Into<String>> From<T> for SeedError {
    fn from(text: T) -> SeedError {
        SeedError { text: text.into(), is_beyond_loopback: false }
    }
}
