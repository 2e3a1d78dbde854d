//! The driver of all hosts. As the driver of the runtime does, it gives a state machine one input, and then
//! carries out its outputs until `Wait`.

use std::borrow::Cow;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use hearsay_proto::budget::DATAGRAM_OVERHEAD;
use hearsay_proto::time::{Mono, Now};
use hearsay_proto::{Event, Gossip, Output};

use super::event::SimEvent;
use super::{BUSY, LARGE, Observation, READ_EVERY, Way, World, host};

/// How long DNS takes for a lookup that a member requests.
const LOOKUP_TIME: Duration = Duration::from_millis(20);

impl World {
    pub(super) fn drain(&mut self, host: usize) {
        let now = self.clock(host);
        let mut buf = std::mem::take(&mut self.buf);
        let mut rounds = 0u32;
        let mut checks = Vec::new();
        while let Some(gossip) = self.hosts[host].gossip.as_mut() {
            rounds += 1;
            if rounds > 1_000_000 {
                self.checker.fail(format!("host {host}: outputs do not end"));
                break;
            }
            match gossip.poll_output(now, &mut buf) {
                Output::Wait(at) => {
                    if at <= now.mono {
                        self.checker.fail(format!("host {host}: waits for {at:?} at {:?}", now.mono));
                        break;
                    }
                    let lag = self.hosts[host].mono_lag;
                    self.set_timer(host, if at == Mono::FAR { at } else { at + lag });
                    break;
                }
                Output::Transmit { to } => self.transmit(host, to, &buf),
                Output::Event(event) => {
                    self.notify_messenger(host, &event);
                    self.print_event(host, &event);
                    self.checker.check_event(host, self.now, &event);
                    self.check_exit_event(host, &event);
                    if let Some(listener) = self.event_listener.as_mut() {
                        listener(self.now, host, &event);
                    }
                    if matches!(event, Event::SeedLookupDue) && !self.hosts[host].seeds.is_empty() {
                        self.queue.push(self.now + LOOKUP_TIME, SimEvent::Lookup { host: host as u32 });
                    }
                    if self.locks && host::is_about_locks(&event) {
                        self.lock_events.push((self.now, host, event.clone()));
                    }
                    if let Some((kind, member)) = host::member_event(&event) {
                        if self.notes_members {
                            let subject = World::host_named(member.name()).unwrap_or(u32::MAX);
                            self.member_events.push(Observation {
                                at: self.now,
                                host: host as u32,
                                subject,
                                event: kind,
                            });
                        }
                    } else if host::is_messaging(&event) {
                        self.message_events.push((self.now, host as u32, event));
                    }
                }
                Output::Open { stream, to } => self.open_stream(host, stream, to),
                Output::Send { stream } => self.send_frame(host, stream, &buf),
                Output::Close { stream } => self.close_stream(host, stream),
                Output::Persist(batch) => self.save(host, batch),
                check @ (Output::RefreshLivenessConnections
                | Output::CheckPorts(_)
                | Output::CheckSeed(_)) => checks.push(check),
            }
        }
        self.buf = buf;
        if self.hosts.len() > LARGE
            && let Some(rate) = self.gossip(host).map(|gossip| gossip.records_per_second(now))
        {
            let h = &mut self.hosts[host];
            h.is_busy = rate >= if h.is_busy { BUSY.1 } else { BUSY.0 };
        }
        self.run_checks(host, checks);
        self.handle_engine(host);
        self.checker.stepped(host, &self.hosts[host]);
        self.check_exits(host);
    }

    /// Sets the timer of a host. For each host, only one timer event is in the queue, that of the earliest
    /// deadline. When it comes, a later deadline is queued.
    pub(super) fn set_timer(&mut self, host: usize, at: Mono) {
        let h = &mut self.hosts[host];
        h.timer = at;
        if at < h.scheduled {
            h.scheduled = at;
            self.queue.push(at, SimEvent::Timer(host as u32));
        }
    }

    /// Counts bytes that a host sends, for the busiest second. The pages by which newcomers copy the state
    /// (`streamed`) are counted separately, because their rate is limited separately.
    pub(super) fn account(&mut self, host: usize, wire_bytes: usize, streamed: bool) {
        let second = self.now.0 / 1_000_000_000;
        let h = &mut self.hosts[host];
        if h.current_second_with_streams.0 != second {
            h.current_second_with_streams = (second, 0);
        }
        h.current_second_with_streams.1 += wire_bytes as u64;
        h.busiest_with_streams = h.busiest_with_streams.max(h.current_second_with_streams.1);
        if streamed {
            return;
        }
        if h.current_second.0 != second {
            h.current_second = (second, 0);
        }
        h.current_second.1 += wire_bytes as u64;
        h.busiest_second = h.busiest_second.max(h.current_second.1);
    }

    pub(super) fn transmit(&mut self, from: usize, to: SocketAddr, plain: &[u8]) {
        let sealed = plain.len() + self.config.seal_bytes;
        if sealed > self.config.limits.datagram_bytes_max {
            self.checker.fail(format!("host {from}: datagram of {sealed} B"));
        }
        self.account(from, sealed + DATAGRAM_OVERHEAD, false);
        self.print_datagram(from, to, plain);
        if let Some(tap) = self.tap.as_mut() {
            tap(self.now, from, to, plain);
        }
        let bytes: Rc<[u8]> = self.meddled(Way::Datagram, plain).into();
        let h = &mut self.hosts[from];
        h.datagrams += 1;
        h.payload_bytes += sealed as u64;
        if h.holds_sends() {
            h.held_sends.push((to, bytes));
        } else {
            self.carry(from, to, bytes);
        }
    }

    /// What leaves of these bytes.
    pub(super) fn meddled<'a>(&mut self, way: Way, bytes: &'a [u8]) -> Cow<'a, [u8]> {
        let Some(meddler) = self.meddler.as_mut() else { return Cow::Borrowed(bytes) };
        let mut bytes = bytes.to_vec();
        meddler(way, &mut bytes);
        Cow::Owned(bytes)
    }

    /// Puts a datagram on the network.
    pub(super) fn carry(&mut self, from: usize, to: SocketAddr, bytes: Rc<[u8]>) {
        let wire_bytes = bytes.len() + self.config.seal_bytes + DATAGRAM_OVERHEAD;
        let Some(queueing) = self.network.enter_uplink(self.now, from, wire_bytes) else { return };
        let Some(target) = self.host_at(to) else { return };
        if target != from && !self.network.connected(from, target) {
            return;
        }
        if self.network.draw_lost(&mut self.net_rng, from, target) {
            return;
        }
        let Some(receiving) = self.network.enter_downlink(self.now, target, wire_bytes) else { return };
        let queueing = queueing + receiving;
        let copies =
            1 + u32::from(self.network.duplicate > 0.0 && self.net_rng.chance(self.network.duplicate));
        let source = self.address(from);
        for _ in 0..copies {
            let mut delay = queueing + self.network.draw_path_delay(&mut self.net_rng, from, target);
            if self.network.reorder > 0.0 && self.net_rng.chance(self.network.reorder) {
                delay += self.net_rng.up_to(self.network.reorder_by);
            }
            let datagram = SimEvent::Datagram { to: target as u32, from: source, bytes: bytes.clone() };
            self.queue.push(self.now + delay, datagram);
        }
    }

    pub(super) fn run_timers(&mut self, host: usize) {
        let now = self.clock(host);
        self.hosts[host].timer = Mono::FAR;
        if let Some(gossip) = self.hosts[host].gossip.as_mut() {
            gossip.handle_timeout(now);
            self.drain(host);
        }
    }

    pub(super) fn deliver(&mut self, host: usize, from: SocketAddr, bytes: &[u8]) {
        if self.hand_in(host, from, bytes) {
            self.drain(host);
        }
    }

    /// Gives a datagram to the state machine. Returns whether outputs may follow.
    fn hand_in(&mut self, host: usize, from: SocketAddr, bytes: &[u8]) -> bool {
        self.hosts[host].received_bytes += (bytes.len() + self.config.seal_bytes) as u64;
        if World::is_for_messenger(bytes) {
            self.handle_datagram(host, from, bytes);
            return false;
        }
        let now = self.clock(host);
        let gossip = self.hosts[host].gossip.as_mut();
        gossip.map(|gossip| gossip.handle_datagram(now, from, bytes)).is_some()
    }

    pub(super) fn with(&mut self, host: usize, act: impl FnOnce(&mut Gossip, Now)) {
        self.steps += 1;
        self.command(host, act);
    }

    /// Adds a step to the trace.
    pub(super) fn trace_step(&mut self, kind: u8, a: usize, b: u64, bytes: &[u8]) {
        if self.trace_on {
            self.trace.update(&self.now.0.to_le_bytes());
            self.trace.update(&[kind]);
            self.trace.update(&(a as u64).to_le_bytes());
            self.trace.update(&b.to_le_bytes());
            self.trace.update(bytes);
        }
    }

    /// Handles the next event. False if there is none up to `until`; the time is then `until`.
    pub fn step(&mut self, until: Mono) -> bool {
        let next = if self.is_stopped() { None } else { self.queue.pop(until) };
        let Some((at, what)) = next else {
            self.now = self.now.max(until);
            return false;
        };
        self.now = self.now.max(at);
        match what {
            SimEvent::Timer(host) => self.timer(host as usize, at),
            SimEvent::Datagram { to, from, bytes } => self.datagram(to as usize, from, bytes),
            SimEvent::Take(host) => self.take(host as usize),
            SimEvent::Connect { from, stream, to, runs } => self.connect(from, stream, to, runs),
            SimEvent::Frame { conn, forward } => self.frame(conn, forward),
            SimEvent::Writable { conn, forward } => self.writable(conn, forward),
            SimEvent::Closed { conn, forward } => self.closed(conn, forward),
            SimEvent::Resolve { host, runs, pause } => self.resolve(host as usize, runs, pause),
            SimEvent::Lookup { host } => self.refresh_seeds(host as usize),
            SimEvent::Saved { host, runs, seq } => self.saved(host as usize, runs, seq),
            SimEvent::Lines => self.follow_all_lines(),
            SimEvent::LinesOf(host) => self.follow_lines(host),
            SimEvent::LineEnd { host, from, runs, id, tries } => self.line_end(host, from, runs, id, tries),
            SimEvent::Look { host, runs, id, times } => self.check_ports(host, runs, id, times),
            SimEvent::Gone { host, runs, id } => self.found_gone(host, runs, id),
            SimEvent::Vacant { host, runs, look } => self.found_vacant(host, runs, look),
            SimEvent::MessengerTick(host) => self.tick_messenger(host),
            SimEvent::MessageDial { host, runs, peer, stream, since } => {
                self.dial(host, runs, peer, stream, since)
            }
            SimEvent::MessageFrame { stream, forth } => self.deliver_message_frame(stream, forth),
            SimEvent::MessageStreamEnd { stream, since } => self.hang_up(stream, since),
            SimEvent::MessageStreamLost { host, runs, lost } => self.lose_message_stream(host, runs, lost),
            SimEvent::OpenFailed { host, stream, runs } => {
                if self.hosts[host].runs == runs {
                    self.with(host, |g, now| g.handle_stream_closed(now, stream));
                }
            }
        }
        true
    }

    fn timer(&mut self, host: usize, at: Mono) {
        let h = &mut self.hosts[host];
        if h.scheduled != at {
            return;
        }
        h.scheduled = Mono::FAR;
        if h.timer > self.now {
            let later = h.timer;
            if later != Mono::FAR {
                self.set_timer(host, later);
            }
        } else if h.is_busy {
            self.take_later(host);
        } else if !h.stands_still() {
            self.steps += 1;
            self.trace_step(1, host, 0, &[]);
            self.run_timers(host);
        }
    }

    fn datagram(&mut self, to: usize, from: SocketAddr, bytes: Rc<[u8]>) {
        self.steps += 1;
        self.trace_step(2, to, self.host_at(from).unwrap_or(0) as u64, &bytes);
        let h = &mut self.hosts[to];
        if h.gossip.is_none() || h.is_asleep() {
            return;
        }
        if h.is_stalled() || h.is_busy || !h.slowness.is_zero() || !h.socket.is_empty() {
            h.enqueue(from, bytes);
            self.take_later(to);
        } else {
            self.deliver(to, from, &bytes);
        }
    }

    /// Lets a slow host take its next datagram after the time that it needs for one, and a busy one all of
    /// them when it reads next.
    pub(super) fn take_later(&mut self, host: usize) {
        let h = &mut self.hosts[host];
        if !h.is_take_queued && !h.is_stalled() && (h.is_busy || !h.socket.is_empty()) {
            h.is_take_queued = true;
            let after = if h.is_busy { READ_EVERY } else { h.slowness };
            self.queue.push(self.now + after, SimEvent::Take(host as u32));
        }
    }

    fn take(&mut self, host: usize) {
        let h = &mut self.hosts[host];
        h.is_take_queued = false;
        if h.is_stalled() {
            return;
        }
        if h.is_busy {
            while let Some((from, bytes)) = self.hosts[host].dequeue() {
                self.hand_in(host, from, &bytes);
            }
            // Timers that are due have waited for this.
            return self.run_timers(host);
        }
        if let Some((from, bytes)) = h.dequeue() {
            self.deliver(host, from, &bytes);
        }
        self.take_later(host);
    }
}
