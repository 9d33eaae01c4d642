//! Redirects a NATS client's key-value and object operations to the buckets of the local *site*, a tenant's additional
//! stream store on this broker. Such a bucket shadows the bucket of the same name in the main store (*home*).
//!
//! NATS clients write keys and objects with plain subjects, regardless of their domain, so such a publish must reach
//! the site's bucket. A client without a domain must then read that bucket, too. So all plain subjects of such a bucket
//! are rewritten to the site's form, as if the client had a local nats-server. A mirror has no subjects, and shadows
//! nothing. Other protocols name their store explicitly.
//!
//! Some libraries do put their domain before a key, without noticing that the bucket is a mirror. Such a write is
//! redirected to the origin.

use glocal_core::home::{API_PREFIX, HomeGroup};
use glocal_core::limits::WORK_TABLE_NODE;
use glocal_core::name::{Class, RawName};
use glocal_core::quota::work::Work;
use glocal_core::site::{Addressed, site_form};
use glocal_core::time::Time;
use serde_json::Value;

use super::publishing::wait_for_opening_store;
use super::{Client, Effects, Identity, Outgoing, Published, Unpublished};
use crate::limits::WORK_PULL_BYTE;

/// Largest body of a search for streams in which a site's broker looks for the subject of a bucket, in bytes.
const SITE_SEARCH_BYTES_MAX: usize = 2048;

/// Store that receives a message with a plain subject.
enum Choice {
    Home,
    /// The store that this rewritten subject addresses.
    Site(String),
    /// The site has not read the subjects of its streams yet.
    Undecided,
}

impl Client {
    /// Like [`Self::offer`], but a bucket of this broker's site shadows the home's bucket of the same name.
    ///
    /// # Errors
    /// [`Unpublished`].
    #[inline]
    pub(crate) fn offer_preferring_site<'m>(
        &mut self,
        identity: &Identity,
        outgoing: &Outgoing<'m>,
        now: Time,
        effects: &mut Effects,
    ) -> Result<Published, Unpublished<'m>> {
        let is_reserved = outgoing.name.first() == Some(&b'$');
        let choice = if is_reserved { self.choose_store(identity, outgoing, &mut effects.batch.work) } else { None };
        match choice.unwrap_or(Choice::Home) {
            Choice::Site(name) => {
                let addressed = Outgoing { name: name.as_bytes(), ..*outgoing };
                self.offer(identity, &addressed, now, effects).map_err(|unpublished| unpublished.for_original(outgoing))
            }
            // A publish that has begun keeps its store.
            Choice::Undecided if self.begun.is_none() => Err(self.await_site(identity, outgoing, now)),
            Choice::Home | Choice::Undecided => self.offer(identity, outgoing, now, effects),
        }
    }

    /// Chooses the store for a message. Returns `None` if this broker is not a site, or if the message concerns no
    /// bucket.
    #[inline(never)]
    fn choose_store(&self, identity: &Identity, outgoing: &Outgoing<'_>, work: &mut Work) -> Option<Choice> {
        let tenant = &self.quota.tenant;
        let section = tenant.section();
        let site = section.store_at(&identity.shared.node)?.site?;
        let name = std::str::from_utf8(outgoing.name).ok()?;
        if let Some(addressed) = Addressed::parse(name)
            && addressed.is_publish()
            && addressed.store == site.as_str()
        {
            return self.choose_origin(identity, &addressed.home_form());
        }
        let sample = sample_subject(name, outgoing.payload, work)?;
        let sample = RawName::parse(sample.as_bytes()).ok()?;
        let table = tenant.table();
        if table.is_unopened() {
            return Some(Choice::Undecided);
        }
        let port = identity.shared.reliable.home.site_session(tenant.key())?;
        let (subscriptions, nodes) = table.subscriptions_of(port, Class::Bulk, sample);
        work.add(nodes.saturating_mul(WORK_TABLE_NODE));
        // A site that cannot read its streams subscribes to everything, and responds with the reason.
        let is_stored_here = subscriptions.iter().any(|sub| sub.queue().and_then(HomeGroup::of).is_some());
        Some(if is_stored_here { Choice::Site(site_form(site.as_str(), name)) } else { Choice::Home })
    }

    /// Returns the origin for a write that names this site, or `None` if the site does not mirror its bucket.
    fn choose_origin(&self, identity: &Identity, subject: &str) -> Option<Choice> {
        let tenant = &self.quota.tenant;
        let (bucket, _key) = subject.strip_prefix("$KV.")?.split_once('.')?;
        if tenant.table().is_unopened() {
            return Some(Choice::Undecided);
        }
        let store = identity.shared.reliable.home.bucket_origin(tenant.key(), bucket)?;
        Some(Choice::Site(site_form(&store, subject)))
    }

    /// Lets a message wait until the site has read its streams, or refuses it after the longest wait.
    #[cold]
    fn await_site<'m>(&mut self, identity: &Identity, outgoing: &Outgoing<'m>, now: Time) -> Unpublished<'m> {
        if let Err(unpaid) = self.pay(outgoing, now) {
            return unpaid;
        }
        identity.shared.reliable.home.note_wanted(self.quota.tenant.key());
        let unpublished = wait_for_opening_store(&mut self.publishes.waiting_since, outgoing.name, now);
        if matches!(unpublished, Unpublished::Denied(..)) {
            self.done();
            self.session.meter().refused.add(1);
        }
        unpublished
    }
}

/// Returns a representative subject of the bucket that a publish or a request with a plain subject refers to. All
/// operations on one bucket yield the same subject.
fn sample_subject(name: &str, payload: &[u8], work: &mut Work) -> Option<String> {
    let Some(request) = name.strip_prefix(API_PREFIX) else { return sample_of_subject(name) };
    // The stream is the third token of a request, as in `STREAM.INFO.<stream>`, or the fourth, as in
    // `STREAM.MSG.GET.<stream>`.
    let tokens: Vec<&str> = request.splitn(5, '.').collect();
    let stream = match *tokens {
        // Clients look for the stream of an object's chunks by their subject.
        ["STREAM", "NAMES" | "LIST"] if payload.len() <= SITE_SEARCH_BYTES_MAX => {
            work.add_many(payload.len(), WORK_PULL_BYTE);
            let body = serde_json::from_slice::<Value>(payload).ok()?;
            return sample_of_subject(body.get("subject")?.as_str()?);
        }
        [_, "MSG" | "DURABLE", _, stream, ..] | [_, _, stream, ..] => stream,
        _ => return None,
    };
    match stream.split_once('_')? {
        ("KV", bucket) => sample("$KV", bucket),
        ("OBJ", bucket) => sample("$O", bucket),
        _ => None,
    }
}

fn sample_of_subject(subject: &str) -> Option<String> {
    let (kind, rest) = subject.split_once('.')?;
    sample(kind, rest.split_once('.')?.0)
}

fn sample(kind: &str, bucket: &str) -> Option<String> {
    // `M.x` is valid in both kinds of bucket: as the metadata of an object, and as a key.
    if matches!(kind, "$KV" | "$O") { Some(format!("{kind}.{bucket}.M.x")) } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_plain_name_of_a_bucket_has_the_same_sample() {
        let of = |name: &str, payload: &str| sample_subject(name, payload.as_bytes(), &mut Work::default());
        for (name, payload) in [
            ("$O.a_b.C.1", ""),
            ("$JS.API.STREAM.INFO.OBJ_a_b", ""),
            ("$JS.API.STREAM.MSG.GET.OBJ_a_b", ""),
            ("$JS.API.DIRECT.GET.OBJ_a_b.$O.a_b.M.y", ""),
            ("$JS.API.CONSUMER.CREATE.OBJ_a_b.c.$O.a_b.C.1", ""),
            ("$JS.API.CONSUMER.DURABLE.CREATE.OBJ_a_b.c", ""),
            ("$JS.API.CONSUMER.MSG.NEXT.OBJ_a_b.c", ""),
            ("$JS.API.STREAM.NAMES", r#"{"subject":"$O.a_b.C.1"}"#),
        ] {
            assert_eq!(of(name, payload).as_deref(), Some("$O.a_b.M.x"), "{name}");
        }
        for name in ["$JS.home.API.STREAM.INFO.KV_b", "$JS.API.CONSUMER.INFO.S.KV_b", "$JS.API.STREAM.NAMES", "$KV.b"] {
            assert_eq!(of(name, "{}"), None, "{name}");
        }
    }
}
