//! Random histories of messages, held to the promises of `docs/guides/pubsub.md` and `docs/guides/rpc.md`.

use crate::histories::messages::{Broken, Options, run_many, spread};

#[test]
fn messages_keep_their_guarantees_under_random_faults() {
    let summary = run_many(1..31, 2, Options::default());
    assert!(summary.failures.is_empty(), "{:?}", summary.failures);
    let least = [("due", 10_000), ("reached by all", 50), ("sent", 500), ("answers", 300)];
    let least = least.into_iter().chain([("requests answered", 1_000), ("senders that may go on", 10)]);
    let least = least.chain([("requests abandoned while running", 100)]);
    for (figure, least) in least {
        assert!(summary.figures.of(figure) > least, "{figure}: {summary}");
    }
}

#[test]
fn messages_keep_their_promises_where_members_pass_them_on() {
    let summary = run_many(1..16, 2, Options { members: Some(12), ..Options::default() });
    assert!(summary.failures.is_empty(), "{:?}", summary.failures);
    assert!(summary.figures.of("due") > 10_000, "{summary}");
}

#[test]
fn each_broadcast_arrives_with_its_own_trace_context() {
    for (seeds, members) in [(1..11, None), (1..5, Some(12)), (1..2, Some(36))] {
        let summary = run_many(seeds, 2, Options { members, contexts: true, ..Options::default() });
        assert!(summary.failures.is_empty(), "{:?}", summary.failures);
        assert!(summary.figures.of("delivered with context") > 1_000, "{summary}");
    }
}

#[test]
fn a_broken_rule_is_noticed() {
    for (broken, members) in [
        (Broken::Retention, None),
        (Broken::Numbers, None),
        (Broken::Repair, None),
        (Broken::Mail, None),
        (Broken::Refusals, None),
        (Broken::Judging, Some(12)),
    ] {
        let options = Options { broken: Some(broken), members, ..Options::default() };
        assert!(run_many(0..200, 1, options).failed > 0, "{broken:?}");
    }
}

/// Three of 100 members subscribe, two keep what the sender says, and one in each of up to four blocks passes
/// it on.
#[test]
fn in_large_clusters_broadcasts_go_only_where_somebody_subscribes() {
    let (receive, bytes) = ("members that receive one", "bytes for one of 1,000 B");
    let everywhere = spread(1, 100, 3, 0, true);
    assert_eq!((everywhere.pass, everywhere.value(receive)), (true, 99.0));
    for topics_each in [0, 5_000] {
        let by_topic = spread(1, 100, 3, topics_each, false);
        assert!(by_topic.pass && by_topic.value(receive) <= 9.0, "{by_topic}");
        assert!(by_topic.value(bytes) * 10.0 < everywhere.value(bytes), "{by_topic} {everywhere}");
    }
}
