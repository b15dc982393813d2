//! The built agent, from outside.

#![expect(clippy::disallowed_methods, clippy::unwrap_used, reason = "a test of the program has to start it")]

mod cli;

mod system {
    mod why;
}
