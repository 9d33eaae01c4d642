//! Parses the path and the query of an HTTP request. A path is split before it is decoded, so an encoded slash never
//! selects another route.

use percent_encoding::percent_decode_str;

use crate::failure::Failure;

/// Path parameters that take the whole rest of the path, because they may contain slashes.
const OPEN_ENDED: [&str; 4] = ["{key}", "{name}", "{subject}", "{filter}"];

/// Parameter of a query.
#[derive(Debug)]
pub(crate) struct Parameter {
    pub(crate) name: &'static str,
    pub(crate) kind: Kind,
    pub(crate) doc: &'static str,
}

/// Type and allowed values of a parameter.
#[derive(Debug)]
pub(crate) enum Kind {
    Number { min: u64, max: u64, default: u64 },
    Text,
    Word(&'static [&'static str]),
}

/// Decoded path parameters and validated query parameters of a request.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Target(Vec<(&'static str, String)>);

/// Matches a path against a route's pattern. Returns the path parameters, still percent-encoded.
pub(crate) fn match_path<'p>(pattern: &'static str, path: &'p str) -> Option<Vec<(&'static str, &'p str)>> {
    let mut names = Vec::new();
    let mut rest = path;
    for expected in pattern.split('/').skip(1) {
        rest = rest.strip_prefix('/')?;
        let end = if OPEN_ENDED.contains(&expected) { None } else { rest.find('/') };
        let (segment, after) = rest.split_at(end.unwrap_or(rest.len()));
        match expected.strip_prefix('{').and_then(|name| name.strip_suffix('}')) {
            Some(name) if !segment.is_empty() => names.push((name, segment)),
            None if segment == expected => {}
            _ => return None,
        }
        rest = after;
    }
    if rest.is_empty() { Some(names) } else { None }
}

impl Target {
    /// Decodes the result of [`match_path`] and a query. Refuses unknown and repeated parameters.
    pub(crate) fn parse(
        names: &[(&'static str, &str)],
        query: &str,
        known: &(impl Iterator<Item = &'static Parameter> + Clone),
    ) -> Result<Self, Failure> {
        let mut target = Self::default();
        for (name, text) in names {
            target.0.push((name, decode(text)?));
        }
        for pair in query.split('&').filter(|pair| !pair.is_empty()) {
            let (name, text) = pair.split_once('=').unwrap_or((pair, ""));
            let Some(parameter) = known.clone().find(|parameter| parameter.name == name) else {
                let names: Vec<_> = known.clone().map(|parameter| parameter.name).collect();
                return Err(Failure::invalid(format!("unknown parameter; this route has {}", names.join(", "))));
            };
            if target.text(parameter.name).is_some() {
                return Err(Failure::invalid(format!("the parameter '{name}' is given twice")));
            }
            let text = decode(&text.replace('+', " "))?;
            parameter.check(&text)?;
            target.0.push((parameter.name, text));
        }
        Ok(target)
    }

    /// Returns the value of a path parameter or a query parameter.
    pub(crate) fn text(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(known, _)| *known == name).map(|(_, text)| text.as_str())
    }

    /// Returns the value of a numeric parameter, or its default.
    pub(crate) fn number(&self, parameter: &Parameter) -> u64 {
        let default = if let Kind::Number { default, .. } = parameter.kind { default } else { 0 };
        self.text(parameter.name).and_then(|text| text.parse().ok()).unwrap_or(default)
    }
}

impl Parameter {
    fn check(&self, text: &str) -> Result<(), Failure> {
        let expected = match self.kind {
            Kind::Number { min, max, .. } if !text.parse().is_ok_and(|number| (min..=max).contains(&number)) => {
                format!("a number from {min} to {max}")
            }
            Kind::Word(words) if !words.contains(&text) => format!("one of {}", words.join(", ")),
            _ => return Ok(()),
        };
        Err(Failure::invalid(format!("the parameter '{}' must be {expected}", self.name)))
    }
}

fn decode(text: &str) -> Result<String, Failure> {
    let decoded = percent_decode_str(text).decode_utf8().map_err(|_| Failure::invalid("the URL is not UTF-8"))?;
    Ok(decoded.into_owned())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const KNOWN: &[Parameter] = &[
        Parameter { name: "batch", kind: Kind::Number { min: 1, max: 9, default: 1 }, doc: "" },
        Parameter { name: "subject", kind: Kind::Text, doc: "" },
    ];

    #[test]
    fn a_path_is_split_before_it_is_decoded() {
        assert_eq!(match_path("/streams/{stream}/purge", "/streams/a%2Fpurge"), None);
        assert_eq!(match_path("/streams/{stream}", "/streams/a/purge"), None);
        assert_eq!(match_path("/streams/{stream}", "/streams/"), None);
        assert_eq!(match_path("/kv/{bucket}/{key}", "/kv/b/"), None);
        let names = match_path("/objects/{bucket}/{name}", "/objects/b/x/%C3%BC+%252F").unwrap();
        let target = Target::parse(&names, "", &KNOWN.iter()).unwrap();
        assert_eq!((target.text("bucket"), target.text("name")), (Some("b"), Some("x/ü+%2F")));
    }

    #[test]
    fn a_parameter_works_or_is_refused() {
        let batch = |query| Target::parse(&[], query, &KNOWN.iter()).map(|target| target.number(&KNOWN[0])).ok();
        assert_eq!((batch(""), batch("batch=9&subject=a.%3E")), (Some(1), Some(9)));
        for query in ["batch=0", "batch=10", "batch", "batch=-1", "bach=1", "batch=1&batch=2", "subject=%ff"] {
            assert_eq!(batch(query), None, "{query}");
        }
    }

    proptest! {
        #[test]
        fn no_url_panics(path in "(/|kv|%|ü|2F|\\{){0,8}", query in "(batch|subject|=|&|%|\\+|ü|1){0,8}") {
            let names = match_path("/kv/{bucket}/{key}", &path).unwrap_or_default();
            let _ = Target::parse(&names, &query, &KNOWN.iter());
        }
    }
}
