//! Status lines with which the broker completes or refuses a JetStream pull request. Most share the code 409, and
//! differ only in their texts.

macro_rules! status_lines {
    ($($(#[$doc:meta])* $name:ident = $code:literal, $text:literal;)*) => {
        /// Status line of the JetStream protocol. NATS clients compare the texts, so they never change.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[non_exhaustive]
        pub enum StatusLine {
            $($(#[$doc])* $name,)*
        }

        impl StatusLine {
            /// Returns the status with this code and text.
            #[must_use]
            pub fn of(code: u16, text: &str) -> Option<Self> {
                match (code, text) {
                    $(($code, $text) => Some(Self::$name),)*
                    _ => None,
                }
            }

            /// Returns the code and the text, as they follow `NATS/1.0 ` in a header block.
            #[must_use]
            pub const fn line(self) -> &'static str {
                match self {
                    $(Self::$name => concat!($code, " ", $text),)*
                }
            }
        }
    };
}

status_lines! {
    /// The agent may not read the messages.
    PermissionDenied = 403, "Permission Denied";
    /// A pull that does not wait has found no message.
    NoMessages = 404, "No Messages";
    /// The pull has expired.
    RequestTimeout = 408, "Request Timeout";
    /// The home has restarted or moved, and has lost the pull. The client pulls again.
    LeadershipChange = 409, "Leadership Change";
    /// The consumer was deleted while the pull waited.
    ConsumerDeleted = 409, "Consumer Deleted";
    /// The consumer is a push consumer, and accepts no pulls.
    PushBased = 409, "Consumer is push based";
    /// Too many pulls wait at the consumer.
    MaxWaiting = 409, "Exceeded MaxWaiting";
    /// The next message is larger than the rest of the pull's `max_bytes`.
    MaxBytes = 409, "Message Size Exceeds MaxBytes";
    /// The pull has received its batch of messages before reaching its `max_bytes`.
    BatchCompleted = 409, "Batch Completed";
    /// An acknowledgement is not for the latest delivery of its message.
    StaleDelivery = 409, "Stale Delivery";
    /// The request needs features of a later server.
    ApiLevel = 412, "Required Api Level";
    /// The consumer has pinned another worker, or none.
    WrongPin = 423, "Nats-Wrong-Pin-Id";
}

impl StatusLine {
    /// Returns the status in the first line of a header block.
    #[must_use]
    pub fn of_headers(block: &[u8]) -> Option<Self> {
        let line = block.strip_prefix(b"NATS/1.0 ")?.split(|byte| *byte == b'\r').next()?;
        let (code, text) = std::str::from_utf8(line).ok()?.split_once(' ')?;
        Self::of(code.parse().ok()?, text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_status_line_needs_its_code_and_its_whole_text() {
        for (line, expected) in [
            ("409 Leadership Change", Some(StatusLine::LeadershipChange)),
            ("409 Message Size Exceeds MaxBytes\r\nNats-Pending-Bytes: 7", Some(StatusLine::MaxBytes)),
            (StatusLine::ConsumerDeleted.line(), Some(StatusLine::ConsumerDeleted)),
            ("500 Leadership Change", None),
            ("409 Exceeded MaxRequestMaxBytes of 7", None),
            ("408 Bad Request", None),
            ("503", None),
        ] {
            assert_eq!(StatusLine::of_headers(format!("NATS/1.0 {line}\r\n\r\n").as_bytes()), expected, "{line}");
        }
    }
}
