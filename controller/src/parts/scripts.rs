//! Scripts saved by name. Nothing here checks a role: callers show them to owners and the operator only.

use std::sync::{Arc, Mutex};

use lucia_people::api::audit::AuditVia;
use lucia_people::api::scripts::{
    AuditedScript, SCRIPTS_MAX, ScriptForm, ScriptLine, ScriptName, ScriptView, ScriptsView, SeenScript,
};
use lucia_people::text::display::actor_display_name;
use lucia_proto::base::actions::AuditAction;
use lucia_proto::base::bounded::{Label, Version};
use lucia_proto::base::code::Code;
use lucia_proto::base::time::Clock;

use super::audit::{Audit, AuditedChange, Requester};
use crate::lock::lock;
use crate::refusal::Refusal;
use crate::store::table::{CachedTable, ScriptRow};

/// The saved scripts.
pub struct SavedScripts {
    clock: Arc<dyn Clock>,
    audit: Arc<Audit>,
    table: Mutex<CachedTable<ScriptRow>>,
}

impl SavedScripts {
    pub(super) fn new(clock: Arc<dyn Clock>, audit: Arc<Audit>, table: CachedTable<ScriptRow>) -> Self {
        Self { clock, audit, table: Mutex::new(table) }
    }

    /// Lists all scripts by name, without their text.
    pub fn all(&self) -> ScriptsView {
        ScriptsView {
            scripts: lock(&self.table).rows().iter().map(|(name, row)| script_view(name, row).line).collect(),
        }
    }

    /// Returns one script.
    ///
    /// # Errors
    /// `script_not_found`.
    pub fn get(&self, name: &ScriptName) -> Result<ScriptView, Refusal> {
        lock(&self.table)
            .rows()
            .get(name)
            .map(|row| script_view(name, row))
            .ok_or_else(|| script_not_found_refusal(name))
    }

    /// Saves a script, replacing one of the same name.
    ///
    /// # Errors
    /// `invalid_onboarding_request` for a script that cannot be run, or that would replace a version which the caller
    /// has not seen; `registry_full`, `persistence_failed`.
    pub fn save(
        &self,
        ScriptForm { name, interpreter, script, seen }: ScriptForm,
        requester: &Requester,
    ) -> Result<ScriptView, Refusal> {
        interpreter
            .check_reads_as_shown(script.as_str())
            .map_err(|why| Refusal::invalid_input(format!("script: cannot save {name}: {why}")))?;
        let audited = Some(AuditedScript { name: name.clone(), sha256: script.sha256() });
        let mut table = lock(&self.table);
        self.audit.run_audited(
            requester,
            &AuditedChange { script: audited, ..AuditedChange::new(AuditAction::ScriptSaved, None) },
            || {
                if table.rows().len() >= SCRIPTS_MAX && !table.rows().contains_key(&name) {
                    let message = format!("At most {SCRIPTS_MAX} scripts can be saved. Remove one first.");
                    return Err(Refusal::new(Code::RegistryFull, message));
                }
                if let Some(row) =
                    table.rows().get(&name).filter(|row| (row.interpreter, &row.script) != (interpreter, &script))
                {
                    check_seen(&name, row, seen, requester)?;
                }
                let saved_by = Label::from_str_lossy(&requester.to_event_actor().to_string())
                    .ok_or_else(|| Refusal::invalid_input("The caller has no name."))?;
                let row =
                    ScriptRow { schema_version: Version, interpreter, script, saved_at: self.clock.now(), saved_by };
                let saved = script_view(&name, &row);
                table.put(name, row).map_err(Refusal::persistence_failed)?;
                Ok(saved)
            },
        )
    }

    /// Deletes a script. Orders that ran it keep their own copy.
    ///
    /// # Errors
    /// `script_not_found`, `persistence_failed`.
    pub fn delete(&self, name: &ScriptName, requester: &Requester) -> Result<(), Refusal> {
        let mut table = lock(&self.table);
        let script =
            table.rows().get(name).map(|row| AuditedScript { name: name.clone(), sha256: row.script.sha256() });
        let act = AuditedChange { script, ..AuditedChange::new(AuditAction::ScriptRemoved, None) };
        self.audit.run_audited(requester, &act, || match act.script {
            Some(_) => table.delete(name).map_err(Refusal::persistence_failed),
            None => Err(script_not_found_refusal(name)),
        })
    }
}

/// Refuses to replace `saved` unless the caller has seen it.
fn check_seen(
    name: &ScriptName,
    saved: &ScriptRow,
    seen: Option<SeenScript>,
    requester: &Requester,
) -> Result<(), Refusal> {
    let is_page = matches!(requester, Requester::Owner { via: AuditVia::Session, .. });
    // luciactl remembers versions for one computer only, and its owner may have saved this one from another.
    let is_exempt = !is_page && (seen.is_none() || saved.saved_by.as_str() == requester.to_event_actor().to_string());
    if is_exempt || seen == Some(SeenScript::new(saved.interpreter, saved.script.sha256())) {
        return Ok(());
    }
    let reason = format!(
        "{} has saved a version of {name} that you have not seen.",
        actor_display_name(saved.saved_by.as_str())
    );
    Err(Refusal::invalid_input(if is_page {
        format!("seen: {reason}")
    } else {
        format!("Not saved: {reason} Read it with luciactl orders script show {name}. To replace it, add --force.")
    }))
}

fn script_view(name: &ScriptName, row: &ScriptRow) -> ScriptView {
    let line = ScriptLine {
        name: name.clone(),
        interpreter: row.interpreter,
        sha256: row.script.sha256(),
        bytes: row.script.as_str().len() as u64,
        saved_at: row.saved_at,
        saved_by: row.saved_by.clone(),
    };
    ScriptView { line, script: row.script.clone() }
}

fn script_not_found_refusal(name: &ScriptName) -> Refusal {
    Refusal::new(Code::ScriptNotFound, format!("No script is saved as {name}."))
}
