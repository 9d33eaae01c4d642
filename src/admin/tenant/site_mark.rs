//! Reads and sets the *mark*, the metadata that declares a stream to exist at every site. The home's stream collects
//! the messages of the sites' streams of the same name.

use glocal_client::{Source, StreamConfig};
use glocal_core::jetstream::AT_SITES_KEY;

/// Returns true if the stream exists at every site.
pub fn is_marked(config: &StreamConfig) -> bool {
    config.metadata.get(AT_SITES_KEY).is_some_and(|value| value == "true")
}

/// Sets or removes the mark.
pub fn set_mark(config: &mut StreamConfig, is_marked: bool) {
    if is_marked {
        config.metadata.insert(AT_SITES_KEY.to_owned(), "true".to_owned());
    } else {
        config.metadata.remove(AT_SITES_KEY);
    }
}

/// Returns true for the source with which the home's stream collects the streams of the same name at all sites.
fn is_collector(config: &StreamConfig, source: &Source) -> bool {
    source.name == config.name && source.site_name() == Some("*") && source.filter_subject.is_empty()
}

/// Adds the source that collects the streams of the same name at all sites, unless the stream already has it.
pub fn add_collector(config: &mut StreamConfig) {
    if !config.sources.iter().any(|source| is_collector(config, source)) {
        config.sources.push(Source::new(&config.name).all_sites());
    }
}

/// Returns the sources of a stream, except the one that its mark implies.
pub fn own_sources(config: &StreamConfig) -> impl Iterator<Item = &Source> {
    config.sources.iter().filter(|source| !(is_marked(config) && is_collector(config, source)))
}
