//! Pauses reads from a socket that keeps failing, and eventually gives up on it.

use std::io::ErrorKind;
use std::time::{Duration, Instant};

use hearsay_base::Backoff;

/// After this many consecutive errors, reads from the socket are paused.
const ERRORS_BEFORE_PAUSE: u32 = 64;
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(1));
/// After this many consecutive pauses without a successful read (about four seconds), the socket is declared
/// broken.
const PAUSES_MAX: u32 = 11;

/// A socket's errors since its last successful read.
#[derive(Default)]
pub(crate) struct SocketErrors {
    errors: u32,
    tries: u32,
    until: Option<Instant>,
}

impl SocketErrors {
    /// Resets the error count after a successful read.
    pub(crate) fn record_success(&mut self) {
        *self = SocketErrors::default();
    }

    /// Records an error. Returns true if the socket must be declared broken.
    pub(crate) fn record_error(&mut self, now: Instant, error: ErrorKind) -> bool {
        // Windows can report this for each datagram sent to a closed port. The socket itself still works.
        if error == ErrorKind::ConnectionReset {
            return false;
        }
        self.errors += 1;
        if self.errors < ERRORS_BEFORE_PAUSE {
            return false;
        }
        let pause = BACKOFF.delay(self.tries);
        self.errors = 0;
        self.tries += 1;
        self.until = Some(now + pause);
        self.tries >= PAUSES_MAX
    }

    /// When the current pause expires, if reads are paused.
    pub(crate) fn paused_until(&self, now: Instant) -> Option<Instant> {
        self.until.filter(|until| *until > now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Records errors until a pause starts. Returns its length, and whether the socket is declared broken.
    fn fail_until_paused(pause: &mut SocketErrors, now: Instant) -> (Duration, bool) {
        let mut is_broken = false;
        while pause.paused_until(now).is_none() {
            is_broken = pause.record_error(now, ErrorKind::Other);
        }
        (pause.paused_until(now).unwrap() - now, is_broken)
    }

    #[test]
    fn pauses_double_up_to_a_second_until_the_socket_is_declared_broken() {
        let (mut pause, mut now, mut pauses) = (SocketErrors::default(), Instant::now(), Vec::new());
        for _ in 0..PAUSES_MAX - 1 {
            let (length, is_broken) = fail_until_paused(&mut pause, now);
            assert!(!is_broken);
            now += length;
            pauses.push(length.as_millis());
        }
        assert_eq!(pauses, [10, 20, 40, 80, 160, 320, 640, 1_000, 1_000, 1_000]);
        assert!(fail_until_paused(&mut pause, now).1);
    }

    #[test]
    fn datagrams_to_a_closed_port_never_stop_the_socket() {
        let (mut pause, now) = (SocketErrors::default(), Instant::now());
        assert!(
            !(0..10 * ERRORS_BEFORE_PAUSE * PAUSES_MAX)
                .any(|_| pause.record_error(now, ErrorKind::ConnectionReset))
        );
        assert_eq!(pause.paused_until(now), None);
    }

    #[test]
    fn a_successful_read_resets_the_backoff() {
        let (mut pause, now) = (SocketErrors::default(), Instant::now());
        for _ in 0..3 * PAUSES_MAX {
            assert_eq!(fail_until_paused(&mut pause, now), (BACKOFF.first(), false));
            pause.record_success();
        }
        for _ in 0..ERRORS_BEFORE_PAUSE - 1 {
            assert!(!pause.record_error(now, ErrorKind::Other));
        }
        assert_eq!(pause.paused_until(now), None, "occasional ICMP errors cause no pause");
    }
}
