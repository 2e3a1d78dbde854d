//! The methods of [`NativeCluster`] for blocked event loops.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use hearsay_proto::Gossip;
use hearsay_proto::time::millis;
use napi::Env;
use napi::bindgen_prelude::Function;
use napi_derive::napi;

use crate::cluster::{NativeCluster, internal};
use crate::convert::JsError;
use crate::idle_time::IdleTime;
use crate::waker::{lock, waker_of};

/// A peer that has reported a blocked event loop.
#[napi(object, object_from_js = false)]
pub struct BlockedPeer {
    pub name: String,
    pub id: String,
    pub episode: u32,
    pub for_ms: u32,
    /// How long ago the report arrived.
    pub age_ms: f64,
    pub features: u32,
}

/// The blocked peers, and this member's own blocks.
#[napi(object, object_from_js = false)]
pub struct BlockedLoops {
    pub peers: Vec<BlockedPeer>,
    /// The number of this member's blocks that are over.
    pub episode: u32,
    /// The length of the last one.
    pub for_ms: u32,
    /// Whether no peer can still hold a report about this member.
    pub is_resume_known: bool,
}

#[napi]
impl NativeCluster {
    /// Starts to watch the event loop. `ping` is called while the loop is busy and after changes, and must call
    /// `checkEventLoop`. Unless `isLibuv`, an idle loop is called too.
    #[napi]
    pub fn watch_event_loop(
        &self,
        env: Env,
        ping: Function<'_, (), ()>,
        is_libuv: bool,
    ) -> Result<(), JsError> {
        let (handle, monitor) = (self.handle()?, Arc::clone(self.loop_monitor()));
        *lock(&monitor.waker) = Some(waker_of(&ping).map_err(internal)?);
        if is_libuv {
            // SAFETY: the environment's cleanup hook closes the monitor of each running member.
            *lock(&monitor.idle_time) = unsafe { IdleTime::of(&env) };
        }
        handle.watch_event_loop(monitor);
        Ok(())
    }

    /// Records that the event loop is running. Returns a number that changes with the result of
    /// `blockedLoops`.
    #[napi]
    pub fn check_event_loop(&self) -> Result<u32, JsError> {
        let monitor = self.loop_monitor();
        if monitor.ping_state.answer() {
            let _ = self.update(Gossip::handle_loop_resumed);
            monitor.version.fetch_add(1, Ordering::SeqCst);
        }
        Ok(monitor.version.load(Ordering::SeqCst))
    }

    /// Returns what this member knows about blocked event loops.
    #[napi]
    pub fn blocked_loops(&self) -> Result<BlockedLoops, JsError> {
        self.read(|gossip, now| {
            let peers = gossip.blocked_peers().map(|(peer, report)| BlockedPeer {
                name: peer.name.to_string(),
                id: format!("{:?}", peer.id),
                episode: report.episode,
                for_ms: report.blocked_ms,
                age_ms: millis(now.mono.since(report.received_at)) as f64,
                features: report.features.into(),
            });
            let own = gossip.own_blocks();
            BlockedLoops {
                peers: peers.collect(),
                episode: own.episode,
                for_ms: own.blocked_ms,
                is_resume_known: own.is_resume_known,
            }
        })
    }

    /// Adds to the feature bits that this member's reports carry.
    #[napi]
    pub fn add_features(&self, features: u8) -> Result<(), JsError> {
        self.update(|gossip, _| gossip.add_features(features))
    }
}
