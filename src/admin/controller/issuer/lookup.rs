//! Looks up the valid certificates of a client (*agent*), for senders that encrypt messages to it end to end.

use std::collections::BTreeSet;

use glocal_core::limits::AGENT_KEYS_MAX;
use glocal_core::name::{NodeId, TenantId};
use glocal_enroll::Chain;
use glocal_fabric::key_files::{read_certificates, read_roots};
use glocal_fabric::rekey;
use glocal_pki::Usage;

use super::{Issuer, Refusal};
use crate::directory::agents;

impl Issuer<'_> {
    /// Returns a leaf for each key with which brokers would admit this agent now.
    ///
    /// # Errors
    /// [`Refusal::NotFound`] if there is none.
    pub fn certificates_of(&self, tenant: &TenantId, agent: &NodeId) -> Result<Vec<Chain>, Refusal> {
        self.check_region_exists(agent.region())?;
        let roots = read_roots(&self.directory.path("root/root.pem"))?;
        let mut authority = read_certificates(&self.directory.path(format!("regions/{}/ca.pem", agent.region())))?;
        // During a rekey, brokers still accept one retired CA.
        authority.extend(rekey::retired_cas(&self.directory.path(""), agent.region())?.into_iter().take(1));
        let mut keys = BTreeSet::new();
        let mut valid = Vec::new();
        for leaf in agents::leaves(self.directory, tenant, agent)? {
            let chain = [leaf.certificates(), authority.clone()].concat();
            let Ok(verified) = glocal_pki::verify(&roots, &chain, Usage::Client, self.now) else { continue };
            let name = &verified.leaf;
            // A file system may ignore the case of names.
            let is_this_agent = name.tenant == *tenant
                && name.region.as_ref() == Some(agent.region())
                && name.agent.as_ref() == Some(agent.agent())
                && name.node.is_none();
            match self.admit(name, verified.issuer) {
                Ok(()) => {}
                Err(refusal @ Refusal::NotReady(_)) => return Err(refusal),
                Err(_) => continue,
            }
            if is_this_agent && keys.insert(leaf.key()) {
                valid.push(leaf);
            }
        }
        if valid.is_empty() {
            return Err(Refusal::NotFound(format!("it knows no valid certificate of {agent} in '{tenant}'")));
        }
        valid.truncate(AGENT_KEYS_MAX);
        Ok(valid)
    }

    /// Stores an agent's certificate for lookups. A full disk must not prevent a renewal, so a failure is only logged.
    pub(super) fn store_for_lookup(&self, chain: &Chain, is_renewal: bool) {
        let name = chain.name();
        let (Some(region), Some(agent), None) = (&name.region, &name.agent, &name.node) else { return };
        let agent = NodeId::new(region.clone(), agent.clone());
        if let Err(error) = agents::store_certificate(self.directory, &name.tenant, &agent, chain, is_renewal, self.now)
        {
            tracing::warn!(
                "'glocal clients' and senders of sealed messages may not find {agent} until its next renewal: {error}"
            );
        }
    }
}
