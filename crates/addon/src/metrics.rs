//! Arranges the counters as `cluster.metrics()` returns them.

use std::collections::BTreeMap;

use hearsay_proto::metrics::MessagingMetrics;
use hearsay_proto::wire::kind_name;
use hearsay_runtime::Metrics;

/// The value of each counter, by its part of `cluster.metrics()` and its name.
pub type Parts = BTreeMap<String, BTreeMap<String, f64>>;

/// `snake_case` to `camelCase`.
fn to_camel_case(name: &str) -> String {
    let mut result = String::with_capacity(name.len());
    let mut raise = false;
    for c in name.chars() {
        if c == '_' {
            raise = true;
        } else {
            result.push(if std::mem::take(&mut raise) { c.to_ascii_uppercase() } else { c });
        }
    }
    result
}

/// Collects all counters and gauges except JavaScript's own. Values with the same name are summed: for
/// example, both the engine and the sockets drop datagrams.
pub fn parts(metrics: &Metrics) -> Parts {
    let mut parts = Parts::new();
    let mut put = |part: &str, name: &str, value: f64| {
        *parts.entry(to_camel_case(part)).or_default().entry(to_camel_case(name)).or_default() += value;
    };
    let Metrics { protocol, host, messenger } = metrics;
    protocol.traffic.each(&mut put);
    protocol.detector.each(&mut put);
    protocol.rumors.each(&mut put);
    protocol.sync.each(&mut put);
    protocol.join.each(&mut put);
    protocol.transfer.each(&mut put);
    protocol.gauges.each(&mut put);
    host.each(&mut put);
    messenger.each(&mut put);
    let messaging = MessagingMetrics {
        broadcasts_sent: messenger.sent,
        broadcasts_delivered: messenger.delivered,
        broadcasts_skipped: messenger.lost,
        ..protocol.messaging
    };
    messaging.each(&mut put);
    for (part, counts) in
        [("messages_sent", &protocol.messages.sent), ("messages_received", &protocol.messages.received)]
    {
        for (kind, count) in counts.iter().enumerate() {
            put(part, kind_name(kind).unwrap_or("other"), *count as f64);
        }
    }
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drop_counters_of_the_engine_and_the_sockets_are_summed() {
        let mut m = Metrics::default();
        m.protocol.traffic.dropped_label = 2;
        m.host.dropped_label = 3;
        m.host.dropped_kernel = 4;
        m.protocol.gauges.clock_off_ms = -7;
        let parts = parts(&m);
        let value = |part: &str, name: &str| parts.get(part).and_then(|values| values.get(name)).copied();
        assert_eq!(value("dropped", "label"), Some(5.0));
        assert_eq!(value("dropped", "kernel"), Some(4.0));
        assert_eq!(value("clock", "offMs"), Some(-7.0));
        assert_eq!(value("traffic", "datagramsSent"), Some(0.0));
        assert!(!parts.contains_key(""), "each gauge has a part");
    }
}
