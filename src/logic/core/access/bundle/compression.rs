//! A tenant's setting in the signed rules that controls whether brokers may compress its data: the batches between
//! stores, and the heads of messages on metered edges.

use super::extensions::COMPRESSION;
use super::{Extension, Section};

impl Section {
    /// Returns true if brokers may compress the tenant's data that they send to each other.
    ///
    /// Compressed sizes leak information about the contents, even to a relay. The default is therefore off for a sealed
    /// tenant.
    #[must_use]
    pub fn compresses(&self) -> bool {
        match self.extension(COMPRESSION) {
            Some(bytes) => bytes.first() == Some(&1),
            None => !self.is_sealed(),
        }
    }

    /// Sets [`Self::compresses`]. `None` stands for the default, which needs no extension.
    pub fn set_compression(&mut self, is_on: Option<bool>) {
        self.extensions.retain(|extension| extension.kind != COMPRESSION);
        let Some(is_on) = is_on else { return };
        self.extensions.push(Extension { kind: COMPRESSION, critical: false, bytes: vec![is_on.into()] });
        self.extensions.sort_by_key(|extension| extension.kind);
    }
}
