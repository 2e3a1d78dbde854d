//! Tests the backoff after sessions that transfer nothing (`S3`).

use super::*;

const PEER: MemberId = MemberId(1);

struct Requester {
    schedule: Schedule,
    now: Mono,
}

impl Requester {
    /// A member that has just ended a session with [`PEER`], without a transfer.
    fn held_off() -> Requester {
        let schedule = Schedule::new(Config::lan().anti_entropy);
        let mut requester = Requester { schedule, now: Mono(1_000_000_000_000) };
        assert_eq!(requester.run_session(PEER, 0), 0);
        requester
    }

    fn compare(&mut self, peer: MemberId, entries: Compared) {
        let roots = Roots { members: 0, entries: 1, live_count: 2 };
        let (sent_at, settled, members) = (self.now, Second(9), Compared::Equal);
        let comparison = Comparison { peer, sent_at, roots, settled, members, entries, quick: false };
        self.schedule.handle_comparison(self.now, &comparison, None, &mut Rng::from_number(1));
    }

    /// Reports a difference until a session starts, and ends that session. Returns the seconds that it waited,
    /// apart from the one that confirms the difference.
    fn run_session(&mut self, peer: MemberId, transferred: u64) -> u64 {
        let start = self.now;
        loop {
            self.now = self.now + Duration::from_millis(500);
            if let Some(plan) = self.schedule.take_due(self.now) {
                let plan = SessionPlan { full: false, ..plan };
                self.schedule.handle_session_ended(
                    self.now,
                    &plan,
                    transferred,
                    true,
                    &SessionFindings::default(),
                );
                return (self.now.since(start) - Duration::from_millis(1_500)).as_secs();
            }
            self.compare(peer, Compared::Differ);
        }
    }
}

#[test]
fn hold_off_doubles_until_a_session_transfers_records() {
    let mut requester = Requester::held_off();
    assert_eq!([0, 0, 0, 0, 3].map(|records| requester.run_session(PEER, records)), [10, 20, 40, 60, 60]);
    assert_eq!(requester.schedule.take_due_heartbeats(requester.now + Duration::from_secs(1)), [PEER]);
    assert_eq!([0, 0].map(|records| requester.run_session(PEER, records)), [0, 10]);
}

#[test]
fn hold_off_ends_when_the_roots_are_equal_or_the_peer_stops_comparing() {
    for result in [Compared::Equal, Compared::Not] {
        let mut requester = Requester::held_off();
        requester.compare(PEER, result);
        assert_eq!([0, 0].map(|records| requester.run_session(PEER, records)), [0, 10], "{result:?}");
    }
}

#[test]
fn hold_off_does_not_delay_sessions_with_other_peers() {
    assert_eq!(Requester::held_off().run_session(MemberId(2), 0), 0);
}

#[test]
fn hold_offs_are_cancelled_for_one_tree() {
    for (tree, wait) in [(Tree::Entries, 0), (Tree::Members, 10)] {
        let mut requester = Requester::held_off();
        requester.schedule.differences.cancel_hold_offs(tree);
        assert_eq!(requester.run_session(PEER, 0), wait);
    }
}
