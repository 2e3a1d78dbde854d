//! Paces a crash loop (`D22`). Calls wait for every live member, so they cannot finish while each process of a
//! loop joins before its predecessor is declared dead. A join from that host therefore waits for the verdict.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use super::{Detector, DetectorAction};
use crate::shared::member::{Member, MemberId};
use crate::shared::member_table::MemberTable;
use crate::tables::{Recent, make_room};
use crate::time::Mono;

/// How long joins wait after a newcomer's death. It outlasts the retry interval of atomic updates.
const JOIN_DELAY_AFTER_DEATH: Duration = Duration::from_millis(300);
/// Maximum delay of one join, so that a crash loop cannot starve the other processes on its host.
const JOIN_DELAY_MAX: Duration = Duration::from_millis(1_500);
const RECHECK_INTERVAL: Duration = Duration::from_millis(25);
/// Maximum number of delayed joins, and of hosts with a recent death. Beyond this, the oldest is forgotten.
const DELAYED_JOINS_MAX: usize = 64;

struct DelayedJoin {
    address: SocketAddr,
    reply_to: SocketAddr,
    until: Mono,
    /// Whether the joining process is still to be notified when the delay is over.
    is_waiting: bool,
}

pub(super) struct CrashLoops {
    hosts_with_death: Recent<IpAddr>,
    joins: BTreeMap<MemberId, DelayedJoin>,
    recheck_at: Mono,
}

impl CrashLoops {
    pub(super) fn new() -> CrashLoops {
        CrashLoops {
            hosts_with_death: Recent::new(DELAYED_JOINS_MAX, JOIN_DELAY_AFTER_DEATH),
            joins: BTreeMap::new(),
            recheck_at: Mono::FAR,
        }
    }

    pub(super) fn record_death(&mut self, now: Mono, host: IpAddr) {
        self.hosts_with_death.insert(now, host, ());
    }

    pub(super) fn deadline(&self) -> Mono {
        self.recheck_at
    }
}

impl Detector {
    /// Whether the engine must not admit the unknown process `joiner` yet. If so, [`DetectorAction::ResumeJoin`]
    /// follows within 1.5 s.
    pub fn delays_join(
        &mut self,
        now: Mono,
        joiner: &Member,
        reply_to: SocketAddr,
        member_table: &MemberTable,
    ) -> bool {
        let (id, address) = (joiner.id(), joiner.address());
        if !self.is_crashing(now, address, member_table) {
            return false;
        }
        let CrashLoops { joins, recheck_at, .. } = &mut self.crash_loops;
        // An expired entry stays for a while, or the joiner's next HELLO would start a new delay.
        joins.retain(|_, join| now < join.until + JOIN_DELAY_MAX);
        let until = joins.get(&id).map_or(now + JOIN_DELAY_MAX, |join| join.until);
        if now >= until {
            return false;
        }
        make_room(joins, &id, DELAYED_JOINS_MAX, |join| join.until);
        joins.insert(id, DelayedJoin { address, reply_to, until, is_waiting: true });
        *recheck_at = (*recheck_at).min(now + RECHECK_INTERVAL);
        true
    }

    /// Whether a newcomer on the host of a joiner at `address` seems to have exited and is still live, or has just
    /// been declared dead.
    fn is_crashing(&self, now: Mono, address: SocketAddr, member_table: &MemberTable) -> bool {
        let is_exiting = |id| {
            let Some(peer) = member_table.profile(id).filter(|peer| peer.address.ip() == address.ip()) else {
                return false;
            };
            // Without a connection of its own, this member has no earlier sign than the successor.
            let is_displaced = peer.address == address && !self.connections.is_open(id);
            member_table.is_live(id) && (is_displaced || self.seems_to_have_exited(id))
        };
        self.crash_loops.hosts_with_death.contains(now, &address.ip()) || self.newcomers.ids().any(is_exiting)
    }

    pub(super) fn resume_joins(&mut self, now: Mono, member_table: &MemberTable) {
        if now < self.crash_loops.recheck_at {
            return;
        }
        let mut joins = std::mem::take(&mut self.crash_loops.joins);
        joins.retain(|id, _| member_table.liveness(*id).is_none());
        for (id, join) in joins.iter_mut().filter(|(_, join)| join.is_waiting) {
            if now >= join.until || !self.is_crashing(now, join.address, member_table) {
                join.is_waiting = false;
                self.actions.push_back(DetectorAction::ResumeJoin { id: *id, at: join.reply_to });
            }
        }
        let is_any_waiting = joins.values().any(|join| join.is_waiting);
        self.crash_loops.recheck_at = if is_any_waiting { now + RECHECK_INTERVAL } else { Mono::FAR };
        self.crash_loops.joins = joins;
    }
}
