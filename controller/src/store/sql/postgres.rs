//! PostgreSQL. The client runs on a thread of its own, and callers wait for it with a deadline, because a server that
//! is frozen or cut off reports no error.

use std::future::poll_fn;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use futures_util::future::try_join_all;
use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_daemon::text_file;
use lucia_daemon::tls::{PeerTrust, client_config_with_roots, peer_client_config};
use rustls::RootCertStore;
use tokio::runtime::{Handle, Runtime};
use tokio::task::AbortHandle;
use tokio_postgres::config::{LoadBalanceHosts, TargetSessionAttrs};
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{AsyncMessage, Client, Row};
use tokio_postgres_rustls::MakeRustlsConnect;
use zeroize::Zeroizing;

use super::driver::{CommitError, Dialect, Driver, SqlRows, SqlValue, Statement};
use crate::config::{PostgresUrl, StoreSettings};
use crate::refusal::error_chain;

const DIALECT: Dialect = Dialect {
    columns: r#"id TEXT COLLATE "C" PRIMARY KEY, body BYTEA NOT NULL"#,
    begin_write: "BEGIN ISOLATION LEVEL READ COMMITTED",
    begin_snapshot: "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY",
    allow_idle: Some("SET LOCAL idle_in_transaction_session_timeout = 0"),
    has_schema: "SELECT count(to_regclass('site'))",
    is_replicated: "SELECT count(*) WHERE current_setting('synchronous_standby_names') <> '' \
                    AND current_setting('synchronous_commit') <> 'local'",
    check_integrity: "SELECT 'ok'",
    row_version: "xmin::text::bigint",
    notify: Some("NOTIFY lucia_relay"),
};

/// The longest wait for an answer of the server, unless the rows are large.
const DEADLINE: Duration = Duration::from_secs(5);
/// Rows of each further so many bytes get one more second.
const SLOWEST_BYTES_PER_SECOND: usize = 1 << 20;
/// The longest wait for one of several hosts to accept.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Statements that are sent before their answers are read. Up to this many, `try_join_all` starts them in order.
const PIPELINED: usize = 30;
/// The timeouts free the lease's row from a client that is frozen in a transaction. A commit must be durable whatever
/// the server's default is, and its warnings must reach us.
const SESSION_SETTINGS: &str = "SET idle_in_transaction_session_timeout = '5s'; SET statement_timeout = '5s'; \
     SET client_min_messages = warning; \
     SELECT set_config('synchronous_commit', 'on', false) WHERE current_setting('synchronous_commit') = 'off'";
const OLDEST_VERSION: u32 = 15;
/// The fixes for the usual mistakes. The client has no types for most of these errors.
const HINTS: [(&str, &str); 9] = [
    ("subjectAltName=", "or put that very certificate in store.ca-file"),
    ("UnknownIssuer", "put the CA of the server's certificate in store.ca-file"),
    ("not valid for name", "use a name from the server's certificate in the URL"),
    ("does not support TLS", "set ssl = on in postgresql.conf"),
    ("password missing", "set store.password-file"),
    ("password authentication failed", "check the user in the URL, and the password in store.password-file"),
    ("no pg_hba.conf entry", "add a hostssl line for this host to pg_hba.conf"),
    ("permission denied for schema", "the user must own the database: createdb --owner USER"),
    (
        "FATAL: database \"",
        "check its name in the URL; if it was lost, restore it as \"Back up a site in PostgreSQL\" says",
    ),
];

pub(super) struct Postgres {
    url: PostgresUrl,
    settings: StoreSettings,
    handle: Handle,
    /// `None` only while it is dropped.
    runtime: Option<Runtime>,
    session: Option<PostgresSession>,
    sessions: u64,
    is_in_transaction: bool,
}

struct PostgresSession {
    client: Arc<Client>,
    /// The task that owns the socket.
    socket: AbortHandle,
    has_warned: Arc<AtomicBool>,
    notifications: mpsc::Receiver<()>,
    is_listening: bool,
}

impl Drop for PostgresSession {
    fn drop(&mut self) {
        self.socket.abort();
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        // An ordinary drop would block, which is not allowed on the threads of another runtime.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl Postgres {
    /// Prepares a connection. The first statement makes it.
    pub(super) fn new(url: &PostgresUrl, settings: &StoreSettings) -> Result<Self, Failure> {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let runtime = runtime.or_failed("cannot start a thread for PostgreSQL")?;
        Ok(Self {
            url: url.clone(),
            settings: settings.clone(),
            handle: runtime.handle().clone(),
            runtime: Some(runtime),
            session: None,
            sessions: 0,
            is_in_transaction: false,
        })
    }

    /// Runs `work` on the client's thread. After the deadline the session is closed, so a late answer is never used.
    fn wait_for<T: Send + 'static>(
        &mut self,
        deadline: Duration,
        work: impl Future<Output = Result<T, Failure>> + Send + 'static,
    ) -> Result<T, Failure> {
        let (sender, receiver) = mpsc::sync_channel(1);
        let task = self.handle.spawn(async move { drop(sender.send(work.await)) });
        let result = receiver.recv_timeout(deadline).unwrap_or_else(|_| {
            task.abort();
            self.session = None;
            let hint = "check the server's name, the network and its synchronous replica";
            Err(Failure::new(format!("no answer within {} s; {hint}", deadline.as_secs())))
        });
        result.map_err(|error| {
            let cause = error_chain(&*error);
            let hint = HINTS.iter().find(|(symptom, _)| cause.contains(symptom)).map(|(_, hint)| format!("; {hint}"));
            Failure::new(format!("cannot use {}: {cause}{}", self.url, hint.unwrap_or_default()))
        })
    }

    fn client(&mut self) -> Result<Arc<Client>, Failure> {
        if let Some(session) = self.session.as_ref().filter(|session| !session.client.is_closed()) {
            return Ok(Arc::clone(&session.client));
        }
        if self.is_in_transaction {
            return Err(Failure::new(format!("lost the connection to {} during a transaction", self.url)));
        }
        // The files are read each time, so that a new password or CA needs no restart.
        let mut config = self.url.client_config().clone();
        if let Some(file) = &self.settings.password_file {
            config.password(read_password(file)?.trim_end());
        }
        let tls = MakeRustlsConnect::new(if self.url.uses_tls() {
            peer_client_config(read_roots(self.settings.ca_file.as_deref())?)?
        } else {
            client_config_with_roots(RootCertStore::empty())?
        });
        let session = self.wait_for(DEADLINE, connect(config, tls))?;
        self.sessions += 1;
        Ok(Arc::clone(&self.session.insert(session).client))
    }

    fn run_pipelined(&mut self, statements: Vec<Statement>, deadline: Duration) -> Result<SqlRows, Failure> {
        let (mut statements, mut last) = (statements.into_iter().peekable(), Vec::new());
        while statements.peek().is_some() {
            let (client, batch): (_, Vec<_>) = (self.client()?, statements.by_ref().take(PIPELINED).collect());
            last = self.wait_for(deadline, async move {
                let mut results = try_join_all(batch.iter().map(|statement| query(&client, statement))).await?;
                Ok(results.pop().unwrap_or_default())
            })?;
        }
        Ok(last)
    }

    fn run_simple(&mut self, sql: &str) -> Result<(), Failure> {
        let (client, sql) = (self.client()?, sql.to_owned());
        self.wait_for(DEADLINE, async move { Ok(client.batch_execute(&sql).await?) })
    }
}

impl Driver for Postgres {
    fn dialect(&self) -> &'static Dialect {
        &DIALECT
    }

    fn run(&mut self, statements: Vec<Statement>, bytes: usize) -> Result<SqlRows, Failure> {
        let deadline = DEADLINE + Duration::from_secs((bytes / SLOWEST_BYTES_PER_SECOND) as u64);
        if deadline == DEADLINE {
            return self.run_pipelined(statements, deadline);
        }
        let set_timeout = |timeout: Duration| format!("SET statement_timeout = '{}s'", timeout.as_secs());
        self.run_simple(&set_timeout(deadline))?;
        let rows = self.run_pipelined(statements, deadline).inspect_err(|_| self.session = None)?;
        self.run_simple(&set_timeout(DEADLINE))?;
        Ok(rows)
    }

    fn begin(&mut self, sql: &'static str) -> Result<(), Failure> {
        self.run_simple(sql)?;
        self.is_in_transaction = true;
        Ok(())
    }

    fn commit(&mut self) -> Result<(), CommitError> {
        let warning = self.session.as_ref().filter(|session| !session.client.is_closed());
        let Some(warning) = warning.map(|session| Arc::clone(&session.has_warned)) else {
            self.is_in_transaction = false;
            return Err(CommitError::RolledBack(Failure::new(format!("lost the connection to {}", self.url))));
        };
        warning.store(false, Ordering::SeqCst);
        let committed = self.run_simple("COMMIT");
        self.is_in_transaction = false;
        committed.map_err(CommitError::Unknown)?;
        // A commit whose wait for the replica is canceled reports success, and only warns.
        if warning.load(Ordering::SeqCst) {
            let message = format!("{} did not confirm that a commit has reached its replica", self.url);
            return Err(CommitError::Unknown(Failure::new(message)));
        }
        Ok(())
    }

    fn rollback(&mut self) {
        if self.is_in_transaction && self.run_simple("ROLLBACK").is_err() {
            self.session = None;
        }
        self.is_in_transaction = false;
    }

    fn session(&self) -> u64 {
        self.sessions
    }

    fn wait_for_notification(&mut self, limit: Duration) {
        if self.session.as_ref().is_some_and(|session| !session.is_listening)
            && self.run_simple("LISTEN lucia_relay").is_ok()
            && let Some(session) = &mut self.session
        {
            session.is_listening = true;
        }
        let woken = self.session.as_ref().map(|session| session.notifications.recv_timeout(limit));
        if matches!(woken, None | Some(Err(mpsc::RecvTimeoutError::Disconnected))) {
            std::thread::park_timeout(limit);
        }
    }
}

async fn connect(mut config: tokio_postgres::Config, tls: MakeRustlsConnect) -> Result<PostgresSession, Failure> {
    // In random order, because a frozen host accepts the connection and then uses up the deadline.
    config.load_balance_hosts(LoadBalanceHosts::Random).target_session_attrs(TargetSessionAttrs::ReadWrite);
    config.connect_timeout(CONNECT_TIMEOUT).application_name("lucia-controller");
    let (client, mut connection) = config.connect(tls).await?;
    let version = connection.parameter("server_version").unwrap_or_default();
    let major: u32 =
        version.split(|c: char| !c.is_ascii_digit()).next().and_then(|text| text.parse().ok()).unwrap_or(0);
    if major < OLDEST_VERSION {
        return Err(Failure::new(format!("it is PostgreSQL {major}; upgrade it to {OLDEST_VERSION} or later")));
    }
    let (has_warned, (notify, notifications)) = (Arc::new(AtomicBool::new(false)), mpsc::sync_channel(1));
    let warning = Arc::clone(&has_warned);
    let socket = tokio::spawn(async move {
        while let Some(Ok(message)) = poll_fn(|context| connection.poll_message(context)).await {
            match message {
                AsyncMessage::Notice(_) => warning.store(true, Ordering::SeqCst),
                _ => drop(notify.try_send(())),
            }
        }
    });
    let session = PostgresSession {
        client: Arc::new(client),
        socket: socket.abort_handle(),
        has_warned,
        notifications,
        is_listening: false,
    };
    let client = Arc::clone(&session.client);
    client.batch_execute(SESSION_SETTINGS).await?;
    Ok(session)
}

async fn query(client: &Client, Statement { sql, parameters }: &Statement) -> Result<SqlRows, tokio_postgres::Error> {
    let parameters: Vec<(&(dyn ToSql + Sync), Type)> = parameters.iter().map(to_parameter).collect();
    client.query_typed(sql, &parameters).await?.iter().map(to_values).collect()
}

fn to_parameter(value: &SqlValue) -> (&(dyn ToSql + Sync), Type) {
    match value {
        SqlValue::Integer(number) => (number, Type::INT8),
        SqlValue::Text(text) => (text, Type::TEXT),
        SqlValue::Bytes(bytes) => (bytes, Type::BYTEA),
    }
}

fn to_values(row: &Row) -> Result<Vec<SqlValue>, tokio_postgres::Error> {
    let value = |(at, column): (usize, &tokio_postgres::Column)| match *column.type_() {
        Type::INT8 => row.try_get(at).map(SqlValue::Integer),
        Type::BYTEA => row.try_get(at).map(SqlValue::Bytes),
        _ => row.try_get(at).map(SqlValue::Text),
    };
    row.columns().iter().enumerate().map(value).collect()
}

fn read_password(file: &Path) -> Result<Zeroizing<String>, Failure> {
    use std::os::unix::fs::MetadataExt as _;
    let path = file.display();
    let unreadable =
        || format!("cannot read store.password-file {path}; the controller's user must be able to read it");
    if std::fs::metadata(file).or_failed(unreadable())?.mode() & 0o007 != 0 {
        return Err(Failure::new(format!("every user can access store.password-file; run: chmod o= {path}")));
    }
    let bytes = Zeroizing::new(std::fs::read(file).or_failed(unreadable())?);
    text_file::decode_trimmed(&bytes).or_failed(format!("store.password-file {path}"))
}

fn read_roots(ca_file: Option<&Path>) -> Result<PeerTrust, Failure> {
    let read =
        |file: &Path| text_file::read_trimmed(file).or_failed(format!("cannot read store.ca-file {}", file.display()));
    match ca_file.map(read).transpose()? {
        Some(pem) => PeerTrust::from_pem(&pem),
        None => PeerTrust::from_certificates(rustls_native_certs::load_native_certs().certs),
    }
    .ok_or_else(|| Failure::new("no CA can verify PostgreSQL's certificate; name its PEM file in store.ca-file"))
}
