//! The methods of [`NativeCluster`] that recover a lost quorum.

use hearsay_proto::gossip::{RecoveryCall, RecoveryStatus};
use hearsay_proto::time::Mono;
use hearsay_proto::wire::LostProcess;
use napi_derive::napi;

use crate::cluster::NativeCluster;
use crate::convert::{JsError, js_error};

#[napi(object)]
pub struct NativeLostProcess {
    pub id: String,
    pub name: Option<String>,
    pub address: Option<String>,
    pub voter: bool,
    pub exited: bool,
}

#[napi(object)]
pub struct NativeRecovery {
    /// Pass this value to the next step of the same call.
    pub since: f64,
    #[napi(ts_type = "'polling' | 'not-needed' | 'preview' | 'announcing' | 'recovered'")]
    pub status: String,
    /// The members that hold up the recovery or, in a preview, whose reports are truncated.
    pub awaited: Vec<String>,
    pub plan: Option<String>,
    pub members: u32,
    pub lost: Vec<NativeLostProcess>,
    pub seeds: Vec<String>,
    pub directories: Vec<String>,
}

fn lost_process(process: &LostProcess) -> NativeLostProcess {
    NativeLostProcess {
        id: format!("{:?}", process.id),
        name: process.record.as_ref().map(|record| record.name.to_string()),
        address: process.record.as_ref().map(|record| record.address.to_string()),
        voter: process.is_voter,
        exited: process.has_exited,
    }
}

#[napi]
impl NativeCluster {
    /// Runs one step of a quorum recovery. It changes nothing unless `confirm` is the current plan's ID.
    #[napi]
    pub fn recover_quorum(
        &self,
        since: Option<f64>,
        confirm: Option<String>,
    ) -> Result<NativeRecovery, JsError> {
        let confirmed = confirm.and_then(|id| u64::from_str_radix(&id, 16).ok());
        self.update(|gossip, now| {
            let since = since.map_or(now.mono.0 / 1_000, |micros| micros as u64);
            let call = RecoveryCall { since: Mono(since.saturating_mul(1_000)), confirmed };
            let directories = gossip.awaited_voters(now).map_or(Vec::new(), |(names, _)| names);
            let (status, awaited, plan) = match gossip.recover_quorum(now, call).map_err(js_error)? {
                RecoveryStatus::Polling(ids) => ("polling", ids, None),
                RecoveryStatus::NotNeeded => ("not-needed", Vec::new(), None),
                RecoveryStatus::Unconfirmed(plan) => ("preview", plan.truncated.clone(), Some(plan)),
                RecoveryStatus::Announcing(ids) => ("announcing", ids, None),
                RecoveryStatus::Recovered(plan) => ("recovered", Vec::new(), Some(plan)),
            };
            Ok(NativeRecovery {
                since: since as f64,
                status: status.to_owned(),
                awaited: awaited.into_iter().filter_map(|id| Some(gossip.name_of(id)?.to_string())).collect(),
                plan: plan.as_ref().map(|plan| format!("{:016x}", plan.id)),
                members: plan.as_ref().map_or(gossip.live_count(), |plan| plan.members) as u32,
                lost: plan.iter().flat_map(|plan| &plan.lost).map(lost_process).collect(),
                seeds: gossip.seed_census().missing(),
                directories: directories.iter().map(ToString::to_string).collect(),
            })
        })?
    }
}
