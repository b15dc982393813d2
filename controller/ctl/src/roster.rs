//! Verifies the roster on an owner's machine. It must be signed by a worker in the pinned root's bundle, and neither
//! roster nor bundle may be older than the newest seen here.

use std::path::{Path, PathBuf};

use lucia_people::api::owner_api::RosterView;
use lucia_people::rights::Rights;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::text::{error_chain, escape};
use lucia_proto::base::time::UnixTime;
use lucia_proto::files::maintenance::Restore;
use lucia_proto::orders::OrderKind;
use lucia_proto::owners::owner::{Owner, OwnerName};
use lucia_proto::owners::policy::Rule;
use lucia_proto::owners::roster::{self, RosterError, SignedRoster, TakenRoster, VerifiedRoster};
use lucia_proto::owners::rules::AccessRule;
use lucia_proto::pki::bundle::{BundleError, CaCutoff, SignedBundle, VerifiedBundle};
use lucia_proto::register::RegisterError;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::call_error::VERSION_HINT;
use crate::client::{CUTOFF_NOTE, OwnerIdentity};
use crate::files::{self, DirectoryLock, FileError};
use crate::output::print_note;
use crate::problem::{FAILED, REFUSED, problems};

/// A mark holds a version, a hash and the signer, in about 230 bytes.
const MARK_MAX: usize = 512;
/// The name of the roster's mark beside the key, followed by the fleet. A mark without a fleet predates per-fleet
/// marks.
const NOTE: &str = "roster";
/// The name of the bundle's mark.
const BUNDLE_NOTE: &str = "bundle";
/// The note that has the time of the last restore which this owner was shown.
const RESTORE_NOTE: &str = "restore";

problems! {
    /// Why the roster is rejected, or does not allow signing.
    pub(crate) enum RosterProblem {
        None = "", FAILED, ["the fleet has no roster yet: run luciactl login, then approve the first owner on the worker's host"];
        NoBundle = "bundle_missing", FAILED, ["cannot verify the roster: the controller sent it without the bundle"],
            ["check the controller on its host: lucia-controller doctor"];
        Bundle(why: BundleError) = "bundle_invalid", FAILED,
            ["cannot verify the roster: {}. The controller is compromised, or this context has another fleet's \
                 root certificate", error_chain(why)];
        OldBundle(why: BundleError) = old_bundle_code(why), FAILED,
            ["cannot verify the roster: {why}. An outdated bundle could make a retired worker key valid again."],
            ["Make sure the controller has the current bundle (see lucia-enrollment-worker status). If the site \
                 was restored from a backup, run on its host: lucia-enrollment-worker ca renew --revoke --root-key FILE"];
        Roster(why: RosterError) = roster_error_code(why), FAILED,
            ["cannot verify the roster: {}. It was modified, or a newer one is being withheld", escape(&error_chain(why))];
        Mark(error: FileError) = "", FAILED, ["cannot record the latest version seen: {error}"], ["{}", error.hint()];
        Strange(why: String) = "", FAILED, ["cannot parse the roster ({why})"], ["{VERSION_HINT}"];
        Register(why: RegisterError) = "", FAILED, ["{why}"];
        NotIn = "not_in_roster", REFUSED, ["nothing was done: this context's key is not in the roster."],
            ["Run your luciactl login command again, or use another context (see \
                 luciactl account context list)"];
        Viewer(name: OwnerName) = "role_required", REFUSED,
            ["nothing was done: {name} is a viewer, and cannot sign orders."],
            ["Ask an owner to do this, or to allow it; see luciactl account owners"];
        OwnersOnly(kind: OrderKind) = "role_required", REFUSED,
            ["nothing was done: only owners can sign {} orders", kind.as_str()], ["ask an owner; see luciactl account owners"];
        NotPermitted(name: OwnerName, missing: String, rules: String) = "not_permitted", REFUSED,
            ["nothing was done: {name} has no rule that allows {missing}. {rules}"],
            ["ask an owner to give this order, or to add a rule on the site's host; see lucia-enrollment-worker owner allow --help"];
        Forbidden(kind: OrderKind) = "kind_forbidden", REFUSED,
            ["nothing was done: the fleet's policy forbids {} orders", kind.as_str()],
            ["to allow them, run on the worker's host: lucia-enrollment-worker roster policy set {}=allow", kind.as_str()];
    }
}

impl RosterProblem {
    pub(crate) fn not_permitted(rights: &Rights, missing: String) -> Self {
        let describe = |rule: &AccessRule| {
            format!("{} on {} ({})", rule.describe_permissions(), rule.describe_nodes(), rule.describe_end(rights.now))
        };
        let rules = Vec::from_iter(rights.person.rules.iter().map(describe)).join("; ");
        Self::NotPermitted(rights.person.name.clone(), missing, format!("The rules are: {rules}"))
    }
}

const fn old_bundle_code(error: &BundleError) -> &'static str {
    if matches!(error, BundleError::Conflict { .. }) { "bundle_conflict" } else { "bundle_older" }
}

const fn roster_error_code(error: &RosterError) -> &'static str {
    match error {
        RosterError::Signature => "roster_signature_invalid",
        RosterError::OtherFleet(_) => "other_fleet",
        RosterError::Older { .. } | RosterError::OlderBundle { .. } => "roster_older",
        RosterError::Conflict { .. } => "roster_conflict",
        _ => "roster_invalid",
    }
}

pub(crate) fn check_policy_allows(roster: &VerifiedRoster, kind: OrderKind) -> Result<(), RosterProblem> {
    match roster.policy().effective_rule(kind) {
        Rule::Allow | Rule::TwoOwners => Ok(()),
        Rule::Forbid => Err(RosterProblem::Forbidden(kind)),
    }
}

/// Verifies the roster, checks that neither it nor its bundle is older than one seen before, and records both.
pub(crate) fn verify_and_record(
    signed: Option<&SignedRoster>,
    bundle: Option<&SignedBundle>,
    me: &OwnerIdentity,
) -> Result<(VerifiedBundle, VerifiedRoster), RosterProblem> {
    let (signed, bundle) = (signed.ok_or(RosterProblem::None)?, bundle.ok_or(RosterProblem::NoBundle)?);
    let bundle = verify_and_record_bundle(bundle, me)?;
    let roster = signed.verify(&bundle, &me.fleet_digest()).map_err(RosterProblem::Roster)?;
    advance_high_water_mark(
        &me.fleet_note_path(NOTE),
        Some(me.note_path(NOTE)),
        &roster.high_water_mark(),
        |current: Option<&TakenRoster>| {
            roster::accept_unless_rollback(current, roster.clone(), &bundle).map(drop).map_err(RosterProblem::Roster)
        },
    )?;
    if let Some((owner, _)) = roster.find_owner_key(&me.key.public().fingerprint()) {
        me.record_owner(&owner.id).map_err(RosterProblem::Mark)?;
    }
    Ok((bundle, roster))
}

/// Returns this key's owner in the roster; `None` also if there is no roster yet.
pub(crate) fn find_own_entry(view: &RosterView, me: &OwnerIdentity) -> Result<Option<Owner>, RosterProblem> {
    let roster =
        view.roster.as_ref().map(|signed| verify_and_record(Some(signed), view.bundle.as_ref(), me)).transpose()?;
    Ok(roster.and_then(|(_, roster)| Some(roster.find_owner_key(&me.key.public().fingerprint())?.0.clone())))
}

/// Verifies a bundle, checks that it is not older than one seen before, and records it. The root signed it, so it is
/// valid regardless of what accompanies it.
pub(crate) fn verify_and_record_bundle(
    signed: &SignedBundle,
    me: &OwnerIdentity,
) -> Result<VerifiedBundle, RosterProblem> {
    let bundle = signed.verify(&me.root).map_err(RosterProblem::Bundle)?;
    if bundle.bundle().ca_cutoff() != CaCutoff::NONE {
        record_if_later(&me.fleet_note_path(CUTOFF_NOTE), &bundle.bundle().ca_cutoff())?;
    }
    let (file, offered) = (me.fleet_note_path(BUNDLE_NOTE), BundleMark::from_bundle(&bundle));
    advance_high_water_mark(&file, None, &offered, |current| {
        let taken = current.map_or(Ok(()), |current| current.check_no_rollback(&offered));
        taken.map_err(RosterProblem::OldBundle)
    })?;
    Ok(bundle)
}

/// Identifies a bundle that the root signed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct BundleMark {
    version: u64,
    /// The hash of its payload.
    sha256: Digest,
}

impl BundleMark {
    fn from_bundle(bundle: &VerifiedBundle) -> Self {
        Self { version: bundle.bundle().version, sha256: Digest::of(bundle.signed().parts().payload()) }
    }

    /// Accepts a higher version, or the identical bundle.
    fn check_no_rollback(&self, offered: &Self) -> Result<(), BundleError> {
        if offered.version < self.version {
            Err(BundleError::Older { current: self.version, offered: offered.version })
        } else if offered.version == self.version && offered.sha256 != self.sha256 {
            Err(BundleError::Conflict { version: self.version })
        } else {
            Ok(())
        }
    }
}

/// Records `offered` unless the note has that value or a later one. Returns whether it was new.
fn record_if_later<M: Serialize + DeserializeOwned + Ord>(file: &Path, offered: &M) -> Result<bool, RosterProblem> {
    let is_later = || Ok(files::read_note(file, MARK_MAX).map_err(RosterProblem::Mark)?.as_ref() < Some(offered));
    if !is_later()? {
        return Ok(false);
    }
    let lock = DirectoryLock::acquire_for(file).map_err(RosterProblem::Mark)?;
    is_later()?
        .then(|| lock.write_note(file, offered).map_err(RosterProblem::Mark))
        .transpose()
        .map(|new| new.is_some())
}

#[derive(PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct ShownRestore {
    restored_at: UnixTime,
}

pub(crate) fn announce_restore_once(restore: &Restore, me: &OwnerIdentity) -> Result<(), RosterProblem> {
    let Restore { restored_at, backup_at, .. } = *restore;
    if record_if_later(&me.fleet_note_path(RESTORE_NOTE), &ShownRestore { restored_at })? {
        print_note(&format!(
            "Note: at {restored_at} the site was restored from a backup of {backup_at}, and may have forgotten what happened \
             in between. Check luciactl keys list, luciactl account token list and luciactl account passkey list."
        ));
    }
    Ok(())
}

pub(crate) fn read_mark<M: DeserializeOwned>(file: &Path) -> Result<Option<M>, RosterProblem> {
    files::read_note(file, MARK_MAX).map_err(RosterProblem::Mark)
}

/// Records `offered` if `check_no_rollback` allows it to replace the current mark. A concurrent run checks against what the first
/// one recorded, so a mark never moves backward.
pub(crate) fn advance_high_water_mark<M: Serialize + DeserializeOwned + PartialEq>(
    file: &Path,
    legacy_file: Option<PathBuf>,
    offered: &M,
    mut check_successor: impl FnMut(Option<&M>) -> Result<(), RosterProblem>,
) -> Result<(), RosterProblem> {
    let mut is_noted =
        |current: Option<M>| check_successor(current.as_ref()).map(|()| current.as_ref() == Some(offered));
    // Most runs see nothing new and need no lock.
    if is_noted(read_mark(file)?)? {
        return Ok(());
    }
    let lock = DirectoryLock::acquire_for(file).map_err(RosterProblem::Mark)?;
    is_noted(match (read_mark(file)?, legacy_file) {
        (None, Some(former)) => read_mark(&former)?,
        (current, _) => current,
    })?;
    lock.write_note(file, offered).map_err(RosterProblem::Mark)
}
