//! Handles the messages with which members announce, request and download records.

use super::Gossip;
use super::inbound::Sender;
use super::lookup::{find_record, guess_successor};
use super::records::Source;
use crate::membership::join::PullProgress;
use crate::shared::budget::Class;
use crate::shared::member::MemberId;
use crate::shared::record::{RumorId, Tree};
use crate::shared::replica::Known;
use crate::shared::wire::Page;
use crate::time::Now;

impl Gossip {
    pub(super) fn handle_ihave(
        &mut self,
        now: Now,
        from: MemberId,
        repair: bool,
        large: bool,
        ids: &[RumorId],
    ) {
        self.member_table.index_rumors();
        // Do not look up small records that anti-entropy announces. Anti-entropy looks them up itself, and
        // one frame can announce thousands.
        let (known, unknown): (Vec<RumorId>, Vec<RumorId>) =
            ids.iter().filter(|_| large || !repair).partition(|&&id| self.knows_record(id, large));
        // Do not fetch gossiped large records while this member is offloading its writes before a leave.
        // They would compete for bandwidth, and add to the entries to offload.
        if large && (repair || !self.leaving_entries.is_pending()) {
            for &id in &unknown {
                self.transfer.handle_announced(now, from, id, repair, &self.member_table);
            }
        }
        // A full anti-entropy session also fetches records whose IDs are already known, because two different
        // records can have the same ID (`S8`). Collisions are unlikely, so these fetches do not count as a
        // repair in progress.
        if large && repair && self.sync.is_full_exchange_with(from) {
            for &id in &known {
                self.transfer.handle_announced(now, from, id, false, &self.member_table);
            }
        }
        if repair {
            let (store, member_table) = (&self.store, &self.member_table);
            let mut known = |id| match store.known(id) {
                Known::No if !large && member_table.find_rumor(id).is_some() => Known::Yes,
                other => other,
            };
            self.sync.handle_ihave(now, from, large, ids, &mut known);
        } else if !large {
            self.rumors.set_rtt(self.detector.rtt_max_recent());
            self.rumors.handle_ihave(now, from, &unknown);
            self.rumors.handle_known_ids(from, &known);
        }
    }

    pub(super) fn handle_want(&mut self, now: Now, from: MemberId, repair: bool, ids: &[RumorId]) {
        self.record_requests_for_mtu(from, ids);
        self.member_table.index_rumors();
        if repair {
            self.sync.handle_want(now, from, ids);
        } else {
            let (store, member_table) = (&self.store, &self.member_table);
            let mut find = |id| find_record(store, member_table, id).or_else(|| guess_successor(store, id));
            self.rumors.handle_want(now, from, ids, &mut self.budget, &mut find);
        }
    }

    pub(super) fn handle_pull(&mut self, now: Now, from: MemberId, tree: Tree, cursor: u64) {
        let allowance = self.budget.available(now.mono, Class::Members);
        let detector = &self.detector;
        let statement_of = |id| detector.statement_of(id);
        let pages = self.join.serve_pull(now, tree, cursor, allowance, &self.member_table, &statement_of);
        for page in pages {
            self.post(from, page, Class::Members);
        }
    }

    pub(super) fn handle_page(&mut self, now: Now, sender: Sender<'_>, page: &Page) {
        let from = sender.id;
        self.record_peer_readiness(from, sender.is_complete);
        if page.tree == Tree::Entries {
            self.record_state_source(sender);
        }
        // Check the timestamps of the entries first, because `handle_page` makes this member ready on the
        // last page, before that page's records are merged.
        let entries: Vec<_> = page.records.entries().collect();
        for stamp in entries.iter().map(|entry| entry.version.stamp) {
            if stamp.is_ahead(now.wall) {
                self.join.handle_refused_ahead(stamp);
            } else {
                self.join.record_entry(stamp);
            }
        }
        let progress = self.join.handle_page(now, from, page, &self.member_table);
        if progress == PullProgress::Ignored {
            return;
        }
        let refused = self.health.capacity.entries_refused();
        for member in page.records.members() {
            self.merge_member(now, member, Source::Page);
        }
        self.store.begin_page();
        self.merge_entries(now, from, &entries, Source::Page);
        self.store.finish_page(page.last);
        if self.health.capacity.entries_refused() > refused {
            self.join.handle_store_full(now);
        }
        if (page.tree, progress) == (Tree::Entries, PullProgress::Complete)
            && let Some(rows) = self.long_absence.exchange.take_downloaded(now.mono, from)
            && !self.health.capacity.lacks_entries()
        {
            self.store.coverage.merge(now.wall.second(), &rows);
        }
        for statement in &page.statements {
            self.handle_statement(now, from, statement);
        }
    }
}
