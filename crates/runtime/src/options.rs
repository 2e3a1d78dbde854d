//! What a member needs to start.

use std::path::PathBuf;

use hearsay_proto::config::Config;
use hearsay_proto::member::Tags;

/// Everything a member needs to start.
#[derive(Clone)]
pub struct Options {
    /// The protocol's configuration; [`crate::start()`] sets its `seal_bytes`.
    pub config: Config,
    /// 1..=128 bytes of printable UTF-8.
    pub name: String,
    /// `host:port` for UDP and TCP; port 0 picks one. IPv6 in brackets.
    pub bind: String,
    /// `host:port` by which others reach this member, or the name of an interface, or a network like `10.0.0.0/8` (`J7`). If it is missing,
    /// the bound address counts; a member that is bound to all addresses finds out which of them others reach.
    pub advertise: Option<String>,
    pub tags: Tags,
    /// Cluster keys: the first one encrypts, all of them decrypt. Without keys, datagrams only carry a checksum.
    pub keys: Vec<[u8; 32]>,
    /// `host:port` of members to join by; names are resolved to all their addresses.
    pub seeds: Vec<String>,
    /// Whether the seeds follow by [`Handle::set_seeds`](crate::Handle::set_seeds) within `join_timeout`. Until then this member does not
    /// conclude that it is the first one.
    pub seeds_follow: bool,
    /// A folder for this member alone, in which its generation and its replica survive a restart. It is created if it does not exist.
    pub storage: Option<PathBuf>,
}

impl Options {
    /// Options of a member with this name and the profile `lan`, on a free port of 127.0.0.1 and without seeds.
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
    /// Keys are not shown.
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
