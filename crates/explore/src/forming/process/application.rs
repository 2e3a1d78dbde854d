//! The application: it runs an atomic update of one key, rests, and runs the next. An update takes the key's lock,
//! and reads from all live members. The model has no values.

use std::collections::BTreeSet;
use std::time::Duration;

use hearsay_locks::types::{LockEvent, LockKey, Time};
use hearsay_proto::forming::Forming;
use hearsay_proto::member::MemberId;
use hearsay_proto::time::Mono;

use super::{CLOCK, Output, Packet, Process};

const KEY: LockKey = 7;
const TIMEOUT: Duration = Duration::from_secs(10);
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(30);

const REST: Duration = Duration::from_secs(6);

#[derive(Clone, Default)]
pub struct Application {
    /// When the next update starts, or the current one times out.
    pub next_at: Mono,
    /// When the last update that succeeded was complete.
    pub updated_at: Mono,
    /// No update starts before this time.
    pub idle_until: Mono,
    request: Option<u64>,
    responders: BTreeSet<MemberId>,
}

impl Process {
    pub fn holds_lock(&self, now: Mono) -> bool {
        self.application.request.is_some_and(|request| self.locks.holds(CLOCK.at(now), request))
    }

    /// An operator runs `hearsay bootstrap-locks`. The next update provides its lock request.
    pub fn permit_bootstrap(&mut self) {
        self.locks.permit_bootstrap(CLOCK.at(self.now.mono + BOOTSTRAP_TIMEOUT));
    }

    pub(super) fn tick_application(&mut self) {
        let now = self.now.mono;
        if now < self.application.next_at {
            return self.send_reads();
        }
        if self.application.request.is_some() {
            return self.end_update();
        }
        if now < self.application.idle_until || !self.may_lock() {
            return;
        }
        self.with_forming(Forming::update_locks);
        self.application.request = self.locks.lock(CLOCK.at(now), KEY, TIMEOUT.as_micros() as Time);
        self.application.next_at = now + TIMEOUT;
    }

    /// `Gossip::may_lock`, which a `lock` call checks before its request and after the grant.
    fn may_lock(&self) -> bool {
        let status = self.status();
        !self.is_leaving && (status.is_synced || status.is_held || self.member_table.live_count() == 1)
    }

    pub(super) fn handle_lock_event(&mut self, event: &LockEvent) {
        match *event {
            LockEvent::Granted { request, token, .. } if self.application.request == Some(request) => {
                if !self.may_lock() {
                    return self.end_update();
                }
                self.outputs.push(Output::Granted(token));
                self.send_reads();
            }
            LockEvent::Left => self.announce_leave(),
            LockEvent::Lost { request } if self.application.request == Some(request) => self.end_update(),
            _ => {}
        }
    }

    fn send_reads(&mut self) {
        let Some(request) = self.application.request.filter(|_| self.holds_lock(self.now.mono)) else {
            return;
        };
        for id in self.live_peers() {
            if !self.application.responders.contains(&id) {
                self.send(id, Packet::Read(request));
            }
        }
        self.try_to_finish();
    }

    pub(super) fn handle_read(&mut self, from: MemberId, request: u64) {
        if self.with_forming(|forming, cx| forming.handle_update_read(cx, from)) {
            self.send(from, Packet::ReadResponse(request));
        }
    }

    pub(super) fn handle_read_response(&mut self, from: MemberId, request: u64) {
        if self.application.request == Some(request) && self.holds_lock(self.now.mono) {
            self.application.responders.insert(from);
            self.try_to_finish();
        }
    }

    fn try_to_finish(&mut self) {
        if self.live_peers().iter().all(|id| self.application.responders.contains(id))
            && !self.blocks_updates()
        {
            self.with_forming(Forming::record_completed_read);
            self.application.updated_at = self.now.mono;
            self.outputs.push(Output::Updated);
            self.end_update();
        }
    }

    /// Whether `health()` names an earlier voter that locks wait for.
    pub fn awaits_earlier_voter(&self) -> bool {
        !self.with_view(|view| self.forming.missing_directories(view, &self.locks)).is_empty()
    }

    pub fn blocks_updates(&self) -> bool {
        self.with_view(|view| self.forming.blocks_updates(view))
    }

    fn end_update(&mut self) {
        if let Some(request) = self.application.request.take() {
            self.locks.release(CLOCK.at(self.now.mono), request);
        }
        self.application.responders.clear();
        self.application.next_at = self.now.mono + REST;
    }
}
