//! The options for starting a member.

use std::path::PathBuf;

use hearsay_proto::config::Config;
use hearsay_proto::member::Tags;

/// Options for [`crate::start()`].
#[derive(Clone)]
pub struct Options {
    /// The protocol's configuration; [`crate::start()`] sets its `seal_bytes`.
    pub config: Config,
    /// The member's name: 1 to 128 bytes of printable UTF-8.
    pub name: String,
    /// `host:port` for UDP and TCP, with IPv6 addresses in brackets. Port 0 picks a free port.
    pub bind: String,
    /// The address that peers use to reach this member: `host:port`, an interface name, or a network like
    /// `10.0.0.0/8` (`J7`). Defaults to the bound address. A member bound to the wildcard address detects
    /// which of its addresses peers can reach.
    pub advertise: Option<String>,
    pub tags: Tags,
    /// Cluster keys: the first one encrypts, all of them decrypt. Without keys, datagrams only carry a
    /// checksum.
    pub keys: Vec<[u8; 32]>,
    /// `host:port` of the members to contact for joining. A DNS name stands for all of its addresses.
    pub seeds: Vec<String>,
    /// Whether [`Handle::set_seeds`](crate::Handle::set_seeds) will provide the seeds within `join_timeout`.
    /// Until then, this member does not assume that it is the first in the cluster.
    pub seeds_follow: bool,
    /// The directory in which this member saves its copy of the shared state and its restart counter
    /// (generation). The directory is created if it does not exist.
    pub storage: Option<PathBuf>,
}

impl Options {
    /// Default options: the `lan` profile, a free port on 127.0.0.1, and no seeds.
    pub fn new(name: impl Into<String>) -> Options {
        Options {
            config: Config::lan(),
            name: name.into(),
            bind: "127.0.0.1:0".to_owned(),
            advertise: None,
            tags: Tags::new(),
            keys: Vec::new(),
            seeds: Vec::new(),
            seeds_follow: false,
            storage: None,
        }
    }
}

impl std::fmt::Debug for Options {
    /// Omits the key material.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Options")
            .field("name", &self.name)
            .field("bind", &self.bind)
            .field("advertise", &self.advertise)
            .field("keys", &self.keys.len())
            .field("seeds", &self.seeds)
            .field("storage", &self.storage)
            .finish_non_exhaustive()
    }
}
