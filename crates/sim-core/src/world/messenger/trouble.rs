//! What goes wrong with the streams of messages beside cuts and crashes.

use crate::world::World;

impl World {
    /// Lets no stream of messages between two hosts carry anything until [`World::pass_streams`], though
    /// datagrams pass.
    pub fn block_streams(&mut self, a: usize, b: usize) {
        self.message_streams.blocked.insert((a.min(b), a.max(b)));
    }

    /// Reverses each [`World::block_streams`].
    pub fn pass_streams(&mut self) {
        self.message_streams.blocked.clear();
    }

    /// Whether some stream still has to deliver what its opener sent long ago.
    pub fn has_late_streams(&self) -> bool {
        self.message_streams.all.values().any(|own| own.is_orphan)
    }

    /// Sets whether the program of a host keeps its event loop busy, so that it reads no streams.
    pub fn set_busy(&mut self, host: usize, is_busy: bool) {
        if is_busy {
            self.message_streams.busy.insert(host);
        } else if self.message_streams.busy.remove(&host) {
            self.repeat_requests(host);
        }
    }

    pub fn is_busy(&self, host: usize) -> bool {
        self.message_streams.busy.contains(&host)
    }

    /// Sets how many bytes a stream takes before its reader has read some.
    pub fn set_window(&mut self, bytes: usize) {
        self.message_streams.window_bytes = Some(bytes);
    }

    /// Ends the process of a host whose member has left. What it has sent still arrives.
    pub fn end_in_order(&mut self, host: usize) {
        self.message_streams.in_order.insert(host);
        self.crash(host);
        self.message_streams.in_order.remove(&host);
    }
}
