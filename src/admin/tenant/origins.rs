//! Parses and formats the origins of sources and mirrors, in the form `NAME[@SITE][=FILTER]`.

use glocal_client::Source;
use glocal_core::name::RawFilter;

/// Parses `NAME[@SITE][=FILTER]`.
pub fn origin(text: &str) -> Result<Source, String> {
    let (origin, filter) = match text.split_once('=') {
        Some((origin, filter)) => (origin, Some(filter)),
        None => (text, None),
    };
    // A comma-separated list would otherwise be accepted as a single unusual name or filter.
    if origin.contains(',') || text.split_once(',').is_some_and(|(_, rest)| rest.contains('@')) {
        return Err("this is one origin, not a list; repeat --source for each".to_owned());
    }
    let source = origin.parse::<Source>().map_err(|error| error.to_string())?;
    let Some(filter) = filter else { return Ok(source) };
    RawFilter::parse(filter.as_bytes()).map_err(|error| format!("the filter after '=' is malformed: {error}"))?;
    Ok(source.filter_subject(filter))
}

/// Returns an origin as [`origin`] reads it.
pub fn show_origin(source: &Source) -> String {
    match source.filter_subject.as_str() {
        "" => source.to_string(),
        filter => format!("{source}={filter}"),
    }
}

/// Returns the origin in `old` that has the name, site and filter of `given`, or else `given` itself. An update
/// therefore preserves the origin's settings that have no flag.
pub fn existing_or_given<'s>(given: &'s Source, old: impl IntoIterator<Item = &'s Source>) -> Source {
    old.into_iter().find(|old| show_origin(old) == show_origin(given)).unwrap_or(given).clone()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_origin_is_shown_as_it_is_written() {
        for text in ["a", "a@plant", "a@*", "a@home=a.*.b", "a=k=v.>", "a@x=f,g"] {
            assert_eq!(show_origin(&origin(text).unwrap()), text);
        }
        for text in ["a@", "a@plant=", "=a", "a@plant=a..b", "a.>", "a@x,b@y", "a,b", "a@x=f,b@y"] {
            assert!(origin(text).is_err(), "{text}");
        }
    }
}
