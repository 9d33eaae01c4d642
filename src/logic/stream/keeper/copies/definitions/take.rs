//! Creates or updates a site's stream from a definition of the home. The change passes the same checks as a request
//! from the definition's author would.

use std::sync::Arc;

use glocal_core::jetstream::{ApiError, ErrorKind};
use serde_json::{Value, json};

use crate::config::{StreamConfig, parse_literal_subject};
use crate::keeper::copies::host::{Copies, Parts};
use crate::keeper::gate::Claim;
use crate::keeper::requests::patch::patched;
use crate::keeper::requests::streams::read_config;
use crate::keeper::{Answer, Operation, Permissions, Progress, StepError, done};
use crate::protocol::{Definition, Verdict};

/// Configuration that a definition requires for a site's stream.
pub(super) struct DefinedConfig {
    body: Vec<u8>,
    pub(super) exists: bool,
    pub(super) is_same: bool,
}

impl DefinedConfig {
    /// Returns the request that the definition's author would send.
    pub(super) fn request(self, permissions: Arc<dyn Permissions>, definition: &Operation) -> Operation {
        Operation { payload: self.body.into(), headers: [].as_slice().into(), permissions, ..definition.clone() }
    }
}

impl Copies<'_> {
    /// Handles a definition of the stream `name`.
    pub(in crate::keeper::copies) fn serve_definition_request(
        &mut self,
        name: &str,
        operation: &Operation,
    ) -> Result<Progress, StepError> {
        if self.site().is_none() || !operation.permissions.is_home() {
            return Err(ApiError::not_permitted().into());
        }
        // A pending import replaces all streams, and would delete the messages of a newly created stream.
        if operation.permissions.store_awaits_import() {
            let reason = "it has lost its store, and waits for 'glocal stream confirm' or 'import' there";
            return Err(ApiError::new(ErrorKind::Unavailable, reason).into());
        }
        let definition = Definition::decode(&operation.payload).ok_or_else(ApiError::bad_request)?;
        if definition.is_yielding {
            return Ok(Progress::Done(()));
        }
        done!(self.apply_with_companions(name, &definition, operation)?);
        let verdict = done!(self.apply_definition(name, &definition, operation)?);
        // The site's broker must know the new subjects before the home reports the site as current.
        let answer = operation
            .reply
            .clone()
            .map(|to| Answer { awaits_interest: true, ..Answer::plain(to, json!(verdict).to_string()) });
        self.send_all(answer);
        Ok(Progress::Done(()))
    }

    fn apply_definition(
        &mut self,
        name: &str,
        definition: &Definition,
        operation: &Operation,
    ) -> Result<Progress<Verdict>, StepError> {
        let wanted = match self.read_definition(name, definition)? {
            Ok(wanted) => wanted,
            Err(verdict) => return Ok(Progress::Done(verdict)),
        };
        let permissions = match self.author_permissions(name, &definition.author, operation) {
            Ok(permissions) => Some(permissions),
            // A stream that already has these settings needs no permission check.
            Err(_) if wanted.is_same => None,
            Err(error) => return Err(error.into()),
        };
        if let Some(permissions) = permissions {
            self.grant_claim();
            let exists = wanted.exists;
            let request = wanted.request(permissions, operation);
            done!(if exists { self.update_stream(name, &request)? } else { self.create_stream(name, &request)? });
        }
        self.note_applied(name, definition.changed_ns)?;
        Ok(Progress::Done(Verdict::Taken))
    }

    /// Skips the claim request to the home. It is unnecessary, because the subjects of a definition are those of the
    /// author's own stream at the home.
    pub(super) fn grant_claim(&mut self) {
        self.job().claim = Claim::Decided(Ok(()));
    }

    /// Returns the configuration for a definition, or the verdict if the site keeps its own configuration.
    pub(super) fn read_definition(
        &mut self,
        name: &str,
        definition: &Definition,
    ) -> Result<Result<DefinedConfig, Verdict>, ApiError> {
        let Parts { catalog, cache, .. } = self.parts();
        let old = catalog.stream_id(name).and_then(|id| catalog.stream(id)).ok().map(|stream| &stream.row);
        if old.is_some_and(|old| !old.config.is_at_sites()) {
            return Ok(Err(Verdict::HasOwn));
        }
        let body = body_of(name, old.map(|old| &old.config), definition);
        cache.cost += super::DEFINITION_BYTE_COST * body.len() as u64;
        let (config, _) = read_config(name, &body)?;
        if !config.is_at_sites() {
            return Err(ApiError::not_permitted());
        }
        let is_same = old.is_some_and(|old| old.config == config);
        let held_ns = old.and_then(|old| old.defined.as_ref()).map_or(0, |defined| defined.changed_ns);
        if held_ns > definition.changed_ns && !is_same {
            return Ok(Err(Verdict::HasLater(held_ns)));
        }
        Ok(Ok(DefinedConfig { body, exists: old.is_some(), is_same }))
    }

    /// Returns the current permissions of an author, if it may create or update the stream at this site.
    pub(super) fn author_permissions(
        &self,
        name: &str,
        author: &str,
        operation: &Operation,
    ) -> Result<Arc<dyn Permissions>, ApiError> {
        let creation = self.sites().to_own_form(format!("$JS.API.STREAM.CREATE.{name}"));
        let update = self.sites().to_own_form(format!("$JS.API.STREAM.UPDATE.{name}"));
        if let Some(permissions) = operation.permissions.of_agent(author) {
            let mut requests = [&update, &creation].into_iter().filter_map(|request| parse_literal_subject(request));
            if requests.any(|request| permissions.may_write(request)) {
                return Ok(permissions);
            }
        }
        /// Maximum length of the author's name in the error message, in characters.
        const AUTHOR_CHARS_MAX: usize = 256;
        let author: String = author.chars().take(AUTHOR_CHARS_MAX).collect();
        let reason = format!("permission denied: '{author}' has last changed the stream, and may not write '{update}'");
        Err(ApiError::new(ErrorKind::NotPermitted, reason))
    }
}

/// Returns the request body for the site's stream. An existing stream `old` keeps the limits that were set at the site.
fn body_of(name: &str, old: Option<&StreamConfig>, definition: &Definition) -> Vec<u8> {
    let mut settings = match old {
        Some(old) => patched(old, &definition.settings),
        None => patched(&json!({ "name": name, "discard": "new" }), &definition.settings),
    };
    let [age_ns, window_ns] = ["max_age", "duplicate_window"].map(|key| settings.get(key).and_then(Value::as_u64));
    // The duplicate window must not exceed the site's own maximum age.
    if age_ns > Some(0) && window_ns > age_ns {
        settings.insert("duplicate_window".to_owned(), age_ns.into());
    }
    Value::Object(settings).to_string().into_bytes()
}
