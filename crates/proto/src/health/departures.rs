//! Schedules the questions by which a member finds out whether its dead peers have left (`J5`). Anti-entropy
//! compares only live members, so it does not repair a missed leave.

use crate::shared::member::MemberId;

/// Maximum members in the question that accompanies one heartbeat.
const IDS_PER_QUESTION_MAX: usize = 16;
/// How many heartbeats and acknowledgements carry each question. In a fully connected cluster, that reaches
/// every peer.
const REPEATS: usize = 16;

/// Questions follow each change of the membership for a limited number of heartbeats, so an idle cluster sends
/// none.
#[derive(Default)]
pub struct DepartureQuestions {
    /// The number of questions since the last change. `None` once they have covered all members.
    since_change: Option<usize>,
    /// The number of all questions. It selects the members, so that frequent changes do not starve any.
    total: usize,
}

impl DepartureQuestions {
    /// Call it when this member may have missed a leave, or may be able to reach a peer that knows of one.
    pub fn restart(&mut self) {
        self.since_change = Some(0);
    }

    /// Whether [`DepartureQuestions::next`] may return members.
    pub fn is_due(&self) -> bool {
        self.since_change.is_some()
    }

    /// Selects the members for the next question from `absent`. Empty if no question is due.
    pub fn next<'a>(&mut self, absent: &'a [MemberId]) -> &'a [MemberId] {
        let groups = absent.len().div_ceil(IDS_PER_QUESTION_MAX);
        let Some(asked) = self.since_change.filter(|asked| *asked < groups * REPEATS) else {
            self.since_change = None;
            return &[];
        };
        let group = self.total / REPEATS % groups;
        self.since_change = Some(asked + 1);
        self.total += 1;
        absent.chunks(IDS_PER_QUESTION_MAX).nth(group).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_member_is_asked_about_equally_often_after_a_change_and_then_never() {
        let absent: Vec<MemberId> = (0..40).map(MemberId).collect();
        let mut questions = DepartureQuestions::default();
        assert_eq!(questions.next(&absent), []);
        questions.restart();
        questions.next(&absent);
        questions.restart();
        let mut counts = [0; 40];
        for _ in 0..1_000 {
            for id in questions.next(&absent) {
                counts[id.0 as usize] += 1;
            }
        }
        assert_eq!((counts, questions.is_due()), ([REPEATS; 40], false));
    }
}
