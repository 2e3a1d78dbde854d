//! The configuration of a member. Most of it are options of `Cluster.start`, which are declared here and
//! nowhere else.
//!
//! The comment of an option is for users: it is also that of its TypeScript type, and its row in
//! `docs/options.md`.

mod setting;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;

use std::net::SocketAddr;
use std::time::Duration;

use hearsay_locks::types::LocksConfig;

use crate::mtu::BASE_BYTES;
use crate::phi::Model;
use crate::record::Hashes;
use setting::{Above, Within, choices, options};

pub use setting::{ConfigError, Setting};

/// How rumors are spread (`gossip.mode`). In every mode claims are pushed, and anti-entropy finds what is
/// missing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mode {
    /// Young records are sent whole, older ones are announced by their ids, and members ask for what they
    /// lack.
    PushPull,
    /// Records are always sent whole.
    Push,
    /// Records are announced by their ids only, and members ask for what they lack.
    Pull,
}

/// How a rumor loses interest by the rules of Demers et al. (1987).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Loss {
    /// After each contact that counts, a rumor goes cold with probability 1/k.
    Coin,
    /// A rumor goes cold after k contacts that count; with feedback they must be consecutive.
    Counter,
}

/// The rule by which a rumor goes cold, that is, is no longer told (`gossip.rumor`).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Interest {
    /// After ceil(ln N / 3) + 1 ticks in a cluster of N members.
    Adaptive,
    /// By the rules of Demers et al. (1987).
    Demers {
        /// Whether only contacts with members that knew the rumor count.
        feedback: bool,
        loss: Loss,
        /// The paper's k; at least 1.
        k: u8,
    },
}

/// Who bootstraps a group of lock voters (`locks.bootstrap`).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Bootstrap {
    /// The first member that needs a lock.
    Auto,
    /// Only a member on which an operator has requested it.
    Manual,
}

choices! {
    Bootstrap { "auto" = Auto, "manual" = Manual }
    Mode { "push-pull" = PushPull, "push" = Push, "pull" = Pull }
    Loss { "coin" = Coin, "counter" = Counter }
    Model { "normal" = Normal, "exponential" = Exponential, "pekko" = Pekko }
}

/// `adaptive`, or `feedback`, `loss` and `k` of [`Interest::Demers`] with spaces between them.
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
    /// How records spread.
    #[derive(Clone, Copy, PartialEq, Debug)]
    pub struct Gossip {
        /// How updates are gossiped. `'push-pull'` sends a new update in full, and later only its ID so that
        /// others can pull it. `'push'` always sends it in full, and `'pull'` only its ID. Membership changes
        /// are always sent in full.
        pub mode: Mode = Mode::PushPull => "gossip.mode",
        /// Interval between gossip rounds while there are updates to send.
        pub interval: Duration = ms(200) => "gossip.intervalMs" in 10..=60_000,
        /// Number of members that are contacted in each round.
        pub fanout: usize = 3 => "gossip.fanout" in 1..=16,
        /// How many members a new rumor is told to at once.
        pub flush_peers: usize = 4 => in 1..=16,
        /// When a member stops gossiping an update. `'adaptive'` stops after ceil(ln N / 3) + 1 rounds with N
        /// members, and `{ feedback, loss, k }` follows Demers et al. 1987. Default `'adaptive'`.
        pub interest: Interest = Interest::Adaptive => "gossip.rumor",
        /// Whether records travel along the relay tree, in mode push-pull with adaptive interest. A simulator
        /// sets it to false to get a member that behaves like one of a version without the tree.
        #[doc(hidden)]
        pub relay: bool = true,
        /// Each block of the relay tree is this many times as large as the next smaller one (`T2`). Odd, at
        /// least 3.
        pub relay_width: usize = 3,
    }
}

impl Gossip {
    /// Whether records travel along the relay tree.
    pub(crate) fn has_tree(&self) -> bool {
        self.relay && self.mode == Mode::PushPull && self.interest == Interest::Adaptive
    }
}

/// A rule of the detector that the simulator switches off to measure what it is worth.
#[doc(hidden)]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DetectorRule {
    /// `D1`: all partners are chosen anew when the number of living members has doubled.
    NewChoice,
    /// `D2`: the first beat must be acknowledged.
    FirstBeat,
    /// `D6`: a member whose probe gets no receipt does not accuse.
    Receipts,
    /// `D8`: members without a record check a suspicion.
    Checkers,
    /// `D9`: one accuser's claim is spread again.
    Reminder,
    /// `D10`: a member that gets no answers may be isolated, and declares nobody dead.
    MayBeDeaf,
    /// `D10`: the last questions to a suspect before it is declared dead.
    LastQuestions,
    /// `D11`: other members are contacted after a death.
    Sweep,
    /// `D11`: the claim that a member is dead spreads as a rumor.
    DeathRumor,
    /// `D15`: heartbeats say whether their sender has heard nothing for long.
    DeafFlag,
}

options! {
    /// The failure detector (rules `D1`-`D16`).
    #[derive(Clone, Copy, PartialEq, Debug)]
    pub struct Detector {
        // phi(t) = -log10(1 - F((t - mu) / max(sigma, `min_std_dev`))), F the normal distribution
        // (Hayashibara et al. 2004, section V-B). Exponential: t / (mu ln 10). Pekko: normal with its
        // logistic F.
        /// The assumed distribution of heartbeat intervals: `'normal'` as in the phi accrual paper,
        /// `'exponential'` as in Cassandra, or `'pekko'`. With `'exponential'`, phi reaches 8 only after 37 s
        /// of silence.
        pub model: Model = Model::Normal => "failureDetector.model",
        // The silence limit is the t with phi(t) = threshold: for the normal model mu + z max(sigma,
        // `min_std_dev`) with z = 5.612 for 8, so 2.56 s on edges that keep h; for the exponential mu ln 10 x
        // threshold.
        /// The phi at which a silent member is probed. With the other defaults, phi reaches 8 after 2.56 s.
        pub threshold: f64 = 8.0 => "failureDetector.threshold" in Above(0.0),
        // Two samples h (1 +- .1) are given beforehand.
        /// Number of recent heartbeat intervals from which phi is computed.
        pub window_size: usize = 64 => "failureDetector.windowSize" in 2..=10_000,
        // This is h. A member sends one BEAT each h / edges. Of w watchers the first accuses about silence
        // limit - h w / (w + 1) + P after a crash, P the time of the probe.
        /// Interval between the heartbeats of one pair of members.
        pub beat_period: Duration = ms(2_000) => "failureDetector.heartbeatIntervalMs" in 50..=600_000,
        /// Number of heartbeat partners that each member picks. Monitoring is mutual, so each member has
        /// about twice as many watchers.
        pub partners: usize = 2 => "failureDetector.partners" in 1..=16,
        /// Lower bound for the standard deviation of heartbeat intervals in the phi formula.
        pub min_std_dev: Duration = ms(100) => "failureDetector.minStdDevMs" in 0..=600_000,
        // The probe time is P = rounds x r, r = clamp(2 srtt + 4 rttvar, 100 ms, 250 ms) with the
        // smoothed round trip and its variation of RFC 6298, section 2.
        /// Number of unanswered rounds of direct and relayed pings before a member is suspected. A round
        /// takes 100 to 250 ms.
        pub probe_rounds: u32 = 5 => "failureDetector.probeRounds" in 1..=20,
        /// Relays per round. A living member is accused when all `probe_rounds` direct questions and all
        /// (`probe_rounds` - 1) x relays relayed ones are lost.
        pub relays: usize = 3 => in 1..=16,
        // From a member's first news of the suspicion: patience with `accusers` accusers or a dead claim,
        // else 2 x patience. A lone accuser's claim is spread once more after 1 x patience. The last member
        // knows of a crash at about first suspicion + patience.
        /// How long a suspect has to respond before it is declared dead, doubled while only one member
        /// suspects it. Detecting a failed host takes about this plus 1.5 s, and shorter pauses are tolerated
        /// (docs/protocol/failure-detection.md#how-patient).
        pub patience: Duration = ms(4_000) => "failureDetector.patienceMs" in 100..=3_600_000,
        /// How many accusers shorten the time to refute from twice to once `patience`; 1 while only two
        /// members are living.
        pub accusers: usize = 2 => in 1..=2,
        /// Up to this many live members, every pair exchanges heartbeats.
        pub observe_all_up_to: usize = 8 => "failureDetector.observeAllUpTo" in 0..=64,
        /// Enables liveness connections: idle TCP connections that reveal a killed process within a fraction
        /// of a second (docs/protocol/failure-detection.md#killed-processes). Both ends must enable them.
        /// Disable them behind a service mesh sidecar.
        pub lines: bool = true => "failureDetector.lines",
        /// A rule that an experiment switches off.
        #[doc(hidden)]
        pub without: Option<DetectorRule> = None,
    }
}

impl Detector {
    /// Whether an experiment has switched this rule off. Only the simulator is built with the feature
    /// `experiments`.
    pub(crate) fn lacks(&self, rule: DetectorRule) -> bool {
        cfg!(feature = "experiments") && self.without == Some(rule)
    }
}

options! {
    /// Anti-entropy (rules `S1`-`S7`).
    #[derive(Clone, Copy, PartialEq, Debug)]
    pub struct AntiEntropy {
        /// Minimum age of the entries that members compare, so that writes in flight do not count as
        /// differences.
        pub settle_secs: u8 = 3 => "antiEntropy.settleMs" in 1_000..=60_000,
        /// How long a difference between two members must persist before it is repaired.
        pub confirm: Duration = ms(1_000) => "antiEntropy.confirmMs" in 100..=60_000,
        /// Whether members that were away for long are kept from bringing deleted values back (`S7`). A
        /// simulator sets it to false to show that such values do come back.
        #[doc(hidden)]
        pub stale_check: bool = true,
        /// The rule that an experiment has switched off.
        #[doc(hidden)]
        pub without: Option<RepairRule> = None,
    }
}

/// A rule that keeps entries from staying lost. An experiment can switch it off, to see that the simulator
/// notices.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RepairRule {
    /// `S5`: only records that differ can be two versions of one entry. Without it there are no full sessions
    /// either, which would repair that.
    Lists,
    /// `S8`: a difference that stays is exchanged whole.
    Whole,
    /// `J5`: a member that leaves hands its writes over to one that stays.
    Handover,
    /// Values whose lifetime was ended by a clock that was ahead come back.
    Lifetimes,
    /// `J1`: a member that has pulled no entries is ready only after a comparison as of its start or later.
    Present,
    /// `J1`: only a member that is ready can make another one ready by itself.
    Vouched,
    /// `J1`: a ready member makes nobody ready as of a second of which it may have missed versions.
    Skipped,
    /// `J1`: members whose copy was interrupted wait for a dead member that may have more state.
    Interrupted,
    /// `S10`: short tombstones. Without them a member behaves as one of an older release.
    ShortTombstones,
    /// `S10`: a version inherits the retention of each version that it wins over.
    Inheritance,
}

impl AntiEntropy {
    /// Whether an experiment has switched this rule off. Only the simulator is built with the feature
    /// `experiments`.
    pub(crate) fn lacks(&self, rule: RepairRule) -> bool {
        cfg!(feature = "experiments") && self.without == Some(rule)
    }
}

options! {
    /// Limits of sizes and counts.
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
        /// Most entries that are rumors at the same time.
        pub hot_entries_max: usize = 4_096,
        /// Most entries written by this member that wait to be sent for the first time.
        pub unflushed_max: usize = 4_096,
        /// Most records that are being asked for after a rumor announced them.
        pub wants_max: usize = 512,
        /// Most records that wait to be asked for after an anti-entropy session announced them.
        pub needs_max: usize = 65_536,
        /// Most changes in the store's log, from which the entries of an earlier second are derived.
        pub change_log_max: usize = 262_144,
        /// Maximum size of a UDP datagram in bytes. The default fits every network path. Larger datagrams are
        /// sent only where MTU probes succeed (docs/networking.md#mtu).
        pub datagram_bytes_max: usize = 1_232 => "limits.datagramBytesMax" in 1_200..=65_000,
    }
}

options! {
    /// What users can set of the locks. [`LocksConfig`] has the rest, and its times in microseconds.
    pub struct LockTimes {
        /// A process whose event loop is blocked for this long releases its locks (docs/locks.md).
        pub blocked_max: Duration = ms(30_000) => "locks.blockedMaxMs" in 1_000..=86_400_000,
        /// Treats a member that has been dead this long as exited, so that locks recover after most voters'
        /// hosts are lost (docs/locks.md#when-no-lock-is-granted). During a longer partition, two members can
        /// then hold the same lock. Default never.
        pub presume_dead_after: Option<Duration> = None => "locks.presumeDeadAfterMs" in 10_000..=31_536_000_000,
        /// With `'auto'`, the first member that needs a lock bootstraps the group of voters. With `'manual'`,
        /// only `cluster.bootstrapLocks()` does, which rules out a split brain
        /// (docs/locks.md#bootstrap-manually). Set the same on all members.
        pub bootstrap: Bootstrap = Bootstrap::Auto => "locks.bootstrap",
    }
}

impl LockTimes {
    fn of(config: &LocksConfig) -> LockTimes {
        LockTimes {
            blocked_max: Duration::from_micros(config.blocked_max),
            presume_dead_after: config.presume_dead_after.map(Duration::from_micros),
            bootstrap: if config.is_bootstrap_manual { Bootstrap::Manual } else { Bootstrap::Auto },
        }
    }

    fn within(self, config: LocksConfig) -> LocksConfig {
        let micros = |time: Duration| time.as_micros() as u64;
        LocksConfig {
            blocked_max: micros(self.blocked_max),
            presume_dead_after: self.presume_dead_after.map(micros),
            is_bootstrap_manual: self.bootstrap == Bootstrap::Manual,
            ..config
        }
    }
}

options! {
    /// The configuration of a member. [`Config::check`] checks it.
    #[derive(Clone, PartialEq, Debug)]
    pub struct Config {
        /// The cluster's label. Packets with another one are dropped.
        pub label: String = String::new(),
        /// How records and claims are spread.
        pub gossip: Gossip = Gossip::lan(),
        /// How members notice that others have died.
        pub detector: Detector = Detector::lan(),
        /// How members find and repair differences between their records.
        pub anti_entropy: AntiEntropy = AntiEntropy::lan(),
        /// Outgoing limit for membership and state, in bytes per second including headers. Set the same on
        /// all members, because each forwards the others' writes. Unless you set it, UDP uses at most 4 MB/s
        /// of it and TCP the rest. Heartbeats count but are never delayed, and a new member's initial sync
        /// has a separate 10 MB/s. If set, it is also the default of `messageBytesPerSecondMax`.
        pub bytes_per_second_max: u64 = 250_000_000 => "bandwidth.bytesPerSecondMax" in 10_000..,
        /// The part of `bytes_per_second_max` that datagrams may use. They have no congestion control, so
        /// only a user's setting raises it.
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
        /// background.
        pub join_timeout: Duration = ms(1_000) => "joinTimeoutMs" in 10..=600_000,
        /// Times and counts for locks.
        pub locks: LocksConfig = LockTimes::lan().within(LocksConfig::lan()),
        /// How large and how many things may be.
        pub limits: Limits = Limits::lan(),
        /// Bytes that the host adds to each datagram: 24 if it encrypts, 8 for a checksum.
        pub seal_bytes: usize = 24,
        /// Equal for all members on one machine. Without it, the IP address stands for the machine (`L12`).
        pub host_hash: Option<u64> = None,
        /// The round-trip time that is assumed before any was measured.
        pub rtt_initial: Duration = ms(100),
        /// How many bits the hashes have that stand for records in messages. Simulations let all members have
        /// few, to show that no record gets lost where several share a hash.
        #[doc(hidden)]
        pub hashes: Hashes = Hashes::Whole,
    }
}

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

impl Config {
    /// For members on one machine.
    pub fn local() -> Config {
        let mut c = Config::lan();
        c.detector.patience = ms(2_000);
        c
    }

    /// For members in several regions.
    pub fn wan() -> Config {
        let mut c = Config::lan();
        c.detector.patience = ms(8_000);
        c.rtt_initial = ms(250);
        c.bytes_per_second_max = 256_000;
        // Each level of the relay tree costs a trip between regions, so the tree is wider and has fewer
        // levels.
        c.gossip.relay_width = 5;
        c.locks = LockTimes::lan().within(LocksConfig::wan());
        c
    }

    /// Bytes a second that datagrams may use.
    pub fn datagram_rate(&self) -> u64 {
        self.bytes_per_second_max.min(self.datagram_bytes_per_second_max)
    }

    /// Bytes a second that bulk transfers over streams and all other traffic may use together. None below 10
    /// MB/s: there datagrams carry as much, because a writer sends only one copy of them (`T4`).
    pub fn bulk_rate(&self) -> Option<u64> {
        Some(self.bytes_per_second_max).filter(|rate| *rate >= 10_000_000)
    }

    /// Longest frame on a stream in bytes: the longest value and 64 KiB for everything around it.
    pub fn frame_bytes_max(&self) -> usize {
        self.limits.value_bytes_max + 64 * 1024
    }

    /// Most bytes of messages in one datagram: its limit without seal and header.
    pub fn room(&self) -> usize {
        self.limits.datagram_bytes_max.saturating_sub(self.seal_bytes + crate::wire::HEADER_BYTES)
    }

    /// Most bytes of messages in a datagram that any path carries.
    pub fn base_room(&self) -> usize {
        let bytes = self.limits.datagram_bytes_max.min(BASE_BYTES);
        bytes.saturating_sub(self.seal_bytes + crate::wire::HEADER_BYTES)
    }

    /// Sets an option by the name that users know, from the text of its value. Durations are milliseconds.
    ///
    /// # Errors
    /// [`ConfigError`] if there is no such option, or if the value is not in its range.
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

    /// Checks the fields that have a range.
    ///
    /// # Errors
    /// [`ConfigError`] with the name of the first wrong one.
    pub fn check(&self) -> Result<(), ConfigError> {
        if self.label.len() > 255 {
            return Err(ConfigError { path: "cluster", must: "0..=255 bytes" });
        }
        self.detector.check_ranges()?;
        self.gossip.check_ranges()?;
        self.anti_entropy.check_ranges()?;
        self.limits.check_ranges()?;
        self.check_ranges()
    }
}

/// A seed whose name the host has looked up.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Seed {
    /// The seed as the user wrote it.
    pub name: String,
    /// Its addresses, none if the name service says that the name has none, or why it could not be resolved.
    pub addresses: Result<Vec<SocketAddr>, String>,
}
