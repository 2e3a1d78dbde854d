//! One problem that a health check reports, with its evidence.

use std::net::SocketAddr;
use std::time::Duration;

use hearsay_proto::gossip::Sign;
use hearsay_proto::store::Usage;

use crate::seal::Mismatch;

/// A problem of this member or of a peer.
#[derive(Clone, PartialEq, Debug)]
pub struct Finding {
    /// A stable name for this kind of problem.
    pub code: &'static str,
    /// Whether this member itself is impaired. False if the problem concerns a peer, or if an unauthenticated
    /// sender may have caused it.
    pub own: bool,
    /// Name of the other member that the problem concerns.
    pub member: Option<String>,
    /// `ip:port` that the problem concerns.
    pub address: Option<String>,
    /// Further detail, such as the operating system's error.
    pub detail: Option<String>,
    /// Tells cases of one code apart for the library's own use. `ts/addon/reader.ts` lists the values.
    pub reason: Option<&'static str>,
    /// Named measurements that quantify the problem.
    pub facts: Vec<(&'static str, f64)>,
}

/// Name of a measurement in a `seed-silent` finding: for how long a member at the seed's address has been
/// responding over TCP.
pub(super) const FACT_ANSWERS_TCP: &str = "answersTcpMs";
/// Name of a flag in a `seed-silent` finding: the seed accepts TCP connections, but never responds.
pub(super) const FACT_ACCEPTS_TCP: &str = "acceptsTcp";

/// Name of a flag in a `key-differs` finding: only some of the members behind the address reject this member.
pub(super) const FACT_SHARED: &str = "isShared";

pub(super) fn finding(code: &'static str, own: bool) -> Finding {
    Finding { code, own, member: None, address: None, detail: None, reason: None, facts: Vec::new() }
}

impl Finding {
    /// Identifies the problem across health checks. The result omits the measurements, so that the listener
    /// is not notified when only they change.
    pub(super) fn key(&self) -> (&'static str, bool, Option<String>, bool) {
        let lacks = self.facts.iter().any(|(name, value)| *name == "refused" && *value > 0.0);
        match self.code {
            "store-full" => (self.code, self.own, None, lacks),
            "clock-off" => {
                let is_ahead = self.facts.iter().any(|(name, value)| *name == "aheadMs" && *value > 0.0);
                (self.code, self.own, self.member.clone(), is_ahead)
            }
            "quota-reached" | "limit-reached" => (self.code, self.own, self.detail.clone(), false),
            _ => (self.code, self.own, self.member.clone(), self.detail.is_some()),
        }
    }

    /// The seed at which this finding shows a process that this member cannot join, and the reason.
    pub(super) fn unjoinable(&self) -> Option<(SocketAddr, Sign)> {
        let has = |fact| self.facts.iter().any(|(name, _)| *name == fact);
        let sign = if self.has_other_keys() || self.code == "members-full" {
            Sign::Rejection
        } else if self.code == "udp-closed" || has(FACT_ANSWERS_TCP) || has(FACT_ACCEPTS_TCP) {
            Sign::Fault
        } else {
            return None;
        };
        // Only a new probe renews the sign at a shared address, because the finding derives from that sign.
        let address = self.address.as_ref().filter(|_| self.own && !has(FACT_SHARED))?;
        Some((address.parse().ok()?, sign))
    }

    pub(super) fn has_other_keys(&self) -> bool {
        matches!(self.code, "key-differs" | "key-missing-here" | "key-missing-there")
    }

    pub(super) fn fact(mut self, name: &'static str, value: f64) -> Finding {
        self.facts.push((name, value));
        self
    }

    pub(super) fn with_namespace_usage(self, namespace: &str, usage: &Usage) -> Finding {
        let found = self.with_detail(namespace).fact("entries", usage.entries as f64);
        found.fact("tombstones", usage.tombstones as f64).fact("bytes", usage.bytes as f64)
    }

    pub(super) fn with_address(mut self, address: SocketAddr) -> Finding {
        self.address = Some(address.to_string());
        self
    }

    pub(super) fn with_member(mut self, member: Option<impl ToString>) -> Finding {
        self.member = member.map(|name| name.to_string());
        self
    }

    pub(super) fn with_reason_if(mut self, applies: bool, reason: &'static str) -> Finding {
        self.reason = applies.then_some(reason);
        self
    }

    pub(super) fn with_detail(mut self, detail: impl Into<String>) -> Finding {
        self.detail = Some(detail.into());
        self
    }
}

pub(super) fn ms(time: Duration) -> f64 {
    time.as_millis() as f64
}

pub(super) fn mismatch_code(mismatch: Mismatch) -> &'static str {
    match mismatch {
        Mismatch::Label => "label-differs",
        Mismatch::Key => "key-differs",
        Mismatch::Unsealed => "key-missing-there",
        Mismatch::Sealed => "key-missing-here",
    }
}
