//! The meanings of [`Version::writer`]. Facts that must reach every member and disk with an entry are encoded in
//! that field, behind a marker:
//!
//! ```text
//! Retained         low half of the member's id u32 | 0xb5e7d3 u24 | retention u8
//! Update           low half of the member's id u32 | 0x16c38 u18  | low bits of the birth u14
//! RepeatedDelete   millisecond of the deleted value u44           | 0xde1e7 u20
//! ```

use super::Version;
use crate::shared::member::MemberId;
use crate::time::Wall;

const RETAINED: u32 = 0xb5_e7d3;
const BIRTH_BITS: u32 = 14;
/// The part of a birth that a version keeps.
pub(crate) const BIRTH_MASK: u64 = (1 << BIRTH_BITS) - 1;
const YOUNG: u32 = 0x1_6c38;
/// What an earlier release wrote in place of [`YOUNG`].
const LEGACY_YOUNG: u32 = 0x1_6c39;
/// The whole mark of that release's other updates.
const LEGACY_UPDATE: u32 = 0x1_6c3a << BIRTH_BITS;
const REPEATED: u64 = 0x0d_e1e7;
const REPEATED_BITS: u32 = 20;
/// The counter in the stamp of a repeated delete. With any other counter, [`REPEATED`] is part of a member's ID.
pub(crate) const REPEATED_COUNTER: u64 = 0xfff0;

/// The decoded writer field of a version.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Writer {
    /// An ordinary write of this member. New members avoid IDs that would decode as another variant.
    Member(MemberId),
    /// A write that states how long its tombstone is kept (`S10`). A backdated write states the full time, so that
    /// its writer's row does not cover it (`S7`).
    Retained { id_low: u32, retention: u8 },
    /// An atomic update of a young history (`S14`). Only stored data has updates without a birth.
    Update { id_low: u32, birth_low: Option<u16> },
    /// A repeated delete of the values that were written up to `deleted` (`S7`).
    RepeatedDelete { deleted: Wall },
}

impl Writer {
    pub fn of(Version { stamp, writer }: Version) -> Writer {
        let (id_low, mark) = ((writer.0 >> 32) as u32, writer.0 as u32);
        if mark >> 8 == RETAINED {
            Writer::Retained { id_low, retention: mark as u8 }
        } else if matches!(mark >> BIRTH_BITS, YOUNG | LEGACY_YOUNG) {
            Writer::Update { id_low, birth_low: Some((writer.0 & BIRTH_MASK) as u16) }
        } else if mark == LEGACY_UPDATE {
            Writer::Update { id_low, birth_low: None }
        } else if stamp.0 & 0xffff == REPEATED_COUNTER && writer.0 & ((1 << REPEATED_BITS) - 1) == REPEATED {
            Writer::RepeatedDelete { deleted: Wall(writer.0 >> REPEATED_BITS) }
        } else {
            Writer::Member(writer)
        }
    }

    /// The value for [`Version::writer`].
    pub(crate) fn encode(self) -> MemberId {
        let marked = |id_low: u32, mark: u32| MemberId(u64::from(id_low) << 32 | u64::from(mark));
        match self {
            Writer::Member(id) => id,
            Writer::Retained { id_low, retention } => marked(id_low, RETAINED << 8 | u32::from(retention)),
            Writer::Update { id_low, birth_low } => marked(
                id_low,
                birth_low.map_or(LEGACY_UPDATE, |birth| YOUNG << BIRTH_BITS | u32::from(birth)),
            ),
            Writer::RepeatedDelete { deleted } => MemberId(deleted.0 << REPEATED_BITS | REPEATED),
        }
    }

    /// The low half of the writer's ID, if the version has only that half.
    pub(crate) fn id_low(self) -> Option<u32> {
        match self {
            Writer::Retained { id_low, .. } | Writer::Update { id_low, .. } => Some(id_low),
            Writer::Member(_) | Writer::RepeatedDelete { .. } => None,
        }
    }

    /// Whether the version names its writer in full.
    pub(crate) fn is_member(self) -> bool {
        matches!(self, Writer::Member(_))
    }

    pub fn is_update(self) -> bool {
        matches!(self, Writer::Update { .. })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::time::Stamp;

    #[test]
    fn each_meaning_keeps_its_bytes() {
        let decode = |counter, field| Writer::of(Version { stamp: Stamp(counter), writer: MemberId(field) });
        for (field, writer) in [
            (0x7_0000_0009, Writer::Member(MemberId(0x7_0000_0009))),
            (0x7_b5e7_d309, Writer::Retained { id_low: 7, retention: 9 }),
            (0x7_5b0e_0009, Writer::Update { id_low: 7, birth_low: Some(9) }),
            (0x7_5b0e_8000, Writer::Update { id_low: 7, birth_low: None }),
            (0x7d_e1e7, Writer::RepeatedDelete { deleted: Wall(7) }),
        ] {
            assert_eq!((decode(0xfff0, field), writer.encode()), (writer, MemberId(field)));
        }
        assert_eq!(decode(0, 0x7_5b0e_4009), decode(0, 0x7_5b0e_0009));
        assert!(decode(0, 0x7d_e1e7).is_member());
    }
}
