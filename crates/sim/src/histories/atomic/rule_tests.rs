//! Scripts that pass with a rule of updates, and violate a guarantee without it.

use std::time::Duration;

use hearsay_proto::Config;
use hearsay_proto::gossip::UpdateRule;

use super::tests::{about_to_write, secs, settled};
use super::users::{Kind, Users};
use crate::histories::Rule;

/// The script gets five hosts, of which the first is the coordinator.
#[track_caller]
fn assert_needed(rule: UpdateRule, config: Config, script: fn(&mut Users, [usize; 5])) {
    let [with, without] = [None, Some(rule)].map(|without| {
        let mut users = settled(5, 5, config.clone(), without);
        let coordinator = users.coordinator().unwrap();
        script(&mut users, std::array::from_fn(|n| (coordinator + n) % 5));
        users.world.network.heal();
        users.run_for(secs(30));
        users.call(coordinator, 0, Kind::Read);
        users.run_for(secs(10));
        users.failure
    });
    assert_eq!(with, None);
    assert!(without.as_ref().is_some_and(|why| rule.prevents(why)), "{rule:?}: {without:?}");
}

fn update_during_partition(users: &mut Users, minority: &[usize], writer: usize, kind: Kind) {
    users.world.network.partition(|host| u32::from(minority.contains(&host)));
    users.call(writer, 0, kind);
    users.run_for(secs(12));
}

#[test]
fn a_function_that_outlasts_its_lock_writes_nothing() {
    assert_needed(UpdateRule::HeldWrite, Config::lan(), |users, [other, slow, ..]| {
        let call = about_to_write(users, slow);
        users.delay(call, secs(25));
        update_during_partition(users, &[slow], other, Kind::Change);
    });
}

#[test]
fn a_holder_that_has_lost_its_fence_writes_nothing() {
    assert_needed(UpdateRule::Fence, Config::lan(), |users, [other, holder, ..]| {
        users.call(holder, 0, Kind::Fenced(secs(22)));
        users.run_for(secs(1));
        update_during_partition(users, &[holder], other, Kind::Fenced(Duration::ZERO));
    });
}

#[test]
fn an_update_waits_for_a_live_member_outside_its_quorum() {
    assert_needed(UpdateRule::AllLive, Config::lan(), |users, [writer, deaf, ..]| {
        about_to_write(users, writer);
        users.world.network.deafen(deaf);
        users.run_for(secs(1));
    });
}

#[test]
fn a_minority_that_has_declared_the_others_dead_confirms_nothing() {
    let mut config = Config::lan();
    config.detector.patience = Duration::from_millis(100);
    assert_needed(UpdateRule::Quorum, config, |users, [other, writer, companion, ..]| {
        about_to_write(users, writer);
        update_during_partition(users, &[writer, companion], other, Kind::Change);
    });
}

#[test]
fn a_write_that_another_round_has_overtaken_is_neither_confirmed_nor_resumed() {
    for rule in [UpdateRule::HeldConfirm, UpdateRule::Resume] {
        assert_needed(rule, Config::lan(), |users, [other, writer, ..]| {
            about_to_write(users, writer);
            update_during_partition(users, &[writer], other, Kind::Change);
        });
    }
}

#[test]
fn a_read_replicates_the_unconfirmed_write_that_it_returns() {
    assert_needed(UpdateRule::WriteBack, Config::lan(), |users, [writer, ..]| {
        let call = about_to_write(users, writer);
        users.world.network.mute(writer);
        users.run_for(Duration::from_millis(300));
        // The call times out, and only its writer has the value.
        users.take_step(call);
        users.call(writer, 0, Kind::Read);
    });
}
