//! Tests on the real OS that liveness connections detect a killed process (`D16`).

// Clippy allows these only inside test functions, but helpers of tests need them, too.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use hearsay_runtime::proto::Event;
use hearsay_runtime::{Handle, Listener, Options, start};

const SEED: &str = "HEARSAY_TEST_SEED";
const NAME: &str = "HEARSAY_TEST_NAME";
/// The state key that the child writes once it has its liveness connections.
const CONNECTED: &[u8] = b"connected";
/// Timeout for every wait in this test.
const TIMEOUT: Duration = Duration::from_secs(60);

struct NoopListener;

impl Listener for NoopListener {
    fn event(&self, _: Event) {}
    fn failed(&self, reason: String) {
        panic!("{reason}");
    }
}

async fn member(name: &str, seeds: Vec<String>) -> Handle {
    let mut options = Options::new(name);
    // Rule out detection by missed heartbeats.
    options.config.detector.patience = Duration::from_secs(600);
    options.keys = vec![[7; 32]];
    options.seeds = seeds;
    start(options, Arc::new(NoopListener)).await.unwrap()
}

async fn until(what: &str, mut ready: impl FnMut() -> bool) {
    let start = Instant::now();
    while !ready() {
        assert!(start.elapsed() < TIMEOUT, "not in time: {what}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

fn is_connected(member: &Handle) -> bool {
    member.read(|gossip, _| gossip.connected_peer_count()).unwrap() == 2
}

/// A child process that is killed when the test ends, even if it fails.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn process(name: &str, seed: &str) -> Process {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--ignored", "--exact", "a_member_that_is_killed"]);
    command.env(SEED, seed).env(NAME, name).stdout(Stdio::null());
    Process(command.spawn().unwrap())
}

/// The child process of the test below.
#[tokio::test]
#[ignore = "it is the process that is killed"]
async fn a_member_that_is_killed() {
    if let (Ok(seed), Ok(name)) = (std::env::var(SEED), std::env::var(NAME)) {
        let member = member(&name, vec![seed]).await;
        until("the child is connected to both peers", || is_connected(&member)).await;
        member.update(|gossip, now| gossip.set(now, CONNECTED, [].into(), None)).unwrap().unwrap();
        tokio::time::sleep(4 * TIMEOUT).await;
    }
}

#[tokio::test]
async fn a_killed_process_is_detected_through_its_closed_connections() {
    let one = member("one", Vec::new()).await;
    let seed = one.local_addr().to_string();
    let two = member("two", vec![seed.clone()]).await;
    let members = [&one, &two];
    let mut killed = process("killed", &seed);
    // A member closes a connection from a peer that it does not know yet, so both ends must report theirs.
    until("the child is connected to both peers", || {
        one.read(|gossip, now| gossip.get(now, CONNECTED).is_some()).unwrap()
    })
    .await;
    until("each survivor is connected to both peers", || members.into_iter().all(is_connected)).await;
    killed.0.kill().unwrap();
    until("both survivors detect the exit", || {
        members.iter().all(|m| m.read(|gossip, _| gossip.live_count()).unwrap() == 2)
    })
    .await;
    let witnessed = members.map(|m| m.metrics().protocol.detector.deaths_witnessed);
    assert_eq!(witnessed, [1, 1]);
    // A death needs two witnesses, but with only two members left one is enough.
    two.stop().await;
    until("the last member detects the exit", || one.read(|gossip, _| gossip.live_count()).unwrap() == 1)
        .await;
    one.stop().await;
}
