//! Rumors (`R1`-`R6`): claims and records that are new here and still told to others. A flush tells a rumor soon after it is born,
//! ticks tell it again while it is hot, and WANT asks for records of which only the id was announced.
//!
//! Everything that leaves goes through [`Rumors::poll_datagram`], one datagram's content at a time, each paid from the
//! [`Budget`]. Two lanes keep members' news apart from users' entries: claims and member records never wait behind entries.

mod content;
pub mod demers;
mod flush;
mod hot;
mod tick;
mod wants;

#[cfg(test)]
mod tests;
#[cfg(test)]
mod tests_cluster;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use crate::budget::{BACKLOG_DELAY_MAX, Budget, Class, DATAGRAM_OVERHEAD};
use crate::config::{Config, Gossip, Interest, Mode};
use crate::entry::{Entry, Key};
use crate::member::{Claim, Member, MemberId};
use crate::metrics::RumorMetrics;
use crate::record::{Record, RumorId};
use crate::rng::Rng;
use crate::roster::Roster;
use crate::time::{Mono, Now, Stamp};
use crate::wire::{HEADER_BYTES, Message, record_message_bytes};

use content::{Content, WaitingParcel};
use flush::Lane;
use hot::{HotList, Item, Rumor, Subject};
use wants::Wants;

/// Hop count of a record sent for a WANT when it is no longer hot (`R4`).
pub const HOP_REQUESTED: u8 = 200;

/// Flushes and ticks of entries leave the budget for this many datagrams to the answers to WANTs, because those carry records that
/// are surely missing. Without this reserve 100 members at 400 updates/s, 100 kB/s and 5 % loss complete 92 % of the updates, with it all.
const RESERVED_FOR_ANSWERS: usize = 2;

/// One datagram's content and its destinations. It fits [`Config::room`], and its bytes are charged to the budget already.
#[derive(Clone, PartialEq, Debug)]
pub struct Parcel {
    /// All get the same content; never empty.
    pub to: Vec<MemberId>,
    /// Records, ids, claims, wants.
    pub messages: Vec<Message>,
    /// The class of the budget to which its bytes were charged.
    pub class: Class,
}

/// The rumors of one member.
pub struct Rumors {
    gossip: Gossip,
    /// Bytes for messages in a datagram.
    room: usize,
    /// Bytes charged per datagram beside its messages.
    overhead: usize,
    hot: HotList,
    lanes: [Lane; 2],
    wants: Wants,
    /// Answers, already paid for.
    replies: VecDeque<Parcel>,
    living: usize,
    spread: Spread,
    /// Fixed random phase of the ticks, drawn with the first rumor.
    tick_phase: Option<Duration>,
    tick_due: Mono,
    tick_number: u16,
    tick_peers: Vec<MemberId>,
    /// Whether the sender of the datagram that is being handled asks to be told by SEEN what was known here already.
    sender_wants_feedback: bool,
    shortage: Option<Shortage>,
    /// What this member has sent and received by flushes, ticks, WANT and IHAVE since its start.
    pub metrics: RumorMetrics,
}

/// A period without a gap of [`BACKLOG_DELAY_MAX`] between two lacks of bandwidth or of room in the hot list.
#[derive(Clone, Copy)]
struct Shortage {
    since: Mono,
    latest: Mono,
}

/// How far payloads are pushed and how long a rumor lives. Both depend on how many members are living.
#[derive(Clone, Copy, PartialEq, Debug)]
struct Spread {
    /// Hops at which the payload is always pushed: h.
    levels: u8,
    /// Probability that the payload is pushed at hop h: q.
    chance: f64,
    /// Ticks a rumor lives: R.
    rounds: u8,
}

impl Spread {
    /// Chooses h and q so that payloads are pushed about `share * living` times: f times at the first hop, f^2 at the second, and so on,
    /// where f is `flush_peers`, or the number of other members if that is smaller. R = ceil(ln N / 3) + 1.
    fn new(living: usize, flush_peers: usize, share: f64) -> Spread {
        let peers = flush_peers.min(living.saturating_sub(1)).max(1) as f64;
        let mut left = share.max(0.0) * living as f64;
        let (mut levels, mut level) = (0u8, peers);
        while left >= level && levels < 32 {
            left -= level;
            level *= peers;
            levels += 1;
        }
        let rounds = (living.max(1) as f64).ln() / 3.0;
        Spread { levels, chance: (left / level).clamp(0.0, 1.0), rounds: rounds.ceil() as u8 + 1 }
    }
}

impl Rumors {
    /// Starts without any rumor.
    pub fn new(config: &Config) -> Rumors {
        Rumors {
            gossip: config.gossip,
            room: config.room(),
            overhead: HEADER_BYTES + config.seal_bytes + DATAGRAM_OVERHEAD,
            hot: HotList::new(&config.limits),
            lanes: [Lane::new(Class::Members), Lane::new(Class::Entries)],
            wants: Wants::new(config.limits.wants_max, config.rtt_initial),
            replies: VecDeque::new(),
            living: 1,
            spread: Spread::new(1, config.gossip.flush_peers, config.gossip.pushed_share),
            tick_phase: None,
            tick_due: Mono::FAR,
            tick_number: 1,
            tick_peers: Vec::new(),
            sender_wants_feedback: false,
            shortage: None,
            metrics: RumorMetrics::default(),
        }
    }

    /// Makes a claim hot; replaces an older one about the same member (`R1`).
    pub fn put_claim(&mut self, now: Now, claim: Claim, rng: &mut Rng) {
        self.insert(now, Rumor::new(Item::Claim(claim), now.mono), 0, rng);
    }

    /// Makes a member record hot; replaces an older one of the same name. `hop`: 0 if it is news of this member, else the hop it
    /// came with + 1 (saturating).
    pub fn put_member(&mut self, now: Now, member: Member, id: RumorId, hop: u8, own: bool, rng: &mut Rng) {
        self.put_record(now, Record::Member(member), id, hop, own, rng);
    }

    /// Makes an entry hot; replaces an older one of the same key. `hop`: 0 if written here, the hop it came with + 1
    /// (saturating), or [`crate::wire::HOP_COLD`] if an anti-entropy session brought it: then only its id is announced. Returns false if too
    /// many entries written here wait for their first flush: this one stays local until anti-entropy finds it.
    pub fn put_entry(
        &mut self,
        now: Now,
        entry: Arc<Entry>,
        id: RumorId,
        hop: u8,
        own: bool,
        rng: &mut Rng,
    ) -> bool {
        if own && !self.hot.has_room_for_own(Subject::Entry(&entry.key)) {
            self.drop_entry(&entry.key);
            self.metrics.unflushed_dropped += 1;
            return false;
        }
        self.put_record(now, Record::Entry(entry), id, hop, own, rng);
        true
    }

    fn put_record(&mut self, now: Now, record: Record, id: RumorId, hop: u8, own: bool, rng: &mut Rng) {
        let whole = match self.gossip.mode {
            Mode::Push => true,
            Mode::Pull => false,
            Mode::PushPull => {
                hop < self.spread.levels || (hop == self.spread.levels && rng.chance(self.spread.chance))
            }
        };
        let (lane, bytes) = (record.tree() as usize, record_message_bytes(&record));
        let large = bytes > self.room;
        let hot = Rumor::new(Item::Record(record, id), now.mono);
        let bytes = bytes as u32;
        self.insert(now, Rumor { hop, bytes, large, whole: whole && !large, own, ..hot }, lane, rng);
    }

    fn insert(&mut self, now: Now, hot: Rumor, lane: usize, rng: &mut Rng) {
        let dropped = self.hot.insert(hot);
        self.record_shortage(now.mono, dropped);
        self.metrics.hot_dropped += dropped;
        self.lanes[lane].schedule(now.mono, &self.gossip, rng);
        let interval = self.gossip.interval;
        let phase = *self.tick_phase.get_or_insert_with(|| rng.up_to(interval));
        if self.tick_due == Mono::FAR {
            self.tick_due = next_tick(now.mono, phase, interval);
        }
    }

    /// Records that `count` rumors were dropped or not sent, for lack of bandwidth or of room in the hot list.
    fn record_shortage(&mut self, now: Mono, count: u64) {
        if count > 0 {
            let since = self
                .shortage
                .filter(|shortage| now.since(shortage.latest) <= BACKLOG_DELAY_MAX)
                .map_or(now, |s| s.since);
            self.shortage = Some(Shortage { since, latest: now });
        }
    }

    /// Forgets the claim about `id`.
    pub fn drop_claim(&mut self, id: MemberId) {
        self.hot.remove_about(Subject::Claim(id));
    }

    /// Forgets the rumors about entries whose stamp is `stamp` or earlier (`S7`).
    pub fn drop_entries_until(&mut self, stamp: Stamp) {
        for number in self.hot.entries_until(stamp) {
            self.hot.remove(number);
        }
    }

    /// Forgets the rumor about `key`, because a version that is no rumor replaced its entry. Nobody can send the old version any more, so
    /// members would go on asking for it, and as each WANT gives a rumor one more round (`R3`), it would never grow cold.
    pub fn drop_entry(&mut self, key: &Key) {
        self.hot.remove_about(Subject::Entry(key));
    }

    /// Forgets the rumor about the member record of this name unless its id is `id`; [`Rumors::drop_entry`] has the reason.
    pub fn drop_member(&mut self, name: &Arc<str>, id: RumorId) {
        let subject = Subject::Member(name);
        if !self.hot.carries(subject, id) {
            self.hot.remove_about(subject);
        }
    }

    /// `from` announced records that are missing here (`R4`): asks it for each, or makes it the next member to ask if another one was
    /// asked already. Large records are not asked for here; `transfer` fetches them over a stream (`R6`).
    pub fn handle_ihave(&mut self, now: Now, from: MemberId, unknown: &[RumorId]) {
        for &id in unknown {
            self.wants.handle_announced(now.mono, from, id);
        }
    }

    /// A record arrived, known or not: nobody needs to be asked for it any more.
    pub fn handle_arrived(&mut self, _now: Now, id: RumorId) {
        self.wants.stop_asking(id);
    }

    /// Whether others are to tell this member by SEEN which of its rumors they knew already.
    pub fn wants_feedback(&self) -> bool {
        matches!(self.gossip.interest, Interest::Demers { feedback: true, .. })
    }

    /// Records whether the sender of the datagram handled next wants SEEN for rumors that are known here.
    pub fn set_sender_feedback(&mut self, wants_feedback: bool) {
        self.sender_wants_feedback = wants_feedback;
    }

    /// `from` sent a record as a rumor that this member already had. If `from` wants feedback, SEEN tells it.
    pub fn handle_known_record(&mut self, from: MemberId, id: RumorId) {
        self.handle_known_ids(from, &[id]);
    }

    /// `from` announced ids of records that this member already had. If `from` wants feedback, SEEN tells it.
    pub fn handle_known_ids(&mut self, from: MemberId, known: &[RumorId]) {
        if self.sender_wants_feedback {
            self.wants.queue_seen(from, known);
        }
    }

    /// SEEN: another member had these records before this one told it of them. Only Demers' rules use this feedback.
    pub fn handle_seen(&mut self, _now: Now, ids: &[RumorId]) {
        if self.wants_feedback() {
            for id in ids {
                if let Some(hot) = self.hot.by_id_mut(*id) {
                    hot.seen = hot.seen.saturating_add(1);
                }
            }
        }
    }

    /// WANT: sends `from` the records that it asks for (`R4`), from the hot list or else from `find`. Leaves out what the budget does not
    /// allow and records that do not fit a datagram. An id that is named twice is answered once.
    pub fn handle_want(
        &mut self,
        now: Now,
        from: MemberId,
        ids: &[RumorId],
        budget: &mut Budget,
        find: &mut dyn FnMut(RumorId) -> Option<Record>,
    ) {
        let mut contents = [Content::new(self.room), Content::new(self.room)];
        let mut answered = BTreeSet::new();
        let tick = self.tick_number;
        for &id in ids.iter().filter(|&&id| answered.insert(id)) {
            let hot = self.hot.by_id_mut(id).and_then(|hot| {
                hot.count_want(tick);
                hot.as_record().map(|record| (hot.hop, record))
            });
            let Some((hop, record)) = hot.or_else(|| find(id).map(|record| (HOP_REQUESTED, record))) else {
                continue;
            };
            let lane = record.tree() as usize;
            let bytes = record_message_bytes(&record);
            if bytes > self.room {
                continue;
            }
            if !contents[lane].fits_record(bytes) {
                let full = std::mem::replace(&mut contents[lane], Content::new(self.room));
                self.reply(now, from, lane, full, budget);
            }
            contents[lane].add_record(hop, record, bytes);
        }
        for (lane, content) in contents.into_iter().enumerate() {
            self.reply(now, from, lane, content, budget);
        }
    }

    fn reply(&mut self, now: Now, to: MemberId, lane: usize, content: Content, budget: &mut Budget) {
        if content.is_empty() {
            return;
        }
        let class = self.lanes[lane].class;
        let records = content.records() as u64;
        if budget.try_spend(now.mono, class, content.bytes + self.overhead) {
            self.metrics.records_sent += records;
            self.replies.push_back(Parcel { to: vec![to], messages: content.into_messages(), class });
        } else {
            self.record_shortage(now.mono, records);
            self.metrics.wants_unanswered += records;
        }
    }

    /// Sets the longest recent round-trip time. A WANT is repeated after 1.1 times that and 20 ms.
    pub fn set_rtt(&mut self, rtt_max: Duration) {
        self.wants.set_rtt(rtt_max);
    }

    /// When [`Rumors::handle_timeout`] and [`Rumors::poll_datagram`] are to be called next: for a flush, a tick, a WANT to be repeated,
    /// or because the budget allows to send again.
    pub fn deadline(&self) -> Mono {
        let lanes = self.lanes.iter().map(Lane::deadline).min().unwrap_or(Mono::FAR);
        let asks = if self.wants.outbox_is_empty() { Mono::FAR } else { self.wants.tokens_at };
        lanes.min(asks).min(self.wants.deadline()).min(self.tick_due)
    }

    /// Repeats WANTs that were not answered in time (`R4`). Flushes and ticks that are due leave with the next
    /// [`Rumors::poll_datagram`].
    pub fn handle_timeout(&mut self, now: Now, _roster: &Roster, _rng: &mut Rng) {
        self.metrics.wants_given_up += self.wants.handle_timeout(now.mono);
    }

    /// The next datagram's content that may leave now. Cheap when nothing is due.
    pub fn poll_datagram(
        &mut self,
        now: Now,
        roster: &Roster,
        budget: &mut Budget,
        rng: &mut Rng,
    ) -> Option<Parcel> {
        if roster.living() != self.living {
            self.living = roster.living();
            self.spread = Spread::new(self.living, self.gossip.flush_peers, self.gossip.pushed_share);
        }
        if let Some(reply) = self.replies.pop_front() {
            return Some(reply);
        }
        if let Some(parcel) = self.poll_wants(now.mono, budget) {
            return Some(parcel);
        }
        if now.mono >= self.tick_due {
            self.start_tick(now.mono, roster, rng);
        }
        let [members, entries] = &mut self.lanes;
        if entries.is_due(now.mono) {
            members.bring_forward(now.mono);
        }
        for lane in 0..self.lanes.len() {
            if let Some(parcel) = self.poll_lane(lane, now.mono, roster, budget, rng) {
                return Some(parcel);
            }
        }
        None
    }

    fn poll_wants(&mut self, now: Mono, budget: &mut Budget) -> Option<Parcel> {
        if self.wants.outbox_is_empty() {
            return None;
        }
        // Room for one id each in WANT and SEEN.
        let least = self.overhead + 2 * content::ids_bytes(1);
        let available = budget.available(now, Class::Entries);
        if available < least {
            self.wants.tokens_at = budget.available_at(now, Class::Entries, least);
            return None;
        }
        let asks = self.wants.poll(self.room.min(available - self.overhead))?;
        budget.spend(now, Class::Entries, asks.bytes + self.overhead);
        self.metrics.wants_sent += asks.wanted as u64;
        Some(Parcel { to: vec![asks.to], messages: asks.messages, class: Class::Entries })
    }

    fn poll_lane(
        &mut self,
        lane: usize,
        now: Mono,
        roster: &Roster,
        budget: &mut Budget,
        rng: &mut Rng,
    ) -> Option<Parcel> {
        loop {
            let mut pending = match self.lanes[lane].pending.take() {
                Some(pending) => pending,
                None => {
                    let flush = self.flush_is_ready(lane, now, roster, rng);
                    let state = &mut self.lanes[lane];
                    // Flushes and ticks that wait for tokens take turns, so that neither starves the other.
                    state.built_tick_last = !state.tick.is_empty() && (!flush || !state.built_tick_last);
                    match state.built_tick_last {
                        true => self.build_tick(lane, now, budget),
                        false if flush => self.build_flush(lane, now, budget, rng),
                        false => return None,
                    }
                }
            };
            // There is nobody to tell, or every rumor in it went cold meanwhile.
            if pending.to.is_empty() || pending.content.is_empty() {
                continue;
            }
            let bytes = pending.content.bytes + self.overhead;
            let mut paid = 0;
            let keep = if lane == 1 { RESERVED_FOR_ANSWERS * (self.room + self.overhead) } else { 0 };
            while paid < pending.to.len() && budget.try_spend_keeping(now, pending.class, bytes, keep) {
                paid += 1;
            }
            if paid == 0 {
                let state = &mut self.lanes[lane];
                state.tokens_at = budget.available_at(now, pending.class, bytes + keep);
                state.stalled = true;
                state.pending = Some(pending);
                return None;
            }
            let (records, ids) = (pending.content.records() as u64, pending.content.ids() as u64);
            self.metrics.records_sent += records * paid as u64;
            self.metrics.ids_sent += ids * paid as u64;
            let class = pending.class;
            if paid == pending.to.len() {
                return Some(Parcel { to: pending.to, messages: pending.content.into_messages(), class });
            }
            let rest = pending.to.split_off(paid);
            let parcel = Parcel { to: pending.to, messages: pending.content.clone().into_messages(), class };
            self.lanes[lane].pending = Some(WaitingParcel { to: rest, content: pending.content, class });
            return Some(parcel);
        }
    }

    /// Whether this member cannot keep up: an entry written here waits for its first flush for longer than [`BACKLOG_DELAY_MAX`], or for as long
    /// WANTs have gone unanswered or rumors had to leave the hot list early, so that others lack what was written here.
    pub fn backlogged(&self, now: Now) -> bool {
        let lasting_shortage = self.shortage.is_some_and(|shortage| {
            shortage.latest.since(shortage.since) > BACKLOG_DELAY_MAX
                && now.mono.since(shortage.latest) <= BACKLOG_DELAY_MAX
        });
        lasting_shortage || self.backlog_age(now) > BACKLOG_DELAY_MAX
    }

    /// How long the oldest entry written here has waited for its first flush; zero if none waits.
    pub fn backlog_age(&self, now: Now) -> Duration {
        self.hot.oldest_own_waiting().map_or(Duration::ZERO, |since| now.mono.since(since))
    }

    /// Whether this member still tells others of entries. Those that travel along the relay tree do not count.
    pub fn is_spreading_entries(&self) -> bool {
        self.hot.has_entries()
    }

    /// How many claims and records are hot, including entries written here that wait for their first flush.
    pub fn hot(&self) -> usize {
        self.hot.len()
    }
}

/// The first time after `now` that is `phase` after a multiple of `interval`.
fn next_tick(now: Mono, phase: Duration, interval: Duration) -> Mono {
    let interval = (interval.as_nanos() as u64).max(1);
    let phase = phase.as_nanos() as u64 % interval;
    let passed = (now.0 % interval + interval - phase) % interval;
    Mono(now.0.saturating_add(interval - passed))
}
