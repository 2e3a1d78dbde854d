//! Serves the member list in pages of live members, sorted by name hash.

use std::time::Duration;

use crate::shared::member::{MemberId, Statement};
use crate::shared::member_table::MemberTable;
use crate::shared::record::{Record, Tree};
use crate::shared::wire::{Page, record_bytes, statement_bytes};
use crate::time::Mono;

/// Up to this many members, the sorted member list is rebuilt after every change. A longer list is rebuilt at
/// most every [`REBUILD_INTERVAL`], and joining members learn of later changes through gossip.
const EAGER_REBUILD_MEMBERS_MAX: usize = 512;
const REBUILD_INTERVAL: Duration = Duration::from_millis(100);

/// Bytes of a PAGE message without its records: kind, length, tree, from, next, last, two counts.
const PAGE_OVERHEAD_BYTES: usize = 5 + 1 + 8 + 8 + 1 + 2 * 3;

/// Cache of the live members sorted by name hash, rebuilt after member table changes.
#[derive(Default)]
pub(super) struct SortedMemberCache {
    member_table_changes: Option<u64>,
    built_at: Mono,
    order: Vec<(u64, MemberId)>,
}

impl SortedMemberCache {
    fn refresh(&mut self, now: Mono, member_table: &MemberTable) {
        let fresh = self.member_table_changes.is_some()
            && self.order.len() > EAGER_REBUILD_MEMBERS_MAX
            && now.since(self.built_at) < REBUILD_INTERVAL;
        if self.member_table_changes == Some(member_table.changes()) || fresh {
            return;
        }
        self.member_table_changes = Some(member_table.changes());
        self.built_at = now;
        self.order.clear();
        let hasher = member_table.hasher();
        self.order.extend(
            member_table
                .live_ids()
                .filter_map(|id| Some((hasher.key_hash(member_table.profile(id)?.name.as_bytes()), id))),
        );
        self.order.sort_unstable();
    }

    /// Builds the page of the member list that starts at the name hash `from`, and returns it with its
    /// encoded size. The size exceeds `bytes_max` only if a single record does.
    pub(super) fn page(
        &mut self,
        now: Mono,
        from: u64,
        bytes_max: usize,
        member_table: &MemberTable,
        statement_of: &dyn Fn(MemberId) -> Option<Statement>,
    ) -> (Page, usize) {
        self.refresh(now, member_table);
        let mut page = Page {
            tree: Tree::Members,
            from,
            next: u64::MAX,
            last: true,
            records: Default::default(),
            statements: Vec::new(),
        };
        let mut bytes = PAGE_OVERHEAD_BYTES;
        let start = self.order.partition_point(|&(key_hash, _)| key_hash < from);
        for &(key_hash, id) in self.order.iter().skip(start) {
            let Some(member) = member_table.get(id).filter(|m| m.liveness.is_live()) else { continue };
            let statement = statement_of(id);
            let record = Record::Member(member);
            let more = record_bytes(&record) + statement.as_ref().map_or(0, statement_bytes);
            if bytes + more > bytes_max && !page.records.is_empty() {
                page.next = key_hash.max(from.saturating_add(1));
                page.last = false;
                break;
            }
            bytes += more;
            page.records.push(record);
            page.statements.extend(statement);
        }
        (page, bytes)
    }
}
