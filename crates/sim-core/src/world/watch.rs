//! Prints what one member sends, receives, decides and reports to its user.

use std::net::SocketAddr;

use hearsay_messages::DatagramMessage;
use hearsay_proto::Event;
use hearsay_proto::time::Mono;
use hearsay_proto::wire::{self, Framing, HEADER_BYTES, Limits};

use super::World;

impl World {
    /// Prints every datagram of this host from now on, its decisions with their evidence, and its events.
    pub fn watch(&mut self, host: usize) {
        self.watched = Some(host);
        if let Some(gossip) = self.hosts.get_mut(host).and_then(|h| h.gossip.as_mut()) {
            gossip.set_logging(true);
        }
    }

    pub(super) fn print_datagram(&self, from: usize, to: SocketAddr, plain: &[u8]) {
        let Some(watched) = self.watched else { return };
        if from != watched && to != self.address(watched) {
            return;
        }
        let (from, to) = (World::name(from), self.host_at(to).map_or_else(|| to.to_string(), World::name));
        if World::is_for_messenger(plain) {
            let note = plain.get(HEADER_BYTES..).and_then(DatagramMessage::decode);
            return println!("{} {from} -> {to}: {note:?}", seconds(self.now));
        }
        match wire::decode(plain, &Limits { value_bytes_max: 1 << 20 }, Framing::Datagram) {
            Ok(decoded) => println!("{} {from} -> {to}: {:?}", seconds(self.now), decoded.messages),
            Err(error) => println!("{} {from} -> {to}: {error:?}", seconds(self.now)),
        }
    }

    /// Prints what happens to the messenger of this host, and to its streams.
    pub(super) fn print_logs(&self, host: usize, text: impl FnOnce() -> String) {
        if self.watched == Some(host) {
            println!("{} {} logs: {}", seconds(self.now), World::name(host), text());
        }
    }

    pub(super) fn print_event(&self, host: usize, event: &Event) {
        if self.watched != Some(host) {
            return;
        }
        let (now, name) = (seconds(self.now), World::name(host));
        match event {
            Event::Logged(note) => {
                println!("{now} {name} decides: {} {}", note.text, serde_json::json!(note.fields()))
            }
            event => println!("{now} {name} tells its user: {event:?}"),
        }
    }
}

fn seconds(at: Mono) -> String {
    format!("{:10.4} s", at.0 as f64 / 1e9)
}
