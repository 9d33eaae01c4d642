//! Simulated link that several flows share. It has one buffer or a policer, and may lose, delay, reorder and hold
//! packets.
//!
//! Senders detect losses as QUIC does (RFC 9002, section 6.1), so a packet that is late enough counts as lost.

use std::collections::VecDeque;
use std::ops::Range;

use super::super::Random;
use crate::limits::LOSS_ROUND_TRIP_EIGHTHS;
use crate::queue::sched::{Delivered, PathTick, SendWindow};
use crate::time::Time;

pub(super) const PACKET: u64 = 1_450;
pub(super) const STEP_MICROS: u64 = 250;
const PROBE_MICROS: u64 = 1_000_000;
/// Time of the rate that a policer lets pass at once.
const POLICER_BURST_MICROS: u64 = 30_000;

pub(super) enum Sender {
    Bridge(Box<SendWindow>),
    /// TCP with Cubic (RFC 9438). Windows are in thousandths of a packet.
    Cubic {
        window: u64,
        peak: u64,
        lost_at: Option<u64>,
    },
}

impl Sender {
    pub(super) fn bridge() -> Self {
        Self::Bridge(Box::new(SendWindow::new(PACKET)))
    }

    pub(super) const fn cubic() -> Self {
        Self::Cubic { window: 10_000, peak: 0, lost_at: None }
    }

    fn window(&self) -> u64 {
        match self {
            Self::Bridge(window) => window.window(),
            Self::Cubic { window, .. } => window * PACKET / 1_000,
        }
    }

    fn pause_micros(&self) -> u64 {
        match self {
            Self::Bridge(window) => window.pause_micros(),
            Self::Cubic { .. } => 0,
        }
    }

    fn on_packet(&mut self, packet: &Packet, limited: bool, now: u64) {
        match self {
            Self::Bridge(window) if packet.is_lost => window.on_lost(PACKET),
            Self::Bridge(window) => {
                let delivered = Delivered { bytes: PACKET, rtt_micros: now - packet.sent, limited };
                window.on_delivered(delivered, Time(now));
            }
            Self::Cubic { window, peak, lost_at } if packet.is_lost => {
                if lost_at.is_none_or(|lost_at| packet.sent > lost_at) {
                    *peak = *window;
                    *window = (*window * 7 / 10).max(2_000);
                    *lost_at = Some(now);
                }
            }
            Self::Cubic { window, lost_at: None, .. } => *window += 1_000,
            Self::Cubic { window, peak, lost_at: Some(lost_at) } => {
                // In milliseconds, the curve is 0.4 × (t − k)³ / 1,000,000 + peak.
                let k = (0..).step_by(50).find(|k: &i64| k.pow(3) * 4 / 10_000_000 >= peak.cast_signed() * 3 / 10);
                let t = ((now - *lost_at) / 1_000).cast_signed() - k.unwrap();
                let curve = peak.saturating_add_signed(t.pow(3) * 4 / 10_000_000);
                let like_reno = 530;
                *window += curve.saturating_sub(*window).max(like_reno) * 1_000 / *window;
            }
        }
    }
}

struct Packet {
    sent: u64,
    /// Time at which its acknowledgement arrives, or would arrive.
    known: u64,
    is_lost: bool,
    is_late: bool,
}

pub(super) struct Flow {
    pub(super) sender: Sender,
    /// Bytes that a line has granted, or `None` if the flow needs no credit.
    pub(super) credit_bytes: Option<u64>,
    /// True if the flow has lacked credit since its last acknowledgement.
    is_limited: bool,
    /// Traffic since it was last taken.
    pub(super) traffic: PathTick,
    /// Packets in flight, in the order of [`Packet::known`].
    packets: VecDeque<Packet>,
    /// Packets that a later one has overtaken, in the order of sending.
    missing: VecDeque<Packet>,
    /// Latest round trip of a packet that has overtaken no other.
    rtt_micros: u64,
    /// Time from which pacing allows the next packet.
    paced: u64,
    /// Time of the last acknowledgement.
    acknowledged: u64,
}

impl Flow {
    fn deliver(&mut self, packet: &Packet, now: u64) -> u64 {
        self.sender.on_packet(packet, std::mem::take(&mut self.is_limited), now);
        self.acknowledged = now;
        self.traffic.delivered_bytes[0] += PACKET;
        self.traffic.fastest_micros = self.traffic.fastest_micros.into_iter().chain([now - packet.sent]).min();
        PACKET
    }

    /// Takes the credit for a packet. Returns false if there is too little.
    fn spend(&mut self) -> bool {
        let Some(bytes) = &mut self.credit_bytes else { return true };
        let Some(left) = bytes.checked_sub(PACKET) else {
            self.is_limited = true;
            return false;
        };
        *bytes = left;
        true
    }

    fn in_flight_bytes(&self) -> u64 {
        (self.packets.len() + self.missing.len()) as u64 * PACKET
    }
}

pub(super) struct Link {
    /// Bytes per second.
    pub(super) rate: u64,
    pub(super) rtt_micros: u64,
    pub(super) buffer_micros: u64,
    /// Packets of a thousand that are lost at random.
    pub(super) loss: u64,
    /// Longest random delay behind the buffer. Packets keep their order.
    pub(super) jitter_micros: u64,
    /// Packets of a hundred that take a longer path, and the time by which they are late.
    pub(super) late_percent: u64,
    pub(super) late_micros: u64,
    /// True if the link drops the packets above its rate, and delays none.
    pub(super) is_policed: bool,
    /// Time for which the senders' host runs, and the average time for which it then pauses.
    pub(super) host_run_micros: u64,
    pub(super) host_pause_micros: u64,
    now: u64,
    free_at: u64,
    /// The host's next pause.
    pause: Range<u64>,
    pub(super) flows: Vec<Flow>,
    random: Random,
}

/// Results of a run.
#[derive(Debug)]
pub(super) struct Seen {
    /// Part of the link's rate that each flow got, in percent.
    pub(super) percents: Vec<u64>,
    /// Time in the buffer that 99 of 100 packets do not exceed.
    pub(super) wait_micros: u64,
    /// Packets of a hundred that found the buffer full.
    pub(super) dropped_percent: u64,
    /// Longest time in which a flow has got no acknowledgement.
    pub(super) stall_micros: u64,
}

impl Link {
    /// Returns a link of 10 Mbit/s with one bridge. Its buffer holds a third of a second, as that of many routers does.
    pub(super) fn new(rtt_ms: u64) -> Self {
        let mut link = Self {
            rate: 1_250_000,
            rtt_micros: rtt_ms * 1_000,
            buffer_micros: 333_000,
            loss: 0,
            jitter_micros: 0,
            late_percent: 0,
            late_micros: 0,
            is_policed: false,
            host_run_micros: 0,
            host_pause_micros: 0,
            now: 0,
            free_at: 0,
            pause: 0..0,
            flows: Vec::new(),
            random: Random(7),
        };
        link.add(Sender::bridge());
        link
    }

    pub(super) fn add(&mut self, sender: Sender) {
        let (packets, missing) = Default::default();
        self.flows.push(Flow {
            sender,
            credit_bytes: None,
            is_limited: false,
            traffic: PathTick::default(),
            packets,
            missing,
            rtt_micros: self.rtt_micros,
            paced: 0,
            acknowledged: self.now,
        });
    }

    pub(super) fn remove_last(&mut self) {
        self.flows.pop();
    }

    pub(super) fn configure(&mut self, rate: u64) {
        if let Sender::Bridge(window) = &mut self.flows[0].sender {
            window.set_rate(Some(rate));
        }
    }

    /// Lets the last bridge measure the idle path, as its handshake does.
    pub(super) fn shake_hands(&mut self) {
        if let Some(Flow { sender: Sender::Bridge(window), .. }) = self.flows.last_mut() {
            window.on_delivered(Delivered { bytes: 50, rtt_micros: self.rtt_micros, limited: true }, Time(self.now));
        }
    }

    /// Gives the bridge the round trip of a small packet. Full ones take longer, and are acknowledged in pairs.
    pub(super) fn send_small_packet(&mut self) {
        let rtt_micros = self.rtt_micros - PACKET * 1_000_000 / self.rate;
        if let Sender::Bridge(window) = &mut self.flows[0].sender {
            window.on_delivered(Delivered { bytes: 50, rtt_micros, limited: true }, Time(self.now));
        }
    }

    /// Holds all packets for this time.
    pub(super) fn stall(&mut self, millis: u64) {
        self.free_at = self.now + millis * 1_000;
    }

    /// Loses the packets that are under way, as a handover between radio cells can.
    pub(super) fn lose_all(&mut self) {
        self.flows.iter_mut().flat_map(|flow| &mut flow.packets).for_each(|packet| packet.is_lost = true);
    }

    pub(super) fn run(&mut self, seconds: u64) -> Seen {
        let mut delivered = vec![0; self.flows.len()];
        let mut waits = Vec::new();
        let mut stall_micros = 0;
        let end = self.now + seconds * 1_000_000;
        while self.now < end {
            self.now += STEP_MICROS;
            if self.is_host_paused() {
                continue;
            }
            for (place, bytes) in delivered.iter_mut().enumerate() {
                *bytes += self.acknowledge(place);
                self.send(place, &mut waits);
                stall_micros = stall_micros.max(self.now - self.flows[place].acknowledged);
            }
        }
        let sent = waits.len();
        let mut waits: Vec<u64> = waits.into_iter().flatten().collect();
        waits.sort_unstable();
        Seen {
            percents: delivered.iter().map(|bytes| bytes * 100 / seconds / self.rate).collect(),
            wait_micros: waits.get(waits.len() * 99 / 100).copied().unwrap_or(0),
            dropped_percent: ((sent - waits.len()) * 100 / sent.max(1)) as u64,
            stall_micros,
        }
    }

    /// Lets [`STEP_MICROS`] pass, without any statistics.
    pub(super) fn step(&mut self) {
        self.now += STEP_MICROS;
        if self.is_host_paused() {
            return;
        }
        for place in 0..self.flows.len() {
            self.acknowledge(place);
            self.send(place, &mut Vec::new());
        }
    }

    fn is_host_paused(&mut self) -> bool {
        if self.host_pause_micros > 0 && self.now >= self.pause.end {
            let begins = self.now + self.host_run_micros;
            self.pause = begins..begins + self.host_pause_micros * (50 + self.random.next() % 100) / 100;
        }
        self.pause.contains(&self.now)
    }

    /// Tells a sender of its acknowledgements and losses. Returns the acknowledged bytes.
    fn acknowledge(&mut self, place: usize) -> u64 {
        let flow = &mut self.flows[place];
        let mut bytes = 0;
        while let Some(packet) = flow.packets.pop_front_if(|packet| packet.known <= self.now) {
            if packet.is_lost || packet.is_late {
                flow.missing.push_back(packet);
            } else {
                flow.rtt_micros = self.now - packet.sent;
                bytes += flow.deliver(&packet, self.now);
            }
        }
        while let Some(at) =
            flow.missing.iter().position(|packet| !packet.is_lost && packet.known + self.late_micros <= self.now)
        {
            let packet = flow.missing.remove(at).unwrap();
            bytes += flow.deliver(&packet, self.now);
        }
        // TCP declares a loss after three later packets, which take no time here.
        let eighths = if matches!(flow.sender, Sender::Bridge(_)) { LOSS_ROUND_TRIP_EIGHTHS.into() } else { 0 };
        while let Some(packet) =
            flow.missing.pop_front_if(|packet| self.now - packet.sent >= flow.rtt_micros * eighths / 8)
        {
            flow.sender.on_packet(&Packet { is_lost: true, ..packet }, false, self.now);
            flow.traffic.lost_packets += 1;
            // A retransmission needs no credit.
            flow.credit_bytes = flow.credit_bytes.map(|bytes| bytes + PACKET);
        }
        bytes
    }

    /// Sends what the window allows. `waits` gets each packet's time in the buffer, or `None` if it was dropped.
    fn send(&mut self, place: usize, waits: &mut Vec<Option<u64>>) {
        let flow = &mut self.flows[place];
        while flow.paced <= self.now && flow.in_flight_bytes() + PACKET <= flow.sender.window() && flow.spend() {
            flow.traffic.sent_packets += 1;
            let gap = PACKET * self.rtt_micros * 2 / 3 / flow.sender.window();
            flow.paced = flow.paced.max(self.now.saturating_sub(4 * gap)) + gap;
            // Without acknowledgements, QUIC declares nothing lost, and only sends pairs of probes with a growing
            // timeout.
            let silent_micros = self.now - flow.acknowledged;
            let backoff_micros = if silent_micros > PROBE_MICROS { silent_micros / 4 } else { 0 };
            let pause_micros = flow.sender.pause_micros().max(backoff_micros);
            if pause_micros > 0 {
                flow.paced = self.now + pause_micros * (75 + self.random.next() % 50) / 100;
            }
            let wait = self.free_at.saturating_sub(self.now);
            let is_dropped = wait > if self.is_policed { POLICER_BURST_MICROS } else { self.buffer_micros };
            if !is_dropped {
                self.free_at = self.now + wait + PACKET * 1_000_000 / self.rate;
            }
            waits.push((!is_dropped).then_some(wait));
            // The delay changes every 20 ms, as that of a radio link does with its turns.
            let jitter = Random(self.now / 20_000).next() % (self.jitter_micros + 1);
            let is_lost = is_dropped || self.random.next() % 1_000 < self.loss;
            let is_late = self.late_percent > 0 && self.random.next() % 100 < self.late_percent;
            let known = if self.is_policed { self.now } else { self.free_at } + self.rtt_micros + jitter;
            flow.packets.push_back(Packet { sent: self.now, known, is_lost, is_late });
        }
    }
}
