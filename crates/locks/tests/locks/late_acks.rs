//! How a member handles late acks. The test plays the coordinator.

use hearsay_base::MemberId;
use hearsay_base::rng::Rng;
use hearsay_locks::Locks;
use hearsay_locks::types::{LockEvent, LocksConfig, MS, Presence, SyncEntry, Term, Time};
use hearsay_locks::{Body, LockMessage};

const COORDINATOR: MemberId = MemberId(2);

/// A member that already knows its coordinator.
struct Member(Locks);

impl Member {
    fn new(now: Time) -> Member {
        let mut member = Member(Locks::new(MemberId(1), LocksConfig::lan(), Rng::from_number(1)));
        member.0.handle_peer(now, COORDINATOR, Presence::Alive);
        let term = Term {
            group: 7,
            number: 1,
            coordinator: COORDINATOR,
            voters: vec![COORDINATOR],
            base: 1,
            merged_into: None,
        };
        member.receive(now, Body::Term(term));
        member
    }

    fn receive(&mut self, now: Time, body: Body) {
        self.0.handle(now, COORDINATOR, LockMessage { group: 7, term: 1, body });
    }

    /// The SYNC messages sent since the last call, each as its timestamp and requests.
    fn syncs(&mut self) -> Vec<(Time, Vec<SyncEntry>)> {
        let sent = std::iter::from_fn(|| self.0.poll_message());
        sent.filter_map(
            |(_, m)| if let Body::Sync { at, live, .. } = m.body { Some((at, live)) } else { None },
        )
        .collect()
    }
}

#[test]
fn lock_lost_while_a_sync_is_in_flight_triggers_another_sync() {
    let began = 60_000 * MS;
    let mut member = Member::new(began);
    let request = member.0.lock(began, 5, 60_000 * MS).unwrap();
    let (at, _) = member.syncs().pop().unwrap();
    member.receive(began, Body::Answer { at, holds: false, sync: false });
    member.receive(began, Body::Grant { at, request, token: 1, confirm: true });
    assert_eq!(member.0.poll_event(), Some(LockEvent::Granted { request, token: 1 }));

    // The coordinator requests a SYNC just before the session expires. Its ack arrives after the expiry.
    member.receive(began + 4_400 * MS, Body::Answer { at: 0, holds: false, sync: true });
    let (at, live) = member.syncs().pop().unwrap();
    assert_eq!(live, [SyncEntry { request, key: 5, token: 1 }]);
    member.receive(began + 4_600 * MS, Body::Answer { at, holds: true, sync: false });
    assert_eq!(member.0.poll_event(), Some(LockEvent::Lost { request }));
    let syncs: Vec<Vec<SyncEntry>> = member.syncs().into_iter().map(|(_, live)| live).collect();
    assert_eq!(syncs, [[]], "the coordinator can free the lock without waiting for the session to expire");
}

#[test]
fn retry_of_a_sync_keeps_the_answers_to_the_first_try_valid() {
    let began = 60_000 * MS;
    let mut member = Member::new(began);
    let request = member.0.lock(began, 5, 60_000 * MS).unwrap();
    let (at, _) = member.syncs().pop().unwrap();
    member.0.handle_timeout(began + 200 * MS);
    assert_eq!(member.syncs().len(), 1);
    member.receive(began + 210 * MS, Body::Grant { at, request, token: 1, confirm: true });
    assert_eq!(member.0.poll_event(), Some(LockEvent::Granted { request, token: 1 }));
}

#[test]
fn release_between_two_tries_of_a_sync_survives_the_loss_of_the_second() {
    let began = 60_000 * MS;
    let mut member = Member::new(began);
    let request = member.0.lock(began, 5, 60_000 * MS).unwrap();
    let (at, _) = member.syncs().pop().unwrap();
    member.0.release(began + 100 * MS, request);
    member.0.handle_timeout(began + 200 * MS);
    assert_eq!(member.syncs().pop().unwrap().1, []);
    member.receive(began + 210 * MS, Body::Answer { at, holds: false, sync: false });
    let (_, sent) = member.0.poll_message().unwrap();
    assert!(matches!(sent.body, Body::Done { request: released, .. } if released == request));
}
