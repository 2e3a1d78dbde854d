//! The logs of other senders: for each, the next number to deliver, the chunks retained for repairs, and the
//! *early* chunks that arrived out of order.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use hearsay_base::Backoff;
use hearsay_base::tables::make_room;
use hearsay_base::time::Mono;
use hearsay_proto::RoundTrip;
use hearsay_proto::member::MemberId;

use super::RetainedChunks;
use crate::chunk::{Chunk, ChunkName};
use crate::ring::Ring;

/// Maximum senders remembered. Beyond it, the least recently seen is evicted.
const SENDERS_MAX: usize = 16_384;
/// Maximum total bytes of chunks buffered out of order. Beyond this, the receiver stops waiting for a
/// sender's missing messages and reports them as lost.
pub const OUT_OF_ORDER_BYTES_MAX: usize = 32 << 20;
/// Delay before the first request for missing messages, and between further requests.
const REPAIR_DELAY: Duration = Duration::from_millis(20);
pub const REPAIR_RETRY_DELAY: Duration = Duration::from_millis(300);
/// Backoff between requests for missing messages. The delay doubles after every eight requests.
const REPAIR_BACKOFF: Backoff = Backoff::with_doublings(REPAIR_RETRY_DELAY, 4);
/// Missing messages are given up as lost after this time, if enough peers have responded that they lack them
/// too.
const GAP_TIMEOUT: Duration = Duration::from_secs(5);
/// How many peers must respond that they lack the missing messages too, before these are given up as lost.
const REFUSALS_NEEDED: usize = 8;
/// The limit of a request whose response may turn out to be redundant.
const SMALL_REQUEST_BYTES: u64 = 128 << 10;
/// For this time after a gap is detected, the sender's stream may still resume and bring the same messages, so
/// all requests are small.
const RECONNECT_DELAY: Duration = Duration::from_secs(5);

/// A request for missing messages.
#[derive(Clone, Copy, Debug)]
pub struct RepairRequest {
    pub to: MemberId,
    /// The first requested number; `None` if this member does not know where to start reading.
    pub next: Option<u64>,
    /// 0 for no limit.
    pub bytes_max: u64,
}

fn refusals_needed(ring: &Ring) -> usize {
    REFUSALS_NEEDED.min(ring.others().len()).max(1)
}

/// The repair state for missing messages of one sender. A gap is detected when later chunks arrive, or a peer
/// announces a higher position.
#[derive(Clone, Copy, Debug)]
struct Gap {
    request_at: Mono,
    skip_at: Mono,
    /// A member that probably holds the missing messages.
    holder: MemberId,
    /// Number of repair requests sent, and number of responses that did not fill the gap.
    requests: usize,
    refused: usize,
    /// Whether the log's sender has responded that it no longer has the missing messages.
    denied: bool,
    /// When the log last advanced, and since when it has had gaps.
    progress_at: Mono,
    opened_at: Mono,
    /// The latest request, until its response is complete.
    unanswered: Option<RepairRequest>,
    /// The peer that has just supplied a part of the messages, and is asked for the rest.
    supplier: Option<MemberId>,
}

impl Gap {
    fn new(now: Mono, wait: Duration, holder: MemberId) -> Gap {
        Gap {
            request_at: now + wait,
            skip_at: now + GAP_TIMEOUT,
            holder,
            requests: 0,
            refused: 0,
            denied: false,
            progress_at: now,
            opened_at: now,
            unanswered: None,
            supplier: None,
        }
    }

    /// The same gap with fresh timers and counts.
    fn restarted(self, now: Mono, wait: Duration, holder: MemberId) -> Gap {
        Gap { opened_at: self.opened_at, unanswered: self.unanswered, ..Gap::new(now, wait, holder) }
    }

    /// Chooses the peer to ask next for the missing messages. The order is: the sender's backup replicas, a
    /// peer known to have the messages, the sender, and then all other peers. `begins` means that this member
    /// does not know where to start reading the log. The sender knows that best, so in a cluster without
    /// relays it is asked first.
    fn next_peer_to_ask(&self, sender: MemberId, ring: &Ring, begins: bool) -> Option<MemberId> {
        let first = (begins && ring.is_direct()).then_some(sender).into_iter();
        let mut known =
            first.chain(ring.backups(sender)).chain([self.holder, sender]).filter(|id| ring.has(*id));
        // After these candidates, rotate through all peers.
        let fallback = (self.progress_at.0 as usize).wrapping_add(self.requests) % ring.others().len().max(1);
        known.nth(self.requests - 1).or_else(|| ring.others().nth(fallback))
    }
}

/// Key of a retained chunk in `RemoteLogs::order`.
fn order_key(chunk: &Chunk) -> (Mono, MemberId, u64) {
    (chunk.created_at, chunk.name.sender, chunk.name.first)
}

/// This member's copy of one sender's log.
#[derive(Default)]
pub struct RemoteLog {
    /// Number of the next message to deliver; `None` until this member knows where to start reading the log.
    pub next: Option<u64>,
    /// Whether this member has followed the log from message 0, rather than from a later number.
    pub whole: bool,
    pub retained: RetainedChunks,
    /// Chunks that arrived out of order, keyed by their first message number. Each comes with its
    /// `ChunkHead::base`: the position that the log must reach before the chunk can be delivered.
    early: BTreeMap<u64, (u64, Arc<Chunk>)>,
    /// The highest position that a peer has announced for this log.
    advertised_end: u64,
    /// The highest position that peers announced while the sender's stream was still delivering. The messages
    /// up to it count as missing only once that stream closes. Otherwise a slow reader would request repairs
    /// constantly.
    pub deferred_end: u64,
    gap: Option<Gap>,
    /// Whether the sender has left.
    pub has_left: bool,
    /// How many missing messages were already reported as lost.
    reported: u64,
    /// The end of the log, if this member first heard of the log after its sender had left. Otherwise 0.
    last: u64,
    /// When data of this log last arrived.
    pub received_at: Mono,
}

impl RemoteLog {
    /// All chunks, the early ones last.
    pub fn chunks(&self) -> impl Iterator<Item = &Arc<Chunk>> {
        self.retained.iter().chain(self.early.values().map(|(_, chunk)| chunk))
    }

    /// Records the arrival of messages from number `first` on, and returns the next number to deliver. If
    /// this member does not yet know where to start reading and `first` is 0, it starts there.
    pub fn record_received(&mut self, now: Mono, first: u64) -> Option<u64> {
        self.received_at = now;
        if self.next.is_none() && first == 0 {
            (self.next, self.whole) = (Some(0), true);
        }
        self.next
    }

    /// Whether data of this log arrived within this time.
    pub fn is_recent(&self, now: Mono, time: Duration) -> bool {
        self.received_at + time > now
    }

    /// Records that a peer has the log up to `until`.
    pub fn record_advertised_end(&mut self, until: u64) {
        self.advertised_end = self.advertised_end.max(until);
    }

    /// Advances the position. All earlier messages were delivered, filtered out or lost.
    pub fn advance_to(&mut self, next: u64) {
        self.next = self.next.max(Some(next));
    }

    /// Whether this member holds any chunk of this log, retained or buffered out of order.
    pub fn has_chunks(&self) -> bool {
        !self.retained.is_empty() || !self.early.is_empty()
    }

    /// Whether an out-of-order chunk that starts before `until` is buffered.
    pub fn has_out_of_order_before(&self, until: u64) -> bool {
        self.early.first_key_value().is_some_and(|(first, _)| *first < until)
    }

    /// The end of the newest chunk that this member has, including out-of-order chunks.
    pub fn end(&self) -> Option<u64> {
        let early = self.early.last_key_value().map(|(_, (_, chunk))| chunk.name.end());
        early.max(self.next)
    }

    /// How many of the messages that peers have announced this member lacks; 0 until it knows where to start
    /// reading.
    pub fn missing_count(&self) -> u64 {
        let early = self.early.values().map(|(_, chunk)| u64::from(chunk.name.count)).sum();
        self.next.map_or(0, |next| self.advertised_end.saturating_sub(next).saturating_sub(early))
    }

    /// Records that the messages in this range are unwanted, except for the buffered chunks.
    pub fn record_filtered(&mut self, messages: &Range<u64>) {
        let within = self.early.range_mut(messages.start..).take_while(|(first, _)| **first < messages.end);
        within.for_each(|(_, (base, _))| *base = messages.start.min(*base));
    }

    /// Starts reading the log at message `next`, because earlier messages were sent before this member
    /// started. Returns false if reading has already started.
    pub fn begin(&mut self, next: u64) -> bool {
        let begins = self.next.is_none();
        if begins {
            (self.next, self.whole) = (Some(next), next == 0);
            self.retained.begin(next);
        }
        begins
    }

    /// Whether this member has no copy of a chunk, although the chunk has not expired. For a chunk before
    /// `next`, this means that it was filtered out or lost.
    pub fn lacks(&self, name: &ChunkName) -> bool {
        !self.early.contains_key(&name.first) && self.retained.lacks(name.first)
    }

    /// Records that `peer` has sent all that it will send for a request from number `requested`.
    ///
    /// If that has not advanced the log, the next peer is asked without delay, until `others` peers have been
    /// tried. `is_sender` is true if `peer` is the log's sender. Returns true if the log has advanced, and `peer`
    /// is due to be asked for the rest.
    pub fn record_response(
        &mut self,
        now: Mono,
        (peer, is_sender): (MemberId, bool),
        requested: u64,
        others: usize,
    ) -> bool {
        let Some(gap) = &mut self.gap else { return false };
        let answered =
            gap.unanswered.take_if(|asked| asked.to == peer && asked.next.unwrap_or(0) == requested);
        if self.next.unwrap_or(0) == requested {
            gap.refused += 1;
            gap.denied |= is_sender;
            if gap.refused <= others {
                gap.request_at = now;
            }
            return false;
        }
        if answered.is_some() {
            (gap.supplier, gap.request_at) = (Some(peer), now);
        }
        answered.is_some()
    }

    /// Records the end of a log that this member first heard of after its sender had left. All its messages
    /// count as lost, unless a peer determines which of them were sent before this member started.
    pub fn record_final_end(&mut self, end: u64) {
        (self.has_left, self.last) = (true, end);
    }

    /// Returns how many missing messages to report as lost, once the sender has left and its log has not
    /// advanced for `pause`. Returns 0 before that, and after the loss has been reported.
    pub fn take_loss_to_report(&mut self, now: Mono, pause: Duration) -> u64 {
        if self.has_left && self.reported == 0 && self.gap.is_some_and(|gap| gap.progress_at + pause <= now) {
            self.reported = if self.next.is_some() { self.missing_count() } else { self.last };
            return self.reported;
        }
        0
    }

    /// Gives up on the missing messages before the first out-of-order chunk. If no chunk is buffered, gives
    /// up on all messages that peers have announced. Returns the number of lost messages that were not
    /// reported before.
    pub fn skip_gap(&mut self) -> u64 {
        let early = self.early.first_key_value().map(|(first, _)| *first);
        let until = early.or(self.next.map(|next| next.max(self.advertised_end)));
        // Announced messages that follow the buffered chunks are still missing, so keep the announced end.
        self.advertised_end = if early.is_some() { self.advertised_end } else { 0 };
        let Some(until) = until else { return 0 };
        let lost = self.next.map_or(0, |next| until.saturating_sub(next));
        self.next = Some(until);
        let reported = self.reported.min(lost);
        self.reported -= reported;
        lost - reported
    }

    /// Whether the first out-of-order chunk can now be delivered.
    fn has_deliverable_chunk(&self) -> bool {
        let early = self.early.first_key_value();
        self.next.is_some_and(|next| early.is_some_and(|(first, (base, _))| *first.min(base) <= next))
    }

    /// Whether the first out-of-order chunk is so old that every member has evicted the missing messages
    /// before it.
    pub fn is_gap_expired(&self, now: Mono, retention: Duration) -> bool {
        self.early.first_key_value().is_some_and(|(_, (_, chunk))| chunk.created_at + retention <= now)
    }
}

/// This member's copies of the broadcast logs of all other members.
#[derive(Default)]
pub struct RemoteLogs {
    /// The round trip to the farthest peer. Any peer may forward or repair a log.
    pub round_trip: RoundTrip,
    logs: BTreeMap<MemberId, RemoteLog>,
    /// Senders whose logs have gaps.
    pub gaps: BTreeSet<MemberId>,
    /// Bytes of retained chunks.
    pub bytes: usize,
    out_of_order_bytes: usize,
    /// The retained chunks, oldest first: when each was written, its sender and its first number.
    order: BTreeSet<(Mono, MemberId, u64)>,
    /// The shortest silence of any sender that was evicted since [`RemoteLogs::take_reached_limit`].
    evicted_age_min: Option<Duration>,
}

impl RemoteLogs {
    pub fn get(&self, sender: MemberId) -> Option<&RemoteLog> {
        self.logs.get(&sender)
    }

    pub fn get_mut(&mut self, sender: MemberId) -> Option<&mut RemoteLog> {
        self.logs.get_mut(&sender)
    }

    /// The number of the next message to deliver from `sender`; `None` until this member knows where to start
    /// reading.
    pub fn next(&self, sender: MemberId) -> Option<u64> {
        self.get(sender)?.next
    }

    /// Iterates over all logs by sender ID, starting at `first` and wrapping around.
    pub fn iter_from(&self, first: MemberId) -> impl Iterator<Item = (MemberId, &RemoteLog)> {
        self.logs.range(first..).chain(self.logs.range(..first)).map(|(id, log)| (*id, log))
    }

    pub fn has_gaps(&self) -> bool {
        !self.gaps.is_empty()
    }

    /// Senders whose logs have gaps.
    pub fn gaps(&self) -> Vec<MemberId> {
        self.gaps.iter().copied().collect()
    }

    /// When the current gap in this sender's log was detected.
    pub fn gap_since(&self, sender: MemberId) -> Option<Mono> {
        Some(self.get(sender)?.gap?.opened_at)
    }

    /// The limit of senders, if it has evicted one whose broadcasts other members may still repeat.
    pub fn take_reached_limit(&mut self, retention: Duration) -> Option<(&'static str, usize)> {
        (self.evicted_age_min.take()? < retention).then_some(("senders of broadcasts", SENDERS_MAX))
    }

    /// The log of a sender, created if it is unknown.
    pub fn get_or_create(&mut self, now: Mono, sender: MemberId) -> &mut RemoteLog {
        if let Some((id, gone)) = make_room(&mut self.logs, &sender, SENDERS_MAX, |log| log.received_at) {
            let age = now.since(gone.received_at);
            self.evicted_age_min = Some(self.evicted_age_min.map_or(age, |min| min.min(age)));
            self.gaps.remove(&id);
            for chunk in gone.retained.iter() {
                self.order.remove(&order_key(chunk));
            }
            self.bytes -= gone.retained.iter().map(|chunk| chunk.sealed.len()).sum::<usize>();
            self.out_of_order_bytes -=
                gone.early.values().map(|(_, chunk)| chunk.sealed.len()).sum::<usize>();
        }
        self.logs.entry(sender).or_insert_with(|| RemoteLog { received_at: now, ..RemoteLog::default() })
    }

    /// Stores this member's own former log, which ends at `end`, as the log of another sender. Used when this
    /// member continues under a new ID.
    pub fn adopt_own_log(
        &mut self,
        now: Mono,
        sender: MemberId,
        end: u64,
        mut retained: RetainedChunks,
        bytes_max: usize,
    ) {
        let chunks = retained.take();
        let log = self.get_or_create(now, sender);
        (log.next, log.whole, log.retained) = (Some(end), true, retained);
        chunks.into_iter().for_each(|chunk| self.retain(chunk, bytes_max));
    }

    /// Records that messages of `sender` are missing, up to number `until` if that is known. `holder` is a
    /// peer that probably has them. The first request for them is sent after `wait`.
    pub fn record_gap(&mut self, now: Mono, sender: MemberId, holder: MemberId, until: u64, wait: Duration) {
        if let Some(log) = self.logs.get_mut(&sender) {
            log.record_advertised_end(until);
            if log.gap.is_none() {
                // A caller that waits expects the messages to be on their way.
                let wait = if wait.is_zero() { wait } else { self.round_trip.timeout(wait, 1) };
                log.gap = Some(Gap::new(now, wait.max(REPAIR_DELAY), holder));
                self.gaps.insert(sender);
            }
        }
    }

    /// Restarts the repair of all gaps, because `holder` has joined or returned and may have what no other
    /// member had.
    pub fn retry_gaps(&mut self, now: Mono, holder: MemberId) {
        for sender in &self.gaps {
            if let Some(gap) = self.logs.get_mut(sender).and_then(|log| log.gap.as_mut()) {
                *gap = Gap { progress_at: gap.progress_at, ..gap.restarted(now, REPAIR_DELAY, holder) };
            }
        }
    }

    /// The senders whose missing messages are due to be requested.
    pub fn due_gaps(&self, now: Mono) -> impl Iterator<Item = MemberId> {
        let is_due =
            move |id: &MemberId| self.logs.get(id)?.gap.filter(|gap| gap.request_at <= now).map(|_| *id);
        self.gaps.iter().filter_map(is_due)
    }

    /// The peer that has not completed its response to the latest request for messages of `sender`.
    pub fn awaited_peer(&self, sender: MemberId) -> Option<MemberId> {
        Some(self.get(sender)?.gap?.unanswered?.to)
    }

    /// Postpones the next request for messages of `sender`, because they seem to be on their way.
    pub fn postpone_repair(&mut self, now: Mono, sender: MemberId) {
        if let Some(gap) = self.logs.get_mut(&sender).and_then(|log| log.gap.as_mut()) {
            gap.request_at = now + REPAIR_RETRY_DELAY;
        }
    }

    /// Prepares the next request for missing messages of `sender`, and schedules the one after it.
    ///
    /// A peer that seems silent may only be slow, so a request is small until the peer has responded. Once
    /// enough peers lack the first missing message, the limit would only delay the messages behind it.
    pub fn request_repair(&mut self, now: Mono, sender: MemberId, ring: &Ring) -> Option<RepairRequest> {
        let log = self.logs.get_mut(&sender)?;
        let gap = log.gap.as_mut()?;
        let delay = REPAIR_BACKOFF.delay(u32::try_from(gap.requests / 8).unwrap_or(u32::MAX));
        gap.request_at = now + self.round_trip.timeout(delay, 1);
        let supplier = gap.supplier.take().filter(|peer| ring.has(*peer));
        gap.requests += usize::from(supplier.is_none());
        let to = supplier.or_else(|| gap.next_peer_to_ask(sender, ring, log.next.is_none()))?;
        let is_proven = supplier.is_some() && gap.opened_at + RECONNECT_DELAY <= now;
        let bytes_max =
            if is_proven || gap.refused >= refusals_needed(ring) { 0 } else { SMALL_REQUEST_BYTES };
        gap.unanswered = Some(RepairRequest { to, next: log.next, bytes_max });
        gap.unanswered
    }

    /// Returns the senders whose first buffered chunk can now be delivered, and the senders whose gaps should
    /// be skipped.
    ///
    /// Messages that a live sender itself lacks are lost permanently. If the sender is unreachable or this
    /// member is isolated, they may still arrive when the partition heals.
    pub fn gaps_to_close(
        &self,
        now: Mono,
        retention: Duration,
        ring: &Ring,
    ) -> (Vec<MemberId>, Vec<MemberId>) {
        let enough = refusals_needed(ring);
        let is_over = |id: &MemberId, log: &RemoteLog| {
            let Some(gap) = log.gap.filter(|gap| gap.skip_at <= now) else { return false };
            let first =
                log.early.first_key_value().map_or(gap.progress_at, |(_, (_, chunk))| chunk.created_at);
            let is_old = first + retention <= now;
            // If the loss was already reported, do not wait for peers to confirm that they lack the messages.
            // This member may be the last one, with no peer to ask.
            let is_reported = is_old && log.reported > 0;
            is_reported || gap.refused >= enough && (is_old || gap.denied && ring.has(*id))
        };
        let logs = || self.gaps.iter().filter_map(|id| Some((id, self.logs.get(id)?)));
        let whole = logs().filter(|(_, log)| log.has_deliverable_chunk()).map(|(id, _)| *id).collect();
        (whole, logs().filter(|(id, log)| is_over(id, log)).map(|(id, _)| *id).collect())
    }

    /// Called when a sender's log advances. If messages are still missing, the gap's timeout restarts.
    pub fn record_progress(&mut self, now: Mono, sender: MemberId) {
        let Some(log) = self.logs.get_mut(&sender) else { return };
        let Some(gap) = log.gap else { return };
        if log.early.is_empty() && log.next.unwrap_or(0) >= log.advertised_end {
            (log.gap, log.reported) = (None, 0);
            self.gaps.remove(&sender);
        } else {
            let wait = self.round_trip.timeout(REPAIR_RETRY_DELAY, 1);
            log.gap = Some(gap.restarted(now, wait, gap.holder));
        }
    }

    /// Takes this sender's first buffered chunk, if no gap precedes it.
    pub fn pop_deliverable_chunk(&mut self, sender: MemberId) -> Option<Arc<Chunk>> {
        let log = self.logs.get_mut(&sender).filter(|log| log.has_deliverable_chunk())?;
        let (_, (_, chunk)) = log.early.pop_first()?;
        self.out_of_order_bytes -= chunk.sealed.len();
        Some(chunk)
    }

    /// Retains a processed chunk, so that peers that lack it can request it. Evicts the oldest chunks of all
    /// logs while their total exceeds `bytes_max`.
    pub fn retain(&mut self, chunk: Arc<Chunk>, bytes_max: usize) {
        let (order_key, bytes) = (order_key(&chunk), chunk.sealed.len());
        let Some(log) = self.logs.get_mut(&chunk.name.sender) else { return };
        if log.retained.put(chunk) {
            self.bytes += bytes;
            self.order.insert(order_key);
        }
        while self.bytes > bytes_max && self.drop_oldest() {}
    }

    fn drop_oldest(&mut self) -> bool {
        let Some((_, id, first)) = self.order.pop_first() else { return false };
        self.bytes -= self.logs.get_mut(&id).map_or(0, |log| log.retained.evict(first));
        true
    }

    /// Drops chunks written before `since`.
    pub fn expire(&mut self, since: Mono) {
        while self.oldest_chunk_time().is_some_and(|created_at| created_at < since) {
            self.drop_oldest();
        }
    }

    /// When the oldest retained chunk was written.
    pub fn oldest_chunk_time(&self) -> Option<Mono> {
        self.order.first().map(|(created_at, ..)| *created_at)
    }

    /// Buffers a chunk that arrived out of order. Returns true if the buffer is over its limit, in which case
    /// the caller must give up on the missing messages.
    pub fn put_out_of_order(&mut self, base: u64, chunk: Arc<Chunk>) -> bool {
        let Some(log) = self.logs.get_mut(&chunk.name.sender) else { return false };
        let first = chunk.name.first;
        let (known_base, known) = log.early.remove(&first).unzip();
        let base = base.min(known_base.unwrap_or(base));
        self.out_of_order_bytes -= known.as_ref().map_or(0, |known| known.sealed.len());
        // Keep the copy with the older timestamp. Time in flight makes a copy look younger, and members could
        // otherwise keep a chunk alive by exchanging it.
        let chunk = known.filter(|known| known.created_at <= chunk.created_at).unwrap_or(chunk);
        self.out_of_order_bytes += chunk.sealed.len();
        log.early.insert(first, (base, chunk));
        self.out_of_order_bytes > OUT_OF_ORDER_BYTES_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn announced_messages_behind_a_buffered_chunk_stay_missing_when_its_gap_is_skipped() {
        let name = ChunkName { sender: MemberId(1), first: 2, count: 1 };
        let chunk = Chunk { name, sealed: Vec::new(), created_at: Mono(0), topics: Vec::new() };
        let mut log = RemoteLog::default();
        log.begin(0);
        log.early.insert(2, (2, Arc::new(chunk)));
        log.record_advertised_end(7);
        assert_eq!((log.skip_gap(), log.missing_count()), (2, 4));
    }
}
