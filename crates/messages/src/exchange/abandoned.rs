//! Notices with which a caller reports its *abandoned* requests: those that timed out or were aborted.
//!
//! A responder cannot tell a request's age, because it waits unread in a socket and clocks differ. A notice is a
//! SETTLED message. Its number is the start of the caller's range of request numbers, which settles nothing, and
//! its payload lists the abandoned requests as u32 offsets from that number. Older members ignore the payload.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use hearsay_base::time::Mono;
use hearsay_proto::member::MemberId;

use super::common::{Action, Direct, NUMBERS_PER_INSTANCE, RELIABLE_TIMEOUT, SETTLED, SharedState};
use super::format::{REQUEST_TOPIC, RequestEnvelope};
use super::inbound::send_copy_by_datagram;
use super::reliable::ReliableChannel;

/// Minimum time between two rounds of notices. Each notice takes a place among the reliable messages in flight.
const NOTICE_INTERVAL: Duration = Duration::from_millis(10);
/// Maximum requests in one notice, so that it fits in the smallest datagram.
const NOTICE_REQUESTS_MAX: usize = 200;
const OFFSET_BYTES: usize = size_of::<u32>();

/// The abandoned requests of this member that it has not reported yet.
#[derive(Default)]
pub struct AbandonedRequests {
    /// Encoded offsets, by requested member and by the number that they are relative to.
    unreported: BTreeMap<(MemberId, u64), Vec<u8>>,
    /// The earliest time for the next notices.
    report_at: Mono,
}

impl AbandonedRequests {
    pub fn deadline(&self) -> Mono {
        if self.unreported.is_empty() { Mono::FAR } else { self.report_at }
    }

    pub fn add(&mut self, to: MemberId, number: u64) {
        let offset = number % NUMBERS_PER_INSTANCE;
        self.unreported.entry((to, number - offset)).or_default().extend((offset as u32).to_le_bytes());
    }

    /// Sends the notices that are due. The datagram overtakes the requests that a busy application has not read,
    /// and the copy on the stream arrives where datagrams do not.
    pub fn handle_timeout(&mut self, now: Mono, common: &mut SharedState, reliable: &mut ReliableChannel) {
        if now < self.deadline() {
            return;
        }
        self.report_at = now + NOTICE_INTERVAL;
        let room = common.settings.payload_bytes_max.saturating_sub(RequestEnvelope::HEADER_BYTES);
        let notice_bytes = (room / OFFSET_BYTES).clamp(1, NOTICE_REQUESTS_MAX) * OFFSET_BYTES;
        for ((to, number), offsets) in std::mem::take(&mut self.unreported) {
            for payload in offsets.chunks(notice_bytes) {
                let notice = RequestEnvelope { kind: SETTLED, number, topic: "", payload };
                send_copy_by_datagram(now, (common, reliable), to, &notice);
                let (topic, payload, until) =
                    (REQUEST_TOPIC.to_owned(), Arc::from(payload), now + RELIABLE_TIMEOUT);
                common.push_action(Action::Direct(Direct {
                    to,
                    kind: SETTLED,
                    number,
                    topic,
                    payload,
                    until,
                }));
            }
        }
    }
}

/// Decodes the numbers of the abandoned requests in a SETTLED message; `None` if it is malformed.
pub fn decode(base: u64, payload: &[u8]) -> Option<impl Iterator<Item = u64>> {
    let (offsets, []) = payload.as_chunks::<OFFSET_BYTES>() else { return None };
    let is_valid = offsets.is_empty()
        || offsets.len() <= NOTICE_REQUESTS_MAX && base.is_multiple_of(NUMBERS_PER_INSTANCE);
    is_valid.then(|| offsets.iter().map(move |offset| base + u64::from(u32::from_le_bytes(*offset))))
}
