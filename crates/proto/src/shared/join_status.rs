//! What the join reports to the component that forms the cluster.

/// How far a member has got in joining its cluster and copying the state (`J1`).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct JoinStatus {
    /// A peer has admitted this member, and the downloads have finished or been abandoned.
    pub has_joined: bool,
    /// No seed admitted this member in time, so it runs as a cluster of its own.
    pub started_alone: bool,
    /// This member has the full state.
    pub is_synced: bool,
    /// This member is synced, or its entries match those of a peer in a cluster where no member is.
    pub is_synced_or_matched: bool,
    /// This member is synced, or lacks only entries that it must reject.
    pub has_all_it_can_store: bool,
    /// This member has met peers, but may not become synced with them.
    pub is_held: bool,
    /// This member is not synced, but has heard of a member that is.
    pub knows_synced_member: bool,
    /// This member is a seed that started alone, and a cluster with state has found it since.
    pub is_found_by_cluster: bool,
}
