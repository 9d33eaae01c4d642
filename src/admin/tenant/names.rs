//! Validates the names of streams and consumers, and derives the subject prefix of a stream's scheduled messages.

/// Parses the name of a stream or consumer. It becomes one token of a request's subject.
pub fn name(text: &str) -> Result<String, String> {
    if text.is_empty() || text.contains(|c: char| c.is_whitespace() || c.is_control() || ".*>/\\".contains(c)) {
        return Err("a name is needed, not a subject: one word without '.', '*', '>' and slashes".to_owned());
    }
    Ok(text.to_owned())
}

/// Returns the first token of the subjects under which the scheduled messages of a stream wait.
pub fn schedules_prefix(stream: &str) -> String {
    format!("{stream}{}", glocal_core::jetstream::SCHEDULES_SUFFIX)
}
