//! Interns profiles, so that the simulated members on one thread share a single copy of each.

use std::cell::RefCell;
use std::sync::Arc;

use hashbrown::HashTable;

use crate::shared::member::Profile;

thread_local! {
    /// The latest profile of each member; `None` until [`share_profiles`] is called.
    static SHARED: RefCell<Option<HashTable<Arc<Profile>>>> = const { RefCell::new(None) };
}

/// Enables profile interning on this thread, and clears the profiles of any earlier simulation. Without it,
/// copies of profiles would take most of the memory of a large simulation.
pub fn share_profiles() {
    SHARED.set(Some(HashTable::new()));
}

/// Returns the interned copy of `profile`, or `profile` itself if interning is disabled.
pub(super) fn intern_profile(profile: &Arc<Profile>) -> Arc<Profile> {
    SHARED.with_borrow_mut(|shared| {
        let Some(shared) = shared else { return profile.clone() };
        // IDs are random, so they serve as their own hash.
        let entry = shared.entry(profile.id.0, |known| known.id == profile.id, |known| known.id.0);
        let known = entry.or_insert_with(|| profile.clone()).into_mut();
        if *known != *profile {
            known.clone_from(profile);
        }
        known.clone()
    })
}
