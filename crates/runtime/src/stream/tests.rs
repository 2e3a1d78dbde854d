#[path = "../../tests/common/mod.rs"]
mod common;

use hearsay_proto::config::Config;
use hearsay_proto::member::{Generation, Incarnation, Liveness, Member, MemberId, Profile, Tags};
use hearsay_proto::wire;
use tokio::io::AsyncReadExt;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::*;
use crate::messages::Messages;
use crate::net::faults::DELAY_MAX;
use crate::net::socket::bind;
use crate::net::unauthenticated::CONNECTIONS_PER_ADDRESS_MAX;
use crate::tasks::accept::Acceptor;

const KEY: [u8; 32] = [7; 32];
const FRAME_MAX: usize = 1 << 20;

/// A member without a driver. The test consumes its stream events.
struct Endpoint {
    streams: StreamContext,
    events: mpsc::Receiver<Box<StreamEvent>>,
    accepting: JoinHandle<()>,
    stop: watch::Sender<bool>,
}

fn endpoint(keys: &[[u8; 32]]) -> Endpoint {
    let sockets = bind(SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
    let shared = crate::shared::without_driver(&sockets, keys);
    let (events_tx, events) = mpsc::channel(EVENT_QUEUE_MAX);
    let messages = Messages::new(Arc::clone(&shared), &Config::lan(), keys, [2; 32]).unwrap();
    let streams = StreamContext { shared, events: events_tx, frame_bytes_max: FRAME_MAX };
    let acceptor = Acceptor { streams: streams.clone(), messages: Arc::new(messages) };
    let (stop, stopped) = watch::channel(false);
    let tcp = TcpListener::from_std(sockets.tcp).unwrap();
    let accepting = tokio::spawn(acceptor.run(tcp, stopped, 1));
    Endpoint { streams, events, accepting, stop }
}

impl Endpoint {
    fn address(&self) -> SocketAddr {
        self.streams.shared.local
    }

    fn id(&self) -> MemberId {
        self.streams.shared.with(|gossip, _| gossip.id()).unwrap()
    }

    /// Adds a live member to the member table.
    fn add_peer(&self, address: SocketAddr) {
        let (name, generation, tags) = (Arc::from("peer"), Generation(1), Tags::new());
        let profile = Arc::new(Profile { name, generation, id: MemberId(77), revision: 0, address, tags });
        let peer = Member { profile, incarnation: Incarnation(0), liveness: Liveness::Alive };
        self.streams.shared.with(|gossip, now| gossip.adopt(now, &[peer])).unwrap();
    }

    /// Builds an unsealed frame from this member.
    fn plain(&self, body: usize) -> Vec<u8> {
        let mut bytes = vec![1, 0];
        bytes.extend_from_slice(&wire::label_hash("x").to_le_bytes());
        bytes.extend_from_slice(&self.id().0.to_le_bytes());
        bytes.resize(12 + body, 0x5a);
        bytes
    }

    fn open(&self, id: u64, to: SocketAddr) -> mpsc::Sender<Vec<u8>> {
        let (frames, outgoing) = mpsc::channel(QUEUED_FRAMES_MAX);
        tokio::spawn(self.streams.clone().open(StreamId(id), to, outgoing));
        frames
    }

    async fn next(&mut self) -> StreamEvent {
        *timeout(Duration::from_secs(10), self.events.recv()).await.unwrap().unwrap()
    }

    async fn opened(&mut self) {
        assert!(matches!(self.next().await, StreamEvent::Opened(_)));
    }

    async fn accepted(&mut self) -> (mpsc::Sender<Vec<u8>>, SocketAddr) {
        match self.next().await {
            StreamEvent::Accepted { frames, from, stream } => {
                assert_eq!(stream.0 % 2, 1);
                (frames, from)
            }
            _ => panic!("no stream accepted"),
        }
    }

    async fn frame(&mut self) -> Vec<u8> {
        match self.next().await {
            StreamEvent::Frame(_, plain) => plain,
            _ => panic!("no frame"),
        }
    }

    async fn writable(&mut self) {
        assert!(matches!(self.next().await, StreamEvent::Writable(_)));
    }

    async fn closed(&mut self) {
        assert!(matches!(self.next().await, StreamEvent::Closed(_)));
    }

    fn host(&self) -> crate::HostMetrics {
        self.streams.shared.counters.read()
    }
}

#[tokio::test]
async fn frames_of_all_sizes_round_trip_and_are_flushed_before_a_close() {
    for keys in [&[][..], &[KEY]] {
        let (mut a, mut b) = (endpoint(keys), endpoint(keys));
        let frames = a.open(2, b.address());
        a.opened().await;
        frames.send(a.plain(0)).await.unwrap();
        let (answers, from) = b.accepted().await;
        assert_eq!(from, a.address(), "identified by its listening port");
        assert_eq!(b.frame().await, a.plain(0));
        a.writable().await;
        for size in [1, 65_536, FRAME_MAX - 12] {
            frames.send(a.plain(size)).await.unwrap();
            assert_eq!(b.frame().await, a.plain(size));
            a.writable().await;
            answers.send(b.plain(size)).await.unwrap();
            assert_eq!(a.frame().await, b.plain(size));
            b.writable().await;
        }
        frames.send(a.plain(300_000)).await.unwrap();
        drop(frames);
        assert_eq!(b.frame().await, a.plain(300_000));
        b.closed().await;
        a.writable().await;
        a.closed().await;
        assert_eq!((a.host().streams_open, b.host().streams_open), (0, 0));
        assert_eq!(a.host().frame_bytes_sent, b.host().frame_bytes_received);
    }
}

#[tokio::test]
async fn a_frame_over_the_limit_breaks_the_stream() {
    let (mut a, mut b) = (endpoint(&[KEY]), endpoint(&[KEY]));
    let frames = a.open(2, b.address());
    a.opened().await;
    frames.send(a.plain(FRAME_MAX)).await.unwrap();
    loop {
        if matches!(a.next().await, StreamEvent::Closed(_)) {
            break;
        }
    }
    assert_eq!((b.host().dropped_size, b.host().streams_refused), (1, 1));
    assert!(b.events.try_recv().is_err(), "the driver gets no event");
}

#[tokio::test]
async fn unauthenticated_peers_get_no_response_and_are_counted() {
    let (mut a, b) = (endpoint(&[[9; 32]]), endpoint(&[KEY]));
    let _frames = a.open(2, b.address());
    a.opened().await;
    a.closed().await;
    assert_eq!((b.host().dropped_unauthentic, b.host().streams_refused), (1, 1));

    let mut raw = TcpStream::connect(b.address()).await.unwrap();
    raw.write_all(&[0xff; 2_000]).await.unwrap();
    let mut answer = Vec::new();
    // The acceptor closes or resets the connection without sending a byte.
    let _ = timeout(Duration::from_secs(10), raw.read_to_end(&mut answer)).await.unwrap();
    assert!(answer.is_empty());
    assert_eq!(b.host().dropped_unauthentic, 2);
}

#[tokio::test]
async fn a_silent_connection_is_closed_after_the_handshake_timeout() {
    let b = endpoint(&[]);
    let mut raw = TcpStream::connect(b.address()).await.unwrap();
    let mut answer = [0; 1];
    let read = timeout(HANDSHAKE_TIMEOUT * 3, raw.read(&mut answer)).await.unwrap();
    assert!(matches!(read, Ok(0) | Err(_)));
    assert_eq!(b.host().streams_refused, 1);
}

#[tokio::test]
async fn a_partition_closes_streams_and_rejects_new_ones_until_it_heals() {
    let (mut a, mut b) = (endpoint(&[KEY]), endpoint(&[KEY]));
    let frames = a.open(2, b.address());
    a.opened().await;
    frames.send(a.plain(1)).await.unwrap();
    a.writable().await;
    b.accepted().await;
    b.frame().await;
    b.streams.shared.faults.cut([a.address()]);
    b.closed().await;
    a.closed().await;

    let _frames = a.open(4, b.address());
    a.opened().await;
    a.closed().await;
    assert_eq!(b.host().streams_refused, 1, "rejected by the acceptor");
    b.streams.shared.faults.heal();

    a.streams.shared.faults.isolate();
    a.open(6, b.address());
    a.closed().await;
    assert_eq!(a.host().streams_failed, 2, "blocked at the opener");
    a.streams.shared.faults.heal();

    let frames = a.open(8, b.address());
    a.opened().await;
    frames.send(a.plain(1)).await.unwrap();
    b.accepted().await;
}

#[tokio::test]
async fn connecting_to_a_closed_port_emits_closed() {
    let (mut a, b) = (endpoint(&[]), endpoint(&[]));
    let gone = b.address();
    b.stop.send_replace(true);
    b.accepting.await.unwrap();
    a.open(2, gone);
    a.closed().await;
    assert_eq!(a.host().streams_failed, 1);
}

#[tokio::test]
async fn stopping_the_acceptor_closes_its_streams() {
    let (mut a, mut b) = (endpoint(&[]), endpoint(&[]));
    let frames = a.open(2, b.address());
    a.opened().await;
    frames.send(a.plain(1)).await.unwrap();
    a.writable().await;
    b.accepted().await;
    b.stop.send_replace(true);
    b.accepting.await.unwrap();
    assert_eq!(b.streams.shared.counters.read().streams_open, 0);
    a.closed().await;
}

#[tokio::test]
async fn a_rotation_closes_outgoing_streams_in_round_two_and_incoming_ones_in_round_three() {
    const NEW: [u8; 32] = [8; 32];
    for is_opener in [true, false] {
        let (mut a, mut b) = (endpoint(&[KEY, NEW]), endpoint(&[KEY, NEW]));
        let frames = a.open(2, b.address());
        a.opened().await;
        frames.send(a.plain(1)).await.unwrap();
        a.writable().await;
        let _answers = b.accepted().await;
        b.frame().await;
        b.streams.shared.sealer.set_keys(&[NEW, KEY]).unwrap();
        frames.send(a.plain(2)).await.unwrap();
        a.writable().await;
        assert_eq!(b.frame().await, a.plain(2));
        let (endpoint, keys) = if is_opener { (&a, &[NEW, KEY][..]) } else { (&b, &[NEW][..]) };
        endpoint.streams.shared.sealer.set_keys(keys).unwrap();
        a.closed().await;
        b.closed().await;
    }
}

#[tokio::test]
async fn idle_connections_are_evicted_to_admit_a_member_at_the_same_address() {
    common::raise_descriptor_limit();
    let (mut a, mut b) = (endpoint(&[KEY]), endpoint(&[KEY]));
    let mut idle = Vec::new();
    for _ in 0..CONNECTIONS_PER_ADDRESS_MAX + 40 {
        idle.push(TcpStream::connect(b.address()).await.unwrap());
    }
    let frames = a.open(2, b.address());
    a.opened().await;
    frames.send(a.plain(1)).await.unwrap();
    b.accepted().await;
    assert!(b.host().streams_refused > 40);
    assert!(matches!(idle[0].read(&mut [0]).await, Ok(0) | Err(_)));
    let (health, _) = crate::health::check(&b.streams.shared).unwrap();
    assert!(health.findings.iter().any(|found| found.code == "idle-connections" && !found.own));
}

#[tokio::test]
async fn a_member_with_keys_rejects_the_salted_handshake() {
    for announces_keys in [0, 1] {
        let (a, mut b) = (endpoint(&[]), endpoint(&[KEY]));
        let (id, sealer) = (a.id(), &a.streams.shared.sealer);
        let (mut by, mut preamble) = sealer.begin_salted(Purpose::Gossip, (id.0, 1), [1; 16]).unwrap();
        preamble[1] = announces_keys;
        let frame = sealer.seal_frame(&mut by, &a.plain(1)).unwrap();
        let mut socket = TcpStream::connect(b.address()).await.unwrap();
        socket.write_all(&[&preamble[..], &frame].concat()).await.unwrap();
        let mut response = Vec::new();
        let _ = timeout(4 * HANDSHAKE_TIMEOUT, socket.read_to_end(&mut response)).await.unwrap();
        assert_eq!((response, b.host().dropped_unauthentic), (vec![], 1));
        assert!(b.events.try_recv().is_err());
    }
}

#[tokio::test]
async fn a_member_with_keys_offers_only_noise_even_after_a_failure() {
    const NOISE_OFFER: u8 = 2;
    for is_member in [false, true] {
        let (mut a, listener) = (endpoint(&[KEY]), TcpListener::bind("127.0.0.1:0").await.unwrap());
        let at = listener.local_addr().unwrap();
        if is_member {
            a.add_peer(at);
        }
        for stream in [2, 4] {
            let frames = a.open(stream, at);
            frames.send(a.plain(1)).await.unwrap();
            assert_eq!(listener.accept().await.unwrap().0.read_u8().await.unwrap(), NOISE_OFFER);
            while !matches!(a.next().await, StreamEvent::Closed(_)) {}
        }
    }
}

/// Opens a stream from `a` to `b`, and returns the senders of both ends.
async fn connected(a: &mut Endpoint, b: &mut Endpoint) -> [mpsc::Sender<Vec<u8>>; 2] {
    let frames = a.open(2, b.address());
    a.opened().await;
    frames.send(a.plain(0)).await.unwrap();
    a.writable().await;
    let (answers, _) = b.accepted().await;
    b.frame().await;
    [frames, answers]
}

#[tokio::test]
async fn outgoing_frames_wait_for_their_delay_concurrently() {
    let (mut a, mut b) = (endpoint(&[KEY]), endpoint(&[KEY]));
    let [frames, _answers] = connected(&mut a, &mut b).await;
    a.streams.shared.faults.delay(DELAY_MAX, Duration::ZERO);
    for size in 0..20 {
        frames.send(a.plain(size)).await.unwrap();
        a.writable().await;
    }
    assert_eq!(a.host().frames_sent, 1);
}

#[tokio::test]
async fn incoming_frames_wait_for_their_delay_concurrently() {
    let (mut a, mut b) = (endpoint(&[KEY]), endpoint(&[KEY]));
    let [frames, _answers] = connected(&mut a, &mut b).await;
    b.streams.shared.faults.delay(Duration::ZERO, DELAY_MAX);
    for size in 0..20 {
        frames.send(a.plain(size)).await.unwrap();
        a.writable().await;
    }
    while b.host().frames_received < 21 {
        assert!(timeout(Duration::from_millis(5), b.events.recv()).await.is_err(), "an event came first");
    }
    assert!(b.events.try_recv().is_err());
}

#[tokio::test]
async fn delayed_frames_stay_in_order_when_the_delay_ends_and_arrive_before_a_close() {
    let (mut a, mut b) = (endpoint(&[KEY]), endpoint(&[KEY]));
    let [frames, _answers] = connected(&mut a, &mut b).await;
    a.streams.shared.faults.delay(Duration::from_millis(50), Duration::ZERO);
    b.streams.shared.faults.delay(Duration::ZERO, Duration::from_millis(50));
    for size in 0..10 {
        if size == 5 {
            a.streams.shared.faults.heal();
        }
        frames.send(a.plain(size)).await.unwrap();
        a.writable().await;
    }
    drop(frames);
    for size in 0..10 {
        assert_eq!(b.frame().await, a.plain(size));
    }
    b.closed().await;
}
