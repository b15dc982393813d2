//! Files of listings: a line such as `root@site$ luciactl nodes --json`, then what that command showed.

use std::fs;
use std::path::Path;
use std::process::Output;

/// Follows the output of a command that did not exit with 0.
const STATUS_PREFIX: &str = "exit status ";

pub(crate) struct Command {
    pub(crate) user: String,
    pub(crate) machine: String,
    pub(crate) words: Vec<String>,
}

impl Command {
    pub(crate) fn parse(line: &str) -> Option<Self> {
        let (prompt, words) = line.split_once("$ ").filter(|(prompt, _)| !prompt.contains([' ', '"']))?;
        let (user, machine) = prompt.split_once('@')?;
        Some(Self { user: user.into(), machine: machine.into(), words: words.split(' ').map(Into::into).collect() })
    }
}

/// What a command showed.
#[derive(Debug)]
pub(crate) struct Screen {
    pub(crate) output: String,
    pub(crate) errors: String,
    pub(crate) status: Option<i32>,
}

impl From<Output> for Screen {
    fn from(Output { status, stdout, stderr }: Output) -> Self {
        let [output, errors] = [stdout, stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
        Self { output, errors, status: status.code() }
    }
}

impl Screen {
    #[track_caller]
    pub(crate) fn assert_success(self) -> String {
        assert_eq!(self.status, Some(0), "{}{}", self.output, self.errors);
        self.output
    }
}

/// Returns each command line with its screen.
pub(crate) fn read(file: &Path) -> Vec<(String, Screen)> {
    let mut listings = Vec::new();
    for line in fs::read_to_string(file).unwrap().lines() {
        if Command::parse(line).is_some() {
            listings.push((line.to_owned(), Screen { output: String::new(), errors: String::new(), status: Some(0) }));
            continue;
        }
        let (_, screen) = listings.last_mut().unwrap();
        match line.strip_prefix(STATUS_PREFIX) {
            Some(status) => screen.status = status.parse().ok(),
            None => screen.output += &format!("{line}\n"),
        }
    }
    assert!(!listings.is_empty(), "{} has no command", file.display());
    listings
}

/// Runs the commands of a file, and writes what they show into it.
#[allow(dead_code, reason = "only tests/stored/make.rs records")]
pub(crate) fn record(file: &Path, run: impl Fn(&str) -> Screen) {
    let show = |(command, _): (String, Screen)| {
        let Screen { output, errors, status } = run(&command);
        assert!(!output.is_empty(), "{command} shows nothing: {errors}");
        let status = if status == Some(0) { String::new() } else { format!("{STATUS_PREFIX}{}\n", status.unwrap()) };
        format!("{command}\n{}\n{status}", output.trim_end())
    };
    fs::write(file, read(file).into_iter().map(show).collect::<String>()).unwrap();
}
