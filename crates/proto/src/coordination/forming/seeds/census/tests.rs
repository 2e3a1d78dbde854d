use super::SeedState::*;
use super::*;

fn census(states: &[SeedState]) -> Census {
    let mut census = Census::default();
    states.iter().enumerate().for_each(|(i, state)| census.add(format!("seed-{i}"), *state));
    census
}

#[test]
fn each_threshold_is_the_documented_one() {
    let rows: [(&[SeedState], SyncWait, bool, bool); 11] = [
        // The seeds, the wait of `ready()`, no other seed runs, the first lock.
        (&[Own], SyncWait::None, true, true),
        (&[Own, Stopped, Stopped], SyncWait::None, true, true),
        (&[Own, Refusing, Unlisted], SyncWait::Search, true, false),
        (&[Own, Silent], SyncWait::Search, false, false),
        (&[Own, Own, Unresolved], SyncWait::Search, false, false),
        (&[Own, Live, Silent], SyncWait::None, false, true),
        (&[Live, Silent, Silent], SyncWait::None, false, false),
        (&[Unlisted, Unlisted], SyncWait::Listing, true, false),
        (&[Unlisted, Refusing], SyncWait::Seed, true, false),
        (&[Stopped], SyncWait::Seed, true, false),
        (&[Unresolved], SyncWait::Seed, false, false),
    ];
    for (states, wait, is_vacant, has_majority) in rows {
        let census = census(states);
        let found = (census.sync_wait(), census.is_vacant(), census.has_majority(false));
        assert_eq!(found, (wait, is_vacant, has_majority), "{states:?}");
    }
}

#[test]
fn both_sides_of_a_partition_never_have_a_majority() {
    let hidden = [Refusing, Unlisted, Silent, Unresolved];
    for count in 1..=6 {
        for sides in 0..1u32 << count {
            let has_majority = |side, other| {
                let state = |seed| if sides >> seed & 1 == side { Live } else { other };
                census(&(0..count).map(state).collect::<Vec<_>>()).has_majority(true)
            };
            let may_lock = |side| hidden.iter().any(|other| has_majority(side, *other));
            assert!(!(may_lock(0) && may_lock(1)), "{sides:b} of {count}");
            assert!(may_lock(0) || may_lock(1) || sides.count_ones() * 2 == count);
        }
    }
}

#[test]
fn only_seeds_that_may_run_are_missing() {
    assert_eq!(census(&[Own, Refusing, Stopped, Live, Unlisted]).missing(), ["seed-1", "seed-4"]);
}
