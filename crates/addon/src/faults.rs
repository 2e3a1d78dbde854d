//! The methods of [`NativeCluster`] that inject network faults.

use std::net::SocketAddr;

use napi_derive::napi;

use crate::cluster::NativeCluster;
use crate::convert::{JsError, millis};

fn addresses(texts: &[String]) -> Result<Vec<SocketAddr>, JsError> {
    let parse = |text: &String| {
        text.parse().map_err(|_| {
            JsError::new("ERR_HEARSAY_ARGUMENT", format!("'{text}' is not the 'ip:port' of a member"))
        })
    };
    texts.iter().map(parse).collect()
}

#[napi]
impl NativeCluster {
    /// Injects a partition from the members at these `ip:port` addresses.
    #[napi]
    pub fn fault_cut(&self, members: Vec<String>) -> Result<(), JsError> {
        self.handle()?.faults().cut(addresses(&members)?);
        Ok(())
    }

    /// Injects a partition from all members.
    #[napi]
    pub fn fault_isolate(&self) -> Result<(), JsError> {
        self.handle()?.faults().isolate();
        Ok(())
    }

    /// Injects packet loss, with separate probabilities for outgoing and incoming datagrams.
    #[napi]
    pub fn fault_loss(&self, out: f64, into: f64) -> Result<(), JsError> {
        self.handle()?.faults().loss(out, into);
        Ok(())
    }

    /// Injects a delay for outgoing and incoming datagrams and frames.
    #[napi]
    pub fn fault_delay(&self, out_ms: f64, in_ms: f64) -> Result<(), JsError> {
        self.handle()?.faults().delay(millis(out_ms), millis(in_ms));
        Ok(())
    }

    /// Removes all injected faults.
    #[napi]
    pub fn fault_heal(&self) -> Result<(), JsError> {
        self.handle()?.faults().heal();
        Ok(())
    }
}
