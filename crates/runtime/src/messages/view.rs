//! Keeps the messenger's list of live members, its *view*, in step with the engine.
//!
//! After a membership event, only the members concerned are copied. An overloaded cluster raises many
//! suspicions, and copying all members for each would keep it overloaded.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use hearsay_proto::member::MemberId;
use hearsay_proto::messenger_interface::{VIEW_INTERVAL_MIN, VIEW_TTL, changes_view};
use hearsay_proto::output::Event;

use super::Messages;
use crate::sync::lock::lock;

/// Maximum changed members to track. Beyond that, the next refresh copies all members.
const CHANGED_MEMBERS_MAX: usize = 1_024;
/// While messages are in flight, all members are copied once per [`VIEW_TTL`] for each this many members. The
/// cost per second then does not grow with the cluster.
const MEMBERS_PER_TTL: usize = 50;

/// When the view was last refreshed, and when it is next copied whole.
#[derive(Clone, Copy, PartialEq, Debug)]
struct Reads {
    last_at: Instant,
    whole_due_at: Instant,
}

pub(super) struct ViewState {
    is_outdated: AtomicBool,
    /// The members that have changed since the last refresh; `None` if the next one must copy all members.
    changed: Mutex<Option<BTreeSet<MemberId>>>,
    /// `None` until the first message, so that a member without messages keeps no copy. The lock is held during
    /// a refresh, so that an older list never replaces a newer one.
    reads: Mutex<Option<Reads>>,
}

impl Default for ViewState {
    fn default() -> ViewState {
        ViewState { is_outdated: AtomicBool::new(true), changed: Mutex::default(), reads: Mutex::default() }
    }
}

/// The one member whose status this event changes, if there is one.
fn subject_of(event: &Event) -> Option<MemberId> {
    match event {
        Event::MemberJoined(member)
        | Event::MemberSuspected(member)
        | Event::MemberRefuted(member)
        | Event::MemberDied(member)
        | Event::MemberLeft(member)
        | Event::MemberUpdated(member)
        | Event::MemberRevived(member)
        | Event::MemberForgotten(member) => Some(member.id()),
        _ => None,
    }
}

impl Messages {
    /// Marks the view as outdated, if `event` may have changed the membership.
    pub(crate) fn invalidate_view_on(&self, event: &Event) {
        if !changes_view(event) {
            return;
        }
        {
            let mut changed = lock(&self.view.changed);
            match changed.as_mut().zip(subject_of(event)) {
                Some((ids, id)) if ids.len() < CHANGED_MEMBERS_MAX => drop(ids.insert(id)),
                _ => *changed = None,
            }
        }
        if !self.view.is_outdated.swap(true, Ordering::AcqRel) {
            self.tick_wanted.notify_one();
        }
    }

    /// Refreshes the view if it is outdated, so that a message also reaches members that have just joined.
    pub(crate) fn refresh_view_if_outdated(&self) {
        // Lock first, so that this call waits if another thread is refreshing the view.
        let mut reads = lock(&self.view.reads);
        if self.view.is_outdated.load(Ordering::Acquire) {
            self.read_view(&mut reads, false);
        }
    }

    /// Copies all members, including changes whose events have not been emitted yet.
    pub(crate) fn refresh_view(&self) {
        self.read_view(&mut lock(&self.view.reads), true);
    }

    /// Refreshes a view that is in use, if it is outdated or old. It also holds the round trips, which change
    /// without an event.
    pub(super) fn refresh_view_if_due(&self) {
        let mut reads = lock(&self.view.reads);
        let Some(Reads { last_at, whole_due_at }) = *reads else { return };
        let (now, is_outdated) = (Instant::now(), self.view.is_outdated.load(Ordering::Acquire));
        if now >= last_at + if is_outdated { VIEW_INTERVAL_MIN } else { VIEW_TTL } {
            self.read_view(&mut reads, now >= whole_due_at);
        }
    }

    /// When [`Messages::refresh_view_if_due`] must next be called for an outdated view.
    pub(super) fn view_due_at(&self) -> Option<Instant> {
        let reads = lock(&self.view.reads).filter(|_| self.view.is_outdated.load(Ordering::Acquire))?;
        Some(reads.last_at + VIEW_INTERVAL_MIN)
    }

    fn read_view(&self, reads: &mut Option<Reads>, is_whole: bool) {
        let now = Instant::now();
        self.view.is_outdated.store(false, Ordering::Release);
        let changed = lock(&self.view.changed).replace(BTreeSet::new()).filter(|_| !is_whole);
        let whole_due_at = match reads.zip(changed) {
            // The counts differ if a member was replaced by its restart, or if an event is still queued.
            Some((before, ids)) if self.copy_members(Some(&ids)).is_some() => before.whole_due_at,
            _ => {
                let count = self.copy_members(None).unwrap_or(0);
                now + VIEW_TTL * u32::try_from(count.div_ceil(MEMBERS_PER_TTL)).unwrap_or(1)
            }
        };
        *reads = Some(Reads { last_at: now, whole_due_at });
    }

    /// Copies these members, or all, from the engine to the messenger. Returns the number of live members, if
    /// both then count the same number.
    fn copy_members(&self, scope: Option<&BTreeSet<MemberId>>) -> Option<usize> {
        let read = self.shared.with(|gossip, now| match scope {
            Some(ids) => (gossip.view_of(now, ids), gossip.live_count()),
            None => (gossip.view(now), gossip.live_count()),
        });
        let (view, live_count) = read.ok()?;
        let copied = self.with_messenger(|messenger, _| {
            let was_direct = messenger.is_direct();
            // A new ID clears the messenger's list, so it needs all members. So does a small cluster, where
            // counting a restarted member twice would briefly switch to relayed broadcasts.
            let is_applied = scope.is_none() || !was_direct && view.me == messenger.id();
            if is_applied {
                messenger.update_view(view, scope);
            }
            (was_direct != messenger.is_direct(), is_applied && messenger.member_count() == live_count)
        });
        let (has_flipped, is_complete) = copied.ok()?;
        if has_flipped {
            // The cluster has switched between direct and relayed broadcasts, which decides the thread that
            // reads incoming streams. Close those streams, so that the peers reopen them.
            lock(&self.incoming).values().for_each(|incoming| incoming.end());
        }
        is_complete.then_some(live_count)
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;
    use std::sync::Arc;

    use hearsay_proto::config::Config;
    use hearsay_proto::member::{Generation, Incarnation, Liveness, Member, Profile, Tags};

    use super::super::incoming::tests::closes_streams;
    use super::*;

    fn messages() -> Arc<Messages> {
        let sockets = crate::net::socket::bind(SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
        let shared = crate::shared::without_driver(&sockets, &[]);
        Arc::new(Messages::new(shared, &Config::lan(), &[], [2; 32]).unwrap())
    }

    /// Adds a member to the engine, without passing its event on.
    fn add_member(messages: &Messages, id: u16) -> Member {
        add_instance(messages, id, 1)
    }

    /// Like `add_member`. A later generation replaces the earlier one, as after a restart.
    fn add_instance(messages: &Messages, number: u16, generation: u64) -> Member {
        let (name, address) =
            (Arc::from(format!("peer-{number}")), SocketAddr::from(([127, 0, 0, 1], number)));
        let (id, generation) = (MemberId(generation << 16 | u64::from(number)), Generation(generation));
        let profile = Arc::new(Profile { name, generation, id, revision: 0, address, tags: Tags::new() });
        let member = Member { profile, incarnation: Incarnation(0), liveness: Liveness::Alive };
        messages.shared.with(|gossip, now| gossip.adopt(now, std::slice::from_ref(&member))).unwrap();
        member
    }

    #[test]
    fn the_first_broadcast_reads_the_view() {
        let messages = messages();
        messages.refresh_view_if_due();
        assert!(lock(&messages.view.reads).is_none(), "members without messages hold no view");
        let handle = crate::Handle::new(Arc::clone(&messages.shared), Arc::clone(&messages));
        handle.publish("a", &[0; 100_000]).unwrap();
        assert!(lock(&messages.view.reads).is_some());
    }

    #[test]
    fn a_restart_in_the_largest_direct_cluster_closes_no_streams() {
        let messages = messages();
        (1..33).for_each(|id| drop(add_member(&messages, id)));
        messages.refresh_view();
        let closes_streams_after = |joined: Member| {
            messages.invalidate_view_on(&Event::MemberJoined(joined));
            closes_streams(&messages, || messages.refresh_view_if_outdated())
        };
        assert!(!closes_streams_after(add_instance(&messages, 1, 2)));
        assert_eq!(lock(&messages.messenger).member_count(), 33);
        assert!(closes_streams_after(add_member(&messages, 33)), "one more member needs relayed broadcasts");
    }

    #[test]
    fn an_event_about_one_member_does_not_copy_all_members() {
        let messages = messages();
        let members: Vec<Member> = (1..300).map(|id| add_member(&messages, id)).collect();
        let refresh_after = |event: Event| {
            messages.invalidate_view_on(&event);
            messages.refresh_view_if_outdated();
            (lock(&messages.view.reads).unwrap().whole_due_at, lock(&messages.messenger).member_count())
        };
        let (first_copy, count) = refresh_after(Event::Rejoined { dropped: 0 });
        assert_eq!(count, 300);
        for member in members {
            assert_eq!(refresh_after(Event::MemberSuspected(member)), (first_copy, 300));
        }
        assert_eq!(refresh_after(Event::MemberJoined(add_member(&messages, 300))), (first_copy, 301));

        add_member(&messages, 301);
        let (next_copy, count) = refresh_after(Event::MemberJoined(add_member(&messages, 302)));
        assert_eq!(count, 303, "a change without an event is found too");
        assert!(next_copy > first_copy);
    }
}
