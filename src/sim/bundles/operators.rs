//! Simulates operators who install files with bundles on brokers, and change the brokers' configurations.

use std::collections::BTreeSet;

use glocal_core::access::bundle::EncodedSection;
use glocal_core::name::Label;

use super::World;

impl World {
    /// Installs the newest bundle on broker `node`, from the file for broker `owner`. The file has the sections of that
    /// broker's edges.
    pub(super) fn install_file(&mut self, node: usize, owner: usize) {
        let edges: BTreeSet<Label> =
            self.edges.iter().filter(|edge| edge.ends.contains(&owner)).map(|edge| edge.name.clone()).collect();
        let is_in_file = |piece: &EncodedSection| piece.section.edges.iter().any(|edge| edges.contains(edge));
        let pieces = self.newest_sections().into_iter().filter(is_in_file).collect();
        self.offer(node, self.newest.clone(), pieces, node == owner);
    }

    /// Installs a file on a random broker: its own, or by mistake that of another broker.
    pub(super) fn install_random_file(&mut self) {
        let node = self.random.below(self.nodes.len());
        let owner = if self.random.chance(75) { node } else { self.random.below(self.nodes.len()) };
        self.install_file(node, owner);
    }

    /// Changes the configuration of one end.
    pub(super) fn reconfigure(&mut self) {
        let number = self.random.below(self.edges.len());
        let side = self.random.below(2);
        let tenant = self.random.below(self.tenants.len());
        // Tenant 0 must stay on every edge, because `check_steady` relies on it.
        if tenant != 0 {
            self.toggle(number, side, tenant);
        }
    }

    /// Removes a tenant from one end's configuration of an edge, or adds it.
    fn toggle(&mut self, number: usize, side: usize, tenant: usize) {
        let edge = &mut self.edges[number];
        let node = edge.node(side);
        let set = &mut edge.configured[side];
        if !set.remove(&tenant) {
            set.insert(tenant);
        }
        edge.bridge[side].gossip.retry_declined();
        self.revisions[node] += 1;
        for edge in 0..self.edges.len() {
            self.update_end(edge, node);
        }
    }

    /// Adds every missing tenant to the configuration of both ends of every edge.
    pub(super) fn allow_all(&mut self) {
        for number in 0..self.edges.len() {
            for side in 0..2 {
                for tenant in 0..self.tenants.len() {
                    if !self.edges[number].configured[side].contains(&tenant) {
                        self.toggle(number, side, tenant);
                    }
                }
            }
        }
    }
}
