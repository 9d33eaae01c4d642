//! Rewrites the sender headers of imported messages. A store accepts only senders of its own tenant, so the exported
//! tenant's name is replaced with that of the importing tenant.

use bytes::Bytes;
use glocal_core::limits::HEADERS_BYTES_MAX;
use glocal_core::sender::{self, SENDER_HEADER};

use super::Job;

/// Headers whose value is a sender.
const HEADERS: [&str; 2] = [SENDER_HEADER, "Glocal-Dead-Sender"];

/// Rewriter for the senders of one stream. It counts its changes for the report to the user.
pub(super) struct Senders {
    old_tenant: String,
    new_tenant: String,
    /// Number of messages whose sender was renamed.
    renamed: u64,
    /// Number of messages that lose their sender.
    lost: u64,
}

impl Senders {
    pub(super) fn new(old_tenant: &str, new_tenant: &str) -> Self {
        Self { old_tenant: old_tenant.to_owned(), new_tenant: new_tenant.to_owned(), renamed: 0, lost: 0 }
    }

    /// Renames the senders in a message's headers, and counts the message if the store will drop its sender.
    pub(super) fn rewrite(&mut self, headers: &mut Bytes) {
        if self.old_tenant != self.new_tenant {
            let renamed = self.rename(headers);
            if renamed != *headers && renamed.len() <= HEADERS_BYTES_MAX {
                self.renamed += 1;
                *headers = renamed.into();
            }
        }
        let is_own = |sender: &str| sender.split_once('/').is_some_and(|(tenant, _)| tenant == self.new_tenant);
        let keeps_sender = sender::claims_only(headers, is_own);
        if !keeps_sender {
            self.lost += 1;
        }
    }

    /// Returns a copy of a header block in which senders of the old tenant belong to the new tenant.
    fn rename(&self, block: &[u8]) -> Vec<u8> {
        let mut renamed = Vec::with_capacity(block.len());
        for line in block.split_inclusive(|byte| *byte == b'\n') {
            match HEADERS.iter().find_map(|header| Some((*header, self.client_of_old_tenant(line, header)?))) {
                Some((header, client)) => {
                    renamed.extend([header.as_bytes(), b": ", self.new_tenant.as_bytes(), b"/", client].concat());
                }
                None => renamed.extend(line),
            }
        }
        renamed
    }

    /// Returns the rest of `line` if it begins with `<header>: <old tenant>/`.
    fn client_of_old_tenant<'l>(&self, line: &'l [u8], header: &str) -> Option<&'l [u8]> {
        let value = line.strip_prefix(header.as_bytes())?.strip_prefix(b": ")?;
        value.strip_prefix(self.old_tenant.as_bytes())?.strip_prefix(b"/")
    }

    /// Reports the renamed and lost senders to the user.
    pub(super) fn report(&self, Job { store, name, .. }: &Job<'_>) {
        if self.renamed > 0 {
            store.note(&format!(
                "{name}: the recorded senders of {} are now those of {}",
                self.old_tenant, self.new_tenant
            ));
        }
        if self.lost > 0 {
            let cause = "it is no client of this tenant";
            store.warn(&format!("{name}: {} of its messages lose their {SENDER_HEADER}, because {cause}", self.lost));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_own_senders_follow_the_tenant() {
        let mut senders = Senders::new("acme", "beta");
        let carried = ["acme/plant/press", "acme2/plant/press", "partner"].map(|name| {
            let mut headers = Bytes::from(format!("NATS/1.0\r\nGlocal-Sender: {name}\r\n\r\n"));
            senders.rewrite(&mut headers);
            sender::read(&headers).unwrap().to_owned()
        });
        assert_eq!(carried, ["beta/plant/press", "acme2/plant/press", "partner"]);
        assert_eq!((senders.renamed, senders.lost), (1, 2));
    }
}
