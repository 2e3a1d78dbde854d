//! Fault injection for users' tests. The member drops or delays its own traffic, which needs no root
//! privileges.

use std::collections::HashSet;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use hearsay_base::Backoff;
use hearsay_base::rng::Rng;
use tokio::sync::watch;

use crate::sync::lock::lock;

/// Maximum injected delay.
pub const DELAY_MAX: Duration = Duration::from_secs(60);
/// Simulated TCP retransmission timeout for a lost segment.
const RETRANSMIT_BACKOFF: Backoff = Backoff::new(Duration::from_millis(200), RETRANSMIT_DELAY_MAX);
/// Maximum total delay that simulated losses add to a frame.
const RETRANSMIT_DELAY_MAX: Duration = Duration::from_secs(6);

/// The direction of a packet, relative to this member.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Direction {
    /// Sent by this member.
    Out,
    /// Received by this member.
    In,
}

/// The effect of the injected faults on one datagram.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum FaultAction {
    /// The datagram is unaffected.
    Pass,
    /// The datagram is dropped.
    Drop,
    /// The datagram is delayed.
    Delay(Duration),
}

struct State {
    isolated: bool,
    /// Addresses that are partitioned from this member.
    cut: HashSet<SocketAddr>,
    /// Loss probabilities: outgoing, then incoming.
    loss: [f64; 2],
    /// Delays: outgoing, then incoming.
    delay: [Duration; 2],
    rng: Rng,
}

/// The injected network faults of one member, for both UDP and TCP. A partition closes streams and rejects
/// new ones. On a stream, packet loss delays frames, as TCP retransmission would. Without faults, the
/// overhead is one atomic load per datagram.
pub struct Faults {
    /// Whether any fault is active.
    active: AtomicBool,
    state: Mutex<State>,
    changed: watch::Sender<u64>,
}

impl Default for Faults {
    fn default() -> Faults {
        Faults {
            active: AtomicBool::new(false),
            state: Mutex::new(State::healed(Rng::from_number(0))),
            changed: watch::Sender::new(0),
        }
    }
}

impl Faults {
    /// Partitions this member from `addresses`, in addition to earlier partitions.
    pub fn cut(&self, addresses: impl IntoIterator<Item = SocketAddr>) {
        self.change(|state| state.cut.extend(addresses));
    }

    /// Partitions this member from all peers.
    pub fn isolate(&self) {
        self.change(|state| state.isolated = true);
    }

    /// Sets the loss probabilities of outgoing and incoming datagrams, in `0..=1`. NaN counts as 0.
    pub fn loss(&self, outgoing: f64, incoming: f64) {
        let clean = |p: f64| if p.is_nan() { 0.0 } else { p.clamp(0.0, 1.0) };
        self.change(|state| state.loss = [clean(outgoing), clean(incoming)]);
    }

    /// Delays outgoing and incoming datagrams and frames, by at most [`DELAY_MAX`].
    pub fn delay(&self, outgoing: Duration, incoming: Duration) {
        self.change(|state| state.delay = [outgoing.min(DELAY_MAX), incoming.min(DELAY_MAX)]);
    }

    /// Removes all faults.
    pub fn heal(&self) {
        self.change(|state| *state = State::healed(state.rng.fork()));
    }

    /// Whether this member is partitioned from `address`.
    pub fn is_cut(&self, address: SocketAddr) -> bool {
        self.is_active() && {
            let state = self.lock();
            state.isolated || state.cut.contains(&address)
        }
    }

    pub(crate) fn is_active(&self) -> bool {
        self.active.load(Ordering::Relaxed)
    }

    /// Decides whether to pass, drop or delay a datagram.
    pub(crate) fn datagram(&self, direction: Direction, peer: SocketAddr) -> FaultAction {
        if !self.is_active() {
            return FaultAction::Pass;
        }
        let mut state = self.lock();
        if state.isolated || state.cut.contains(&peer) {
            return FaultAction::Drop;
        }
        let loss = state.loss(direction);
        if loss > 0.0 && state.rng.unit() < loss {
            return FaultAction::Drop;
        }
        match state.delay(direction) {
            Duration::ZERO => FaultAction::Pass,
            delay => FaultAction::Delay(delay),
        }
    }

    /// Sleeps for the injected delay of one frame.
    pub(crate) async fn delay_frame(&self, direction: Direction) {
        let held = self.frame_delay(direction);
        if !held.is_zero() {
            tokio::time::sleep(held).await;
        }
    }

    /// The injected delay of one frame, including simulated retransmissions.
    pub(crate) fn frame_delay(&self, direction: Direction) -> Duration {
        if !self.is_active() {
            return Duration::ZERO;
        }
        let mut state = self.lock();
        let (loss, mut held, mut wait) = (state.loss(direction), Duration::ZERO, RETRANSMIT_BACKOFF.first());
        while held < RETRANSMIT_DELAY_MAX && loss > 0.0 && state.rng.unit() < loss {
            held += wait;
            wait = RETRANSMIT_BACKOFF.next(wait);
        }
        state.delay(direction) + held.min(RETRANSMIT_DELAY_MAX)
    }

    /// Subscribes to changes of the faults.
    pub(crate) fn watch(&self) -> watch::Receiver<u64> {
        self.changed.subscribe()
    }

    /// Waits until this member is partitioned from `peer`.
    pub(crate) async fn wait_until_partitioned(&self, peer: SocketAddr) {
        let mut changes = self.watch();
        while !self.is_cut(peer) {
            if changes.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }

    fn change(&self, f: impl FnOnce(&mut State)) {
        let mut state = self.lock();
        f(&mut state);
        let active = state.isolated
            || !state.cut.is_empty()
            || state.loss.iter().any(|p| *p > 0.0)
            || state.delay.iter().any(|d| !d.is_zero());
        self.active.store(active, Ordering::Relaxed);
        drop(state);
        self.changed.send_modify(|n| *n = n.wrapping_add(1));
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }
}

impl State {
    fn healed(rng: Rng) -> State {
        State { isolated: false, cut: HashSet::new(), loss: [0.0; 2], delay: [Duration::ZERO; 2], rng }
    }

    fn loss(&self, direction: Direction) -> f64 {
        let [outgoing, incoming] = self.loss;
        if direction == Direction::Out { outgoing } else { incoming }
    }

    fn delay(&self, direction: Direction) -> Duration {
        let [outgoing, incoming] = self.delay;
        if direction == Direction::Out { outgoing } else { incoming }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(port: u16) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], port))
    }

    #[test]
    fn cut_drops_the_datagrams_of_one_address_until_heal() {
        let faults = Faults::default();
        assert!(!faults.is_active());
        faults.cut([address(1)]);
        assert_eq!(faults.datagram(Direction::Out, address(1)), FaultAction::Drop);
        assert_eq!(faults.datagram(Direction::In, address(1)), FaultAction::Drop);
        assert_eq!(faults.datagram(Direction::Out, address(2)), FaultAction::Pass);
        faults.isolate();
        assert!(faults.is_cut(address(2)));
        faults.heal();
        assert!(!faults.is_active());
        assert_eq!(faults.datagram(Direction::Out, address(1)), FaultAction::Pass);
    }

    #[test]
    fn loss_applies_its_rate_to_one_direction_and_is_deterministic() {
        let run = |seed| {
            let faults = Faults::default();
            faults.lock().rng = Rng::from_number(seed);
            faults.loss(0.2, 0.0);
            assert_eq!(faults.datagram(Direction::In, address(1)), FaultAction::Pass);
            (0..10_000)
                .map(|_| faults.datagram(Direction::Out, address(1)) == FaultAction::Drop)
                .collect::<Vec<_>>()
        };
        let lost = run(7).iter().filter(|lost| **lost).count();
        assert!((1_880..=2_120).contains(&lost), "{lost} of 10,000 at 20 %: over 3 sigma off");
        assert_eq!(run(7), run(7));
        assert_ne!(run(7), run(8));
    }

    #[test]
    fn loss_delays_frames_up_to_the_retransmission_limit() {
        let faults = Faults::default();
        faults.delay(Duration::from_millis(30), Duration::ZERO);
        assert_eq!(faults.frame_delay(Direction::Out), Duration::from_millis(30));
        assert_eq!(faults.frame_delay(Direction::In), Duration::ZERO);
        faults.loss(1.0, f64::NAN);
        assert_eq!(faults.frame_delay(Direction::Out), Duration::from_millis(30) + RETRANSMIT_DELAY_MAX);
        assert_eq!(faults.frame_delay(Direction::In), Duration::ZERO);
    }
}
