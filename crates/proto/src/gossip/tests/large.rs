//! Tests that frequent work does not read the record of every member.

use super::*;
use crate::replication::sync::members::MemberIndex;
use crate::shared::member::{HAS_LIVENESS_CONNECTIONS, HAS_LOCKS, Profile};
use crate::shared::rows_read;

const MEMBERS: usize = 1_000;

fn id(n: usize) -> MemberId {
    MemberId(n as u64)
}

/// Lets the first host learn of a member that does not run.
fn announce(world: &mut World, n: usize) {
    let me = world.hosts[0].gossip.member_table.me();
    let profile =
        Profile { name: format!("m{n}").into(), id: id(n), address: address(n), ..(*me.profile).clone() };
    let record = Record::Member(Member { profile: Arc::new(profile), ..me });
    world.inject(0, world.id(1), address(1), &[Message::Record { hop: HOP_COLD, record }]);
    assert!(world.hosts[0].gossip.member_table.is_live(id(n)));
}

/// Two lock voters, of which the first knows [`MEMBERS`] members.
fn large_cluster() -> World {
    let mut world = World::new();
    for name in ["a", "b"] {
        let host = world.add(name, 0);
        world.command(host, |g, _| g.add_capabilities(HAS_LOCKS | HAS_LIVENESS_CONNECTIONS));
        world.join(host, 0);
    }
    world.run(secs(8));
    world.command(0, |g, now| g.lock(now, 1, secs(20))).unwrap();
    world.run(secs(5));
    (2..MEMBERS).for_each(|n| announce(&mut world, n));
    world
}

#[test]
fn a_join_reads_few_members() {
    let mut world = large_cluster();
    let join = rows_read::by(|| announce(&mut world, MEMBERS));
    let Gossip { member_table, detector, forming, .. } = &mut world.hosts[0].gossip;
    let contest = rows_read::by(|| {
        assert_eq!(forming.exits().instances_sharing_address(address(MEMBERS), member_table), [])
    });
    let connections = rows_read::by(|| assert_ne!(detector.connection_partners(member_table, &[]), []));
    let anti_entropy = rows_read::by(|| _ = MemberIndex::default().view(member_table));
    assert_eq!((contest, anti_entropy), (2, 0));
    assert!(join < MEMBERS / 10 && connections < MEMBERS / 10, "{join} and {connections}");
}

#[test]
fn health_checks_scan_the_members_only_every_five_seconds_while_members_die() {
    let mut world = large_cluster();
    let start = world.now_of(0);
    let gossip = &mut world.hosts[0].gossip;
    let (mut signals, mut risks, mut lost) = (Vec::new(), Vec::new(), 0);
    for second in 0..=10 {
        let now = Now { mono: start.mono + secs(second), ..start };
        gossip.member_table.set_liveness(now.mono, MemberId(10 + second), Liveness::Dead);
        let scan = |rows| (rows > MEMBERS / 10).then_some(second);
        signals.extend(scan(rows_read::by(|| lost = gossip.health_signals(now).lost.len())));
        risks.extend(scan(rows_read::by(|| _ = gossip.quorum_risk(now))));
    }
    assert_eq!((signals, risks, lost), (vec![0, 5, 10], vec![0, 5, 10], 11));
}
