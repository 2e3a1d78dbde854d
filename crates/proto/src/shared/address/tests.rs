use super::*;

const MS: Duration = Duration::from_millis(1);

fn at(ms: u64) -> Mono {
    Mono(1_000_000_000 + ms * 1_000_000)
}

fn address(text: &str) -> SocketAddr {
    text.parse().unwrap()
}

fn interface(text: &str) -> Interface {
    let (ip, prefix) = text.split_once('/').unwrap();
    Interface { ip: ip.parse().unwrap(), prefix: prefix.parse().unwrap() }
}

fn local(proposed: &str, interfaces: &[&str]) -> Local {
    Local {
        interfaces: interfaces.iter().map(|i| interface(i)).collect(),
        proposed: address(proposed),
        why: "proposed".to_owned(),
        by_seed: false,
        only: false,
    }
}

/// A member with two interfaces: one on the cluster's network, and one with the default route.
struct Case {
    own: OwnAddress,
    me: SocketAddr,
    rng: Rng,
    now: Mono,
}

const INTERFACES: [&str; 2] = ["10.9.0.1/24", "172.20.0.2/16"];

impl Case {
    fn new() -> Case {
        let mut case = Case {
            own: OwnAddress::default(),
            me: address("172.20.0.2:7946"),
            rng: Rng::from_seed([7; 32]),
            now: at(0),
        };
        let first = case.own.handle_local(at(0), local("172.20.0.2:7946", &INTERFACES), case.me, true);
        assert_eq!(first.unwrap().address, case.me, "the first choice is told");
        case
    }

    fn nonce(&mut self, votes: bool) -> u64 {
        match self.own.next_query(self.now, address("10.9.0.9:7946"), votes, &mut self.rng) {
            Some(Message::Reach { asks: true, nonce, .. }) => nonce,
            other => panic!("{other:?}"),
        }
    }

    /// Runs a round. Each vote lists the addresses at which one peer reaches this member; an empty vote means
    /// no response.
    fn round(&mut self, votes: &[&[&str]]) -> Option<SocketAddr> {
        self.now = self.now + ROUND_INTERVAL;
        assert!(self.own.start_vote_if_due(self.now, false));
        for vote in votes {
            let nonce = self.nonce(true);
            for to in *vote {
                assert_eq!(self.own.handle_answer(self.now, nonce, address(to), self.me, false), None);
            }
        }
        assert_eq!(self.own.finish_vote(self.now, self.me), None, "not before its end");
        self.now = self.own.deadline();
        self.own.finish_vote(self.now, self.me).map(|choice| choice.address)
    }
}

#[test]
fn configured_address_disables_queries() {
    let (mut own, mut rng) = (OwnAddress::default(), Rng::from_seed([7; 32]));
    assert_eq!(own.next_query(at(0), address("10.9.0.9:7946"), false, &mut rng), None);
    assert_eq!(own.handle_answer(at(0), 1, address("10.9.0.1:7946"), address("10.0.0.1:1"), true), None);
    assert_eq!(own.deadline(), Mono::FAR);
}

#[test]
fn first_response_from_a_single_peer_replaces_a_guessed_address() {
    let mut case = Case::new();
    let (asked, me) = (case.nonce(false), case.me);
    let (cluster, other) = (address("10.9.0.1:7946"), address("203.0.113.7:7946"));
    assert_eq!(case.own.handle_answer(at(1), asked ^ 1, cluster, me, true), None, "nobody was asked that");
    assert_eq!(case.own.handle_answer(at(2), asked, cluster, me, true).unwrap().address, cluster);
    case.me = cluster;
    case.now = at(100);
    let asked = case.nonce(false);
    assert_eq!(case.own.handle_answer(at(101), asked, other, cluster, true), None, "the present one works");
    let late = case.nonce(false);
    let after = at(100) + ANSWER_TIMEOUT + MS;
    assert_eq!(case.own.handle_answer(after, late, other, cluster, true), None);
}

#[test]
fn confirmed_address_is_kept() {
    let mut case = Case::new();
    let (asked, me) = (case.nonce(false), case.me);
    assert_eq!(case.own.handle_answer(at(1), asked, me, me, true), None);
    assert_eq!(case.own.handle_answer(at(1), asked, address("10.9.0.1:7946"), me, true), None);
}

#[test]
fn loopback_and_invalid_addresses_are_never_adopted() {
    let mut case = Case::new();
    for to in
        ["127.0.0.1:7946", "0.0.0.0:7946", "[::1]:7946", "224.0.0.1:7946", "203.0.113.7:0", "10.9.0.1:99"]
    {
        let (asked, me) = (case.nonce(false), case.me);
        assert_eq!(case.own.handle_answer(at(1), asked, address(to), me, true), None, "{to}");
    }
    let mut own = OwnAddress::default();
    let me = address("127.0.0.1:7946");
    assert!(own.handle_local(at(0), local("127.0.0.1:7946", &[]), me, true).is_some());
    let found = own.handle_local(at(9), local("10.9.0.1:7946", &["10.9.0.1/24"]), me, false);
    assert_eq!(found.unwrap().address, address("10.9.0.1:7946"), "the machine has a network now");
}

#[test]
fn changing_the_address_needs_a_majority_of_votes() {
    let mut case = Case::new();
    let (here, there) = (["172.20.0.2:7946"], ["10.9.0.1:7946"]);
    let lie = ["198.51.100.6:666"];
    assert_eq!(case.round(&[&lie, &here, &here]), None);
    assert_eq!(case.round(&[&lie, &there]), None, "one against one");
    assert_eq!(case.round(&[&lie, &[], &here, &there]), None);
    assert_eq!(case.round(&[&["172.20.0.2:7946", "10.9.0.1:7946"], &there]), Some(address("10.9.0.1:7946")));
    assert_eq!(case.round(&[&lie, &there, &there]), Some(address("10.9.0.1:7946")));
    assert_eq!(case.round(&[&[], &[]]), None, "members of older versions do not answer");
}

#[test]
fn differing_response_outside_a_round_only_schedules_a_round() {
    let mut case = Case::new();
    case.round(&[&["172.20.0.2:7946"]]);
    let (asked, me) = (case.nonce(false), case.me);
    let quiet = case.own.deadline();
    assert_eq!(case.own.handle_answer(case.now, asked, address("10.9.0.1:7946"), me, false), None);
    assert!(case.own.deadline() < quiet);
    assert!(case.own.deadline() + 2 * ANSWER_TIMEOUT >= case.now + ROUND_INTERVAL_MIN, "but not at any rate");
}

#[test]
fn address_changes_only_when_its_interface_disappears() {
    let mut case = Case::new();
    let me = case.me;
    let mut look = |proposed: &str, interfaces: &[&str], alone| {
        case.own.handle_local(at(5), local(proposed, interfaces), me, alone).map(|c| c.address)
    };
    assert_eq!(look("10.9.0.1:7946", &INTERFACES, false), None, "the default route went away");
    assert_eq!(look("127.0.0.1:7946", &[], false), None, "the cable is out");
    assert_eq!(look("172.20.0.2:7946", &INTERFACES, false), None);
    assert_eq!(look("10.9.0.1:7946", &INTERFACES[..1], false), Some(address("10.9.0.1:7946")));
}

#[test]
fn lone_unconfirmed_member_uses_the_route_to_its_seed() {
    let mut case = Case::new();
    let by_seed = Local { by_seed: true, ..local("10.9.0.1:7946", &INTERFACES) };
    let me = case.me;
    assert_eq!(case.own.handle_local(at(1), by_seed.clone(), me, false), None);
    let choice = case.own.handle_local(at(1), by_seed, me, true);
    assert_eq!(choice.unwrap().address, address("10.9.0.1:7946"));
}

#[test]
fn address_outside_the_configured_interfaces_is_never_adopted() {
    let mut own = OwnAddress::default();
    let (me, mut rng) = (address("172.20.0.2:7946"), Rng::from_seed([7; 32]));
    let only = Local { only: true, ..local("172.20.0.2:7946", &["172.20.0.2/16"]) };
    own.handle_local(at(0), only, me, true);
    let Some(Message::Reach { nonce, .. }) = own.next_query(at(0), address("10.9.0.9:1"), false, &mut rng)
    else {
        panic!("must ask")
    };
    assert_eq!(own.handle_answer(at(1), nonce, address("10.9.0.1:7946"), me, true), None);
}

mod observed {
    use super::*;
    use crate::shared::member::MemberId;

    const M: MemberId = MemberId(5);

    fn seqs(queries: &[(SocketAddr, Message)], to: SocketAddr) -> u32 {
        let seq = queries.iter().find_map(|(at, message)| match message {
            Message::Ping { seq, .. } if *at == to => Some(*seq),
            _ => None,
        });
        seq.unwrap()
    }

    /// Runs a full check in which the given addresses respond. Returns the table, and the advertised and
    /// observed address.
    fn checked(
        advertised_responds: bool,
        source_responds: bool,
    ) -> (ObservedAddresses, SocketAddr, SocketAddr) {
        let (mut observed, mut rng) = (ObservedAddresses::default(), Rng::from_seed([7; 32]));
        let (advertised, source) = (address("10.0.0.1:1"), address("172.16.0.1:1"));
        observed.handle_source(at(0), M, advertised, source, false, &mut rng);
        assert_eq!(observed.address_of(M, advertised), advertised, "a datagram from elsewhere moves nobody");
        for _ in 0..=STEPS_PER_CHECK {
            if observed.is_known(M) {
                break;
            }
            let now = observed.deadline();
            let queries = observed.handle_timeout(now, &mut rng);
            if queries.is_empty() {
                break;
            }
            let of = |to| seqs(&queries, to);
            if source_responds {
                assert!(observed.handle_ack(now, M, of(source)));
            }
            if advertised_responds {
                assert!(observed.handle_ack(now, M, of(advertised)));
            }
            assert!(!observed.handle_ack(now, MemberId(6), of(source)));
        }
        assert!(observed.is_known(M));
        (observed, advertised, source)
    }

    const STEPS_PER_CHECK: usize = 4;

    #[test]
    fn observed_address_is_used_only_if_the_advertised_one_is_silent() {
        for (advertised_responds, source_responds) in [(true, true), (true, false), (false, false)] {
            let (observed, advertised, _) = checked(advertised_responds, source_responds);
            assert_eq!(observed.address_of(M, advertised), advertised);
        }
        let (mut observed, advertised, source) = checked(false, true);
        assert_eq!([observed.address_of(M, advertised), observed.address_for(advertised)], [source, source]);
        let newer = address("10.0.0.2:1");
        assert_eq!(observed.address_of(M, newer), newer, "a newer record is believed");
        observed.handle_source(at(9), M, advertised, advertised, false, &mut Rng::from_seed([7; 32]));
        assert!(observed.is_empty());
    }

    #[test]
    fn proven_address_is_used_until_the_advertised_one_responds() {
        let (mut observed, mut rng) = (ObservedAddresses::default(), Rng::from_seed([7; 32]));
        let (advertised, source) = (address("10.0.0.1:7946"), address("172.16.0.1:5001"));
        observed.handle_source(at(0), M, advertised, source, true, &mut rng);
        assert_eq!(
            [observed.address_of(M, advertised), observed.stream_to(advertised)],
            [source, address("172.16.0.1:7946")]
        );
        let queries = observed.handle_timeout(at(0), &mut rng);
        assert!(observed.handle_ack(at(1), M, seqs(&queries, advertised)));
        assert_eq!(observed.address_of(M, advertised), advertised);
        let later = observed.deadline();
        assert!(
            observed.handle_timeout(later, &mut rng).is_empty() && observed.is_empty(),
            "the next datagram asks again"
        );
    }

    #[test]
    fn observed_addresses_are_bounded() {
        let (mut observed, mut rng) = (ObservedAddresses::default(), Rng::from_seed([7; 32]));
        for id in 1..=2 * OBSERVED_MAX as u64 {
            observed.handle_source(
                at(0),
                MemberId(id),
                address("10.0.0.1:1"),
                address("10.0.0.2:1"),
                false,
                &mut rng,
            );
        }
        assert_eq!(observed.len(), OBSERVED_MAX);
        observed.forget(MemberId(1));
        assert_eq!(observed.len(), OBSERVED_MAX - 1);
    }
}

#[test]
fn confirmed_address_changes_when_the_machine_returns_in_another_network() {
    let mut case = Case::new();
    let (asked, me) = (case.nonce(false), case.me);
    case.own.handle_answer(case.now, asked, me, me, false);
    assert_eq!(case.own.handle_local(at(5), local("127.0.0.1:7946", &[]), me, false), None);
    let choice = case.own.handle_local(at(10), local("192.168.7.20:7946", &["192.168.7.20/24"]), me, false);
    assert_eq!(choice.map(|choice| choice.address), Some(address("192.168.7.20:7946")));
}

#[test]
fn peer_that_sends_from_two_addresses_is_checked_once() {
    let (id, advertised, other) =
        (crate::shared::member::MemberId(7), address("127.0.0.1:7946"), address("10.9.0.1:7946"));
    let (mut observed, mut rng) = (ObservedAddresses::default(), Rng::from_number(1));
    let mut pings = 0;
    for from in [other, advertised].repeat(10) {
        observed.handle_source(at(1), id, advertised, from, false, &mut rng);
        pings += observed.handle_timeout(at(1), &mut rng).len();
    }
    assert_eq!((pings, observed.address_of(id, advertised)), (2, advertised));
}
