//! Arbitrary valid values of the protocol, from a seed. Edges are likelier than the middle.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use hearsay_locks::types::{Ballot, LastVote, SyncEntry, Term, VotedTerms};
use hearsay_locks::{Body, Holders, LockMessage};
use hearsay_proto::entry::{Entry, Version};
use hearsay_proto::history::{Birth, Births};
use hearsay_proto::member::{
    Accuser, Generation, Incarnation, Liveness, Member, MemberId, Profile, Statement, Tags,
};
use hearsay_proto::record::{Record, RumorId, Tree};
use hearsay_proto::rng::Rng;
use hearsay_proto::time::{Second, Stamp};
use hearsay_proto::wire::{
    AckFlags, AnswerStatus, Beat, Cluster, Compared, CoverageRow, CoverageRows, DiffItem, Directories, Field,
    ForcedTerm, Framing, GapReport, Header, KeyVersion, LastVoter, Limits, ListRange, ListTag, LogId,
    LogReport, LogScope, LoopStatus, LostProcess, Message, Page, PolledKey, ProcessRecord, QuorumReport,
    RelayGroup, Required, Roots, SavedTerm, SavedVoter, SavedVoters, Span, Survivors, VoterRecord, WalkItem,
    WriteList, WriteRow, append_to_batch, begin, encode_message,
};

/// Makes arbitrary values; equal seeds make equal values.
#[derive(Clone, Debug)]
pub struct Maker {
    /// Source of all choices.
    pub rng: Rng,
    /// Wall-clock time around which stamps and generations lie, ms.
    pub wall_ms: u64,
}

/// Wall-clock time of all targets' start, ms since the epoch.
pub const WALL_START_MS: u64 = 1_800_000_000_000;

/// A type of which [`Maker::any`] makes values.
pub trait Any: Sized {
    fn any(maker: &mut Maker) -> Self;
}

/// Says for each type how a value is made.
macro_rules! made {
    ($($Type:ty: |$maker:ident| $value:expr;)*) => {
        $(impl Any for $Type {
            fn any($maker: &mut Maker) -> $Type {
                $value
            }
        })*
    };
}

/// Makes structs field by field, until the wire allows one.
macro_rules! made_of {
    ($($Type:ident { $($field:ident),* })*) => {
        made! { $($Type: |maker| maker.valid(|maker| $Type { $($field: maker.any()),* });)* }
    };
}

made! {
    bool: |maker| maker.one_in(2);
    u8: |maker| maker.small() as u8;
    u16: |maker| maker.small() as u16;
    u32: |maker| maker.small() as u32;
    u64: |maker| maker.number();
    [u32; 16]: |maker| std::array::from_fn(|_| maker.rng.u32());
    Arc<[u8]>: |maker| maker.bytes(900);
    // Names are few, so that records conflict.
    Arc<str>: |maker| {
        if maker.one_in(4) { maker.text(256).into() } else { format!("m{}", maker.rng.below(8)).into() }
    };
    Tags: |maker| (0..maker.rng.below(4)).map(|_| (maker.text(30), maker.text(120))).collect();
    // Most ids are of a small population, so that messages refer to each other.
    MemberId: |maker| MemberId(if maker.one_in(4) { maker.number().max(1) } else { 1 + maker.below(8) });
    Stamp: |maker| {
        let near = maker.wall_ms.saturating_sub(5_000) + maker.below(10_000);
        Stamp(if maker.one_in(4) { maker.number() } else { near << 16 | maker.below(1 << 16) })
    };
    Second: |maker| Second((maker.wall_ms / 1000 - maker.below(8)) as u32);
    Generation: |maker| {
        let near = maker.wall_ms - maker.below(4);
        Generation(if maker.one_in(4) { maker.number() & Generation::MAX.0 } else { near })
    };
    Incarnation: |maker| Incarnation(maker.small());
    SocketAddr: |maker| {
        let (host, port) = (maker.rng.u32(), maker.rng.u32() as u16);
        if maker.one_in(3) {
            (Ipv6Addr::from(u128::from(host) << 96 | 1), port).into()
        } else {
            (Ipv4Addr::from(host), port).into()
        }
    };
    Tree: |maker| maker.pick([Tree::Members, Tree::Entries]);
    Liveness: |maker| maker.pick([Liveness::Alive, Liveness::Suspect, Liveness::Dead, Liveness::Left]);
    Compared: |maker| maker.pick([Compared::Not, Compared::Equal, Compared::Differ, Compared::Far]);
    AnswerStatus: |maker| maker.pick([AnswerStatus::Ok, AnswerStatus::None, AnswerStatus::Error]);
    Arc<Profile>: |maker| Arc::new(maker.any());
    Entry: |maker| if maker.one_in(6) { maker.reserved() } else { maker.entry() };
    Record: |maker| {
        let tree = maker.any();
        maker.record(tree)
    };
    Page: |maker| {
        let tree = maker.any();
        let records = (0..maker.rng.below(6)).map(|_| maker.record(tree)).collect();
        let statements = if tree == Tree::Members { maker.any() } else { Vec::new() };
        Page { tree, from: maker.any(), next: maker.any(), last: maker.any(), records, statements }
    };
    ListRange: |maker| {
        let mut tags: Vec<ListTag> = maker.any();
        tags.sort_unstable();
        let (a, b): (u16, u16) = if maker.one_in(4) { (0, u16::MAX) } else { maker.any() };
        let (first, last) = (tags.first().map_or(a, |tag| tag.bucket), tags.last().map_or(a, |tag| tag.bucket));
        ListRange { first: first.min(b), last: last.max(b), tags }
    };
    Cluster: |maker| {
        let mut ids: Vec<u64> = (0..maker.rng.below(5)).map(|_| 1 + maker.below(20)).collect();
        ids.sort_unstable();
        ids.dedup();
        Cluster {
            refused: maker.one_in(4),
            full: maker.one_in(4),
            named: maker.any(),
            known: maker.any(),
            name: maker.any(),
            ids,
        }
    };
    Term: |maker| {
        let mut voters: Vec<MemberId> = (0..1 + maker.rng.below(5)).map(|_| maker.any()).collect();
        voters.sort_unstable();
        voters.dedup();
        let (group, number) = (1 + maker.time(), 1 + maker.time());
        Term { group, number, coordinator: voters[0], voters, base: maker.time(), merged_into: None }
    };
    Message: |maker| {
        let kind = maker.pick(MESSAGES);
        maker.valid(kind)
    };
    LogScope: |maker| {
        let lock = LogScope::Lock(maker.any());
        maker.pick([LogScope::Own, LogScope::AllLocks, lock])
    };
    Required: |maker| if maker.one_in(3) { Required::Log(maker.any()) } else { Required::Write(maker.any()) };
    Box<LockMessage>: |maker| {
        let body = maker.pick(LOCKS)(maker);
        Box::new(LockMessage { group: 1 + maker.time(), term: 1 + maker.time(), body })
    };
}

made_of! {
    RumorId { bucket, tag }
    Version { stamp, writer }
    GapReport { is_stale, is_partial, term }
    PolledKey { key_hash, version, tag }
    KeyVersion { key_hash, version }
    LogId { owner, scope }
    LogReport { until, is_for_all_locks }
    WriteRow { position, left_ms, member, required }
    WriteList { log, after, until, rows }
    Accuser { id, phi64 }
    Statement { id, incarnation, liveness, accusers }
    Profile { name, generation, id, revision, address, tags }
    Member { profile, incarnation, liveness }
    AckFlags { to_beat, watched, members, entries }
    Roots { members, entries, live_count }
    Beat { seq, clock, settle_secs, once, deaf, roots }
    WalkItem { level, index, children }
    DiffItem { level, index, bitmap, children }
    Span { first, last }
    RelayGroup { records, span }
    QuorumReport { is_blocked, can_bootstrap, is_synced, lacks_seeds, is_truncated, view, token_floor, term, lost }
    LostProcess { is_voter, has_exited, id, record }
    ProcessRecord { name, address }
    ForcedTerm { term, view }
    VoterRecord { has_exited, counts_as_exited, is_removed, id, record }
}

impl Any for ListTag {
    fn any(maker: &mut Maker) -> ListTag {
        ListTag { bucket: maker.any(), tag: maker.any(), version: maker.any() }
    }
}

impl<T: Any> Any for Option<T> {
    fn any(maker: &mut Maker) -> Option<T> {
        maker.one_in(2).then(|| maker.any())
    }
}

impl<T: Any> Any for Vec<T> {
    fn any(maker: &mut Maker) -> Vec<T> {
        let count = if maker.one_in(32) { 40 } else { maker.rng.below(5) };
        (0..count).map(|_| maker.any()).collect()
    }
}

impl<A: Any, B: Any> Any for (A, B) {
    fn any(maker: &mut Maker) -> (A, B) {
        (maker.any(), maker.any())
    }
}

/// All kinds of messages.
const MESSAGES: [fn(&mut Maker) -> Message; 77] = [
    |m| Message::Beat(m.any()),
    |m| Message::Ack { seq: m.any(), flags: m.any(), origin: m.any() },
    |m| Message::Ping { seq: m.any(), origin: m.any() },
    |m| Message::PingVia { seq: m.any(), target: m.any() },
    |m| Message::Receipt { seq: m.any() },
    |m| Message::Claims(m.any()),
    |m| Message::Record { hop: m.any(), record: m.any() },
    |m| Message::IHave { repair: m.any(), large: m.any(), ids: m.any() },
    |m| Message::Want { repair: m.any(), large: m.any(), ids: m.any() },
    |m| Message::Hello { cookie: m.any(), spread: m.any(), member: m.any() },
    |m| Message::Challenge { cookie: m.any() },
    |m| Message::Welcome { member: m.any(), peers: m.any() },
    |m| Message::Pull { tree: m.any(), cursor: m.any() },
    |m| Message::Page(m.any()),
    |m| Message::Walk { seq: m.any(), tree: m.any(), settled: m.any(), salt: m.any(), items: m.any() },
    |m| Message::Diff { seq: m.any(), tree: m.any(), settled: m.any(), items: m.any() },
    |m| Message::List { seq: m.any(), tree: m.any(), settled: m.any(), ranges: m.any() },
    |m| Message::Busy { tree: m.any(), id: m.any() },
    |m| Message::Poll(m.any()),
    |m| Message::Seen(m.any()),
    |m| Message::Reserve { key_hash: m.any(), stamp: m.any(), held: m.any() },
    |m| Message::Reserved { key_hash: m.any(), highest: m.any(), held: m.any() },
    |m| Message::Direct { seq: m.any(), topic: m.any(), payload: m.any() },
    |m| Message::DirectTo { to: m.any(), seq: m.any(), topic: m.any(), payload: m.any() },
    |m| Message::Done { seq: m.any() },
    |m| Message::Answer { query: m.any(), status: m.any(), payload: m.any() },
    |m| Message::History { unused: m.any(), table: m.any() },
    |m| Message::Part { last: m.any(), bytes: m.any() },
    |m| Message::Relay { number: m.any(), groups: m.any() },
    |m| Message::Relayed { refused: m.any(), numbers: m.any() },
    |m| Message::Reach { asks: m.any(), nonce: m.any(), to: m.any() },
    |m| Message::Padding { bytes: m.rng.below(900) },
    |m| Message::Cluster(m.any()),
    |m| Message::Leaving(m.any()),
    |m| Message::Inquiry { name: m.any(), address: m.any() },
    |m| Message::ClockReport { wall_ms: m.any() },
    |_| Message::NoStream,
    |m| Message::LoopbackRejected { remote: m.any() },
    |_| Message::RumorPoll,
    |m| {
        let mut entries = Vec::new();
        (0..m.below(4)).for_each(|_| append_to_batch(&m.any(), &mut entries));
        Message::Batch { span: m.any(), entries: if m.one_in(8) { m.any() } else { entries.into() } }
    },
    |m| Message::BatchAck { refused: m.any() },
    |_| Message::Repair,
    |_| Message::StoreFull,
    |m| Message::PollKeys(m.any()),
    |m| Message::Awaits(vec![m.any()]),
    |m| Message::NoRoom { key_hash: m.any(), version: m.any() },
    |m| {
        let members = (0..m.below(4)).map(|_| SavedVoter { id: m.any(), name: m.any() }).collect();
        let (given_up, former_ids) = (vec![m.any()], vec![m.any()]);
        Message::Survivors(Survivors { base: m.number(), members, given_up, former_ids })
    },
    |m| {
        let voters = (0..m.below(4)).map(|_| SavedVoter { id: m.any(), name: m.any() }).collect();
        let (given_up, former_ids) = ((0..m.below(3)).map(|_| m.any()).collect(), vec![m.any()]);
        let (is_request, is_current, group, base) = (m.any(), m.any(), m.number(), m.number());
        let report = SavedVoters { is_request, is_current, group, base, voters, given_up, former_ids };
        Message::SavedVoters(report)
    },
    |m| {
        let (own, oldest) = (Birth::of_group(m.number()), Birth::of_group(m.number()));
        let unused = m.one_in(2).then(|| ((m.number(), m.number()), (m.number(), m.number())));
        Message::Births { group: m.number(), births: Births { own, oldest, unused } }
    },
    |m| Message::CoveragePoll { writers: m.any(), keys: m.any() },
    |m| {
        let [writers, keys] = [(); 2].map(|()| {
            (0..m.below(4)).map(|_| CoverageRow { id: m.number(), until: m.any(), used: m.any() }).collect()
        });
        let rows = CoverageRows { began: m.any(), evicted: m.any(), expired: m.any(), writers, keys };
        Message::Coverage { taken: m.any(), rows: Box::new(rows) }
    },
    |m| Message::GroupsMerged { confirmed: m.any() },
    |m| Message::QuorumPoll { asked: m.number(), forced: m.any::<Option<ForcedTerm>>().map(Box::new) },
    |m| Message::QuorumReport { asked: m.number(), report: Box::new(m.any()) },
    |m| Message::Covered {
        member: m.any(),
        expired: m.any(),
        writers: (0..m.below(4)).map(|_| (m.any(), m.any())).collect(),
    },
    |m| Message::VoterPoll { id: m.any() },
    |m| Message::VoterRecord(m.any()),
    |m| {
        let terms = m.any::<Option<Term>>().map(|current| VotedTerms { current, accepted: None });
        let [exited, left] = [(); 2].map(|()| (0..m.below(4)).map(|_| m.any()).collect());
        Message::SavedTerm(Box::new(SavedTerm { terms, exited, left }))
    },
    |m| {
        let voters = (0..m.below(4))
            .map(|_| LastVoter {
                is_given_up: m.any(),
                id: m.any(),
                needed_until: m.number(),
                holder: m.any(),
            })
            .collect();
        Message::Directories(Box::new(Directories {
            is_request: m.any(),
            asked: m.number(),
            base: m.number(),
            voters,
        }))
    },
    |_| Message::SeedMinority,
    |_| Message::GapPoll,
    |m| Message::GapReport(Box::new(m.any())),
    |m| Message::CatchUpOffer { finished: m.below(3) as u32, report: Box::new(m.any()) },
    |m| Message::CatchUpWant { gap: m.below(3) as u32 },
    |m| Message::RoundTrip { millis: m.any() },
    |m| {
        let (phase, seen) = (m.below(6) as u32, m.below(2) as u32);
        let (wants_ack, blocked_ms, features) = (m.any(), m.any(), m.any());
        Message::EventLoop(LoopStatus { wants_ack, phase, seen, blocked_ms, features })
    },
    |m| {
        let (skips_offers, skips_wants) = (m.any(), m.any());
        Message::PartialList { skips_offers, skips_wants, seq: m.any(), settled: m.any(), ranges: m.any() }
    },
    |m| Message::Locks(m.any()),
    |m| Message::LocksAfter { lists: m.any(), message: m.any() },
    |m| Message::WritesPoll { is_long: m.any(), log: m.any(), after: m.any(), until: m.any() },
    |m| Message::Writes(Box::new(m.any())),
    |m| Message::WritesWant { is_stalled: m.any(), versions: m.any() },
    |m| Message::WritesRecord(m.any()),
    |m| Message::WritesAbsent(m.any()),
    |m| Message::WritesReport(m.any()),
    |m| Message::WritesCopied(m.any()),
    |m| Message::HybridClock(m.any()),
];

/// Most kinds of messages about locks.
const LOCKS: [fn(&mut Maker) -> Body; 21] = [
    |m| Body::Ask { urgent: m.any(), bootstrap_at: m.one_in(2).then(|| m.time()) },
    |m| Body::Nothing { agrees: m.one_in(2).then(|| m.time()) },
    |m| Body::Term(m.any()),
    |m| Body::Handover(m.any(), Holders::These(vec![m.any()])),
    |m| {
        let holders = m.one_in(2).then_some(Holders::TooMany);
        let next = m.any::<Option<MemberId>>().into_iter().collect();
        Body::Renew { sent: m.time(), heard: m.time(), next, busy: m.any(), list: 1, holders }
    },
    |m| Body::Prepare { ballot: m.ballot(), gone: vec![m.any()] },
    |m| {
        let accepted = m.one_in(2).then(|| (m.ballot(), m.any()));
        Body::Promise { ballot: m.ballot(), accepted, holders: None, forgot: m.any() }
    },
    |m| Body::Accept { ballot: m.ballot(), term: m.any() },
    |m| Body::Accepted { ballot: m.ballot() },
    |m| {
        let live = (0..m.below(4)).map(|n| SyncEntry { request: n, key: u128::from(m.number()), token: n });
        Body::Sync { live: live.collect(), at: m.time(), next: 4 }
    },
    |m| Body::Beat { at: m.time(), sum: m.any() },
    |m| Body::Lock { at: m.time(), request: m.time(), key: u128::from(m.number()) },
    |m| Body::Done { at: m.time(), request: m.time() },
    |m| {
        let vote = LastVote { id: m.any(), group: m.time(), number: m.time(), accepted: m.any() };
        Body::Former(vote)
    },
    |m| Body::Withdraw { asked: m.time() },
    |m| Body::Extend { asked: m.time(), by: m.time() },
    |m| Body::NeedsGroup { permitted: m.any() },
    |m| Body::Caller { id: m.any() },
    |_| Body::CaughtUp,
    |m| Body::Silent { voter: m.any(), duration: m.time() },
    |_| Body::Leaves,
];

impl Maker {
    /// From a number.
    pub fn new(seed: u64) -> Maker {
        Maker { rng: Rng::from_number(seed), wall_ms: WALL_START_MS }
    }

    /// An arbitrary value of any type that messages have.
    pub fn any<T: Any>(&mut self) -> T {
        T::any(self)
    }

    /// Makes values until the wire allows one.
    fn valid<T: for<'a> Field<'a>>(&mut self, make: impl Fn(&mut Maker) -> T) -> T {
        loop {
            let value = make(self);
            if value.check(&Limits { value_bytes_max: 900 }).is_ok() {
                return value;
            }
        }
    }

    pub(crate) fn one_in(&mut self, n: usize) -> bool {
        self.rng.below(n) == 0
    }

    pub(crate) fn below(&mut self, n: usize) -> u64 {
        self.rng.below(n) as u64
    }

    pub(crate) fn pick<T: Copy, const N: usize>(&mut self, of: [T; N]) -> T {
        of[self.rng.below(N)]
    }

    /// A number of any magnitude.
    pub(crate) fn number(&mut self) -> u64 {
        let shift = self.rng.below(64) as u32;
        match self.rng.below(8) {
            0 => 0,
            1 => u64::MAX,
            2 => (1u64 << shift).wrapping_sub(1),
            3 => 1u64 << shift,
            _ => self.rng.u64() >> shift,
        }
    }

    /// One of a few numbers, or any.
    pub(crate) fn small(&mut self) -> u64 {
        if self.one_in(4) { self.number() } else { self.below(4) }
    }

    /// Times, requests and tokens of locks are below 2^53.
    fn time(&mut self) -> u64 {
        self.number() >> 11
    }

    fn ballot(&mut self) -> Ballot {
        Ballot(self.rng.u32() >> 2, self.any())
    }

    fn text(&mut self, bytes_max: usize) -> String {
        let length = if self.one_in(16) { bytes_max } else { self.rng.below(bytes_max.min(20) + 1) };
        let mut text = String::new();
        while text.len() < length {
            let c = self.pick(['a', 'z', '0', '-', 'ü', '木', '🦀']);
            text.push(if text.len() + c.len_utf8() > length { '.' } else { c });
        }
        text
    }

    fn bytes(&mut self, bytes_max: usize) -> Arc<[u8]> {
        let length = if self.one_in(16) { bytes_max } else { self.rng.below(bytes_max.min(64) + 1) };
        let mut bytes = vec![0u8; length];
        self.rng.fill(&mut bytes);
        bytes.into()
    }

    fn record(&mut self, tree: Tree) -> Record {
        match tree {
            Tree::Members => Record::Member(self.any()),
            Tree::Entries => Record::Entry(Arc::new(self.any())),
        }
    }

    /// An entry of a user; keys are few.
    fn entry(&mut self) -> Entry {
        let mut key = match self.rng.below(8) {
            0 => self.bytes(512).to_vec(),
            1 => vec![0, self.pick(*b"bqx"), 1, 0, 0, 0, 0, 0, 0, 0, 9, 0, 0, 0],
            _ => format!("k{}", self.rng.below(16)).into_bytes(),
        };
        if key.is_empty() {
            key.push(1);
        }
        let tombstone = self.one_in(4);
        let value = if tombstone { Arc::default() } else { self.any() };
        Entry { key: key.into(), value, version: self.any(), tombstone, ttl_ms: self.any() }
    }

    /// A broadcast or query of a member, mostly whole; numbers are few, so that they fill each other's gaps.
    fn reserved(&mut self) -> Entry {
        let version: Version = self.any();
        let (letter, topic) = if self.one_in(2) { (b'b', b't') } else { (b'q', b'q') };
        let number = self.rng.below(8) as u32;
        let mut key = vec![0, letter];
        key.extend_from_slice(&version.writer.0.to_le_bytes());
        key.extend_from_slice(&number.to_le_bytes());
        let mut value = vec![2, b'm', b'1', 1, 0, topic];
        let (first, timeout_ms) = (self.rng.below(3) as u32, self.rng.below(3_000) as u32);
        value.extend_from_slice(&if letter == b'b' { first } else { timeout_ms }.to_le_bytes());
        value.extend_from_slice(&[0, 0, 7, 7]);
        if self.one_in(6) {
            value.truncate(self.rng.below(value.len()));
        }
        Entry { key: key.into(), value: value.into(), version, tombstone: false, ttl_ms: None }
    }

    /// A header of this version.
    pub fn header(&mut self) -> Header {
        Header { flags: self.number() as u8, ..Header::new(self.rng.u32() as u16, MemberId(self.number())) }
    }

    /// A valid datagram or frame with up to seven messages.
    pub fn packet(&mut self, header: &Header, framing: Framing) -> Vec<u8> {
        let mut buf = Vec::new();
        begin(header, &mut buf);
        for _ in 0..self.rng.below(8) {
            let message: Message = self.any();
            assert!(encode_message(&message, &mut buf, framing), "{message:?}");
        }
        buf
    }

    /// Arbitrary bytes, at most `bytes_max`.
    pub fn noise(&mut self, bytes_max: usize) -> Vec<u8> {
        let mut bytes = vec![0u8; self.rng.below(bytes_max + 1)];
        self.rng.fill(&mut bytes);
        bytes
    }
}
