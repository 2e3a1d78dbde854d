//! The methods of [`NativeCluster`] for joining, the member list and failure detection.

use hearsay_proto::member::{Liveness, Member};
use napi_derive::napi;

use crate::cluster::NativeCluster;
use crate::convert::{self, Copied, JsError, Packed, js_error, member_error};

#[napi]
impl NativeCluster {
    /// Joins through `seeds`. The `JoinEnded` event follows. `kept` are seeds from earlier calls. They are
    /// contacted too, but do not affect when the join completes.
    #[napi]
    pub fn join(&self, seeds: Vec<String>, kept: Vec<String>) -> Result<(), JsError> {
        self.handle()?.set_seeds(seeds, kept).map_err(js_error)
    }

    /// Replaces the seeds with a later result of the seed function. No `JoinEnded` event follows.
    #[napi]
    pub fn refresh_seeds(&self, seeds: Vec<String>) -> Result<(), JsError> {
        self.handle()?.refresh_seeds(seeds).map_err(js_error)
    }

    /// The record of this member, packed.
    #[napi(ts_return_type = "Buffer | null")]
    pub fn me(&self) -> Result<Option<Copied<Vec<u8>>>, JsError> {
        Ok(self.read(|gossip, _| gossip.me())?.map(|member| packed([member])))
    }

    /// Returns this member and all alive or suspect ones, packed. `with_dead` adds dead members, and
    /// `with_left` adds all others.
    #[napi(ts_return_type = "Buffer")]
    pub fn members(
        &self,
        with_dead: Option<bool>,
        with_left: Option<bool>,
    ) -> Result<Copied<Vec<u8>>, JsError> {
        Ok(packed(self.read(|gossip, _| match with_left {
            Some(true) => gossip.members(),
            _ => gossip.members_not_left(with_dead == Some(true)),
        })?))
    }

    /// Milliseconds since this member learned that the member `name` died or left.
    #[napi]
    pub fn gone_ms(&self, name: String) -> Result<Option<f64>, JsError> {
        let time = self.read(|gossip, now| gossip.gone_for(now, gossip.member(&name)?.id()))?;
        Ok(time.map(|time| time.as_millis() as f64))
    }

    /// The member of this name, packed.
    #[napi(ts_return_type = "Buffer | null")]
    pub fn member(&self, name: String) -> Result<Option<Copied<Vec<u8>>>, JsError> {
        Ok(self.read(|gossip, _| gossip.member(&name))?.map(|member| packed([member])))
    }

    /// Number of live members, including this one.
    #[napi]
    pub fn live_count(&self) -> Result<u32, JsError> {
        Ok(u32::try_from(self.read(|gossip, _| gossip.live_count())?).unwrap_or(u32::MAX))
    }

    /// Number of other members that are alive, and not suspected.
    #[napi]
    pub fn alive_peers(&self) -> Result<f64, JsError> {
        Ok(self.read(|gossip, _| gossip.alive_peers())? as f64)
    }

    /// The suspicion level (phi) of the member `name`.
    #[napi]
    pub fn phi(&self, name: String) -> Result<Option<f64>, JsError> {
        self.read(|gossip, now| gossip.phi(now, &name))
    }

    /// The round trip to the member `name`, or else to the farthest peer, in ms. 0 if it is below 40 ms.
    #[napi]
    pub fn round_trip_ms(&self, name: Option<String>) -> Result<u32, JsError> {
        self.read(|gossip, _| gossip.round_trip(name.as_deref()).millis().into())
    }

    /// Whether the member `name`, which was declared dead, may still be running.
    #[napi]
    pub fn may_be_paused(&self, name: String) -> Result<bool, JsError> {
        self.read(|gossip, _| {
            gossip.member(&name).is_some_and(|member| match member.liveness {
                Liveness::Dead => !gossip.has_probably_exited(member.id()),
                Liveness::Left => false,
                // It has refuted its death. A new process with the same name has refuted nothing.
                Liveness::Alive | Liveness::Suspect => member.incarnation.0 > 0,
            })
        })
    }

    /// The number of live peers with an open liveness connection to this member. Used by tests.
    #[napi]
    pub fn connected_peer_count(&self) -> Result<u32, JsError> {
        self.read(|gossip, _| gossip.connected_peer_count() as u32)
    }

    /// Exchanges heartbeats with the member `name` until `unobserve` is called.
    #[napi]
    pub fn observe(&self, name: String) -> Result<(), JsError> {
        self.update(|gossip, now| gossip.observe(now, &name))?.map_err(|error| member_error(&name, error))
    }

    /// Reverses `observe`.
    #[napi]
    pub fn unobserve(&self, name: String) -> Result<(), JsError> {
        self.update(|gossip, _| gossip.unobserve(&name))
    }

    /// Replaces this member's tags. `tags` alternates keys and values.
    #[napi]
    pub fn update_tags(&self, tags: Vec<String>) -> Result<(), JsError> {
        self.update(|gossip, now| gossip.update_tags(now, convert::tags(tags)))?.map_err(js_error)
    }

    /// Announces to the cluster that a dead member has left.
    #[napi]
    pub fn force_leave(&self, name: String) -> Result<(), JsError> {
        self.update(|gossip, now| gossip.force_leave(now, &name))?.map_err(|error| member_error(&name, error))
    }
}

fn packed(members: impl IntoIterator<Item = Member>) -> Copied<Vec<u8>> {
    let mut packed = Packed::default();
    members.into_iter().for_each(|member| packed.record(0, |w| w.member(&member)));
    Copied(packed.0)
}
