//! Servers that run several members. Their hosts share an IP address, and each has a port of its own.

use std::net::{Ipv4Addr, SocketAddr};

use super::{PORT, World};

impl World {
    /// Moves a host and its disk to the server with this number. Its process must be down.
    pub fn place(&mut self, host: usize, server: u8) {
        let address = SocketAddr::from((Ipv4Addr::new(172, 16, server, 1), PORT + host as u16));
        self.placed.insert(host, address);
    }

    pub(super) fn host_placed_at(&self, address: SocketAddr) -> Option<usize> {
        self.placed.iter().find(|(_, placed)| **placed == address).map(|(host, _)| *host)
    }

    /// The host at an address. For an unused port of a server, another host there, whose kernel refuses the port.
    pub(super) fn kernel_at(&self, address: SocketAddr) -> Option<usize> {
        let is_neighbor = |(host, placed): &(&usize, &SocketAddr)| {
            placed.ip() == address.ip() && !self.hosts[**host].has_vanished
        };
        self.host_at(address).or_else(|| self.placed.iter().find(is_neighbor).map(|(host, _)| *host))
    }
}
