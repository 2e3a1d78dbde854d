//! Counts the allocations per write across the engine: storing, sending, and merging on other members.

#![allow(clippy::unwrap_used)]

mod counting;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use counting::allocations;
use hearsay_proto::member::{Member, Tags};
use hearsay_proto::output::StreamId;
use hearsay_proto::time::{Mono, Now, Wall};
use hearsay_proto::{Config, Gossip, Identity, Output};

const WRITES: u64 = 2_000;

fn at(ms: u64) -> Now {
    Now { mono: Mono(ms * 1_000_000), wall: Wall(1_767_225_600_000 + ms) }
}

fn address(index: usize) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, 1], 1_000 + index as u16))
}

/// Creates a fully joined cluster with default options and no watchers.
fn cluster(size: usize) -> Vec<Gossip> {
    let start = |index: usize| {
        let (name, address) = (format!("m{index}"), address(index));
        let identity = Identity { name, generation_stored: None, address, tags: Tags::new() };
        Gossip::new(Config::lan(), identity, [index as u8; 32], at(0)).unwrap()
    };
    let mut members: Vec<Gossip> = (0..size).map(start).collect();
    let records: Vec<Member> = members.iter().filter_map(Gossip::me).collect();
    for member in &mut members {
        member.adopt(at(0), &records);
        member.set_watched(false);
    }
    members
}

/// Maps each end of a stream (member index and stream ID) to the other end.
type Streams = BTreeMap<(usize, StreamId), (usize, StreamId)>;

/// Delivers the datagrams and frames that are due.
fn exchange(members: &mut [Gossip], streams: &mut Streams, now: Now, buffer: &mut Vec<u8>) {
    let index_of = |address: SocketAddr| usize::from(address.port() - 1_000);
    for from in 0..members.len() {
        loop {
            match members[from].poll_output(now, buffer) {
                Output::Wait(_) => break,
                Output::Transmit { to } => members[index_of(to)].handle_datagram(now, address(from), buffer),
                Output::Open { stream, to } => {
                    let (to, accepted) = (index_of(to), StreamId(streams.len() as u64 + 1));
                    streams.extend([((from, stream), (to, accepted)), ((to, accepted), (from, stream))]);
                    members[to].handle_stream_accepted(now, accepted, address(from));
                    members[from].handle_stream_opened(now, stream);
                }
                Output::Send { stream } => {
                    let (to, theirs) = streams[&(from, stream)];
                    members[to].handle_frame(now, theirs, buffer);
                    members[from].handle_stream_writable(now, stream);
                }
                _ => {}
            }
        }
    }
}

/// Average allocations, across all members, per new key written on the first member.
fn allocations_per_write(size: usize, writes_per_ms: u64) -> f64 {
    let (mut members, mut streams, mut buffer) = (cluster(size), Streams::new(), Vec::new());
    let value: Arc<[u8]> = Arc::from([b'v'; 100]);
    let keys: Vec<String> = (0..WRITES).map(|n| format!("user/{:09}", n * 7_919 % WRITES)).collect();
    let mut batches = keys.chunks(writes_per_ms as usize);
    let count = allocations(|| {
        for ms in 0..WRITES / writes_per_ms + 100 {
            for key in batches.next().unwrap_or_default() {
                members[0].set(at(ms), key.as_bytes(), value.clone(), None).unwrap();
            }
            exchange(&mut members, &mut streams, at(ms), &mut buffer);
        }
    });
    assert!(members.iter().all(|member| member.len() == WRITES as usize));
    count as f64 / WRITES as f64
}

#[test]
fn allocations_for_each_write_stay_within_their_budget() {
    // Occasional writes travel by datagram, and bursts in batches over streams.
    for (size, writes_per_ms, budget) in [(1, 1_000, 4.0), (3, 1, 32.0), (3, 1_000, 18.0)] {
        let each = allocations_per_write(size, writes_per_ms);
        println!("{size} members, {writes_per_ms} writes a millisecond: {each:.2} allocations for each");
        assert!(each <= budget, "{each:.2} allocations for each write, more than {budget}");
    }
}
