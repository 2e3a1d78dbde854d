//! Tests joins that overlap with a lost datagram, a leave, a delete or a merge of clusters.

use std::time::Duration;

use super::network::{World, address, config};
use crate::shared::log_record::Fact;
use crate::shared::member::{Liveness, Tags};
use crate::shared::output::Event;
use crate::{Config, Seed};

fn secs(n: u64) -> Duration {
    Duration::from_secs(n)
}

#[test]
fn member_that_leaves_during_its_admission_counts_as_left_not_dead() {
    let has_proved_its_address = |world: &World| world.hosts[1].sent == 2;
    let was_admitted = |world: &World| world.hosts[0].gossip.live_count() == 2;
    for moment in [has_proved_its_address, was_admitted] {
        let mut world = World::new();
        world.add("a", 0);
        world.run(secs(3));
        world.add("b", 0);
        world.join(1, 0);
        world.run_until(secs(1), moment);
        assert_eq!(world.hosts[1].gossip.live_count(), 1, "its WELCOME has not arrived");
        world.command(1, |g, now| g.leave(now, secs(2)));
        assert_eq!(world.hosts[1].events.last(), Some(&Event::LeaveEnded));
        world.run(secs(1));
        assert_eq!(world.member_events(0), ["joined b", "left b"]);
        assert_eq!(world.liveness(0, "b"), Some(Liveness::Left));
    }
}

#[test]
fn member_that_missed_its_welcome_still_joins_a_cluster_without_an_id() {
    let mut world = World::new();
    let members = ["a", "b"].map(|name| world.add(name, 0));
    members.into_iter().for_each(|host| world.join(host, 1 - host));
    world.run_until(secs(2), |w| members.iter().all(|host| w.hosts[*host].gossip.live_count() == 2));
    world.add("c", 0);
    let seed = |host| Seed { name: format!("seed-{host}"), addresses: Ok(vec![address(host)]) };
    world.command(2, |g, now| g.join(now, members.map(seed).into()));
    world.run_until(secs(1), |w| w.hosts[2].sent == 2);
    world.isolate(2);
    world.run_until(secs(1), |w| members.iter().any(|host| w.hosts[*host].gossip.live_count() == 3));
    world.cut.clear();
    assert!(members.iter().all(|host| world.hosts[*host].gossip.join.cluster_ids().is_empty()));
    world.run_until(secs(2), |w| w.hosts.iter().all(|host| host.gossip.live_count() == 3));
    let refused = |event: &Event| matches!(event, Event::OtherCluster { .. });
    assert!(!world.hosts.iter().any(|host| host.events.iter().any(refused)));
}

#[test]
fn delete_during_a_join_applies_to_a_key_that_has_not_arrived_yet() {
    let mut world = World::new();
    world.add("a", 0);
    for key in [b"gone", b"kept"] {
        world.command(0, |g, now| g.set(now, key, b"v".as_slice().into(), None)).unwrap();
    }
    world.run(secs(10));
    world.add("b", 0);
    world.join(1, 0);
    assert_eq!(world.command(1, |g, now| g.delete(now, b"gone")), Ok(None), "it knows no value");
    world.run_until(secs(10), |w| w.hosts[1].gossip.is_ready());
    world.run(secs(1));
    for host in [0, 1] {
        let has = |key: &[u8]| world.hosts[host].gossip.get(world.now_of(host), key).is_some();
        assert_eq!((has(b"gone"), has(b"kept")), (false, true));
    }
    assert_eq!(world.command(1, |g, now| g.delete(now, b"never")), Ok(None));
    assert!(world.hosts[1].gossip.store.version_of(b"never").is_none(), "the whole state has no such key");
}

#[test]
fn merge_of_two_clusters_is_logged_once_with_the_address_that_caused_it() {
    let mut world = World::new();
    for (name, seed) in [("a", 0), ("b", 0), ("c", 2), ("d", 2)] {
        let host = world.add(name, 0);
        world.command(host, |g, _| g.set_logging(true));
        world.join(host, seed);
    }
    world.run(secs(70));
    assert_eq!(world.hosts[1].gossip.live_count(), 2, "they know nothing of each other");
    let merged = |world: &World, host: usize| {
        let text = |event: &Event| match event {
            Event::Logged(note) if note.text.starts_with("this cluster merged with another") => {
                Some(note.facts.clone())
            }
            _ => None,
        };
        world.hosts[host].events.iter().filter_map(text).collect::<Vec<_>>()
    };
    assert!((0..4).all(|host| merged(&world, host).is_empty()));
    // Simulate a member that is configured with the other cluster's seed.
    world.join(1, 2);
    world.run_until(secs(10), |w| w.hosts.iter().all(|h| h.gossip.live_count() == 4));
    world.run(secs(5));
    assert_eq!(merged(&world, 2), [[("address", Fact::Text(address(1).to_string().into()))]]);
    assert!((0..4).all(|host| merged(&world, host).len() == 1), "each member logs it once");
}

#[test]
fn restarted_member_that_the_cluster_contacts_may_lock_once_it_has_copied_the_state() {
    let mut world = World::new();
    // Repair is too slow to finish before the member falls back to a download.
    let slow = Config { bytes_per_second_max: 10_000, ..config() };
    let running = world.add_with(slow, "running", Tags::new(), 0);
    for n in 0..2_000 {
        world.command(running, |g, now| g.set(now, n.to_string().as_bytes(), [1; 100].into(), None)).unwrap();
    }
    let late = world.add("late", 0);
    world.hosts[late].gossip.join.set_restored_entries(true);
    // No member runs at its seed, so its join times out.
    world.join(late, 9);
    world.run_until(secs(30), |w| !w.hosts[late].gossip.join.is_joining());
    world.join(running, late);
    world.run_until(secs(1), |w| w.hosts[late].gossip.catch_up.may_lack_lock_writes(w.mono));
    world.run_until(secs(120), |w| w.hosts[late].gossip.join.is_ready());
    let (gossip, now) = (&world.hosts[late].gossip, world.now_of(late));
    assert!((0..2_000).all(|n| gossip.get(now, n.to_string().as_bytes()).is_some()));
    assert!(gossip.may_lock(now));
}
