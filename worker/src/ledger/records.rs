//! The state that results from replaying the ledger.

use std::collections::BTreeMap;

use lucia_proto::base::digest::Digest;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::labels::Labels;
use lucia_proto::base::limits::REGISTER_NODES_MAX;
use lucia_proto::base::names::Hostname;
use lucia_proto::base::time::UnixTime;
use lucia_proto::files::maintenance::Restore;
use lucia_proto::orders::OrderId;
use lucia_proto::owners::owner::{OwnerId, OwnerName, Role};
use lucia_proto::owners::roster::RosterMark;
use lucia_proto::pki::key::Fingerprint;
use lucia_proto::register::{AccessState, Authority};

use super::audit_anchors::AuditAnchors;
use super::checks::Checks;
use super::controllers::ControllerRecord;
use super::entry::{AuthorizedBy, Entry, NodeNames, OrderEffect, OrderedBy};
use super::error::ApplyResult;
use super::join_tokens::JoinTokenRecord;
use super::membership::Membership;
use super::node::NodeRecord;
use super::people::RosterHistory;
use super::provisioning::{AcceptedToken, Shutdown};
use super::recent::HourlyWindow;
use super::schedules::Schedules;

/// Recent counts of rate-limited events.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rates {
    /// Nodes admitted by the journal alone.
    pub admissions: HourlyWindow,
    /// Node certificates signed.
    pub leaves: HourlyWindow,
    /// Certificates signed for the endpoint.
    pub endpoint: HourlyWindow,
}

/// The ledger's current state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Records {
    lines: u64,
    last_at: Option<UnixTime>,
    root: Option<Digest>,
    members: Membership,
    /// The names of all who were ever in the roster.
    owner_names: BTreeMap<OwnerId, OwnerName>,
    orphans: BTreeMap<NodeId, (String, UnixTime)>,
    endpoint: Option<(String, UnixTime)>,
    controllers: BTreeMap<Hostname, ControllerRecord>,
    directory: Option<UnixTime>,
    torn: Option<(u64, UnixTime)>,
    people: RosterHistory,
    join_tokens: BTreeMap<Fingerprint, JoinTokenRecord>,
    shutdowns: BTreeMap<NodeId, Shutdown>,
    schedules: Schedules,
    checks: Checks,
    anchors: AuditAnchors,
    /// Orders that were carried out, and when.
    orders: BTreeMap<OrderId, UnixTime>,
    rates: Rates,
    restores: Vec<Restore>,
    fleet_changes: u64,
}

impl std::ops::Deref for Records {
    type Target = Membership;
    fn deref(&self) -> &Membership {
        &self.members
    }
}

impl Records {
    /// How many lines it has.
    #[must_use]
    pub fn line_count(&self) -> u64 {
        self.lines
    }

    /// When its last line was written.
    #[must_use]
    pub fn last_written_at(&self) -> Option<UnixTime> {
        self.last_at
    }

    /// Returns the SHA-256 of the fleet's original root.
    #[must_use]
    pub fn root_sha256(&self) -> Option<Digest> {
        self.root
    }

    /// Returns the serial number and expiry of the endpoint's newest certificate.
    #[must_use]
    pub fn endpoint_serial_and_expiry(&self) -> Option<&(String, UnixTime)> {
        self.endpoint.as_ref()
    }

    /// Returns the approved controllers, by name.
    #[must_use]
    pub fn controllers(&self) -> &BTreeMap<Hostname, ControllerRecord> {
        &self.controllers
    }

    /// Returns the name of the controller for which this key is approved.
    #[must_use]
    pub fn controller_with_key(&self, key: &Fingerprint) -> Option<&Hostname> {
        self.controllers.iter().find(|(_, record)| record.key == *key).map(|(name, _)| name)
    }

    /// Returns the expiry of the newest directory server certificate.
    #[must_use]
    pub fn directory_certificate_expiry(&self) -> Option<UnixTime> {
        self.directory
    }

    /// Returns the serial number and expiry of a node's undelivered certificate.
    #[must_use]
    pub fn undelivered_serial_and_expiry(&self, id: &NodeId) -> Option<&(String, UnixTime)> {
        self.orphans.get(id)
    }

    /// Counts the undelivered certificates that are still valid.
    #[must_use]
    pub fn undelivered_certificate_count(&self, now: UnixTime) -> usize {
        self.orphans.values().filter(|(_, not_after)| *not_after >= now).count()
    }

    /// Returns whether a key was ever barred, under any id or name.
    #[must_use]
    pub fn is_revoked(&self, fingerprint: &Fingerprint) -> bool {
        self.node(&fingerprint.node_id()).is_some_and(NodeRecord::is_barred)
    }

    /// Returns whether no further node can be admitted: the register has no room for its key, so it could never be
    /// barred.
    #[must_use]
    pub fn is_at_node_limit(&self) -> bool {
        self.nodes().len() >= REGISTER_NODES_MAX
    }

    /// Returns the anchors of the controller's audit log.
    #[must_use]
    pub fn audit_log_anchors(&self) -> &AuditAnchors {
        &self.anchors
    }

    /// How many torn last lines were dropped, and when the last of them.
    #[must_use]
    pub fn torn_line_count_and_time(&self) -> Option<(u64, UnixTime)> {
        self.torn
    }

    /// Returns the current roster's mark; `None` until the first owner is approved.
    #[must_use]
    pub fn roster_mark(&self) -> Option<&RosterMark> {
        self.people.current_mark()
    }

    /// Returns whether anyone in the roster may sign orders.
    #[must_use]
    pub fn has_owner(&self) -> bool {
        self.people.has_owner()
    }

    /// Returns whether this key was approved for this person, and has not been removed.
    #[must_use]
    pub fn has_member_key(&self, owner: &OwnerId, key: &Fingerprint) -> bool {
        self.people.has_member_key(owner, key)
    }

    /// Returns the role that this person was approved for.
    #[must_use]
    pub fn member_role(&self, owner: &OwnerId) -> Option<Role> {
        self.people.member_role(owner)
    }

    /// Returns whether this key was removed from the roster.
    #[must_use]
    pub fn is_owner_key_revoked(&self, key: &Fingerprint) -> bool {
        self.people.is_key_revoked(key)
    }

    /// Returns every join token that was ever created, by the fingerprint of its key.
    #[must_use]
    pub fn join_tokens(&self) -> &BTreeMap<Fingerprint, JoinTokenRecord> {
        &self.join_tokens
    }

    /// Returns the checks.
    #[must_use]
    pub const fn checks(&self) -> &Checks {
        &self.checks
    }

    /// Returns the schedules.
    #[must_use]
    pub const fn schedules(&self) -> &Schedules {
        &self.schedules
    }

    /// Returns the machines and nodes that the helper has shut down.
    #[must_use]
    pub fn shutdowns(&self) -> &BTreeMap<NodeId, Shutdown> {
        &self.shutdowns
    }

    /// When an owner's order was carried out here, if it was.
    #[must_use]
    pub fn order_executed_at(&self, order_id: &OrderId) -> Option<UnixTime> {
        self.orders.get(order_id).copied()
    }

    /// Recent counts of rate-limited events.
    #[must_use]
    pub fn hourly_rates(&self) -> &Rates {
        &self.rates
    }

    /// Returns the restores from a backup, oldest first.
    #[must_use]
    pub fn restores(&self) -> &[Restore] {
        &self.restores
    }

    /// Counts the lines that changed the fleet. Those that come by themselves, such as renewals, do not.
    #[must_use]
    pub const fn fleet_change_count(&self) -> u64 {
        self.fleet_changes
    }

    fn is_routine(&self, entry: &Entry) -> bool {
        match entry {
            Entry::Issued { node, former_name: None, .. } => {
                self.node(&node.node_id).is_some_and(|record| record.leaf.is_some())
            }
            Entry::Orphaned { .. }
            | Entry::EndpointIssued { .. }
            | Entry::ControllerIssued { .. }
            | Entry::JournalSeen(_)
            | Entry::AuditAnchored(_) => true,
            _ => false,
        }
    }

    /// Adds one entry, unless it contradicts what is known.
    pub(super) fn apply(&mut self, at: UnixTime, entry: &Entry) -> ApplyResult {
        if (self.lines == 0) != matches!(entry, Entry::Initialised { .. }) {
            return Err("only the first line may create the fleet, and it must");
        }
        let is_routine = self.is_routine(entry);
        match entry {
            Entry::Initialised { root } => self.root = Some(*root),
            Entry::Admitted { node, by } => self.apply_admission(at, node, host_authority(*by), None)?,
            Entry::Issued { node, serial, not_after, address, former_name } => {
                let record = self.members.member_mut(node)?;
                (record.leaf, record.address) = (Some((serial.clone(), *not_after)), *address);
                record.certified_name = Some(former_name.as_ref().unwrap_or(&node.hostname).clone());
                record.issued += 1;
                former_name.iter().for_each(|name| self.members.reserve_former_name(name, &node.node_id, *not_after));
                self.orphans.remove(&node.node_id);
                self.rates.leaves.push(at);
            }
            Entry::Orphaned { node, serial, not_after } => {
                if node.fingerprint.node_id() != node.node_id {
                    return Err("a node id does not match its key");
                }
                self.orphans.insert(node.node_id.clone(), (serial.clone(), *not_after));
            }
            Entry::EndpointIssued { serial, not_after } => {
                self.endpoint = Some((serial.clone(), *not_after));
                self.rates.endpoint.push(at);
            }
            Entry::ControllerApproved { name, key } => {
                if self.controller_with_key(key).is_some() {
                    return Err("a controller's key is approved twice");
                }
                self.controllers.insert(name.clone(), ControllerRecord::new(*key));
            }
            Entry::ControllerRemoved { name } => {
                self.controllers.remove(name).ok_or("a removed controller was not approved")?;
            }
            Entry::ControllerIssued { name, serial, not_after } => {
                let record = self.controllers.get_mut(name).ok_or("a certificate for an unapproved controller")?;
                record.certificate = Some((serial.clone(), *not_after));
                record.issued.push(at);
            }
            Entry::DirectoryIssued { not_after, .. } => self.directory = Some(*not_after),
            Entry::Suspended { node, .. } => self.members.member_mut(node)?.needs_new_approval = true,
            Entry::Resumed { node } => {
                let record = self.members.member_mut(node)?;
                (record.needs_new_approval, record.acted_at) = (false, Some(at));
            }
            Entry::MemberRemoved { node, owner, wipe_order } => {
                let by = self.owner_authority(owner.as_ref());
                let record = self.members.record_mut(node)?;
                record.bar(at, by.clone(), AccessState::Pending).by = by.clone();
                record.wipe_order = wipe_order.clone().or_else(|| record.wipe_order.take());
            }
            Entry::AccessWithdrawn { node, wiped } => {
                self.members.removal_mut(node)?.access =
                    if *wiped { AccessState::Wiped } else { AccessState::Withdrawn };
            }
            Entry::Dismissed { node } => self.members.dismiss(node)?,
            Entry::Labeled { node, labels } => self.members.member_mut(node)?.labels = Some(labels.clone()),
            Entry::Barred { node, by } => {
                let record = self.members.member_mut(node)?;
                let by = if *by == AuthorizedBy::JoinToken { record.by.clone() } else { host_authority(*by) };
                record.bar(at, by, AccessState::Unknown);
            }
            Entry::Removed { node } => {
                let record = self.members.record_mut(node)?;
                if record.removed_at.replace(at).is_some() {
                    return Err("a node is removed twice");
                }
                // Older ledgers have no separate line for barring; this one meant both.
                record.bar(at, Authority::Journal, AccessState::Unknown);
            }
            Entry::Renamed { node, new, .. } => self.members.rename(at, node, new)?,
            Entry::Replaced { node, successor } => self.members.replace(at, node, successor, Authority::Operator)?,
            Entry::LapseReleased { node, serial } => self.apply_lapse_release(at, node, serial)?,
            Entry::OwnerApproved { owner, name, role, key, roster } => {
                self.people.add_member(owner, *role, *key, roster)?;
                self.owner_names.insert(owner.clone(), name.clone());
            }
            Entry::OwnerRemoved { owner, roster, .. } => self.people.remove_member(owner, roster)?,
            Entry::OwnerKeyAdded { owner, key, roster, .. } => self.people.add_key(owner, *key, roster)?,
            Entry::OwnerKeyRemoved { owner, key, roster, .. } => self.people.revoke_key(owner, *key, roster)?,
            Entry::RosterChanged { roster } => self.people.set_roster(roster)?,
            Entry::Ordered { node, by, act: effect } => self.apply_order(at, node, by, effect)?,
            Entry::JoinTokenCreated { order_id, terms, not_after, signers } => {
                let record = JoinTokenRecord {
                    terms: terms.clone(),
                    signers: signers.clone(),
                    changed_at: at,
                    not_after: *not_after,
                    is_revoked: false,
                    revoked_by: None,
                    nodes: Vec::new(),
                };
                if self.join_tokens.insert(terms.key.0.fingerprint(), record).is_some() {
                    return Err("a join token is created twice");
                }
                self.orders.insert(*order_id, at);
            }
            Entry::Scheduled { by, change } => {
                self.schedules.apply(change);
                self.orders.insert(by.order_id, at);
            }
            Entry::CheckChanged { by, change } => {
                self.checks.apply(change);
                self.orders.insert(by.order_id, at);
            }
            Entry::JoinTokenRevoked { token, order_id } => {
                let record = self.join_token_mut(token)?;
                record.changed_at = at;
                (record.is_revoked, record.revoked_by) = (true, order_id.or(record.revoked_by));
                self.orders.extend(order_id.map(|id| (id, at)));
            }
            Entry::JoinTokenUsed { token, node, labels } => self.apply_token_use(at, token, node, labels.clone())?,
            Entry::ProvisioningTokenAccepted { node, token, sha256 } => {
                self.join_token_mut(token)?;
                let accepted = AcceptedToken { join_token: *token, sha256: *sha256, at };
                self.members.member_mut(node)?.provisioning_token = Some(accepted);
            }
            Entry::ProvisioningShutDown { node, token, reason } => {
                let shutdown = Shutdown { node: node.clone(), join_token: *token, reason: reason.clone() };
                self.shutdowns.insert(node.node_id.clone(), shutdown);
            }
            Entry::ProvisioningAllowed { node } => {
                self.shutdowns.remove(&node.node_id).ok_or("an allowed machine was not shut down")?;
            }
            Entry::JournalSeen(_) | Entry::JournalAccepted(_) => {}
            Entry::AuditAnchored(chain) => self.anchors.append(at, *chain)?,
            Entry::AuditAccepted(chain) => self.anchors.reset_to(at, *chain),
            Entry::WorkerKeyReplaced { .. } => {
                self.people.allow_lower_version();
                self.rates.endpoint = HourlyWindow::default();
            }
            Entry::Restored { backup_at, audit } => {
                // The restored controller has a new key, which must not wait for the hourly limit.
                self.rates.endpoint = HourlyWindow::default();
                audit.iter().for_each(|chain| self.anchors.reset_to(at, *chain));
                // Readers take the last as the newest.
                self.restores.retain(|earlier| earlier.restored_at < at);
                self.restores.push(Restore { restored_at: at, backup_at: *backup_at, audit: *audit });
            }
            Entry::TornLineDropped { .. } => self.torn = Some((self.torn.map_or(0, |(count, _)| count) + 1, at)),
        }
        self.lines += 1;
        self.fleet_changes += u64::from(!is_routine);
        self.last_at = Some(at);
        Ok(())
    }

    fn apply_order(&mut self, at: UnixTime, node: &NodeNames, by: &OrderedBy, effect: &OrderEffect) -> ApplyResult {
        if self.orders.contains_key(&by.order_id) {
            return Err("an order is carried out twice");
        }
        let owner = self.owner_authority(by.signers.first());
        match effect {
            OrderEffect::Admit { replaces } => {
                // Validate the new node first, so that a line is applied entirely or not at all.
                self.members.check_admissible(at, node)?;
                if let Some(id) = replaces {
                    let before = self.node(id).map(|record| record.names.clone());
                    let before = before.filter(|before| before.hostname == node.hostname);
                    let before = before.ok_or("a name is taken from a node that does not have it")?;
                    self.members.replace(at, &before, &node.node_id, owner.clone())?;
                }
                self.apply_admission(at, node, owner, None)?;
            }
            OrderEffect::Release { serial } => self.apply_lapse_release(at, node, serial)?,
            OrderEffect::Bar => {
                self.members.member_mut(node)?.bar(at, owner, AccessState::Unknown);
            }
            OrderEffect::Note => self.members.record_mut(node).map(drop)?,
        }
        self.orders.insert(by.order_id, at);
        Ok(())
    }

    fn join_token_mut(&mut self, token: &Fingerprint) -> Result<&mut JoinTokenRecord, &'static str> {
        self.join_tokens.get_mut(token).ok_or("the join token was never created")
    }

    fn apply_token_use(
        &mut self,
        at: UnixTime,
        token: &Fingerprint,
        node: &NodeNames,
        labels: Option<Labels>,
    ) -> ApplyResult {
        let record = self.join_token_mut(token)?;
        if record.is_revoked || record.is_used_up() {
            return Err("a join token is used after it has ended");
        }
        let by = Authority::JoinToken(record.terms.name.clone());
        self.apply_admission(at, node, by, labels)?;
        let record = self.join_token_mut(token)?;
        record.nodes.push(node.node_id.clone());
        record.changed_at = at;
        Ok(())
    }

    fn apply_lapse_release(&mut self, at: UnixTime, node: &NodeNames, serial: &str) -> ApplyResult {
        let record = self.members.member_mut(node)?;
        if record.leaf.as_ref().is_none_or(|(newest, _)| newest != serial) {
            return Err("a released lapse is not for the newest certificate");
        }
        (record.released, record.acted_at) = (Some((at, serial.to_owned())), Some(at));
        Ok(())
    }

    fn apply_admission(
        &mut self,
        at: UnixTime,
        node: &NodeNames,
        by: Authority,
        labels: Option<Labels>,
    ) -> ApplyResult {
        let is_by_journal = by == Authority::Journal;
        self.members.admit(at, node, by, labels)?;
        self.shutdowns.remove(&node.node_id);
        if is_by_journal {
            self.rates.admissions.push(at);
        }
        Ok(())
    }

    fn owner_authority(&self, owner: Option<&OwnerId>) -> Authority {
        owner.and_then(|id| self.owner_names.get(id)).cloned().map_or(Authority::Operator, Authority::Owner)
    }
}

/// For the lines that name no owner and no token.
fn host_authority(by: AuthorizedBy) -> Authority {
    if by == AuthorizedBy::Journal { Authority::Journal } else { Authority::Operator }
}
