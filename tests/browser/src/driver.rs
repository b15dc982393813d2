//! chromedriver, which listens on loopback and takes one command per connection.

use std::io::{self, BufRead as _, BufReader, Lines, Read as _, Write as _};
use std::net::{Ipv4Addr, TcpStream};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};

use serde_json::Value;

use crate::{BrowserError, TIMEOUT, refused};

/// The largest response is a trace log.
const ANSWER_MAX: usize = 256 << 20;
const START_ATTEMPTS: u8 = 4;

/// The running driver, killed on drop.
#[derive(Debug)]
pub(crate) struct Driver {
    child: Child,
    port: u16,
    /// Kept open, because the driver exits if it cannot write.
    _stdout: Lines<BufReader<ChildStdout>>,
}

impl Driver {
    /// Starts the driver. Its browser uses the same home.
    pub(crate) fn start(home: &Path) -> Result<Self, BrowserError> {
        // It takes a free IPv6 port, and exits if the IPv4 port with that number is in use.
        (1..START_ATTEMPTS).find_map(|_| Self::try_start(home).ok()).map_or_else(|| Self::try_start(home), Ok)
    }

    #[expect(
        clippy::disallowed_methods,
        reason = "the one site of this crate that starts a program, which is its matter"
    )]
    fn try_start(home: &Path) -> Result<Self, BrowserError> {
        let not_started = |err| BrowserError::NotStarted { err };
        let mut child = Command::new("chromedriver")
            .arg("--port=0")
            .env("HOME", home)
            .env_remove("XDG_DATA_HOME")
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .map_err(not_started)?;
        let silent = || not_started(io::Error::other("it does not say on which port it is"));
        let mut stdout = BufReader::new(child.stdout.take().ok_or_else(silent)?).lines();
        // It also prints the requested port, which is 0.
        let port = stdout.by_ref().map_while(Result::ok).find_map(|line| {
            line.rsplit_once("on port ")?.1.trim_end_matches('.').parse().ok().filter(|port| *port != 0)
        });
        let driver = Self { child, port: port.unwrap_or_default(), _stdout: stdout };
        if port.is_some() { Ok(driver) } else { Err(silent()) }
    }

    /// Sends one command and returns its value, or fails if that is an error.
    pub(crate) fn send(&self, method: &str, path: &str, body: &Value) -> Result<Value, BrowserError> {
        let command = format!("{method} {path}");
        let answer = self.exchange(method, path, body);
        let mut answer = answer.map_err(|err| BrowserError::NoResponse { command: command.clone(), err })?;
        let value = answer.get_mut("value").map(Value::take).unwrap_or_default();
        if value.get("error").is_some_and(Value::is_string) { Err(refused(&command, &value)) } else { Ok(value) }
    }

    fn exchange(&self, method: &str, path: &str, body: &Value) -> io::Result<Value> {
        let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, self.port))?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        let body = if method == "POST" { body.to_string() } else { String::new() };
        let head = format!(
            "{method} {path} HTTP/1.1\r\nHost: 127.0.0.1:{}\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\
             Connection: close\r\n\r\n",
            self.port,
            body.len()
        );
        stream.write_all(head.as_bytes())?;
        stream.write_all(body.as_bytes())?;
        let mut reader = BufReader::new(stream);
        let mut length = 0;
        loop {
            let mut line = String::new();
            reader.read_line(&mut line)?;
            let lower = line.trim_end().to_ascii_lowercase();
            if let Some(value) = lower.strip_prefix("content-length:") {
                length = value.trim().parse().map_err(io::Error::other)?;
            }
            if lower.is_empty() {
                break;
            }
        }
        if length > ANSWER_MAX {
            return Err(io::Error::other(format!("an answer of {length} bytes")));
        }
        let mut bytes = vec![0; length];
        reader.read_exact(&mut bytes)?;
        Ok(serde_json::from_slice(&bytes)?)
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        // This also ends its browser.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
