//! Makes or changes a site's stream by a definition of the home. The request passes the same checks as one of its author would.

use std::sync::Arc;

use glocal_core::jetstream::{ApiError, ErrorKind};
use serde_json::{Value, json};

use crate::config::{StreamConfig, literal};
use crate::keeper::gate::Claim;
use crate::keeper::requests::patch::patched;
use crate::keeper::requests::streams::read_config;
use crate::keeper::{Answer, Keeper, Operation, Progress, Rights, StepError, done};
use crate::key::Kind;
use crate::protocol::{Definition, Verdict};
use crate::rows::Defined;

impl Keeper {
    /// Handles a definition of the stream `name`.
    pub(in crate::keeper) fn serve_definition(
        &mut self,
        name: &str,
        operation: &Operation,
    ) -> Result<Progress, StepError> {
        if self.site().is_none() || !operation.rights.is_home() {
            return Err(ApiError::not_permitted().into());
        }
        // An import replaces all streams, and would delete the messages of a new one.
        if operation.rights.store_awaits_import() {
            let reason = "it has lost its store, and waits for 'glocal stream confirm' or 'import' there";
            return Err(ApiError::new(ErrorKind::Unavailable, reason).into());
        }
        let definition = Definition::decode(&operation.payload).ok_or_else(ApiError::bad_request)?;
        let verdict = done!(self.take_definition(name, definition, operation)?);
        // The site's broker must know the new subjects before the home reports the site as current.
        let answer = |to| Answer { awaits_interest: true, ..Answer::plain(to, json!(verdict).to_string()) };
        self.output.answers.extend(operation.reply.clone().map(answer));
        Ok(Progress::Done(()))
    }

    fn take_definition(
        &mut self,
        name: &str,
        definition: Definition,
        operation: &Operation,
    ) -> Result<Progress<Verdict>, StepError> {
        let old = self.catalog.stream_id(name).and_then(|id| self.catalog.stream(id)).ok().map(|stream| &stream.row);
        if old.is_some_and(|old| !old.config.is_at_sites()) {
            return Ok(Progress::Done(Verdict::HasOwn));
        }
        let body = body_of(name, old.map(|old| &old.config), &definition);
        self.cache.cost += 8 * body.len() as u64;
        let (config, _) = read_config(name, &body)?;
        if !config.is_at_sites() {
            return Err(ApiError::not_permitted().into());
        }
        let exists = old.is_some();
        let is_same = old.is_some_and(|old| old.config == config);
        let held_ns = old.and_then(|old| old.defined.as_ref()).map_or(0, |defined| defined.changed_ns);
        if held_ns > definition.changed_ns && !is_same {
            return Ok(Progress::Done(Verdict::HasLater(held_ns)));
        }

        let rights = match self.author_rights(name, &definition.author, operation) {
            Ok(rights) => Some(rights),
            // A stream that works needs no rights.
            Err(_) if is_same => None,
            Err(error) => return Err(error.into()),
        };
        if let Some(rights) = rights {
            // The subjects are those of the author's own stream at the home.
            self.job().claim = Claim::Decided(Ok(()));
            let request =
                Operation { payload: body.into(), headers: [].as_slice().into(), rights, ..operation.clone() };
            done!(if exists { self.update_stream(name, &request)? } else { self.create_stream(name, &request)? });
        }
        if definition.changed_ns > held_ns {
            let id = self.catalog.stream_id(name)?;
            let defined = Defined { changed_ns: definition.changed_ns, ..Defined::default() };
            self.catalog.stream_mut(id)?.row.defined = Some(Box::new(defined));
            self.cache.touch(id.key(Kind::Stream, 0, 0));
        }
        Ok(Progress::Done(Verdict::Taken))
    }

    /// Returns the present rights of an author that may create or update the stream at this site.
    fn author_rights(&self, name: &str, author: &str, operation: &Operation) -> Result<Arc<dyn Rights>, ApiError> {
        let creation = self.own_form(format!("$JS.API.STREAM.CREATE.{name}"));
        let update = self.own_form(format!("$JS.API.STREAM.UPDATE.{name}"));
        let may_define = |rights: &Arc<dyn Rights>| {
            [&update, &creation].iter().any(|request| literal(request).is_some_and(|request| rights.may_write(request)))
        };
        operation.rights.of_agent(author).filter(may_define).ok_or_else(|| {
            let author: String = author.chars().take(256).collect();
            let reason =
                format!("permission denied: '{author}' has last changed the stream, and may not write '{update}'");
            ApiError::new(ErrorKind::NotPermitted, reason)
        })
    }
}

/// Returns the request for the site's stream. An `old` one keeps the limits that the site has given it.
fn body_of(name: &str, old: Option<&StreamConfig>, definition: &Definition) -> Vec<u8> {
    let mut settings = match old {
        Some(old) => patched(old, &definition.settings),
        None => patched(&json!({ "name": name, "discard": "new" }), &definition.settings),
    };
    let [age_ns, window_ns] = ["max_age", "duplicate_window"].map(|key| settings.get(key).and_then(Value::as_u64));
    if age_ns > Some(0) && window_ns > age_ns {
        settings.insert("duplicate_window".to_owned(), age_ns.into());
    }
    Value::Object(settings).to_string().into_bytes()
}
