//! The state that results from replaying the ledger.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use lucia_proto::base::digest::Digest;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::limits::LIST_ENTRIES_MAX;
use lucia_proto::base::names::Hostname;
use lucia_proto::base::time::UnixTime;
use lucia_proto::files::journal::Journal;
use lucia_proto::files::maintenance::Restore;
use lucia_proto::orders::OrderId;
use lucia_proto::owners::owner::{OwnerId, Role};
use lucia_proto::owners::roster::RosterMark;
use lucia_proto::pki::key::Fingerprint;

use super::audit_anchors::AuditAnchors;
use super::controllers::ControllerRecord;
use super::entry::{AuthorizedBy, Entry, JournalMark, NodeNames, OrderEffect, OrderedBy};
use super::error::ApplyResult;
use super::join_tokens::JoinTokenRecord;
use super::people::RosterHistory;
use super::provisioning::{AcceptedToken, Shutdown};
use super::recent::HourlyWindow;

/// A node released from its lapse must renew within this time, or be released again.
const RELEASE_LIFETIME: Duration = Duration::from_secs(24 * 3600);

/// The state of a node that the controller has removed, until its key is barred.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Suspension {
    /// When it began.
    pub at: UnixTime,
    /// Whether barring the key waits for `confirm-removals`.
    pub needs_confirmation: bool,
}

/// The record of a node that was ever admitted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeRecord {
    /// Id, key and name.
    pub names: NodeNames,
    /// Its name before its last rename.
    former_hostname: Option<Hostname>,
    /// When it was admitted.
    pub admitted_at: UnixTime,
    /// By whom.
    pub by: AuthorizedBy,
    /// Present while it is suspended.
    pub suspended: Option<Suspension>,
    /// When its key was barred.
    pub revoked_at: Option<UnixTime>,
    /// When everything but this record was deleted.
    pub removed_at: Option<UnixTime>,
    /// The node chosen to inherit its name.
    pub successor: Option<NodeId>,
    /// Serial number and expiry of its newest certificate.
    pub leaf: Option<(String, UnixTime)>,
    /// Its address when that certificate was issued, according to the journal.
    pub address: Option<IpAddr>,
    /// Certificates signed so far.
    pub issued: u64,
    /// The provisioning token that it was last provisioned with.
    pub provisioning_token: Option<AcceptedToken>,
    /// When it was released from its lapse, and the lapsed certificate.
    released: Option<(UnixTime, String)>,
    /// When a person last decided about it.
    acted_at: Option<UnixTime>,
}

/// Recent counts of rate-limited events.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rates {
    /// Nodes admitted or renamed by the journal alone.
    pub admissions: HourlyWindow,
    /// Node certificates signed.
    pub leaves: HourlyWindow,
    /// Keys barred by the journal alone.
    pub revocations: HourlyWindow,
    /// Certificates signed for the endpoint.
    pub endpoint: HourlyWindow,
    /// Marks of the journal.
    pub marks: HourlyWindow,
}

/// The ledger's current state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Records {
    lines: u64,
    last_at: Option<UnixTime>,
    root: Option<Digest>,
    nodes: BTreeMap<NodeId, NodeRecord>,
    names: BTreeMap<Hostname, NodeId>,
    /// Names given up in a rename, with their node and the expiry of its certificates for them.
    former: BTreeMap<Hostname, (NodeId, UnixTime)>,
    orphans: BTreeMap<NodeId, (String, UnixTime)>,
    endpoint: Option<(String, UnixTime)>,
    controllers: BTreeMap<Hostname, ControllerRecord>,
    directory: Option<UnixTime>,
    mark: Option<JournalMark>,
    acceptances: u64,
    torn: Option<(u64, UnixTime)>,
    people: RosterHistory,
    join_tokens: BTreeMap<Fingerprint, JoinTokenRecord>,
    shutdowns: BTreeMap<NodeId, Shutdown>,
    anchors: AuditAnchors,
    /// Orders that were carried out, and when.
    orders: BTreeMap<OrderId, UnixTime>,
    rates: Rates,
    restores: Vec<Restore>,
    fleet_changes: u64,
}

impl NodeRecord {
    /// Returns whether the lapse of its newest certificate was recently released.
    #[must_use]
    pub fn is_lapse_released(&self, now: UnixTime) -> bool {
        self.released.as_ref().is_some_and(|(at, released)| {
            now.since(*at) <= RELEASE_LIFETIME && self.leaf.as_ref().is_some_and(|(serial, _)| serial == released)
        })
    }

    /// Returns whether a person acted on it at or after this time, so that an earlier refusal may no longer apply.
    #[must_use]
    pub fn has_human_action_since(&self, at: UnixTime) -> bool {
        self.acted_at.is_some_and(|acted| acted >= at)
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

    /// Looks up a node that was ever admitted.
    #[must_use]
    pub fn node(&self, id: &NodeId) -> Option<&NodeRecord> {
        self.nodes.get(id)
    }

    /// Returns all nodes ever admitted, by id.
    pub fn nodes(&self) -> impl Iterator<Item = &NodeRecord> {
        self.nodes.values()
    }

    /// Returns the node that has this name. A removed node keeps its name until it is explicitly replaced at the
    /// worker.
    #[must_use]
    pub fn node_with_name(&self, name: &Hostname) -> Option<&NodeRecord> {
        self.names.get(name).and_then(|id| self.nodes.get(id))
    }

    /// Looks up a node by a typed id or name. A renamed node also matches its former name.
    #[must_use]
    pub fn find_by_name_or_id(&self, text: &str) -> Option<&NodeRecord> {
        let name = text.parse::<Hostname>().ok();
        let named = name.as_ref().and_then(|name| self.names.get(name).or_else(|| Some(&self.former.get(name)?.0)));
        // The id comes first, because a machine chooses its own name, which may be another node's id.
        let with_id = text.parse::<NodeId>().ok().and_then(|id| self.nodes.get(&id));
        with_id.or_else(|| self.nodes.get(named?))
    }

    /// Returns the node that was renamed from this name and the expiry of its certificate for it, if that is in the
    /// future. A name that its node has taken back is not a former one.
    #[must_use]
    pub fn node_with_former_name(&self, name: &Hostname, now: UnixTime) -> Option<(&NodeId, UnixTime)> {
        let (id, until) = self.former.get(name)?;
        (now <= *until && self.names.get(name) != Some(id)).then_some((id, *until))
    }

    /// Returns the node's name from before its last rename, unless a node has it now. Unlike the name's reservation,
    /// this does not expire, because a machine may never finish its rename.
    #[must_use]
    pub fn unused_former_name(&self, id: &NodeId) -> Option<&Hostname> {
        self.nodes.get(id)?.former_hostname.as_ref().filter(|name| !self.names.contains_key(*name))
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
        self.node(&fingerprint.node_id()).is_some_and(|node| node.revoked_at.is_some())
    }

    /// Returns whether no further node can be admitted: the signed lists have no room for its key, so it could never be
    /// barred.
    #[must_use]
    pub fn is_at_node_limit(&self) -> bool {
        self.nodes.len() >= LIST_ENTRIES_MAX
    }

    /// Returns the nodes in this journal whose keys are barred.
    pub fn revoked_nodes_in<'a>(&'a self, journal: &'a Journal) -> impl Iterator<Item = &'a NodeRecord> {
        let known = journal.machines.iter().filter_map(|machine| self.node(&machine.node_id));
        known.filter(|record| record.revoked_at.is_some())
    }

    /// Returns the journal's position when it was last seen or accepted.
    #[must_use]
    pub fn journal_mark(&self) -> Option<&JournalMark> {
        self.mark.as_ref()
    }

    /// Returns the anchors of the controller's audit log.
    #[must_use]
    pub fn audit_log_anchors(&self) -> &AuditAnchors {
        &self.anchors
    }

    /// How often the journal was accepted.
    #[must_use]
    pub fn journal_acceptance_count(&self) -> u64 {
        self.acceptances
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
            Entry::Issued { node, .. } => self.node(&node.node_id).is_some_and(|record| record.leaf.is_some()),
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
            Entry::Admitted { node, by } => self.apply_admission(at, node, *by)?,
            Entry::Issued { node, serial, not_after, address } => {
                let record = self.unrevoked_record_mut(node)?;
                if record.suspended.is_some() {
                    return Err("a certificate for a suspended node");
                }
                record.leaf = Some((serial.clone(), *not_after));
                record.address = *address;
                record.issued += 1;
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
            Entry::Suspended { node, needs_confirmation } => {
                let record = self.unrevoked_record_mut(node)?;
                if record.suspended.is_some() {
                    return Err("a node is suspended twice");
                }
                record.suspended = Some(Suspension { at, needs_confirmation: *needs_confirmation });
            }
            Entry::Resumed { node } => {
                let record = self.unrevoked_record_mut(node)?;
                record.suspended.take().ok_or("a resumed node was not suspended")?;
                record.acted_at = Some(at);
            }
            Entry::Barred { node, by } => {
                self.unrevoked_record_mut(node)?.revoked_at = Some(at);
                if *by == AuthorizedBy::Journal {
                    self.rates.revocations.push(at);
                }
            }
            Entry::Removed { node } => {
                let record = self.record_mut(node)?;
                if record.removed_at.replace(at).is_some() {
                    return Err("a node is removed twice");
                }
                // Older ledgers have no separate line for barring; this one meant both.
                record.revoked_at.get_or_insert(at);
            }
            Entry::Renamed { node, new, by } => self.apply_rename(at, node, new, *by)?,
            Entry::Replaced { node, successor } => self.apply_replacement(at, node, successor)?,
            Entry::LapseReleased { node, serial } => self.apply_lapse_release(at, node, serial)?,
            Entry::OwnerApproved { owner, role, key, roster, .. } => {
                self.people.add_member(owner, *role, *key, roster)?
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
            Entry::JoinTokenRevoked { token, order_id } => {
                let record = self.join_token_mut(token)?;
                record.changed_at = at;
                (record.is_revoked, record.revoked_by) = (true, order_id.or(record.revoked_by));
                self.orders.extend(order_id.map(|id| (id, at)));
            }
            Entry::JoinTokenUsed { token, node } => self.apply_token_use(at, token, node)?,
            Entry::ProvisioningTokenAccepted { node, token, sha256 } => {
                self.join_token_mut(token)?;
                let accepted = AcceptedToken { join_token: *token, sha256: *sha256, at };
                self.unrevoked_record_mut(node)?.provisioning_token = Some(accepted);
            }
            Entry::ProvisioningShutDown { node, token, reason } => {
                let shutdown = Shutdown { node: node.clone(), join_token: *token, reason: reason.clone() };
                self.shutdowns.insert(node.node_id.clone(), shutdown);
            }
            Entry::ProvisioningAllowed { node } => {
                self.shutdowns.remove(&node.node_id).ok_or("an allowed machine was not shut down")?;
            }
            Entry::JournalSeen(mark) => {
                if self.mark.is_some_and(|known| mark.generation < known.generation) {
                    return Err("the journal went back");
                }
                self.mark = Some(*mark);
                self.rates.marks.push(at);
            }
            Entry::JournalAccepted(mark) => {
                self.mark = Some(*mark);
                self.acceptances += 1;
            }
            Entry::AuditAnchored(chain) => self.anchors.append(at, *chain)?,
            Entry::AuditAccepted(chain) => self.anchors.reset_to(at, *chain),
            Entry::WorkerKeyReplaced { .. } => {
                self.people.allow_lower_version();
                self.rates.endpoint = HourlyWindow::default();
            }
            Entry::Restored { backup_at, audit } => {
                // The restored controller has a new key, which must not wait for the hourly limit.
                (self.mark, self.rates.endpoint) = (None, HourlyWindow::default());
                audit.iter().for_each(|chain| self.anchors.reset_to(at, *chain));
                // The signed list needs ascending times.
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
        match effect {
            OrderEffect::Admit { replaces: None } => self.apply_admission(at, node, AuthorizedBy::Owner)?,
            OrderEffect::Admit { replaces: Some(id) } => {
                // Validate the new node first, so that a line is applied entirely or not at all.
                self.check_admissible(at, node)?;
                let before = self.nodes.get(id).map(|record| record.names.clone());
                let before = before.filter(|before| before.hostname == node.hostname);
                self.apply_replacement(
                    at,
                    &before.ok_or("a name is taken from a node that does not have it")?,
                    &node.node_id,
                )?;
                self.apply_admission(at, node, AuthorizedBy::Owner)?;
            }
            OrderEffect::Release { serial } => self.apply_lapse_release(at, node, serial)?,
            OrderEffect::Bar => {
                let record = self.unrevoked_record_mut(node)?;
                (record.revoked_at, record.acted_at) = (Some(at), Some(at));
            }
            OrderEffect::Note => drop(self.record_mut(node)?),
        }
        self.orders.insert(by.order_id, at);
        Ok(())
    }

    fn join_token_mut(&mut self, token: &Fingerprint) -> Result<&mut JoinTokenRecord, &'static str> {
        self.join_tokens.get_mut(token).ok_or("the join token was never created")
    }

    fn apply_token_use(&mut self, at: UnixTime, token: &Fingerprint, node: &NodeNames) -> ApplyResult {
        let record = self.join_token_mut(token)?;
        if record.is_revoked || record.is_used_up() {
            return Err("a join token is used after it has ended");
        }
        self.apply_admission(at, node, AuthorizedBy::JoinToken)?;
        let record = self.join_token_mut(token)?;
        record.nodes.push(node.node_id.clone());
        record.changed_at = at;
        Ok(())
    }

    fn apply_lapse_release(&mut self, at: UnixTime, node: &NodeNames, serial: &str) -> ApplyResult {
        let record = self.unrevoked_record_mut(node)?;
        if record.leaf.as_ref().is_none_or(|(newest, _)| newest != serial) {
            return Err("a released lapse is not for the newest certificate");
        }
        (record.released, record.acted_at) = (Some((at, serial.to_owned())), Some(at));
        Ok(())
    }

    /// Checks that a node can be admitted, except for who has its name.
    fn check_admissible(&self, at: UnixTime, names: &NodeNames) -> ApplyResult {
        if names.fingerprint.node_id() != names.node_id {
            return Err("a node id does not match its key");
        }
        if self.nodes.contains_key(&names.node_id) {
            return Err("a node is admitted twice");
        }
        if self.node_with_former_name(&names.hostname, at).is_some() {
            return Err("another node has a certificate for this name");
        }
        Ok(())
    }

    fn apply_admission(&mut self, at: UnixTime, names: &NodeNames, by: AuthorizedBy) -> ApplyResult {
        self.check_admissible(at, names)?;
        if self.node_with_name(&names.hostname).is_some_and(|owner| owner.successor.as_ref() != Some(&names.node_id)) {
            return Err("a name is given twice");
        }
        // After `rekey`, the machine still has the token, which may have expired.
        let provisioning_token = self.node_with_name(&names.hostname).and_then(|replaced| replaced.provisioning_token);
        self.shutdowns.remove(&names.node_id);
        self.former.remove(&names.hostname);
        self.names.insert(names.hostname.clone(), names.node_id.clone());
        if by == AuthorizedBy::Journal {
            self.rates.admissions.push(at);
        }
        let record = NodeRecord {
            names: names.clone(),
            former_hostname: None,
            admitted_at: at,
            by,
            suspended: None,
            revoked_at: None,
            removed_at: None,
            successor: None,
            leaf: None,
            address: None,
            issued: 0,
            provisioning_token,
            released: None,
            acted_at: (by != AuthorizedBy::Journal).then_some(at),
        };
        self.nodes.insert(names.node_id.clone(), record);
        Ok(())
    }

    fn apply_rename(&mut self, at: UnixTime, node: &NodeNames, new_name: &Hostname, by: AuthorizedBy) -> ApplyResult {
        if self.node_with_name(new_name).is_some() {
            return Err("a name is given twice");
        }
        if self.node_with_former_name(new_name, at).is_some_and(|(owner, _)| *owner != node.node_id) {
            return Err("another node has a certificate for this name");
        }
        let record = self.unrevoked_record_mut(node)?;
        if record.suspended.is_some() {
            return Err("a suspended node is renamed");
        }
        let until = record.leaf.as_ref().map(|(_, not_after)| *not_after);
        record.former_hostname = Some(std::mem::replace(&mut record.names.hostname, new_name.clone()));
        record.acted_at = if by == AuthorizedBy::Operator { Some(at) } else { record.acted_at };
        self.names.remove(&node.hostname);
        self.names.insert(new_name.clone(), node.node_id.clone());
        self.former.retain(|_, (_, until)| at <= *until);
        if let Some(until) = until {
            // It may have had this name before, with a certificate that expires later.
            let reservation = self.former.entry(node.hostname.clone()).or_insert_with(|| (node.node_id.clone(), until));
            reservation.1 = reservation.1.max(until);
        }
        if by == AuthorizedBy::Journal {
            self.rates.admissions.push(at);
        }
        Ok(())
    }

    fn apply_replacement(&mut self, at: UnixTime, node: &NodeNames, successor: &NodeId) -> ApplyResult {
        if *successor == node.node_id || self.nodes.contains_key(successor) {
            return Err("a name passes to an existing node");
        }
        if self.names.get(&node.hostname) != Some(&node.node_id) {
            return Err("a node gives up a name that it does not have");
        }
        let record = self.record_mut(node)?;
        record.revoked_at.get_or_insert(at);
        record.successor = Some(successor.clone());
        Ok(())
    }

    fn unrevoked_record_mut(&mut self, names: &NodeNames) -> Result<&mut NodeRecord, &'static str> {
        let record = self.record_mut(names)?;
        if record.revoked_at.is_some() {
            return Err("the node's key is barred");
        }
        Ok(record)
    }

    fn record_mut(&mut self, names: &NodeNames) -> Result<&mut NodeRecord, &'static str> {
        match self.nodes.get_mut(&names.node_id) {
            Some(record) if record.names == *names => Ok(record),
            Some(_) => Err("a node changes its key or name"),
            None => Err("the node was never admitted"),
        }
    }
}
