//! Replaces the keys of the saved client identities (*contexts*) on the controller's machine during `glocal fabric
//! rekey`. These keys were stored on the same machine as the fabric's keys, so they count as equally exposed.

use glocal_fabric::key_files::read_certificates;
use glocal_fabric::pki::{self, PublicKey};

use crate::shared::connection::context_store::Store;
use crate::shared::connection::keys::Keys;
use crate::shared::control::controller::Control;

/// Names of the contexts with a certificate of a retired CA.
#[derive(Default)]
pub(super) struct Contexts {
    /// Contexts that now have a new key.
    pub(super) replaced: Vec<String>,
    /// Contexts whose files Glocal does not manage. Their keys are marked as exposed, and they need new tokens.
    pub(super) needing_tokens: Vec<String>,
}

/// Gives a new key to each context of this user that has a certificate of a retired CA.
pub(super) fn replace(control: &Control) -> anyhow::Result<Contexts> {
    let mut contexts = Contexts::default();
    // A user without a home directory has no contexts.
    let Ok(store) = Store::open() else { return Ok(contexts) };
    let names = store.names()?;
    if names.is_empty() {
        return Ok(contexts);
    }
    let keys = Keys::open()?;
    let _lock = keys.turn()?;
    let roots = control.installation.as_owner(|| Ok(read_certificates(&control.directory.path("root/root.pem"))?))?;
    for name in names {
        keys.complete_replacement(&name)?;
        let Some(file) = store.load(&name).ok().and_then(|saved| saved.cert) else { continue };
        let Some(old) = read_certificates(&file).ok().and_then(|chain| chain.into_iter().next()) else { continue };
        if !control.installation.as_owner(|| control.decide(|issuer| Ok(issuer.is_by_retired_ca(&old)?)))? {
            continue;
        }
        if !keys.has_files_of(&name, &file) {
            let key = pki::key_id(&old)?;
            control.installation.as_owner(|| control.decide(|issuer| Ok(issuer.mark_exposed(key)?)))?;
            contexts.needing_tokens.push(name);
            continue;
        }
        let key = pki::new_key()?;
        let public = PublicKey::of(&key)?;
        let chain =
            control.installation.as_owner(|| control.decide(|issuer| Ok(issuer.replace_key(&old, &public)?)))?;
        if let Some(chain) = chain {
            keys.replace(&name, &key.serialize_pem(), &chain, &pki::all_to_pem(&roots))?;
            contexts.replaced.push(name);
        }
    }
    Ok(contexts)
}
