//! Parses the names of regions, brokers, tenants and other items in a fabric's plan. An invalid name is reported only
//! once, with its cause, however often the plan uses it.

use glocal_core::limits::LABEL_BYTES_MAX;
use glocal_core::name::{Label, NameError, NodeId, SiteName, TenantId};
use glocal_settings::At;

/// Reason why a text is not a name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct BadName {
    /// The invalid text. For `<region>/<name>`, this is only the invalid part.
    text: String,
    message: String,
}

impl BadName {
    fn new(text: &str, error: NameError) -> Self {
        let is_allowed = |letter: &char| letter.is_ascii_alphanumeric() || matches!(letter, '_' | '-');
        let cause = match text.chars().find(|letter| !is_allowed(letter)) {
            _ if error == NameError::ReservedTenant => "ids that begin with 'tn-' are reserved".to_owned(),
            Some(letter) => format!(
                "it contains '{}'; use only the letters a to z and A to Z, digits, '_' and '-'",
                letter.escape_debug()
            ),
            None if text.is_empty() => "it is empty".to_owned(),
            None if text.len() > LABEL_BYTES_MAX => format!("it is longer than {LABEL_BYTES_MAX} characters"),
            None => "it must begin with a letter or a digit".to_owned(),
        };
        Self { text: text.to_owned(), message: format!("'{}' is not a valid name: {cause}", escaped_excerpt(text)) }
    }
}

/// Returns the beginning of a text, with escaped control characters.
fn escaped_excerpt(text: &str) -> String {
    /// Long enough for `<region>/<name>`, and short enough for one line of an error.
    const EXCERPT_CHARS_MAX: usize = 2 * LABEL_BYTES_MAX;
    let beginning: String = text.chars().take(EXCERPT_CHARS_MAX).collect();
    let rest = if beginning.len() < text.len() { "…" } else { "" };
    format!("{}{rest}", beginning.escape_debug())
}

/// Parses the name of a fabric, region, broker, agent, edge or grant.
///
/// # Errors
/// [`BadName`] with the cause.
pub fn label_name(text: &str) -> Result<Label, BadName> {
    Label::parse(text).map_err(|error| BadName::new(text, error))
}

/// Parses the id of a tenant.
///
/// # Errors
/// [`BadName`] with the cause.
pub fn tenant_name(text: &str) -> Result<TenantId, BadName> {
    TenantId::parse(text).map_err(|error| BadName::new(text, error))
}

/// Parses the name of a site.
///
/// # Errors
/// [`BadName`] with the cause.
pub fn site_name(text: &str) -> Result<SiteName, BadName> {
    label_name(text)?;
    let message = format!("'{text}' is reserved: no site is named home, API, ACK, FC or EVENT, in capitals or not");
    SiteName::parse(text).map_err(|_| BadName { text: text.to_owned(), message })
}

/// Parses the id of a tenant, or that of the shared names.
pub(super) fn namespace_name(text: &str) -> Result<TenantId, BadName> {
    TenantId::parse_namespace(text).map_err(|error| BadName::new(text, error))
}

/// Parses `<region>/<name>`.
///
/// # Errors
/// [`BadName`].
pub fn node_name(text: &str) -> Result<NodeId, BadName> {
    let Some((region, agent)) = text.split_once('/') else {
        let message = format!("'{}' lacks its region; write <region>/<name>", escaped_excerpt(text));
        return Err(BadName { text: text.to_owned(), message });
    };
    Ok(NodeId::new(label_name(region)?, label_name(agent)?))
}

/// Parsing of a text of the plan as a name.
pub(super) trait ReadName<'a> {
    /// Parses a name. Reports an invalid name, unless it was already reported at another setting.
    fn name<T>(self, parse: fn(&str) -> Result<T, BadName>) -> Option<At<'a, T>>;

    /// Parses a name that other tables refer to. If the name is invalid, records that its declaration is lost.
    fn declaration<T>(self, parse: fn(&str) -> Result<T, BadName>) -> Option<At<'a, T>>;
}

impl<'a> ReadName<'a> for At<'a, String> {
    fn name<T>(self, parse: fn(&str) -> Result<T, BadName>) -> Option<At<'a, T>> {
        let parsed = parse(&self.value);
        if let Err(bad) = &parsed {
            let is_first_use = self.findings().note_invalid_name(&bad.text);
            if !is_first_use {
                return None;
            }
        }
        self.parse(|_| parsed)
    }

    fn declaration<T>(self, parse: fn(&str) -> Result<T, BadName>) -> Option<At<'a, T>> {
        if parse(&self.value).is_err() {
            self.findings().note_skipped_table();
        }
        self.name(parse)
    }
}
