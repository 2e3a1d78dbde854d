//! Computes the shape of the relay tree (`T1`, `T2`). A range of the member ring is divided into *blocks* of
//! adjacent members, and each block gets one forwarder. These are pure functions of the member table.

use crate::shared::member::MemberId;
use crate::shared::member_table::MemberTable;
use crate::shared::wire::Span;

/// To forward a record to a block of adjacent members, at most this many of them are considered as the
/// forwarder.
const CANDIDATES_MAX: usize = 16;

/// A run of adjacent members on the ring. One of them receives a record and forwards it to the rest.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Block {
    /// The index of the block's first member among the live members, in ring order.
    first: usize,
    /// The number of members in the block.
    pub members: usize,
    /// The offset of its middle member within the block.
    middle: usize,
    /// The ring positions from this block's first member to just before the next block. Blocks leave no gaps,
    /// so a member that the sender does not know still falls in some block.
    pub span: Span,
}

impl Block {
    /// The members that could forward a record to the rest of this block, best first: the middle member, then
    /// outward on alternating sides.
    pub fn candidates<'a>(&'a self, member_table: &'a MemberTable) -> impl Iterator<Item = MemberId> + 'a {
        let around =
            (1..self.members).flat_map(|step| [self.middle.checked_add(step), self.middle.checked_sub(step)]);
        std::iter::once(Some(self.middle))
            .chain(around)
            .flatten()
            .filter(|&at| at < self.members)
            .take(CANDIDATES_MAX)
            .filter_map(|at| member_table.live_at(self.first + at))
    }
}

/// The range that covers the whole ring, starting just after the position `place`.
pub(super) fn ring_after(place: u32) -> Span {
    Span { first: place.wrapping_add(1), last: place }
}

/// The live members whose ring positions lie in `span`, as (index of the first in ring order, count).
pub(super) fn live_members(member_table: &MemberTable, span: Span) -> (usize, usize) {
    let n = member_table.live_count();
    let first = member_table.live_count_below(span.first);
    let end = span.last.checked_add(1).map_or(n, |next| member_table.live_count_below(next));
    let count = if span.first <= span.last { end.saturating_sub(first) } else { n - first + end };
    (first, count.min(n))
}

/// The live member at exactly this position on the ring.
pub(super) fn member_at(member_table: &MemberTable, place: u32) -> Option<MemberId> {
    match live_members(member_table, Span { first: place, last: place }) {
        (_, 0) => None,
        (first, _) => member_table.live_at(first),
    }
}

/// Divides the members on one side of the forwarding member into blocks, largest first. Each block is
/// returned as three distances from the forwarding member: to its middle, nearest and farthest member.
/// `largest` must be a power of `width`.
fn blocks_on_side(members: usize, largest: usize, width: usize) -> Vec<(usize, usize, usize)> {
    let (mut left, mut size, mut blocks) = (members, largest, Vec::new());
    while size > 0 {
        let half = (size - 1) / 2;
        let mut middle = size;
        while middle - half <= left {
            let (near, far) = (middle - half, (middle + half).min(left));
            let middle_left = if far < middle + half { near + (far - near) / 2 } else { middle };
            blocks.push((middle_left, near, far));
            middle += size;
        }
        left = left.min(half);
        size /= width;
    }
    blocks
}

/// Divides the members in the ring range `span` into blocks of adjacent members. `centre` is the forwarding
/// member, which is in no block and sends the record to one member of each. `width` must be odd and at
/// least 3.
///
/// Members with the same member list compute the same blocks, so one can take over the forwarding of another
/// (`T8`).
pub(super) fn blocks(member_table: &MemberTable, centre: MemberId, span: Span, width: usize) -> Vec<Block> {
    let n = member_table.live_count();
    let (first, count) = live_members(member_table, span);
    if count == 0 {
        return Vec::new();
    }
    let (at, known) = match member_table.ring_index(centre) {
        Ok(at) => (at, true),
        Err(at) => (at, false),
    };
    let whole = count == n;
    let before = (at + n - first) % n;
    let (at, known, left, right) = if whole {
        let others = n - usize::from(known);
        (at, known, others / 2, others - others / 2)
    } else if before + usize::from(known) <= count {
        (at, known, before, count - before - usize::from(known))
    } else {
        // `centre` is outside the span, because the sender has a different member list.
        (first, false, 0, count)
    };
    let mut largest = 1;
    while (largest * width - 1) / 2 < left.max(right) {
        largest *= width;
    }
    // Convert distances from `centre` to ring indexes. If `centre` is not a known live member, `at` is the
    // index of the next member to its right.
    let from_left = |distance: usize| (at + n - distance) % n;
    let from_right = |distance: usize| (at + distance - usize::from(!known)) % n;
    let place =
        |index: usize| member_table.live_at(index).map_or(0, crate::shared::member_table::ring_position);
    let block = |first: usize, members: usize, middle: usize, begins: bool, ends: bool| {
        let (own_first, own_last) = (place(first), place(first + members - 1));
        let next = place(first + members);
        let span = Span {
            first: if begins { span.first } else { own_first },
            last: match ends {
                true => span.last,
                false if next == own_last => own_last,
                false => next.wrapping_sub(1),
            },
        };
        Block { first, members, middle, span }
    };
    let on_right = blocks_on_side(right, largest, width).into_iter().map(|(middle, near, far)| {
        block(from_right(near), far - near + 1, middle - near, false, !whole && far == right)
    });
    let on_left = blocks_on_side(left, largest, width).into_iter().map(|(middle, near, far)| {
        block(from_left(far), far - near + 1, far - middle, !whole && far == left, false)
    });
    on_right.chain(on_left).collect()
}
