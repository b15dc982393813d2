//! Tracks the programs that a crash plan killed, until their host restarts them.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use tokio::sync::Notify;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Program {
    Agent,
    Controller,
    Worker,
}

impl Program {
    pub(crate) const fn as_str(self) -> &'static str {
        match self {
            Self::Agent => "agent",
            Self::Controller => "controller",
            Self::Worker => "worker",
        }
    }
}

/// Shared by the hosts and the plan, which is called on any thread.
#[derive(Debug)]
pub(crate) struct CrashTracker {
    dead: Mutex<BTreeSet<Program>>,
    /// Set while the story itself, not a program, accesses a file.
    untracked: AtomicBool,
    agent_dies: Arc<Notify>,
}

impl CrashTracker {
    pub(super) fn new(agent_dies: Arc<Notify>) -> Self {
        Self { dead: Mutex::new(BTreeSet::new()), untracked: AtomicBool::new(false), agent_dies }
    }

    /// The program does nothing more until its host restarts it.
    pub(crate) fn kill(&self, program: Program) {
        self.dead.lock().unwrap_or_else(PoisonError::into_inner).insert(program);
        if program == Program::Agent {
            self.agent_dies.notify_one();
        }
    }

    pub(crate) fn is_dead(&self, program: Program) -> bool {
        self.dead.lock().unwrap_or_else(PoisonError::into_inner).contains(&program)
    }

    pub(crate) fn revive(&self, program: Program) {
        self.dead.lock().unwrap_or_else(PoisonError::into_inner).remove(&program);
    }

    /// Runs `act` without counting its steps as a program's.
    pub(crate) fn run_untracked<T>(&self, act: impl FnOnce() -> T) -> T {
        let before = self.untracked.swap(true, Ordering::SeqCst);
        let done = act();
        self.untracked.store(before, Ordering::SeqCst);
        done
    }

    pub(crate) fn is_untracked(&self) -> bool {
        self.untracked.load(Ordering::SeqCst)
    }
}
