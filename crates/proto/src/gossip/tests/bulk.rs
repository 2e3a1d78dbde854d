//! Tests datagrams that were queued in the socket (`D17`), malformed batches, and slow streams.

use super::*;

fn entry(world: &World, key: &str) -> Arc<Entry> {
    let version = Version { stamp: Stamp::at(world.now_of(1).wall), writer: world.id(1) };
    Arc::new(Entry { key: key.as_bytes().into(), value: value("v"), version, tombstone: false, ttl_ms: None })
}

fn encoded(sender: MemberId, messages: &[Message], framing: Framing) -> Vec<u8> {
    let mut plain = Vec::new();
    wire::begin(&Header::new(wire::label_hash("engine"), sender), &mut plain);
    assert!(messages.iter().all(|message| wire::encode_message(message, &mut plain, framing)));
    plain
}

#[test]
fn late_heartbeats_are_answered_but_their_entries_and_clocks_are_ignored() {
    let mut world = World::joined(3);
    let now = world.now_of(0);
    let long_ago = Wall(now.wall.0 - 30_000);
    let acks = |world: &World| world.hosts[0].gossip.metrics(now).messages.sent[2];
    let before = acks(&world);
    for host in [1, 2] {
        let messages = [
            Message::entry(0, entry(&world, "key")),
            beat(1, Stamp::at(long_ago)),
            Message::ClockReport { wall_ms: long_ago.0 },
        ];
        let plain = encoded(world.id(host), &messages, Framing::Datagram);
        world.command(0, |g, now| g.handle_late_datagram(now, address(host), &plain));
    }
    assert_eq!(acks(&world), before + 2);
    let gossip = &mut world.hosts[0].gossip;
    assert_eq!((gossip.len(), gossip.metrics(now).traffic.dropped_late), (0, 2));
    assert!(gossip.health_signals(now).clocks.is_empty());
}

#[test]
fn a_batch_is_merged_whole_or_not_at_all() {
    let mut world = World::joined(2);
    let mut entries = Vec::new();
    ["a", "b"].iter().for_each(|key| wire::append_to_batch(&entry(&world, key), &mut entries));
    for (stream, bytes, keys) in [(1_001, entries.len() - 1, 0), (1_003, entries.len(), 2)] {
        let batch = Message::Batch { span: None, entries: entries[..bytes].into() };
        let plain = encoded(world.id(1), &[batch], Framing::Frame);
        world.command(0, |g, now| {
            g.handle_stream_accepted(now, StreamId(stream), address(1));
            g.handle_frame(now, StreamId(stream), &plain);
        });
        assert_eq!(world.hosts[0].gossip.len(), keys);
    }
}

#[test]
fn a_member_with_a_low_bandwidth_limit_serves_no_repair_over_a_stream() {
    let mut world = World::new();
    world.add_with(Config { bytes_per_second_max: 256_000, ..network::config() }, "a", Tags::new(), 0);
    world.add("b", 0);
    world.join(1, 0);
    world.run(secs(5));
    // The sender may still know an earlier process at this address, which had a higher limit.
    let plain = encoded(world.id(1), &[Message::Repair], Framing::Frame);
    let refused = world.command(0, |g, now| {
        g.handle_stream_accepted(now, StreamId(1_001), address(1));
        g.handle_frame(now, StreamId(1_001), &plain);
        g.metrics(now).transfer.streams_refused
    });
    assert_eq!(refused, 1);
}

#[test]
fn slow_a_large_repair_sends_no_record_again_when_its_stream_lags() {
    const KEYS: u64 = 3_000;
    for (writer, delay_ms) in [(0, 400), (1, 400), (0, 900), (1, 900)] {
        let mut world = World::joined(2);
        world.isolate(0);
        world.run(secs(15));
        world.command(writer, |g, now| {
            (0..KEYS).for_each(|key| drop(g.set(now, &(key << 8 | 1).to_le_bytes(), [7; 100].into(), None)));
        });
        world.run(secs(15));
        world.frame_delay = Duration::from_millis(delay_ms);
        world.cut.clear();
        world.run_until(secs(60), |w| w.hosts[1 - writer].gossip.len() as u64 == KEYS);
        world.run(secs(10));
        let metrics = world.hosts[writer].gossip.metrics(world.now_of(writer));
        assert!(metrics.messages.sent[55] > 0, "the repair used a stream");
        let sent = metrics.sync.records_sent;
        assert_eq!(sent, KEYS, "from member {writer} with {delay_ms} ms");
    }
}
