//! Accounts for the other processes of a host that has rebooted (`L14`).
//!
//! Workers that share a port get new ports at each start, so no process takes over their addresses. Once a new
//! process has answered in place of an instance, the host is known to be reachable. Its older dead instances then
//! count as displaced if their TCP ports are closed.

use std::net::SocketAddr;

use hearsay_locks::Locks;
use hearsay_locks::types::Time;

use super::{ExitAction, ExitContext, ExitDetector};
use crate::coordination::forming::seeds::ports::IDLE_CHECK_INTERVAL;
use crate::shared::member::MemberId;
use crate::shared::output::SeedCheck;
use crate::tables::make_room;

/// Maximum number of hosts, and of checks at a time. A full table evicts its oldest host.
const CHECKS_MAX: usize = 8;

impl ExitDetector {
    /// Records that another process has answered at the address of `id`.
    pub(super) fn record_takeover(&mut self, at: Time, id: MemberId) -> Option<ExitAction> {
        let address = self.address_of(id)?;
        make_room(&mut self.rebooted, &address, CHECKS_MAX, |taken_at| *taken_at);
        self.rebooted.insert(address, at);
        self.record_address_lost(at, id)
    }

    /// The ports are checked only while the quorum is missing.
    pub(super) fn port_checks_at(&self, locks: &Locks) -> Time {
        let has_lost_quorum = || locks.term().is_some() && !locks.can_decide();
        let is_needed = !self.rebooted.is_empty() && has_lost_quorum();
        if is_needed { self.ports_checked_at + IDLE_CHECK_INTERVAL } else { Time::MAX }
    }

    /// The dead instances that started before a process that has taken over an address on their host.
    fn left_behind<'a>(&'a self, locks: &'a Locks) -> impl Iterator<Item = (SocketAddr, MemberId)> + 'a {
        self.rebooted.keys().flat_map(move |taken| {
            let newest = self.instances_at(*taken).map(|(_, instance)| instance.generation).max();
            let ports = (SocketAddr::new(taken.ip(), 0), MemberId(0))
                ..(SocketAddr::new(taken.ip(), u16::MAX), MemberId(u64::MAX));
            self.by_address.range(ports).copied().filter(move |(_, id)| {
                let Some(instance) = self.instances.get(id) else { return false };
                // Closed ports say nothing about a process behind a proxy.
                if instance.is_live || instance.is_forwarded {
                    return false;
                }
                let is_accounted_for = instance.displaced_at.is_some() || locks.counts_as_exited(*id);
                !is_accounted_for && Some(instance.generation) < newest
            })
        })
    }

    /// The port checks that are due.
    pub(in crate::coordination::forming) fn take_port_checks(
        &mut self,
        at: Time,
        locks: &Locks,
    ) -> Vec<SeedCheck> {
        if at < self.port_checks_at(locks) {
            return Vec::new();
        }
        self.ports_checked_at = at;
        self.left_behind(locks)
            .take(CHECKS_MAX)
            .map(|(address, _)| SeedCheck { at: address, requested_at: at, is_tcp_enough: true })
            .collect()
    }

    /// Handles a check that found `address` closed. A firewall may have begun to reject the whole host, so the new
    /// process there must answer one more ping.
    pub(in crate::coordination::forming) fn handle_ports_closed(
        &mut self,
        cx: &mut ExitContext<'_>,
        address: SocketAddr,
    ) -> Vec<ExitAction> {
        if !self.left_behind(cx.locks).any(|(at, _)| at == address) {
            return Vec::new();
        }
        let seq = cx.rng.u32();
        self.refusals.insert(cx.now, address, seq);
        self.rebooted
            .keys()
            .filter(|taken| taken.ip() == address.ip())
            .map(|&to| ExitAction::Ping { to, seq })
            .collect()
    }

    /// Handles an ACK that may show that a host was still reachable after a refusal.
    pub(super) fn confirm_refusal(&mut self, cx: &ExitContext<'_>, seq: u32) -> Vec<ExitAction> {
        let refused = self.refusals.iter(cx.now).find(|(_, sent)| **sent == seq).map(|(address, _)| *address);
        let Some(address) = refused else { return Vec::new() };
        let ids: Vec<MemberId> =
            self.left_behind(cx.locks).filter(|(at, _)| *at == address).map(|(_, id)| id).collect();
        ids.into_iter().filter_map(|id| self.record_address_lost(cx.lock_time, id)).collect()
    }
}
