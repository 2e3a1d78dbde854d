use hearsay_proto::config::Config;
use hearsay_proto::gossip::Gossip;
use hearsay_proto::member::{Generation, HAS_NOISE, Incarnation, Liveness, Member, MemberId, Profile, Tags};
use hearsay_proto::output::Output;
use hearsay_proto::wire::{self, AckFlags, Framing, Header, Message};
use tokio::io::AsyncReadExt;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::*;
use crate::messages::Messages;
use crate::net::socket::bind;
use crate::net::unauthenticated::PER_ADDRESS_MAX;
use crate::tasks::accept::Acceptor;

const KEY: [u8; 32] = [7; 32];
const FRAME_MAX: usize = 1 << 20;

/// A member without a driver. The test consumes its stream events.
struct End {
    streams: Streams,
    events: mpsc::Receiver<Box<StreamEvent>>,
    accepting: JoinHandle<()>,
    stop: watch::Sender<bool>,
}

fn end(keys: &[[u8; 32]]) -> End {
    let sockets = bind(SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
    let shared = crate::shared::without_driver(&sockets, keys);
    let (tell, events) = mpsc::channel(EVENTS_MAX);
    let messages = Messages::new(Arc::clone(&shared), &Config::lan(), keys, [2; 32]).unwrap();
    let streams = Streams { shared, events: tell, frame_bytes_max: FRAME_MAX };
    let acceptor = Acceptor { streams: streams.clone(), messages: Arc::new(messages) };
    let (stop, stopped) = watch::channel(false);
    let tcp = TcpListener::from_std(sockets.tcp).unwrap();
    let accepting = tokio::spawn(acceptor.run(tcp, stopped, 1));
    End { streams, events, accepting, stop }
}

impl End {
    fn address(&self) -> SocketAddr {
        self.streams.shared.local
    }

    /// Builds an unsealed frame from this member.
    fn plain(&self, body: usize) -> Vec<u8> {
        let mut bytes = vec![1, 0];
        bytes.extend_from_slice(&wire::label_hash("x").to_le_bytes());
        bytes.extend_from_slice(&self.streams.shared.with(|gossip, _| gossip.id()).unwrap().0.to_le_bytes());
        bytes.resize(12 + body, 0x5a);
        bytes
    }

    fn open(&self, id: u64, to: SocketAddr) -> mpsc::Sender<Vec<u8>> {
        let (frames, orders) = mpsc::channel(FRAMES_MAX);
        tokio::spawn(self.streams.clone().open(StreamId(id), to, orders));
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
async fn frames_of_all_sizes_go_both_ways_and_a_close_follows_what_was_sent() {
    for keys in [&[][..], &[KEY]] {
        let (mut a, mut b) = (end(keys), end(keys));
        let frames = a.open(2, b.address());
        a.opened().await;
        frames.send(a.plain(0)).await.unwrap();
        let (answers, from) = b.accepted().await;
        assert_eq!(from, a.address(), "named by its lasting port");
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
    let (mut a, mut b) = (end(&[KEY]), end(&[KEY]));
    let frames = a.open(2, b.address());
    a.opened().await;
    frames.send(a.plain(FRAME_MAX)).await.unwrap();
    loop {
        if matches!(a.next().await, StreamEvent::Closed(_)) {
            break;
        }
    }
    assert_eq!((b.host().dropped_size, b.host().streams_refused), (1, 1));
    assert!(b.events.try_recv().is_err(), "nobody was told");
}

#[tokio::test]
async fn outsiders_get_no_answer_and_are_counted() {
    let (mut a, b) = (end(&[[9; 32]]), end(&[KEY]));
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
async fn a_silent_connection_is_dropped_and_costs_nothing_lasting() {
    let b = end(&[]);
    let mut raw = TcpStream::connect(b.address()).await.unwrap();
    let mut answer = [0; 1];
    let end = timeout(PROOF_TIMEOUT * 3, raw.read(&mut answer)).await.unwrap();
    assert!(matches!(end, Ok(0) | Err(_)));
    assert_eq!(b.host().streams_refused, 1);
}

#[tokio::test]
async fn a_cut_breaks_streams_refuses_new_ones_and_heals() {
    let (mut a, mut b) = (end(&[KEY]), end(&[KEY]));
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
    assert_eq!(b.host().streams_refused, 1, "refused by the end that accepts");
    b.streams.shared.faults.heal();

    a.streams.shared.faults.isolate();
    a.open(6, b.address());
    a.closed().await;
    assert_eq!(a.host().streams_failed, 2, "refused by the end that opens");
    a.streams.shared.faults.heal();

    let frames = a.open(8, b.address());
    a.opened().await;
    frames.send(a.plain(1)).await.unwrap();
    b.accepted().await;
}

#[tokio::test]
async fn nobody_there_is_a_close() {
    let (mut a, b) = (end(&[]), end(&[]));
    let gone = b.address();
    b.stop.send_replace(true);
    b.accepting.await.unwrap();
    a.open(2, gone);
    a.closed().await;
    assert_eq!(a.host().streams_failed, 1);
}

#[tokio::test]
async fn a_stop_closes_what_was_accepted() {
    let (mut a, mut b) = (end(&[]), end(&[]));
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
async fn a_rotation_closes_own_streams_at_the_second_round_and_accepted_ones_at_the_third() {
    const NEW: [u8; 32] = [8; 32];
    for is_opener in [true, false] {
        let (mut a, mut b) = (end(&[KEY, NEW]), end(&[KEY, NEW]));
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
        let (end, keys) = if is_opener { (&a, &[NEW, KEY][..]) } else { (&b, &[NEW][..]) };
        end.streams.shared.sealer.set_keys(keys).unwrap();
        a.closed().await;
        b.closed().await;
    }
}

#[tokio::test]
async fn idle_connections_are_evicted_and_a_member_at_the_same_address_gets_in() {
    let (mut a, mut b) = (end(&[KEY]), end(&[KEY]));
    let mut idle = Vec::new();
    for _ in 0..PER_ADDRESS_MAX + 40 {
        idle.push(TcpStream::connect(b.address()).await.unwrap());
    }
    let frames = a.open(2, b.address());
    a.opened().await;
    frames.send(a.plain(1)).await.unwrap();
    b.accepted().await;
    assert!(b.host().streams_refused > 40);
    assert!(matches!(idle[0].read(&mut [0]).await, Ok(0) | Err(_)));
    let (health, _) = crate::health::judge(&b.streams.shared).unwrap();
    assert!(health.findings.iter().any(|found| found.code == "idle-connections" && !found.own));
}

/// A process that speaks the salted handshake with keys, as members without the Noise handshake do.
const OLDER: MemberId = MemberId(77);

impl End {
    fn gossip<R>(&self, f: impl FnOnce(&mut Gossip, hearsay_proto::time::Now) -> R) -> R {
        self.streams.shared.with(f).unwrap()
    }

    fn meet(&self, address: SocketAddr, revision: u64) {
        let (name, generation, tags) = (Arc::from("older"), Generation(1), Tags::new());
        let profile = Arc::new(Profile { name, generation, id: OLDER, revision, address, tags });
        self.gossip(|gossip, now| {
            gossip.adopt(now, &[Member { profile, incarnation: Incarnation(0), liveness: Liveness::Alive }]);
        });
    }

    /// The sequence number of the next PING that this member sends.
    async fn challenge(&self) -> u32 {
        let ping = |gossip: &mut Gossip, now| loop {
            let mut bytes = Vec::new();
            match gossip.poll_output(now, &mut bytes) {
                Output::Wait(_) => return None,
                Output::Transmit { .. } => {
                    let limits = wire::Limits { value_bytes_max: 1 << 20 };
                    for message in wire::decode(&bytes, &limits, Framing::Datagram).unwrap().messages {
                        if let Message::Ping { seq, .. } = message {
                            return Some(seq);
                        }
                    }
                }
                _ => {}
            }
        };
        loop {
            if let Some(seq) = self.gossip(ping) {
                return seq;
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }
}

fn of_older(message: &Message, framing: Framing) -> Vec<u8> {
    let mut bytes = Vec::new();
    wire::begin(&Header::new(wire::label_hash(&Config::lan().label), OLDER), &mut bytes);
    assert!(wire::encode_message(message, &mut bytes, framing));
    bytes
}

async fn open_salted(to: &End, message: &Message) -> TcpStream {
    let sealer = crate::seal::Sealer::new("x", &[KEY], 0, 1).unwrap();
    let (mut by, preamble) = sealer.begin_salted(Purpose::Gossip, (OLDER.0, 1), [1; 16], None).unwrap();
    let frame = sealer.seal_frame(&mut by, &of_older(message, Framing::Frame)).unwrap();
    let mut socket = TcpStream::connect(to.address()).await.unwrap();
    socket.write_all(&[&preamble[..], &frame].concat()).await.unwrap();
    socket
}

async fn rest_of(mut socket: TcpStream) -> Vec<u8> {
    let mut answer = Vec::new();
    let _ = timeout(4 * PROOF_TIMEOUT, socket.read_to_end(&mut answer)).await.unwrap();
    answer
}

#[tokio::test]
async fn the_salted_handshake_is_rejected_from_new_unknown_and_silent_processes() {
    let mut ends = [end(&[KEY]), end(&[KEY]), end(&[KEY])];
    let nowhere = SocketAddr::from(([127, 0, 0, 1], 1));
    ends[0].meet(nowhere, HAS_NOISE);
    ends[1].meet(nowhere, 0);
    let mut sockets = Vec::new();
    for end in &ends {
        sockets.push(open_salted(end, &Message::NoStream).await);
    }
    for (end, socket) in ends.iter_mut().zip(sockets) {
        assert_eq!(rest_of(socket).await, []);
        assert!(end.events.try_recv().is_err());
    }
}

#[tokio::test]
async fn the_salted_handshake_is_accepted_from_an_older_member_that_answers_a_challenge() {
    let (mut b, at) = (end(&[KEY]), SocketAddr::from(([127, 0, 0, 1], 1)));
    b.meet(at, 0);
    let _socket = open_salted(&b, &Message::NoStream).await;
    let seq = timeout(PROOF_TIMEOUT, b.challenge()).await.unwrap();
    assert!(b.events.try_recv().is_err());
    let ack = of_older(&Message::Ack { seq, flags: AckFlags::default(), origin: None }, Framing::Datagram);
    b.gossip(|gossip, now| gossip.handle_datagram(now, at, &ack));
    b.accepted().await;
    assert_eq!(b.frame().await, of_older(&Message::NoStream, Framing::Frame));
}

#[tokio::test]
async fn a_salted_inquiry_is_answered_without_reaching_the_state_machine() {
    let mut b = end(&[KEY]);
    let socket = open_salted(&b, &Message::Inquiry { name: Arc::from("older"), address: b.address() }).await;
    let answer = rest_of(socket).await;
    let (preamble, frame) = answer.split_first_chunk().unwrap();
    let (preamble, mut frame) = (crate::seal::Preamble::decode(preamble).unwrap(), frame[4..].to_vec());
    b.streams.shared.sealer.open_salted(&preamble, Some([1; 16]), &mut frame).unwrap();
    assert!(b.gossip(|gossip, _| gossip.is_inquiry_ack(&frame)));
    assert!(b.events.try_recv().is_err());
}

#[tokio::test]
async fn the_record_selects_the_handshake_and_a_failure_does_not_change_it() {
    for (revision, first_byte) in [(None, 2), (Some(HAS_NOISE), 2), (Some(0), 1)] {
        let (mut a, listener) = (end(&[KEY]), TcpListener::bind("127.0.0.1:0").await.unwrap());
        let at = listener.local_addr().unwrap();
        revision.into_iter().for_each(|revision| a.meet(at, revision));
        for stream in [2, 4] {
            let frames = a.open(stream, at);
            frames.send(a.plain(1)).await.unwrap();
            assert_eq!(listener.accept().await.unwrap().0.read_u8().await.unwrap(), first_byte);
            while !matches!(a.next().await, StreamEvent::Closed(_)) {}
        }
    }
}
