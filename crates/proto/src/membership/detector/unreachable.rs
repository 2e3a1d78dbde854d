//! Tracks live members that respond only through relays (`D18`), and pings them directly until the link
//! recovers.

use std::time::Duration;

use super::Detector;
use super::contacts::RequestKind;
use crate::shared::member::MemberId;
use crate::shared::member_table::MemberTable;
use crate::shared::wire::Message;
use crate::tables::Timed;
use crate::time::{Mono, Now};

/// Maximum number of peers whose direct reachability is checked concurrently. Further peers are not checked.
const LINK_CHECKS_MAX: usize = 64;
/// A member counts as unreachable after this many unanswered direct pings. At 30% packet loss, fewer than 1
/// in 500 working links lose that many.
const UNREACHABLE_AFTER_PINGS: u32 = 10;
/// Ping interval until the member counts as unreachable. `RECHECK_INTERVAL` applies afterwards.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
const RECHECK_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(super) struct LinkCheck {
    failing_since: Mono,
    pings: u32,
}

/// The peers that are being pinged because the direct link to them may have failed.
pub(super) type LinkChecks = Timed<MemberId, LinkCheck>;

impl Detector {
    /// Starts pinging a member that seems alive but has not responded directly.
    pub fn check_link(&mut self, now: Mono, id: MemberId) {
        if !self.links.contains(&id) && self.links.len() < LINK_CHECKS_MAX {
            self.links.insert(id, now + CHECK_INTERVAL, LinkCheck { failing_since: now, pings: 0 });
        }
    }

    pub(super) fn run_links(&mut self, now: Mono, member_table: &MemberTable) {
        while let Some(id) = self.links.next_due(now) {
            // Stop checking a suspect: it may have crashed, so its silence does not prove that the link has
            // failed.
            let Some(link) = self.links.get_mut(&id).filter(|_| self.running && member_table.is_alive(id))
            else {
                self.links.remove(&id);
                continue;
            };
            link.pings = link.pings.saturating_add(1);
            let interval =
                if link.pings > UNREACHABLE_AFTER_PINGS { RECHECK_INTERVAL } else { CHECK_INTERVAL };
            self.links.set_due(id, now + interval);
            let seq = self.requests.push(now, id, RequestKind::Ping);
            self.send(id, Message::Ping { seq, origin: None });
        }
    }

    /// Whether `id` responds to other members, but has ignored direct pings for about 5 s.
    pub fn is_unreachable(&self, id: MemberId) -> bool {
        self.links.get(&id).is_some_and(|link| link.pings > UNREACHABLE_AFTER_PINGS)
    }

    /// Whether this member has a reason to doubt that datagrams pass between it and the live member `id`.
    pub fn doubts_link_to(&self, now: Mono, id: MemberId) -> bool {
        self.is_probed_or_suspect(id) || self.links.contains(&id) || self.unanswered_since(now).is_some()
    }

    /// The [unreachable](Detector::is_unreachable) members, with how long each link has been failing.
    pub fn unreachable(&self, now: Now) -> impl Iterator<Item = (MemberId, Duration)> {
        let failed = self.links.iter().filter(|(_, link)| link.pings > UNREACHABLE_AFTER_PINGS);
        failed.map(move |(id, link)| (*id, now.mono.since(link.failing_since)))
    }
}
