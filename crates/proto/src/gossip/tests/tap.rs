//! Tests the summaries of tapped packets.

use super::*;
use crate::shared::config::Style;
use crate::shared::record::Tree;
use crate::time::Second;

fn summarize(gossip: &Gossip, messages: &[Message]) -> PacketSummary {
    let mut plain = Vec::new();
    wire::begin(&gossip.header(), &mut plain);
    for message in messages {
        assert!(wire::encode_message(message, &mut plain, Framing::Datagram));
    }
    assert_eq!(gossip.summarize_packet(&plain[..plain.len() - 1], Framing::Datagram), None);
    gossip.summarize_packet(&plain, Framing::Datagram).unwrap()
}

#[test]
fn a_summary_has_the_key_and_the_id_that_announcements_use() {
    let mut world = World::joined(1);
    world.command(0, |g, now| g.set(now, b"key", value("secret"), None)).unwrap();
    let gossip = &world.hosts[0].gossip;
    let (entry, (id, _)) = (gossip.get(world.now_of(0), b"key").unwrap(), gossip.rumor_of(b"key").unwrap());
    assert_eq!(id, gossip.member_table.hasher().entry_rumor(&entry));
    let announcement = Message::IHave { repair: false, large: false, ids: vec![id] };
    let messages = vec![
        MessageSummary { kind: "record", detail: MessageDetail::Entries(vec![(b"key".to_vec(), id)]) },
        MessageSummary { kind: "ihave", detail: MessageDetail::Ids(vec![id]) },
    ];
    assert_eq!(
        summarize(gossip, &[Message::entry(0, entry), announcement]),
        PacketSummary { sender: gossip.id(), is_repair: false, messages }
    );
}

#[test]
fn only_the_tree_of_entries_has_details() {
    let world = World::joined(1);
    let diff = |tree| Message::Diff { seq: 7, tree, settled: Second(0), items: Vec::new() };
    let summary = summarize(&world.hosts[0].gossip, &[diff(Tree::Members), diff(Tree::Entries)]);
    let details: Vec<_> = summary.messages.into_iter().map(|message| message.detail).collect();
    assert!(summary.is_repair);
    assert_eq!(details, [MessageDetail::None, MessageDetail::Diff { seq: 7, nodes: Vec::new() }]);
}

#[test]
fn each_key_is_hot_only_while_its_own_rumor_is_gossiped() {
    let (mut world, mut config) = (World::new(), network::config());
    config.gossip.style = Style::Push;
    for name in ["a", "b"] {
        world.add_with(config.clone(), name, Tags::new(), 0);
    }
    world.join(1, 0);
    world.run(secs(8));
    let is_hot = |world: &World, key: &[u8]| world.hosts[0].gossip.rumor_of(key).map(|(_, is_hot)| is_hot);
    world.command(0, |g, now| g.set(now, b"old", value("1"), None)).unwrap();
    world.run(secs(5));
    world.command(0, |g, now| g.set(now, b"new", value("1"), None)).unwrap();
    assert_eq!([b"old", b"new", b"any"].map(|key| is_hot(&world, key)), [Some(false), Some(true), None]);
    world.command(0, |g, now| g.delete(now, b"old")).unwrap();
    assert_eq!(is_hot(&world, b"old"), Some(true), "a tombstone is a rumor too");
}
