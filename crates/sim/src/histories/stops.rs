//! Records how each process stopped, and which hosts the network allowed to see that.

use std::collections::{BTreeMap, BTreeSet};

use hearsay_proto::member::MemberId;

use crate::world::World;

#[derive(Default)]
pub struct Stops {
    /// The host of each running process.
    running: BTreeMap<MemberId, usize>,
    /// The processes that have announced a leave.
    left: BTreeSet<MemberId>,
    /// The processes that have exited during the current partition, each with the hosts that can know of it.
    witnesses: BTreeMap<MemberId, BTreeSet<usize>>,
}

impl Stops {
    /// Records the starts, leaves and exits since the last call. Call it before and after time passes.
    pub fn record(&mut self, world: &World) {
        self.record_exits(world);
        self.record_running(world);
        self.spread_witnesses(world);
    }

    fn record_exits(&mut self, world: &World) {
        let has_exited =
            |(id, host): &(MemberId, usize)| world.gossip(*host).is_none_or(|gossip| gossip.id() != *id);
        let exited = Vec::from_iter(self.running.iter().map(|(id, host)| (*id, *host)).filter(has_exited));
        for (id, host) in exited {
            self.running.remove(&id);
            self.witnesses.insert(id, BTreeSet::from([host]));
        }
    }

    fn record_running(&mut self, world: &World) {
        for (host, gossip) in world.members() {
            self.running.insert(gossip.id(), host);
            if gossip.has_left() {
                self.left.insert(gossip.id());
            }
        }
    }

    /// A host can know of an exit once it is connected to a host that can.
    fn spread_witnesses(&mut self, world: &World) {
        if world.network.is_whole() {
            self.witnesses.clear();
        }
        for witnesses in self.witnesses.values_mut() {
            for host in 0..world.hosts.len() {
                if witnesses.iter().any(|witness| world.network.connected(*witness, host)) {
                    witnesses.insert(host);
                }
            }
        }
    }

    pub fn has_exited(&self, id: MemberId) -> bool {
        !self.running.contains_key(&id)
    }

    /// Whether the process was killed, or has lost its host.
    pub fn has_crashed(&self, id: MemberId) -> bool {
        self.has_exited(id) && !self.left.contains(&id)
    }

    /// Whether no partition has hidden the exit of the process from this host ever since.
    pub fn is_visible(&self, id: MemberId, host: usize) -> bool {
        self.witnesses.get(&id).is_none_or(|witnesses| witnesses.contains(&host))
    }
}
