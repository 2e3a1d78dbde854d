//! Members that decline to vote (`L12`).

use hearsay_base::MemberId;
use hearsay_locks::types::Presence;
use hearsay_locks::{Domains, Joined, Placement, Voting};

use crate::network::{Net, SECOND};

/// Puts each of the three members on its own host.
fn place(net: &mut Net, voting: [Voting; 3]) {
    for member in &mut net.members {
        for (host, voting) in (1..).zip(voting) {
            let domains = Domains { zone: 0, host, address: host };
            member.set_placement(MemberId(host), Placement { domains, voting });
        }
    }
}

/// The first member takes the cluster's first lock.
fn after_first_lock(voting: [Voting; 3]) -> Net {
    let mut net = Net::new();
    place(&mut net, voting);
    net.members[0].lock(net.now, 1, 60 * SECOND).unwrap();
    net.run(5 * SECOND);
    assert!(net.members[0].holds_any());
    net
}

fn voters(net: &Net) -> Vec<u64> {
    net.members[1].term().unwrap().voters.iter().map(|id| id.0).collect()
}

#[test]
fn declining_members_get_the_first_lock_but_no_vote() {
    let mut net = after_first_lock([Voting::Declines, Voting::Offers, Voting::Declines]);
    assert_eq!(voters(&net), [2]);
    net.delivers = |_, _, _| false;
    net.members[1].lock(net.now, 1, 60 * SECOND).unwrap();
    net.run(6 * SECOND);
    assert!(net.members[1].holds_any() && !net.members[0].holds_any());
}

#[test]
fn declining_members_vote_only_until_another_member_can() {
    let mut net = after_first_lock([Voting::Declines; 3]);
    assert_eq!(voters(&net), [1, 2, 3]);
    place(&mut net, [Voting::Declines, Voting::Offers, Voting::Declines]);
    net.run(6 * SECOND);
    assert_eq!(voters(&net), [1, 2], "the coordinator keeps its role");
    assert!(net.members[0].holds_any());
}

#[test]
fn the_last_voter_hands_over_to_a_declining_member() {
    let mut net = after_first_lock([Voting::Declines, Voting::Offers, Voting::Declines]);
    net.members[1].leave(net.now);
    net.run(SECOND);
    net.paused = Some(1);
    [0, 2].into_iter().for_each(|at| net.members[at].handle_peer(net.now, MemberId(2), Presence::Exited));
    net.run(10 * SECOND);
    assert!(net.members[0].holds_any());
}

#[test]
fn a_declining_member_asks_another_peer_if_the_first_cannot_bootstrap() {
    let mut net = Net::new();
    place(&mut net, [Voting::Declines, Voting::Offers, Voting::Offers]);
    net.members[1].set_joined(Joined::default(), 0);
    net.members[0].lock(net.now, 1, 60 * SECOND).unwrap();
    net.run(8 * SECOND);
    assert!(net.members[0].holds_any());
}
