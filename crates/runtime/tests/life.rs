//! Tests a member's lifecycle: starting, stopping, option validation and cleanup.

// Clippy allows these only inside test functions, but helpers of tests need them, too.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

use std::net::{TcpListener, UdpSocket};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use hearsay_runtime::proto::Event;
use hearsay_runtime::{Error, Handle, Listener, Options, start};

/// A listener that records how its member stopped.
#[derive(Default)]
struct Outcome {
    stopped: AtomicUsize,
    failed: Mutex<Option<String>>,
    panics: AtomicBool,
}

impl Listener for Outcome {
    fn event(&self, _: Event) {
        assert!(!self.panics.load(Ordering::Relaxed), "the listener is broken");
    }
    fn failed(&self, reason: String) {
        *self.failed.lock().unwrap() = Some(reason);
    }
    fn stopped(&self) {
        self.stopped.fetch_add(1, Ordering::SeqCst);
    }
}

async fn member(options: Options) -> (Handle, Arc<Outcome>) {
    let outcome = Arc::new(Outcome::default());
    (start(options, outcome.clone()).await.unwrap(), outcome)
}

async fn start_error(options: Options) -> Error {
    start(options, Arc::new(Outcome::default())).await.err().expect("refused")
}

/// Waits up to a minute for `ready` to return true. Returns false on timeout.
async fn eventually(mut ready: impl FnMut() -> bool) -> bool {
    for _ in 0..6_000 {
        if ready() {
            return true;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    false
}

#[tokio::test]
async fn stop_and_leave_are_idempotent_and_free_the_ports() {
    let (a, outcome_a) = member(Options::new("a")).await;
    let (b, outcome_b) = member(Options::new("b")).await;
    assert_ne!(a.local_addr(), b.local_addr());
    assert_eq!(a.read(|gossip, _| gossip.live_count()).unwrap(), 1);
    a.stop().await;
    a.stop().await;
    drop(UdpSocket::bind(a.local_addr()).unwrap());
    drop(TcpListener::bind(a.local_addr()).unwrap());
    assert!(a.is_stopped() && !b.is_stopped());
    assert_eq!(outcome_a.stopped.load(Ordering::SeqCst), 1);
    assert_eq!(outcome_b.stopped.load(Ordering::SeqCst), 0);
    b.leave(Duration::from_millis(50)).await;
    b.leave(Duration::from_millis(50)).await;
    b.stop().await;
    drop(UdpSocket::bind(b.local_addr()).unwrap());
    assert_eq!(outcome_b.stopped.load(Ordering::SeqCst), 1);
}

#[tokio::test]
async fn every_command_fails_after_a_stop() {
    let (a, _) = member(Options::new("a")).await;
    a.stop().await;
    let codes = [
        a.write(|gossip, now| gossip.delete(now, b"k")).err(),
        a.read(|gossip, now| gossip.get(now, b"k")).err(),
        a.read(|gossip, _| gossip.members()).err(),
        a.read(|gossip, _| gossip.me()).err(),
        a.update(|gossip, now| gossip.observe(now, "b")).err(),
        a.update(|gossip, now| gossip.update_tags(now, Default::default())).err(),
        a.set_seeds(Vec::new(), Vec::new()).err(),
        a.set_keys(&[[1; 32]]).err(),
        a.read(|gossip, _| gossip.root()).err(),
    ];
    for code in codes {
        assert_eq!(code.unwrap().code(), "ERR_HEARSAY_STOPPED");
    }
    let _ = a.metrics();
}

#[tokio::test]
async fn a_dropped_handle_stops_its_member() {
    let (a, outcome) = member(Options::new("a")).await;
    let (local, clone) = (a.local_addr(), a.clone());
    drop(a);
    assert!(!clone.is_stopped());
    drop(clone);
    assert!(eventually(|| outcome.stopped.load(Ordering::SeqCst) == 1).await);
    assert!(UdpSocket::bind(local).is_ok());
}

#[tokio::test]
async fn start_rejects_invalid_options_with_a_code_and_the_option_name() {
    let (a, _) = member(Options::new("a")).await;
    type Change<'a> = &'a dyn Fn(&mut Options);
    let with = |f: Change<'_>| {
        let mut options = Options::new("b");
        f(&mut options);
        options
    };
    // Only a port of another member of the same cluster can be shared.
    let held = UdpSocket::bind("127.0.0.1:0").unwrap();
    let foreign = held.local_addr().unwrap().to_string();
    let in_use = start_error(with(&|o| o.bind = foreign.clone())).await;
    assert_eq!(in_use.code(), "ERR_HEARSAY_BIND");
    assert!(in_use.to_string().contains(&foreign));
    drop(held);
    let (beside, _) = member(with(&|o| o.bind = a.local_addr().to_string())).await;
    assert_ne!(beside.local_addr(), a.local_addr());
    assert!(eventually(|| a.read(|gossip, _| gossip.live_count()).unwrap() == 2).await);
    beside.stop().await;
    let cases: [(Change<'_>, &str, &str); 7] = [
        (&|o| o.bind = "nonsense".to_owned(), "ERR_HEARSAY_OPTION", "bind"),
        (&|o| o.advertise = Some("here:x".to_owned()), "ERR_HEARSAY_OPTION", "advertise"),
        (&|o| o.seeds = vec!["::1:7".to_owned()], "ERR_HEARSAY_OPTION", "seeds"),
        (&|o| o.seeds = vec!["a:0".to_owned()], "ERR_HEARSAY_OPTION", "seeds"),
        (&|o| o.keys = vec![[0; 32]], "ERR_HEARSAY_KEYS", "keys"),
        (&|o| o.config.detector.threshold = -1.0, "ERR_HEARSAY_OPTION", "failureDetector.threshold"),
        (&|o| o.bind = "192.0.2.1:0".to_owned(), "ERR_HEARSAY_BIND", "bind"),
    ];
    for (change, code, option) in cases {
        let error = start_error(with(change)).await;
        assert!(error.code() == code && error.to_string().contains(option), "{error}");
    }
    let no_interface = start_error(with(&|o| o.advertise = Some("no-such-interface".to_owned()))).await;
    assert_eq!(no_interface.code(), "ERR_HEARSAY_RESOLVE", "{no_interface}");
    let unknown = start_error(with(&|o| o.bind = "no-such-name.invalid:0".to_owned())).await;
    assert_eq!(unknown.code(), "ERR_HEARSAY_RESOLVE");
    assert!(unknown.to_string().contains("no-such-name.invalid:0"));
}

#[tokio::test]
async fn a_member_on_loopback_shares_the_port_of_a_member_on_all_interfaces() {
    let mut options = Options::new("a");
    options.bind = "0.0.0.0:0".to_owned();
    let (a, _) = member(options).await;
    let mut options = Options::new("b");
    options.bind = format!("127.0.0.1:{}", a.local_addr().port());
    let (b, _) = member(options).await;
    assert_ne!(b.local_addr().port(), a.local_addr().port());
    assert!(
        eventually(|| [&a, &b].iter().all(|m| m.read(|gossip, _| gossip.live_count()).unwrap() == 2)).await
    );
}

#[tokio::test]
async fn a_panic_in_the_engine_stops_only_that_member() {
    let (a, outcome) = member(Options::new("a")).await;
    let (b, _) = member(Options::new("b")).await;
    let error = a.update(|_, _| panic!("invariant broken")).unwrap_err();
    assert_eq!(error.code(), "ERR_HEARSAY_INTERNAL");
    a.stop().await;
    assert_eq!(outcome.failed.lock().unwrap().as_deref(), Some("invariant broken"));
    assert_eq!(a.read(|gossip, _| gossip.len()).unwrap_err().code(), "ERR_HEARSAY_INTERNAL");
    assert!(b.read(|gossip, _| gossip.len()).is_ok());
}

#[tokio::test]
async fn garbage_datagrams_are_counted_and_get_no_response() {
    let mut options = Options::new("a");
    options.keys = vec![[3; 32]];
    let (a, _) = member(options).await;
    let outsider = UdpSocket::bind("127.0.0.1:0").unwrap();
    // On macOS the send buffer limits the size of a datagram, to 9,216 bytes by default.
    socket2::SockRef::from(&outsider).set_send_buffer_size(128 << 10).unwrap();
    for size in [0, 1, 11, 35, 36, 37, 1_400, 60_000] {
        outsider.send_to(&vec![0x41; size], a.local_addr()).unwrap();
    }
    // A datagram is counted as received before it is counted as dropped.
    let counts = || {
        let host = a.metrics().host;
        (host.datagrams_received, host.dropped_size, host.dropped_label)
    };
    assert!(eventually(|| counts() == (8, 4, 4)).await, "{:?}", counts());
    outsider.set_nonblocking(true).unwrap();
    assert!(outsider.recv_from(&mut [0; 100]).is_err(), "an outsider gets no answer");
    assert!(a.read(|gossip, _| gossip.len()).is_ok());
}

#[tokio::test]
async fn the_advertised_address_comes_from_the_option_the_socket_or_an_interface() {
    let (a, _) = member(Options::new("a")).await;
    let of = |handle: &Handle| handle.read(|gossip, _| gossip.me()).unwrap().map(|me| me.address());
    let mut options = Options::new("b");
    options.bind = "0.0.0.0:0".to_owned();
    options.seeds = vec![a.local_addr().to_string()];
    let (b, _) = member(options).await;
    let mut options = Options::new("c");
    options.advertise = Some("127.0.0.9:0".to_owned());
    let (c, _) = member(options).await;
    let expected = [(&a, a.local_addr()), (&c, ([127, 0, 0, 9], c.local_addr().port()).into())];
    for (handle, address) in expected {
        assert_eq!(of(handle), Some(address));
    }
    // A machine without a network advertises loopback. The members reach each other either way.
    let own = of(&b).unwrap();
    assert!(own.port() == b.local_addr().port() && !own.ip().is_unspecified());
    assert!(
        eventually(|| a.read(|gossip, _| gossip.live_count()).unwrap() == 2
            && b.read(|gossip, _| gossip.live_count()).unwrap() == 2)
        .await
    );
    let mut options = Options::new("d");
    options.advertise = Some("nosuch0".to_owned());
    assert_eq!(start_error(options).await.code(), "ERR_HEARSAY_RESOLVE");
}
