//! Backoff for a flooding session: it pauses while its messages are dropped as fast as they are read.

use crate::limits::FLOOD_PAUSE_MS_MAX;

/// Pause of a session between batches.
///
/// A `live` or `tele` message whose edges are all full is lost anyway, and reading it promptly only takes processor
/// time from other tenants. The pause doubles while batches are lost, up to [`FLOOD_PAUSE_MS_MAX`], and halves when a
/// batch is queued. So a flood continues at about the rate of its edge.
///
/// A batch that any target accepts never starts or lengthens a pause, so that no subscriber receives less. Frames that
/// a full edge evicts in favour of a shorter lane count as lost, too. Otherwise one of many floods would never pause.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BatchPause {
    millis: u64,
}

impl BatchPause {
    /// Returns the pause after a batch, in milliseconds, or `None` for no pause. `lost` is true if that batch was lost.
    pub fn after_batch(&mut self, lost: bool) -> Option<u64> {
        self.millis = if lost { (self.millis * 2).clamp(1, FLOOD_PAUSE_MS_MAX) } else { self.millis / 2 };
        if self.millis > 0 { Some(self.millis) } else { None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rests_grow_while_all_is_lost_and_end_when_there_is_room() {
        let mut rest = BatchPause::default();
        assert_eq!(rest.after_batch(false), None, "no rest without loss");
        let rests: Vec<_> = (0..7).map(|_| rest.after_batch(true).unwrap()).collect();
        assert_eq!(rests, [1, 2, 4, 8, 16, FLOOD_PAUSE_MS_MAX, FLOOD_PAUSE_MS_MAX]);
        assert_eq!([(); 6].map(|()| rest.after_batch(false)), [Some(16), Some(8), Some(4), Some(2), Some(1), None]);
    }
}
