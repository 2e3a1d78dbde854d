//! Live members that answer only through relays (`D18`). They are pinged directly until the link works again.

use std::time::Duration;

use super::Detector;
use super::contacts::RequestKind;
use crate::member::MemberId;
use crate::roster::Roster;
use crate::tables::Timed;
use crate::time::{Mono, Now};
use crate::wire::Message;

/// Most members whose link is checked. Further ones are ignored.
const LINKS_MAX: usize = 64;
/// A member is unreachable after this many unanswered pings. At 30% packet loss, fewer than 1 in 500 checks get that far.
const PINGS_MAX: u32 = 10;
/// Interval between these pings, and between later ones.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
const RECHECK_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(super) struct Link {
    failing_since: Mono,
    pings: u32,
}

/// The links that are being checked, by the member at their other end.
pub(super) type Links = Timed<MemberId, Link>;

impl Detector {
    /// Starts to ping a member that seems alive but has not answered directly.
    pub fn check_link(&mut self, now: Mono, id: MemberId) {
        if !self.links.contains(&id) && self.links.len() < LINKS_MAX {
            self.links.insert(id, now + CHECK_INTERVAL, Link { failing_since: now, pings: 0 });
        }
    }

    pub(super) fn run_links(&mut self, now: Mono, roster: &Roster) {
        while let Some(id) = self.links.next_due(now) {
            // The silence of a suspect says nothing about the link.
            let Some(link) = self.links.get_mut(&id).filter(|_| self.running && roster.is_alive(id)) else {
                self.links.remove(&id);
                continue;
            };
            link.pings = link.pings.saturating_add(1);
            let interval = if link.pings > PINGS_MAX { RECHECK_INTERVAL } else { CHECK_INTERVAL };
            self.links.set_due(id, now + interval);
            let seq = self.requests.push(now, id, RequestKind::Ping);
            self.send(id, Message::Ping { seq, origin: None });
        }
    }

    /// Whether a member answers other members, and has answered no direct ping for about 5 s.
    pub fn is_unreachable(&self, id: MemberId) -> bool {
        self.links.get(&id).is_some_and(|link| link.pings > PINGS_MAX)
    }

    /// The members that are [unreachable](Detector::is_unreachable), each with the time for which its link has failed.
    pub fn unreachable(&self, now: Now) -> impl Iterator<Item = (MemberId, Duration)> {
        let failed = self.links.iter().filter(|(_, link)| link.pings > PINGS_MAX);
        failed.map(move |(id, link)| (*id, now.mono.since(link.failing_since)))
    }
}
