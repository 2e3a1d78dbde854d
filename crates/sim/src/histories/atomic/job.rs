//! A job that must have one leader, as with `lead`.

use std::collections::BTreeMap;
use std::time::Duration;

use hearsay_proto::Gossip;
use hearsay_proto::time::Mono;

use super::grants::Request;
use super::users::Users;

const NAME: &[u8] = b"leader";
/// A candidate replaces its request this often, because it may have been rejected, or have lost its lease.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Default)]
pub struct Job {
    /// Each candidate's latest request, and when it was made.
    requests: BTreeMap<usize, (Request, Mono)>,
}

impl Job {
    pub fn is_led_by(&self, users: &Users, host: usize) -> bool {
        self.requests.get(&host).is_some_and(|(request, _)| request.is_held(&users.world))
    }

    /// Lets the member of `host` hold or request the lock. Call it several times a second.
    pub fn compete(&mut self, users: &mut Users, host: usize) {
        users.world.command(host, |gossip, now| gossip.attend_locks(now));
        let is_waiting = self.requests.get(&host).is_some_and(|(request, at)| {
            request.is_current(&users.world) && users.world.now < *at + RETRY_INTERVAL
        });
        if is_waiting || self.is_led_by(users, host) {
            return;
        }
        self.withdraw(users, host);
        if let Some(number) = users.lock(host, NAME, Gossip::lock) {
            self.requests.insert(host, (Request::new(&users.world, host, number), users.world.now));
        }
    }

    /// Releases the lock or cancels the request of the member of `host`.
    pub fn withdraw(&mut self, users: &mut Users, host: usize) {
        if let Some((request, _)) = self.requests.remove(&host)
            && request.is_current(&users.world)
        {
            users.world.command(host, |gossip, now| gossip.unlock(now, request.number));
        }
    }
}
