//! The streams that this member opens to others.

use hearsay_base::time::Mono;
use hearsay_proto::member::MemberId;

use super::Messenger;
use crate::chunk::Malformed;
use crate::frames::Head;
use crate::host::MessengerAction;
use crate::link::{Link, StreamAction};
use crate::queue::QUEUE_LIMIT_NAME;
use crate::subscriptions::TOPICS_MAX;

impl Messenger {
    /// The end of this member's log; `None` if the cluster uses relays. A stream is opened to each peer that
    /// is behind this position, even if the messages were evicted, so that the peer learns how many it lost.
    pub(super) fn log_end_if_direct(&self) -> Option<u64> {
        self.is_direct().then(|| self.local.end())
    }

    /// Opens the streams that are needed, closes idle ones, and tells peers which messages were filtered out
    /// for them.
    pub(super) fn tick_links(&mut self, now: Mono) {
        let is_freed = self.throttled && self.bucket.fill(now) >= 0.0;
        self.throttled &= !is_freed;
        let (end, mut wake) = (self.log_end_if_direct(), Vec::new());
        let mut has_overflowed = false;
        for (&id, link) in &mut self.links {
            has_overflowed |= std::mem::take(&mut link.has_overflowed);
            match link.due_stream_action(now, self.me, end) {
                Some(StreamAction::Open) => {
                    let Some(peer) = self.ring.get(id) else { continue };
                    self.streams += 1;
                    link.connect(now, self.streams);
                    self.actions.push_back(MessengerAction::Open { peer, stream: self.streams });
                }
                Some(StreamAction::Close) => {
                    self.actions.push_back(MessengerAction::Close { to: id, stream: link.stream });
                }
                None if is_freed && link.is_open() && !link.queue.is_empty() => wake.push(id),
                None => {}
            }
        }
        if has_overflowed {
            self.record_limit(QUEUE_LIMIT_NAME, self.settings.queue_bytes_max);
        }
        wake.into_iter().for_each(|id| self.wake(id));
        self.send_marks();
    }

    /// Sends a MARK frame to each peer whose latest chunks were filtered out, so that the peer can advance
    /// its position past them.
    pub(super) fn send_marks(&mut self) {
        let marked = self.links.iter_mut().filter_map(|(id, link)| link.send_mark().then_some(*id));
        marked.collect::<Vec<_>>().into_iter().for_each(|id| self.wake(id));
    }

    /// Handles the peer's handshake response (WELCOME) on a stream that this member opened, and resumes
    /// sending this member's log from the peer's position.
    ///
    /// # Errors
    /// [`Malformed`]: close the stream.
    pub fn handle_opened(
        &mut self,
        now: Mono,
        to: MemberId,
        stream: u64,
        answer: &[u8],
    ) -> Result<(), Malformed> {
        let Some(Head::Welcome { uptime_ms, next, topics }) = Head::decode(answer) else {
            return Err(Malformed);
        };
        let (direct, is_backup) = (self.is_direct(), self.is_backup(to));
        let link = self.links.get_mut(&to).filter(|link| link.stream == stream).ok_or(Malformed)?;
        if topics.len() > TOPICS_MAX {
            return Err(Malformed);
        }
        let started_at = link.open(now, uptime_ms, next, topics);
        if link.tracks_topics {
            self.urgent |= self.block.add(&link.peer_topics.topics().collect::<Vec<_>>());
            self.block.schedule_rebuild(now);
        }
        let from = link.resume(self.me, &self.local, next, started_at, direct, is_backup);
        self.backfill(to, Some(from));
        let deferred = self.links.get_mut(&to).map(Link::take_deferred_repairs).unwrap_or_default();
        deferred.into_iter().for_each(|sender| self.handle_retransmit_request(now, to, sender, None, 0));
        self.wake(to);
        self.update_backlog();
        Ok(())
    }

    /// Handles a control frame that the peer sent back on a stream that this member opened. These frames
    /// carry the peer's subscriptions.
    ///
    /// # Errors
    /// [`Malformed`]: close the stream.
    pub fn handle_reverse_frame(
        &mut self,
        now: Mono,
        from: MemberId,
        stream: u64,
        frame: &[u8],
    ) -> Result<(), Malformed> {
        let head = Head::decode(frame).ok_or(Malformed)?;
        let Some(link) = self.links.get_mut(&from).filter(|link| link.stream == stream) else {
            return Ok(());
        };
        if let Head::Interest { scope, words } = head {
            link.peer_topics.apply(scope, &words);
            // Members that the peer relays to may subscribe to messages that were filtered out, so report
            // these now.
            link.send_skipped();
            self.wake(from);
            return Ok(());
        }
        link.used_at = now;
        match head {
            Head::Topics(topics) => {
                self.urgent |= link.tracks_topics && self.block.add(&topics);
                link.subscribe_many(topics)
            }
            Head::Topic { wanted: false, topic, .. } => {
                link.peer_topics.unsubscribe(topic);
                self.block.outdated = true;
                Ok(())
            }
            Head::Topic { wanted: true, topic, turn, since } => {
                self.urgent |= link.tracks_topics && self.block.add(&[topic]);
                let max = self.settings.queue_bytes_max;
                link.subscribe(self.me, (topic, turn, since), &self.local.retained, max)?;
                self.wake(from);
                Ok(())
            }
            _ => Err(Malformed),
        }
    }

    /// Handles the close of an outgoing stream, or a failure to open it.
    pub fn handle_closed(&mut self, now: Mono, to: MemberId, stream: u64) {
        let link = self.links.get_mut(&to).filter(|link| link.stream == stream);
        if link.is_some_and(|link| link.handle_closed(now, self.me)) {
            self.update_backlog();
        }
    }
}
