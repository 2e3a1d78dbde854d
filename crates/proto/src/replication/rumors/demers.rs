//! The rules of Demers et al. (1987) for when to stop gossiping a rumor, which `gossip.rumor` selects (`R5`).

use crate::rng::Rng;
use crate::shared::config::Loss;

/// The feedback from the peers that were sent a rumor in one round.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// No peer was contacted, or none responded.
    Nothing,
    /// At least one peer lacked the rumor.
    Useful,
    /// Every peer already had it.
    Useless,
}

/// A rule that decides when a rumor goes cold, which means that this member stops gossiping it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Rule {
    /// If `true`, only contacts with peers that knew the rumor count, and a peer that lacked it resets the
    /// counter. If `false` ("blind" in the paper), every contact counts.
    pub feedback: bool,
    /// Whether the rumor goes cold after k contacts (counter) or with probability 1/k after each (coin).
    pub loss: Loss,
    /// The number of contacts after which the rumor goes cold or, for a coin, the inverse of the probability.
    /// 0 counts as 1.
    pub k: u8,
}

impl Rule {
    /// Updates a rumor's counter after one gossip round, and returns whether to stop gossiping the rumor.
    ///
    /// Several contacts in one round count as one, which is useful if any of the peers lacked the rumor (see
    /// the footnote to table 3 of Demers et al.).
    pub fn goes_cold(&self, count: &mut u8, outcome: Outcome, rng: &mut Rng) -> bool {
        match outcome {
            Outcome::Nothing => return false,
            Outcome::Useful if self.feedback => {
                *count = 0;
                return false;
            }
            Outcome::Useful | Outcome::Useless => {}
        }
        let k = self.k.max(1);
        match self.loss {
            Loss::Coin => rng.chance(1.0 / f64::from(k)),
            Loss::Counter => {
                *count += 1;
                *count >= k
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The number of contacts after which the rumor goes cold.
    fn cold_after(rule: Rule, contacts: &[Outcome]) -> Option<usize> {
        let (mut count, mut rng) = (0, Rng::from_number(1));
        contacts.iter().position(|outcome| rule.goes_cold(&mut count, *outcome, &mut rng)).map(|at| at + 1)
    }

    #[test]
    fn a_useful_contact_resets_the_counter_only_with_feedback() {
        use Outcome::{Nothing, Useful, Useless};
        let contacts = [Useless, Useful, Nothing, Useless, Useless, Useless];
        let rule = |feedback| Rule { feedback, loss: Loss::Counter, k: 3 };
        assert_eq!(cold_after(rule(true), &contacts), Some(6));
        assert_eq!(cold_after(rule(false), &contacts), Some(4));
        assert_eq!(cold_after(Rule { k: 0, ..rule(false) }, &contacts), Some(1), "0 counts as 1");
    }
}
