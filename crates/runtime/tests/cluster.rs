//! Tests clusters on loopback, with real sockets and real time.

// Clippy allows these only inside test functions, but helpers of tests need them, too.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod common;

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use hearsay_runtime::proto::Event;
use hearsay_runtime::proto::member::Liveness;
use hearsay_runtime::proto::time::{Stamp, Wall};
use hearsay_runtime::{Handle, Listener, Options, start};

const KEY: [u8; 32] = [7; 32];
const WRONG: [u8; 32] = [9; 32];
/// Timeout for every wait in these tests.
const TIMEOUT: Duration = Duration::from_secs(100);

/// A listener that records all events.
#[derive(Default)]
struct Recorder {
    events: Mutex<Vec<Event>>,
    failed: Mutex<Option<String>>,
}

impl Listener for Recorder {
    fn event(&self, event: Event) {
        self.events.lock().unwrap().push(event);
    }
    fn failed(&self, reason: String) {
        *self.failed.lock().unwrap() = Some(reason);
    }
}

impl Recorder {
    fn has(&self, wanted: impl Fn(&Event) -> bool) -> bool {
        self.events.lock().unwrap().iter().any(wanted)
    }
    fn count(&self, wanted: impl Fn(&Event) -> bool) -> usize {
        self.events.lock().unwrap().iter().filter(|event| wanted(event)).count()
    }
}

struct Member {
    handle: Handle,
    recorder: Arc<Recorder>,
}

async fn member(options: Options) -> Member {
    common::raise_descriptor_limit();
    let recorder = Arc::new(Recorder::default());
    Member { handle: start(options, recorder.clone()).await.unwrap(), recorder }
}

fn options(i: usize, keys: &[[u8; 32]], seeds: &[&Member]) -> Options {
    let mut options = Options::new(format!("m{i}"));
    options.keys = keys.to_vec();
    options.seeds = seeds.iter().map(|seed| seed.handle.local_addr().to_string()).collect();
    options.config.detector.beat_period = Duration::from_millis(500);
    options.config.anti_entropy.settle_secs = 1;
    options
}

/// Starts `count` members with the first as their seed, and waits until their membership converges.
async fn cluster(count: usize, keys: &[[u8; 32]]) -> Vec<Member> {
    let mut members = vec![member(options(0, keys, &[])).await];
    for i in 1..count {
        let next = options(i, keys, &[&members[0]]);
        members.push(member(next).await);
    }
    until("membership converges", || {
        members.iter().all(|m| m.handle.read(|gossip, _| gossip.live_count()).unwrap() == count)
    })
    .await;
    members
}

async fn until(what: &str, mut ready: impl FnMut() -> bool) -> Duration {
    let start = Instant::now();
    while !ready() {
        assert!(start.elapsed() < TIMEOUT, "not in time: {what}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    start.elapsed()
}

fn value(member: &Member, key: &str) -> Option<Vec<u8>> {
    let entry = member.handle.read(|gossip, now| gossip.get(now, key.as_bytes())).unwrap()?;
    Some(entry.value.to_vec())
}

fn set(member: &Member, key: &str, value: &[u8]) {
    write(&member.handle, key, value);
}

fn write(handle: &Handle, key: &str, value: &[u8]) {
    handle.write(|gossip, now| gossip.set(now, key.as_bytes(), value.into(), None)).unwrap().unwrap();
}

fn roots_agree(members: &[Member]) -> bool {
    let first = members[0].handle.read(|gossip, _| gossip.root()).unwrap();
    members.iter().all(|m| m.handle.read(|gossip, _| gossip.root()).unwrap() == first)
}

async fn stop(members: Vec<Member>) {
    for member in members {
        member.handle.stop().await;
        assert_eq!(*member.recorder.failed.lock().unwrap(), None);
    }
}

#[tokio::test]
async fn writes_and_deletes_replicate_with_and_without_encryption() {
    for keys in [&[][..], &[KEY]] {
        let members = cluster(5, keys).await;
        for m in &members {
            let ended = || m.recorder.has(|e| matches!(e, Event::JoinEnded { .. }));
            until("JoinEnded is emitted", ended).await;
            // Events reach the listener after the member table has changed.
            let joins = || m.recorder.count(|e| matches!(e, Event::MemberJoined(_)));
            until("each join is emitted", || joins() >= 4).await;
            assert_eq!(joins(), 4);
        }
        set(&members[3], "k", b"v");
        let took = until("the key is everywhere", || members.iter().all(|m| value(m, "k").is_some())).await;
        println!("{} keys: one key to all in {took:?}", keys.len());
        until("the roots agree", || roots_agree(&members)).await;
        members[1].handle.write(|gossip, now| gossip.delete(now, b"k")).unwrap().unwrap();
        until("the delete is everywhere", || members.iter().all(|m| value(m, "k").is_none())).await;
        for m in &members {
            let host = m.handle.metrics().host;
            assert_eq!(
                host.dropped_unauthentic + host.dropped_replay + host.dropped_size + host.dropped_label,
                0
            );
            assert!(host.datagrams_sent > 0 && host.datagrams_received > 0);
        }
        stop(members).await;
    }
}

#[tokio::test]
async fn peers_distinguish_a_crash_from_a_leave() {
    let mut members = cluster(5, &[KEY]).await;
    let crashed = members.pop().unwrap();
    crashed.handle.stop().await;
    let died = |e: &Event| matches!(e, Event::MemberDied(m) if &**m.name() == "m4");
    let took = until("all know of the crash", || members.iter().all(|m| m.recorder.has(died))).await;
    println!("crash known to all in {took:?}");
    let gone = members.pop().unwrap();
    gone.handle.leave(TIMEOUT).await;
    assert!(gone.recorder.has(|e| matches!(e, Event::LeaveEnded)));
    let left = |e: &Event| matches!(e, Event::MemberLeft(m) if &**m.name() == "m3");
    until("all know of the leave", || members.iter().all(|m| m.recorder.has(left))).await;
    for m in &members {
        assert_eq!(
            m.recorder.count(|e| matches!(e, Event::MemberDied(_))),
            1,
            "no other member was declared dead"
        );
        assert_eq!(m.handle.read(|gossip, _| gossip.member("m3")).unwrap().unwrap().liveness, Liveness::Left);
    }
    stop(members).await;
}

#[tokio::test]
async fn membership_and_state_converge_after_a_partition_heals() {
    let members = cluster(4, &[KEY]).await;
    let (left, right) = members.split_at(2);
    let addresses = |side: &[Member]| side.iter().map(|m| m.handle.local_addr()).collect::<Vec<_>>();
    for m in left {
        m.handle.faults().cut(addresses(right));
    }
    for m in right {
        m.handle.faults().cut(addresses(left));
    }
    until("each side declares the other dead", || {
        members.iter().all(|m| m.handle.read(|gossip, _| gossip.live_count()).unwrap() == 2)
    })
    .await;
    set(&left[0], "left", b"1");
    set(&right[0], "right", b"2");
    assert!(value(&right[0], "left").is_none());
    members.iter().for_each(|m| m.handle.faults().heal());
    let took = until("membership converges again", || {
        members.iter().all(|m| m.handle.read(|gossip, _| gossip.live_count()).unwrap() == 4)
    })
    .await;
    println!("views healed in {took:?}");
    let both = || members.iter().all(|m| value(m, "left").is_some() && value(m, "right").is_some());
    println!("keys healed in {:?}", until("the keys are everywhere", both).await);
    until("the roots agree", || roots_agree(&members)).await;
    for m in &members {
        assert_eq!(m.recorder.count(|e| matches!(e, Event::MemberRevived(_))), 2);
        assert!(m.handle.metrics().host.dropped_fault > 0);
    }
    stop(members).await;
}

#[tokio::test]
async fn a_large_value_travels_over_a_stream() {
    for keys in [&[][..], &[KEY]] {
        let members = cluster(3, keys).await;
        let large: Vec<u8> = (0..200_000u32).map(|i| (i % 251) as u8).collect();
        set(&members[0], "large", &large);
        let whole = || members.iter().all(|m| value(m, "large").as_deref() == Some(&large));
        println!("200 kB to all in {:?}", until("the large value is everywhere", whole).await);
        let frames: u64 = members.iter().map(|m| m.handle.metrics().host.frame_bytes_received).sum();
        assert!(frames >= 400_000, "{frames} bytes over streams");
        stop(members).await;
    }
}

#[tokio::test]
async fn a_member_with_a_wrong_key_or_label_cannot_join_and_is_counted() {
    let members = cluster(2, &[KEY]).await;
    let mut label = options(3, &[KEY], &[&members[0]]);
    label.config.label = "other".to_owned();
    let outsiders = [
        member(options(2, &[WRONG], &[&members[0]])).await,
        member(label).await,
        member(options(4, &[], &[&members[0]])).await,
    ];
    for outsider in &outsiders {
        until("its join has ended", || {
            outsider.recorder.has(|e| matches!(e, Event::JoinEnded { joined: false }))
        })
        .await;
        assert_eq!(outsider.handle.read(|gossip, _| gossip.live_count()).unwrap(), 1);
        assert_eq!(outsider.handle.metrics().host.datagrams_received, 0, "no answer");
    }
    until("the seed has counted both kinds of outsider", || {
        let host = members[0].handle.metrics().host;
        host.dropped_unauthentic > 0 && host.dropped_label > 0
    })
    .await;
    assert_eq!(members[0].handle.read(|gossip, _| gossip.live_count()).unwrap(), 2);
    stop(members).await;
}

#[tokio::test]
async fn keys_rotate_on_a_running_cluster_and_no_write_is_lost() {
    let members = cluster(3, &[KEY]).await;
    let fresh = [5; 32];
    let rounds: [&[[u8; 32]]; 3] = [&[KEY, fresh], &[fresh, KEY], &[fresh]];
    for (round, keys) in rounds.into_iter().enumerate() {
        for (i, m) in members.iter().enumerate() {
            m.handle.set_keys(keys).unwrap();
            let key = format!("{round}/{i}");
            set(m, &key, b"v");
            until("the key is everywhere", || members.iter().all(|m| value(m, &key).is_some())).await;
        }
    }
    for m in &members {
        assert_eq!(m.handle.metrics().host.dropped_unauthentic, 0);
    }
    let late = member(options(3, &[KEY], &[&members[0]])).await;
    until("its join has ended", || late.recorder.has(|e| matches!(e, Event::JoinEnded { joined: false })))
        .await;
    late.handle.stop().await;
    stop(members).await;
}

#[tokio::test]
async fn an_unresolvable_seed_is_reported_and_set_seeds_joins_another() {
    let first = member(options(0, &[], &[])).await;
    let mut lost = options(1, &[], &[]);
    lost.seeds = vec!["no-such-name.invalid:7".to_owned()];
    let lost = member(lost).await;
    let is_reported =
        |e: &Event| matches!(e, Event::SeedFailed { seed, .. } if seed == "no-such-name.invalid:7");
    until("the seed failed", || lost.recorder.has(is_reported)).await;
    lost.handle.set_seeds(vec![first.handle.local_addr().to_string()], Vec::new()).unwrap();
    until("the members know each other", || {
        first.handle.read(|gossip, _| gossip.live_count()).unwrap() == 2
            && lost.handle.read(|gossip, _| gossip.live_count()).unwrap() == 2
    })
    .await;
    stop(vec![first, lost]).await;
}

#[tokio::test]
async fn a_duplicate_name_emits_a_conflict_and_stops_the_second_member() {
    let members = cluster(2, &[]).await;
    let double = member(options(1, &[], &[&members[0]])).await;
    until("the conflict is known", || double.recorder.has(|e| matches!(e, Event::NameConflict { .. }))).await;
    until("it has stopped", || double.handle.is_stopped()).await;
    assert_eq!(members[0].handle.read(|gossip, _| gossip.live_count()).unwrap(), 2);
    stop(members).await;
}

#[tokio::test]
async fn writes_replicate_despite_packet_loss_and_delay() {
    let members = cluster(4, &[KEY]).await;
    for m in &members {
        m.handle.faults().loss(0.2, 0.0);
        m.handle.faults().delay(Duration::from_millis(60), Duration::ZERO);
    }
    let start = Instant::now();
    for i in 0..50 {
        set(&members[i % 4], &format!("k{i}"), b"v");
    }
    let whole = || members.iter().all(|m| m.handle.read(|gossip, _| gossip.len()).unwrap() == 50);
    until("all keys are everywhere", whole).await;
    assert!(start.elapsed() >= Duration::from_millis(60), "the delay was applied");
    for m in &members {
        assert_eq!(m.recorder.count(|e| matches!(e, Event::MemberDied(_))), 0);
    }
    // The writes take so few datagrams that a member may not have lost one yet.
    let has_lost = || members.iter().all(|m| m.handle.metrics().host.dropped_fault > 0);
    until("each member has lost a datagram", has_lost).await;
    stop(members).await;
}

#[tokio::test]
async fn concurrent_writes_from_several_threads_replicate() {
    let members = cluster(3, &[KEY]).await;
    let writers: Vec<_> = (0..4)
        .map(|thread| {
            let handle = members[thread % 3].handle.clone();
            std::thread::spawn(move || {
                for i in 0..250 {
                    let key = format!("{thread}/{i:03}");
                    write(&handle, &key, key.as_bytes());
                    assert!(handle.read(|gossip, now| gossip.get(now, key.as_bytes())).unwrap().is_some());
                }
            })
        })
        .collect();
    writers.into_iter().for_each(|writer| writer.join().unwrap());
    let took = until("all writes are everywhere", || {
        members.iter().all(|m| m.handle.read(|gossip, _| gossip.len()).unwrap() == 1_000)
    });
    println!("1,000 writes to all in {:?}", took.await);
    let (mut keys, mut after) = (Vec::new(), None::<Vec<u8>>);
    loop {
        let chunk =
            members[2].handle.read(|gossip, now| gossip.scan(now, b"1/", after.as_deref(), 100)).unwrap();
        let Some(last) = chunk.last() else { break };
        after = Some(last.key.to_vec());
        keys.extend(chunk.iter().map(|entry| entry.key.to_vec()));
    }
    assert_eq!(keys, (0..250).map(|i| format!("1/{i:03}").into_bytes()).collect::<Vec<_>>());
    until("the roots agree", || roots_agree(&members)).await;
    stop(members).await;
}

/// A listener that slows its member down, as if it had little CPU. On the first entry, it changes the
/// writer's tags.
struct Starved {
    writer: Handle,
    entries: Mutex<usize>,
    entries_before_tags: Mutex<Option<usize>>,
}

impl Listener for Starved {
    fn event(&self, event: Event) {
        let (mut entries, mut before_tags) =
            (self.entries.lock().unwrap(), self.entries_before_tags.lock().unwrap());
        match event {
            Event::StateChanged(_) if before_tags.is_none() => {
                if *entries == 0 {
                    let tags = [("busy".to_owned(), "yes".to_owned())].into();
                    self.writer.update(|gossip, now| gossip.update_tags(now, tags)).unwrap().unwrap();
                }
                *entries += 1;
                std::thread::sleep(Duration::from_millis(4));
            }
            Event::MemberUpdated(member) if member.profile.tags.contains_key("busy") => {
                *before_tags = Some(*entries)
            }
            _ => {}
        }
    }
    fn failed(&self, _reason: String) {}
}

#[tokio::test]
async fn a_member_with_little_cpu_drops_entries_before_it_delays_membership() {
    const KEYS: usize = 1_000;
    // The bandwidth limit is too low for batches, but high enough to send all keys in one burst.
    let by_datagram = |i, seeds: &[&Member]| {
        let mut options = options(i, &[], seeds);
        options.config.set("bandwidth.bytesPerSecondMax", "9000000").unwrap();
        options.config.detector.patience = TIMEOUT;
        options
    };
    let writer = member(by_datagram(0, &[])).await;
    let starved =
        Starved { writer: writer.handle.clone(), entries: 0.into(), entries_before_tags: None.into() };
    let starved = Arc::new(starved);
    let slow = start(by_datagram(1, &[&writer]), starved.clone()).await.unwrap();
    until("it has joined", || slow.read(|gossip, _| gossip.is_ready() && gossip.live_count() == 2).unwrap())
        .await;
    let burst = writer.handle.update(|gossip, now| {
        (0..KEYS).all(|number| gossip.set(now, format!("{number}").as_bytes(), [7; 50].into(), None).is_ok())
    });
    assert!(burst.unwrap());
    until("all keys arrive", || slow.read(|gossip, _| gossip.len()).unwrap() == KEYS).await;
    until("the tags arrive", || starved.entries_before_tags.lock().unwrap().is_some()).await;
    let before_tags = starved.entries_before_tags.lock().unwrap().unwrap();
    assert!(before_tags < KEYS * 3 / 4, "{before_tags} entries came first");
    assert!(slow.metrics().protocol.traffic.dropped_late > 0);
    slow.stop().await;
    stop(vec![writer]).await;
}

#[tokio::test]
async fn a_message_stream_carries_the_clock_of_its_sender() {
    let members = cluster(2, &[KEY]).await;
    let (sender, receiver) = (&members[0].handle, &members[1]);
    // Heartbeats carry the clock too, so a single round could pass by chance.
    for round in 1..=5 {
        let stamp = sender.read(|_, now| Stamp::at(Wall(now.wall.0 + 5_000))).unwrap();
        assert!(sender.read(|gossip, now| gossip.hybrid_clock().observe(now.wall, stamp)).unwrap());
        sender
            .call_member("m1", |messenger, now, to| {
                messenger.send(now, to.id(), "t", Arc::default(), TIMEOUT)
            })
            .unwrap();
        sender.flush_messages().unwrap();
        let received = || receiver.recorder.count(|e| matches!(e, Event::DirectReceived { .. }));
        until("the message arrives", || received() == round).await;
        assert!(receiver.handle.read(|gossip, _| gossip.hybrid_clock().newest()).unwrap() >= stamp);
    }
    stop(members).await;
}
