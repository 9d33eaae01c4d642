//! Counts the frames of a batch that full queues have dropped, so that a flooding session can back off
//! ([`glocal_core::quota::rate::BatchPause`]).

/// Losses of the flushed frames.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct FlushLosses {
    /// True if a session was among the targets, or an edge has queued at least half of its frames.
    pub(super) anywhere: bool,
    /// True if an edge lost more than half of its frames.
    is_lost: bool,
}

impl FlushLosses {
    /// Adds one edge, with the number of frames that it was given and lost.
    pub(super) const fn add(&mut self, given: u64, lost: u64) {
        let is_lost = lost > given / 2;
        self.is_lost |= is_lost;
        self.anywhere |= given > 0 && !is_lost;
    }

    /// Returns true if every edge lost most of its frames and there was no other target.
    pub(super) const fn is_nowhere(self) -> bool {
        self.is_lost && !self.anywhere
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn there_is_no_room_only_where_every_edge_loses_most_of_it() {
        let room = |edges: &[(u64, u64)]| {
            let mut room = FlushLosses::default();
            edges.iter().for_each(|(given, lost)| room.add(*given, *lost));
            room.is_nowhere()
        };
        assert!(!room(&[]) && !room(&[(10, 0)]) && !room(&[(10, 5)]) && !room(&[(0, 0)]));
        assert!(room(&[(10, 6)]) && room(&[(10, 10), (3, 2)]));
        assert!(!room(&[(10, 10), (1, 0)]), "one edge has room");
        let mut room = FlushLosses { anywhere: true, ..FlushLosses::default() };
        room.add(10, 10);
        assert!(!room.is_nowhere(), "somebody here gets it");
    }
}
