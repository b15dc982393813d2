//! Delivers answers to the directory shared with the controller. An obstructed answer neither delays others nor stops
//! the worker; a disk failure does.

use lucia_durable::{FileName, PrivateDir, WriteError};

use super::error::CycleError;
use crate::error_chain;
use crate::queue::ANSWER_MODE;

/// Maximum undelivered answers reported per turn.
const UNDELIVERED_MAX: usize = 8;

/// Writes answers for the controller, adding any failures to `undelivered`.
pub(super) fn deliver(
    dir: &PrivateDir,
    answers: &[(FileName, Vec<u8>)],
    undelivered: &mut Vec<String>,
) -> Result<(), CycleError> {
    match dir.replace_all(answers, ANSWER_MODE) {
        Err(error) if error.is_obstructed() => {}
        other => return other.map_err(CycleError::Write),
    }
    for (name, bytes) in answers {
        collect_obstruction(dir.replace(name, bytes, ANSWER_MODE), undelivered)?;
    }
    Ok(())
}

/// Deletes an answer.
pub(super) fn withdraw(dir: &PrivateDir, name: &FileName, undelivered: &mut Vec<String>) -> Result<(), CycleError> {
    collect_obstruction(dir.remove(name).map(drop), undelivered)
}

fn collect_obstruction(written: Result<(), WriteError>, undelivered: &mut Vec<String>) -> Result<(), CycleError> {
    match written {
        // The controller can cause any number of these; the first few are enough to diagnose it.
        Err(error) if error.is_obstructed() => {
            if undelivered.len() < UNDELIVERED_MAX {
                undelivered.push(error_chain(&error));
            }
            Ok(())
        }
        other => other.map_err(CycleError::Write),
    }
}
