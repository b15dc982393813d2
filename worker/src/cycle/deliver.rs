//! Delivers answers to the directory shared with the controller. An obstructed answer neither delays others nor stops
//! the worker; a disk failure does.

use lucia_durable::{FileName, PrivateDir, WriteError};

use super::error::CycleError;
use crate::error_chain;
use crate::queue::ANSWER_MODE;

/// Maximum undelivered answers reported per turn.
const UNDELIVERED_MAX: usize = 8;

/// Writes answers for the controller, adding any failures to `undelivered`.
pub(super) fn write_answers(
    dir: &PrivateDir,
    answers: &[(FileName, Vec<u8>)],
    undelivered: &mut Vec<String>,
) -> Result<(), CycleError> {
    match dir.replace_all(answers, ANSWER_MODE) {
        Err(error) if error.is_obstructed() => {}
        other => return other.map_err(CycleError::Write),
    }
    for (name, bytes) in answers {
        tolerate_obstructed_write(dir.replace(name, bytes, ANSWER_MODE), undelivered)?;
    }
    Ok(())
}

pub(super) fn delete_answer(
    dir: &PrivateDir,
    name: &FileName,
    undelivered: &mut Vec<String>,
) -> Result<(), CycleError> {
    tolerate_obstructed_write(dir.remove_if_exists(name).map(drop), undelivered)
}

fn tolerate_obstructed_write(
    write_result: Result<(), WriteError>,
    undelivered: &mut Vec<String>,
) -> Result<(), CycleError> {
    match write_result {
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
