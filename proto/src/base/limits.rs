//! The protocol's limits, and what each one protects.
//!
//! Limits that an operator may raise (machines, tasks) are defaults here and settings in the controller.

use std::time::Duration;

/// Size of a signed report other than discovery: protects the controller's memory from an unauthenticated caller.
pub const REPORT_MAX: usize = 32 * 1024;
/// Size of a discovery report: four times as large, because it carries a hardware inventory.
pub const DISCOVER_REPORT_MAX: usize = 128 * 1024;
/// Size of the shortest possible report (`{}`).
pub const REPORT_MIN: usize = 2;
/// A request body around a signed report: the report JSON-escaped, a certificate chain, an envelope.
pub const BODY_MAX: usize = 2 * REPORT_MAX + CHAIN_PEM_MAX + 4096;
/// A discovery body: the report JSON-escaped, a public key and an envelope.
pub const DISCOVER_BODY_MAX: usize = 2 * DISCOVER_REPORT_MAX + 8192;
/// The body of an owner's or operator's call, which is always a small form.
pub const HOST_BODY_MAX: usize = 4096;
/// The proof header of a GET: protects the header buffer of the controller.
pub const PROOF_HEADER_MAX: usize = 24 * 1024;
/// Size of a response that an agent reads: protects the agent's memory from its controller.
pub const ANSWER_MAX: usize = 64 * 1024;
/// Nesting of any JSON text: protects the parser's stack.
pub const JSON_DEPTH_MAX: usize = 24;
/// A public key in PEM, which actually takes 178 characters.
pub const PUBLIC_KEY_PEM_MAX: usize = 1024;
/// A certificate chain in PEM, checked before parsing: protects path building.
pub const CHAIN_PEM_MAX: usize = 16 * 1024;
/// Certificates in a chain, leaf included: the same protection.
pub const CHAIN_CERTIFICATES_MAX: usize = 4;
/// Size of a CSR that the controller accepts.
pub const CSR_PEM_MAX: usize = 8192;
/// A root or issuing CA in PEM: leaves room for the rest of an answer.
pub const ROOT_PEM_MAX: usize = 4096;
/// A bundle's signed payload, which must fit inside an answer in base64 with room to spare.
pub const BUNDLE_PAYLOAD_MAX: usize = 16 * 1024;
/// Entries in each list of a bundle: bounds an agent's signature checks.
pub const BUNDLE_ENTRIES_MAX: usize = 8;
/// An answer's signed payload, which stays under [`ANSWER_MAX`] in base64 with its envelope.
pub const SIGNED_PAYLOAD_MAX: usize = 47 * 1024;
/// Names of the controller's endpoint: protects its certificate from growing past a TLS record.
pub const ENDPOINT_NAMES_MAX: usize = 16;
/// Length of one endpoint name. The first is also the common name, which cannot be longer (RFC 5280, ub-common-name).
pub const ENDPOINT_NAME_MAX: usize = 64;

/// How long a challenge may be answered: bounds the used set and a replay's usefulness.
pub const CHALLENGE_LIFETIME: Duration = Duration::from_secs(120);
/// Accepted proofs of one node in one second: bounds the used set against an enrolled node.
pub const PROOFS_PER_SECOND: u32 = 100;
/// Time between two heartbeats of an agent.
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(30);
/// A node seen within this time is `Online`.
pub const HEARTBEAT_FRESH: Duration = Duration::from_secs(120);
/// Samples kept in memory per node: an hour of heartbeats with room for retries.
pub const SAMPLES_MAX: usize = 180;
/// Age of the oldest sample kept.
pub const SAMPLES_AGE_MAX: Duration = Duration::from_secs(3600);

/// Lifetime of a node's certificate.
pub const LEAF_LIFETIME: Duration = Duration::from_secs(168 * 3600);
/// Every program rejects a certificate with a longer lifetime (an extra hour for backdating and rounding).
pub const LEAF_LIFETIME_MAX: Duration = Duration::from_secs(169 * 3600);
/// A certificate is backdated by this much, so that a node with a slow clock accepts it.
pub const LEAF_BACKDATE: Duration = Duration::from_secs(5 * 60);
/// With less than this lifetime left, a node renews and the worker issues a new certificate.
pub const RENEW_UNDER: Duration = Duration::from_secs(6 * 24 * 3600);
/// An expired certificate's chain is verified as of this long after its NotBefore.
pub const LAPSED_CHAIN_OFFSET: Duration = Duration::from_secs(60);

/// How long a discovered machine can be approved.
pub const DISCOVERY_SESSION: Duration = Duration::from_secs(30 * 60);
/// Pending machines per address, so that one host cannot fill the registry.
pub const DISCOVERED_PER_SOURCE_MAX: usize = 16;
/// How long an approval can be exchanged for a grant.
pub const INSTALL_AUTHORITY: Duration = Duration::from_secs(15 * 60);
/// Time from the grant to the last progress report or enrollment request.
pub const PROGRESS_LIFETIME: Duration = Duration::from_secs(2 * 3600);
/// Longest discovery window.
pub const WINDOW_MAX: Duration = Duration::from_secs(60 * 60);

/// The lowest default limit of machines in the journal. A controller's own default grows with its host's memory.
pub const MACHINES_DEFAULT: usize = 128;
/// The lowest default limit of tasks in the journal.
pub const TASKS_DEFAULT: usize = 256;
/// Events kept in the journal. Older ones are dropped, and the hash chain continues.
pub const EVENTS_MAX: usize = 2048;
/// Size of the journal's export, which fits the most machines and tasks: protects its readers.
pub const JOURNAL_MAX: usize = 96 * 1024 * 1024;
/// Bytes of a machine's journal row without its inventory, used to compute the journal's capacity.
pub const MACHINE_ROW_MAX: usize = 3072;
/// Bytes of a task's row, used to compute the journal's capacity.
pub const TASK_ROW_MAX: usize = 1280;
/// Bytes of an event's row, used to compute the journal's capacity.
pub const EVENT_ROW_MAX: usize = 832;
/// Inventory bytes reserved for each machine.
pub const INVENTORY_ASSURED: usize = 4096;
/// Bytes that all inventories together may take beyond [`INVENTORY_ASSURED`] each: protects the controller's memory.
pub const INVENTORY_SHARED_MAX: usize = 32 * 1024 * 1024;
/// Minimum time between a machine's inventory changes, since each is a commit and a new export.
pub const INVENTORY_CHANGE_INTERVAL: Duration = Duration::from_secs(60);
/// Length of a machine's or task's message.
pub const MESSAGE_MAX: usize = 512;
/// The worker's status file: protects the controller.
pub const WORKER_STATUS_MAX: usize = 1024;
/// The worker counts as unavailable when its status is older than this.
pub const WORKER_STATUS_FRESH: Duration = Duration::from_secs(45);
/// A status further in the future than this means a wrong clock, and is refused.
pub const WORKER_STATUS_AHEAD: Duration = Duration::from_secs(5);
/// Logical processors per machine: keeps implausible values out of tables and pages.
pub const CPUS_MAX: u32 = 4096;
/// Memory per machine in bytes (2^50): keeps implausible values out of tables and pages.
pub const MEMORY_BYTES_MAX: u64 = 1 << 50;
/// Size of a disk in bytes: 2^53, the most that strict JSON represents exactly.
pub const DISK_BYTES_MAX: u64 = 1 << 53;
/// Network interfaces of a machine: protects the journal.
pub const INTERFACES_MAX: usize = 128;
/// Disks of a machine: protects the journal.
pub const DISKS_MAX: usize = 128;
/// Addresses of one interface: protects the journal.
pub const ADDRESSES_PER_INTERFACE_MAX: usize = 32;
/// Features an agent may name: protects the record and the page.
pub const FEATURES_MAX: usize = 64;
/// Members of a heartbeat's `extensions`: protects the record and the page.
pub const EXTENSIONS_MAX: usize = 16;
/// Earlier starts listed in a heartbeat: protects the record and the page.
pub const FORMER_STARTS_MAX: usize = 8;
/// Superseded starts, and as many refused ones, that the controller remembers per node: bounds its record.
pub const KNOWN_STARTS_MAX: usize = 24;
/// Instances tracked for a frozen identity: bounds its record. The two that caused the freeze are always included.
pub const INSTANCES_MAX: usize = 4;
/// GPUs that a node reports: bounds its record.
pub const GPUS_MAX: usize = 16;
/// Upgradable packages that a node lists by name: bounds its record. The count includes the rest.
pub const UPDATE_PACKAGES_MAX: usize = 50;
/// Largest plausible count of upgradable packages.
pub const UPDATE_COUNT_MAX: u32 = 100_000;
/// Packages in a node's list of what is installed: protects the controller's memory from one node.
pub const INSTALLED_PACKAGES_MAX: usize = 10_000;
/// Bytes of that list, which usually takes 50 for each package: the same protection.
pub const PACKAGE_LIST_MAX: usize = 1024 * 1024;
/// Bytes of that list in one `results` call.
pub const PACKAGE_PAGE_MAX: usize = 96 * 1024;
/// How often in an hour the controller asks one node for its list, since each is a write.
pub const PACKAGE_LISTS_PER_HOUR: u32 = 60;
/// Memory for the fleet's distinct packages. Beyond it, a list may only have [`PACKAGES_ASSURED`] that no other has.
pub const PACKAGES_SHARED_MAX: usize = 64 * 1024 * 1024;
/// Memory that is reserved for each node, enough for about 200 packages that no other node has.
pub const PACKAGES_ASSURED: usize = 64 * 1024;
/// How long the controller stores the changes of packages.
pub const PACKAGE_HISTORY_AGE_MAX: Duration = Duration::from_secs(400 * 24 * 3600);
/// Bytes of one node's changes, about 9000 of them. Beyond this the oldest are dropped: protects the controller's disk.
pub const PACKAGE_HISTORY_MAX: usize = 1024 * 1024;
/// Largest plausible uptime in seconds: 100 years.
pub const UPTIME_MAX: u64 = 100 * 366 * 24 * 3600;
/// Largest plausible load average.
pub const LOAD_MAX: f64 = 1e6;
/// Hard limit of machines in a journal, regardless of settings: protects its readers.
pub const MACHINES_MAX: usize = 20_480;
/// Hard limit of tasks in a journal, regardless of settings: protects its readers.
pub const TASKS_MAX: usize = 24_576;
/// Length of an event's actor: protects tables and logs.
pub const ACTOR_MAX: usize = 128;
/// Size of an enrollment queue file other than the answer: protects the worker from the controller.
pub const QUEUE_FILE_MAX: usize = 32 * 1024;
/// An answer file: a signed payload in base64 and its envelope; protects the controller.
pub const ANSWER_FILE_MAX: usize = 72 * 1024;
/// Size of a CSR that the worker accepts (twice the controller's limit).
pub const QUEUE_CSR_PEM_MAX: usize = 16 * 1024;
/// How long the controller lets a request wait for its answer.
pub const REQUEST_LIFETIME: Duration = Duration::from_secs(10 * 60);
/// The worker refuses a request that expires further ahead than this.
pub const REQUEST_LIFETIME_MAX: Duration = Duration::from_secs(15 * 60);
/// A node's identity record with its last heartbeat: protects the controller's start.
pub const IDENTITY_RECORD_MAX: usize = 64 * 1024;
/// Characters of one SSH key's line: an RSA key of the largest size and a comment.
pub const SSH_KEY_LINE_MAX: usize = 4096;
/// SSH keys in one whole set, as version 0.3 ordered them.
pub const SSH_KEYS_PER_SET_MAX: usize = 10;
/// Minimum and maximum size of an RSA key in bits.
pub const RSA_BITS_MIN: usize = 2048;
/// See [`RSA_BITS_MIN`].
pub const RSA_BITS_MAX: usize = 16 * 1024;
/// Files of an agent release: protects the agent's disk and memory.
pub const RELEASE_FILES_MAX: usize = 512;
/// One file of an agent release: protects the agent's disk.
pub const RELEASE_FILE_MAX: u64 = 256 * 1024 * 1024;
/// All files of an agent release: the same.
pub const RELEASE_MAX: u64 = 512 * 1024 * 1024;
/// The archive of an agent release: protects the memory of the node that downloads it.
pub const RELEASE_ARCHIVE_MAX: u64 = 64 * 1024 * 1024;
/// Any file that an order names, which fits the largest stack for the most nodes: protects the controller's disk.
pub const ORDER_FILE_MAX: u64 = 320 * 1024 * 1024;
/// Bytes of the files in one copy.
pub const COPY_BYTES_MAX: u64 = 1 << 30;
/// The same with their list and the encryption: protects the disks of the controller and of each reader.
pub const COPY_STREAM_MAX: u64 = COPY_BYTES_MAX + (16 << 20);
/// Files and directories in one copy: protects the memory of its readers.
pub const COPY_ENTRIES_MAX: usize = 10_000;
/// Bytes of a copy in one call: protects the controller's memory.
pub const COPY_PIECE_MAX: usize = 2 << 20;
/// How long a node tries to send or receive a copy.
pub const COPY_TIME_MAX: Duration = Duration::from_secs(2 * 3600);
/// Bytes of all copies on the controller: protects its disk.
pub const COPIES_STORED_MAX: u64 = 8 << 30;
/// The part of that which one person or node may fill.
pub const COPIES_PER_SENDER_MAX: u64 = 3 * COPY_STREAM_MAX;
/// Files in one revision of a stack.
pub const STACK_FILES_MAX: usize = 10_000;
/// Bytes of those files together: protects the memory of the node that unpacks them.
pub const STACK_BYTES_MAX: usize = 256 * 1024 * 1024;
/// Directories in one revision of a stack.
pub const STACK_DIRECTORIES_MAX: usize = 10_000;
/// Revisions of a stack that a node keeps, with the current one.
pub const STACK_REVISIONS_MAX: usize = 5;
/// Logins of one owner key that have an encryption key. A further one replaces the oldest.
pub const LOGINS_PER_OWNER_KEY_MAX: usize = 4;
/// Encryption keys of all owners.
pub const ENCRYPTION_KEYS_MAX: usize = OWNERS_MAX * OWNER_KEYS_MAX * LOGINS_PER_OWNER_KEY_MAX;
/// Logins for which a node encrypts what a job printed: two for each owner.
pub const ORDER_READERS_MAX: usize = 2 * OWNERS_MAX;
/// Bytes of a path in a stack.
pub const STACK_PATH_MAX: usize = 512;
/// Bytes of a stack's manifest, which fits the most files and directories with the longest paths.
pub const STACK_MANIFEST_MAX: usize = 32 * 1024 * 1024;
/// Seconds that an order may give a stack to become healthy.
pub const STACK_TIMEOUT_SECONDS: std::ops::RangeInclusive<u32> = 10..=3600;
/// Stacks on one node, including removed ones that still have data: protects the controller's memory from one node.
pub const STACKS_PER_NODE_MAX: usize = 64;
/// How long a node tries to download such a file.
pub const DOWNLOAD_TIME_MAX: Duration = Duration::from_secs(30 * 60);
/// A roster's signed payload, which must fit into one enrollment answer along with a full-size bundle.
pub const ROSTER_PAYLOAD_MAX: usize = 12 * 1024;
/// The rules of all people as JSON, which must fit into one heartbeat's reply along with a full-size roster.
pub const RULES_MAX: usize = 32 * 1024;
/// A roster with its rules, in base64.
pub const SIGNED_ROSTER_MAX: usize = 60 * 1024;
/// Owners and viewers per fleet: protects a node from an unbounded list.
pub const OWNERS_MAX: usize = 32;
/// Keys per owner: protects a node from an unbounded list.
pub const OWNER_KEYS_MAX: usize = 8;
/// Sign-in passkeys per person: bounds their row.
pub const PASSKEYS_PER_OWNER_MAX: usize = 8;
/// Size of the row of passkeys: protects the controller at startup.
pub const PASSKEYS_ROW_MAX: usize = 1024 * 1024;
/// Passkeys awaiting confirmation by an owner key: bounds memory and keeps the list reviewable.
pub const PASSKEY_REQUESTS_MAX: usize = 16;
/// Pending passkeys per source, so that one host cannot fill the list.
pub const PASSKEY_REQUESTS_OPEN_PER_SOURCE: usize = 4;
/// How long a passkey waits for confirmation.
pub const PASSKEY_REQUEST_LIFETIME: Duration = Duration::from_secs(3600);
/// Passkeys that one source may submit per minute.
pub const PASSKEY_REQUESTS_PER_SOURCE: u32 = 5;
/// Sign-in attempts per source per minute, since each costs a verification.
pub const SIGN_INS_PER_SOURCE: u32 = 20;
/// Size of a sign-in request: an assertion with its envelope.
pub const SIGN_IN_MAX: usize = 8 * 1024;
/// A DER public key from a browser. RSA with 4096 bits takes 550 bytes.
pub const SPKI_DER_MAX: usize = 576;
/// A passkey's signature, which is longest with such a key.
pub const ASSERTION_SIGNATURE_MAX: usize = 512;
/// Idle timeout of a page session.
pub const SESSION_IDLE: Duration = Duration::from_secs(30 * 60);
/// Total lifetime of a page session.
pub const SESSION_LIFETIME: Duration = Duration::from_secs(12 * 3600);
/// Sessions per person; a further one ends the least recently used.
pub const SESSIONS_PER_OWNER_MAX: usize = 8;
/// Maximum lifetime of an API token.
pub const TOKEN_LIFETIME_MAX: Duration = Duration::from_secs(90 * 24 * 3600);
/// API tokens per owner: bounds their row and keeps the list reviewable.
pub const TOKENS_PER_OWNER_MAX: usize = 8;
/// Size of the row of API tokens: protects the controller at startup.
pub const TOKENS_ROW_MAX: usize = 256 * 1024;
/// Token calls per source per second, valid or not: protects against guessing and runaway scripts.
pub const TOKEN_CALLS_PER_SOURCE: u32 = 20;
/// Calls per token per second from all sources: protects against guessing and runaway scripts.
pub const TOKEN_CALLS_PER_SECOND: u32 = 10;
/// Concurrent change streams: protects the controller's connections.
pub const STREAMS_MAX: usize = 64;
/// Concurrent change streams per person.
pub const STREAMS_PER_OWNER_MAX: usize = 8;
/// The raw id of a passkey, as WebAuthn allows it.
pub const CREDENTIAL_ID_MAX: usize = 1023;
/// The same in the roster. Agents of 0.4.0 refuse a whole roster with a longer one.
pub const ROSTER_CREDENTIAL_ID_MAX: usize = 256;
/// Size of an order's signed head: protects its verifiers.
pub const ORDER_MAX: usize = 24 * 1024;
/// Nodes named in one order: protects its verifiers. More nodes need another order.
pub const ORDER_NODES_MAX: usize = 512;
/// Size of an order's body, such as a script or an account's keys, which is signed by its hash.
pub const ORDER_BODY_MAX: usize = 32 * 1024;
/// Size of an order on the wire with body and signatures; one must fit into a response of [`ANSWER_MAX`].
pub const SIGNED_ORDER_MAX: usize = 60 * 1024;
/// Signatures per order. No rule needs more than two owners, and each signature costs a verification.
pub const ORDER_SIGNATURES_MAX: usize = 2;
/// Time from `issuedAt` to `notAfter` of a one-shot order. Bounds how long its nonce is remembered, and how long a
/// removed owner's order can still run.
pub const ORDER_LIFETIME_MAX: Duration = Duration::from_secs(24 * 3600);
/// An owner's clock may be ahead of the worker's by this much.
pub const ORDER_AHEAD: Duration = Duration::from_secs(5 * 60);
/// Dated nonces of one-shot orders remembered at once: bounds the order memory file. Beyond this the oldest is
/// forgotten, and no order that old is accepted any more.
pub const ORDER_NONCES_MAX: usize = 1024;
/// Subjects that state orders keep in force: bounds the order memory file.
pub const ORDER_SUBJECTS_MAX: usize = 1024;
/// Revocations remembered. Beyond this the oldest is dropped, and nothing that old can be set any more.
pub const REVOCATIONS_MAX: usize = 1024;
/// Entries of a node's status report: protects the controller's memory from one node.
pub const STATUS_ENTRIES_MAX: usize = 2 * ORDER_SUBJECTS_MAX;
/// Bytes of JSON reserved for each node's status report, enough for about 80 SSH keys.
pub const STATUS_ASSURED: usize = 32 * 1024;
/// Bytes that one status report may take beyond [`STATUS_ASSURED`].
pub const STATUS_EXTRA_MAX: usize = 768 * 1024;
/// Bytes that all status reports together may take beyond [`STATUS_ASSURED`] each: protects the controller's memory.
pub const STATUS_SHARED_MAX: usize = 8 * 1024 * 1024;
/// Size of the order memory file: protects its reader at startup.
pub const ORDER_MEMORY_MAX: usize = 512 * 1024;
/// Size of the file in which a node stores its order memory and the signed orders in force.
pub const NODE_ORDERS_MAX: usize = 8 << 20;
/// A passkey signature's `clientDataJSON`, which actually takes 300 bytes: protects its verifier.
pub const CLIENT_DATA_MAX: usize = 4096;
/// Longest DER form of a P-256 signature.
pub const SIGNATURE_DER_MAX: usize = 72;
/// How often a node requests the worker time.
pub const FRESHNESS_INTERVAL: Duration = Duration::from_secs(6 * 3600);
/// How long a worker time request is repeated, since its answer may be in flight, before a new nonce is generated.
pub const FRESHNESS_QUERY_LIFETIME: Duration = Duration::from_secs(10 * 60);
/// Pending orders listed when a node is viewed; later ones follow.
pub const PENDING_ORDERS_LISTED_MAX: usize = 8;
/// How long a worker time stays valid after it was requested, and so how long a removed owner's order can still be
/// accepted.
pub const FRESHNESS_MAX: Duration = Duration::from_secs(24 * 3600);
/// Size of a worker time payload and of its file: protects the node and the worker.
pub const FRESHNESS_FILE_MAX: usize = 40 * 1024;
/// Checks in a fleet: each worker time lists them all.
pub const CHECKS_MAX: usize = 200;
/// Seconds between two runs of a check.
pub const CHECK_EVERY_SECONDS: std::ops::RangeInclusive<u32> = 10..=86_400;
/// Seconds that one run of a check may take.
pub const CHECK_TIMEOUT_SECONDS: std::ops::RangeInclusive<u32> = 1..=60;
/// Bytes that a check reads of a response's body, or of a script's output.
pub const CHECK_READ_MAX: usize = 1 << 20;
/// Failures in a row that make a check a finding.
pub const CHECK_FAILURES: u8 = 3;
/// Until then, a check that has failed is repeated after at most this time.
pub const CHECK_RETRY: Duration = Duration::from_secs(60);
/// Schedules in a fleet that are not canceled: each worker time lists them all.
pub const SCHEDULES_MAX: usize = 128;
/// How long one signature keeps a schedule running.
pub const SCHEDULE_LIFETIME_MAX: Duration = Duration::from_secs((5 * 365 + 2) * 86_400);
/// How long after its time a run may still start. Windows never overlap, even on a day that daylight saving shortens.
pub const SCHEDULE_WINDOW: std::ops::RangeInclusive<Duration> =
    Duration::from_secs(60)..=Duration::from_secs(12 * 3600);
/// Order outcomes per heartbeat: bounds the report. The rest follow in the next one.
pub const OUTCOMES_MAX: usize = 8;
/// How long an owner application stays pending on the worker's host.
pub const APPLICATION_LIFETIME: Duration = Duration::from_secs(3600);
/// Clock skew allowed between an applicant and the worker; an older application cannot be replayed.
pub const APPLICATION_CLOCK: Duration = Duration::from_secs(2 * 24 * 3600);
/// Pending applications: bounds the worker's queue and keeps the list reviewable.
pub const APPLICATIONS_MAX: usize = 16;
/// Orders that the controller stores for executors and viewers: protects its disk.
pub const DRAFTS_MAX: usize = 1024;
/// Unsigned drafts per person, so that one person cannot fill the list.
pub const DRAFTS_UNSIGNED_PER_PERSON_MAX: usize = 24;
/// Commands that one person's script may run at once. Each has a connection, and for a moment an unsigned draft.
pub const COMMANDS_AT_ONCE_MAX: usize = 64;
/// Signed, pending orders per owner, so that one owner cannot fill the list.
pub const ORDERS_PER_OWNER_MAX: usize = 256;
/// What an owner signs with each request: method, path and hash of the body.
pub const OWNER_REQUEST_MAX: usize = 4096;
/// Path and query of an owner's request: bounds the signed text.
pub const REQUEST_TARGET_MAX: usize = 1024;
/// The header with an owner's proof: protects the controller's header buffer.
pub const OWNER_PROOF_HEADER_MAX: usize = 8 * 1024;
/// Failed proofs of owners per source per second, since each costs a verification. A page's changes count too.
pub const OWNER_CALLS_PER_SOURCE: u32 = 50;
/// Accepted proofs of one person in one second: more than dozens of commands at once need.
pub const OWNER_PROOFS_PER_SECOND: u32 = 1000;
/// Owner applications per source per minute, since each costs a verification and a write.
pub const APPLICATIONS_PER_SOURCE: u32 = 5;
/// Pending applications per source, so that one host cannot fill the list.
pub const APPLICATIONS_OPEN_PER_SOURCE: usize = 4;
/// Sources that are rate-limited individually; the rest share one counter, which bounds memory.
pub const SOURCES_MAX: usize = 4096;
/// Total bytes of stored orders: protects the controller's memory, where they wait for nodes.
pub const DRAFTS_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Size of one stored order with its signatures and outcomes for 512 nodes: protects the controller at startup.
pub const DRAFT_ROW_MAX: usize = 256 * 1024;
/// Drafts per response.
pub const DRAFTS_PER_ANSWER_MAX: usize = 100;
/// Total per-node entries in one such response, so a page holds fewer orders when they name hundreds of nodes.
pub const DRAFT_OUTCOMES_PER_ANSWER_MAX: usize = 4096;
/// Pending worker time requests of a node (one per instance), and answers kept for it.
pub const FRESHNESS_PENDING_MAX: usize = 4;
/// Minimum time between forwarded worker time requests of a node, and between recorded ones of an instance, since each
/// is a write.
pub const FRESHNESS_QUERY_INTERVAL: Duration = Duration::from_secs(10);
/// Size of the audit head file that the controller passes to the worker.
pub const AUDIT_HEAD_FILE_MAX: usize = 1024;
/// Time between the controller's updates of the audit head file, since each is a write.
pub const AUDIT_HEAD_INTERVAL: Duration = Duration::from_secs(5 * 60);
/// How often the worker records the audit head in its ledger.
pub const AUDIT_ANCHOR_INTERVAL: Duration = Duration::from_secs(3600);
/// One audit line, which actually takes 700 bytes: protects its readers.
pub const AUDIT_LINE_MAX: usize = 2048;
/// Refused calls per caller per minute that are logged individually; the rest are counted in one line.
pub const REFUSED_LINES_PER_MINUTE: u32 = 10;
/// Nodes per response, at 400 bytes each: protects the controller, which builds the response in memory.
pub const NODES_PER_ANSWER_MAX: usize = 1000;
/// Audit lines per response.
pub const AUDIT_PER_ANSWER_MAX: usize = 500;
/// Keys that a worker ever admits. Barring is permanent, so a key that would not fit in the register is not admitted.
pub const REGISTER_NODES_MAX: usize = 32 * 1024;
/// Size of the register's content, enough for that many nodes with the longest names and labels: protects its readers.
pub const REGISTER_MAX: usize = 96 * 1024 * 1024;
/// The worker signs the register at least this often, so that its timestamp shows its age.
pub const REGISTER_INTERVAL: Duration = Duration::from_secs(3600);
/// No nodes are chosen from an older register, because it could map a name to a stolen key that has since been barred.
pub const REGISTER_AGE_MAX: Duration = Duration::from_secs(24 * 3600);
/// How far the register's timestamp may be ahead of the reader's clock; beyond that, its age is meaningless.
pub const REGISTER_AHEAD: Duration = Duration::from_secs(5 * 60);
/// Size of the payload of a notice of removal, which holds an order.
pub const REMOVAL_NOTICE_MAX: usize = SIGNED_ORDER_MAX + 1024;
/// Machines that one join token can admit.
pub const JOIN_TOKEN_USES_MAX: u32 = 1000;
/// How long a join token can be valid.
pub const JOIN_TOKEN_LIFETIME_MAX: Duration = Duration::from_secs(365 * 24 * 3600);
/// Join tokens that have neither expired nor been revoked or used up.
pub const JOIN_TOKENS_MAX: usize = 256;
/// The tokens in the register.
pub const LISTED_JOIN_TOKENS_MAX: usize = 2 * JOIN_TOKENS_MAX;

/// How long the controller holds a `requests` call: under the idle timeout of common proxies.
pub const REQUESTS_LONG_POLL: Duration = Duration::from_secs(25);
/// The same in a large fleet, so that waiting takes fewer calls than heartbeats do. Agents give up soon after.
pub const REQUESTS_LONG_POLL_MAX: Duration = Duration::from_secs(35);
/// Shortest time between the starts of two heartbeats of an agent, and likewise of its `requests` and `results` calls.
/// The three together stay within [`PROOFS_PER_SECOND`].
pub const CALL_GAP: Duration = Duration::from_millis(31);
/// How soon a heartbeat follows when the agent has news for the controller.
pub const FOLLOW_UP_GAP: Duration = Duration::from_millis(200);
/// Open asks of one node: protects the node and the controller's memory.
pub const QUERIES_MAX: usize = 8;
/// The body of an ask.
pub const QUERY_BODY_MAX: usize = 1024;
/// Bytes of a script's output that its node stores.
pub const WHOLE_OUTPUT_MAX: usize = 16 << 20;
/// Bytes of that output in one answer.
pub const OUTPUT_CHUNK_MAX: usize = 96 * 1024;
/// A `results` call with its certificates and proof: protects the controller's memory.
pub const RESULTS_CALL_MAX: usize = 160 * 1024;
/// Results in one such call: each may be a row.
pub const RESULTS_PER_CALL_MAX: usize = 8;
/// The usual lifetime of a restart. Short, because a node that returns the next day should not restart then.
pub const RESTART_LIFETIME: Duration = Duration::from_secs(3600);
/// Bytes of a script that an order contains, or that is saved by name.
pub const SCRIPT_MAX: usize = 16 * 1024;
/// Bytes of a script that an order names by its hash.
pub const SCRIPT_FILE_MAX: usize = 1024 * 1024;
/// Arguments of a script.
pub const SCRIPT_ARGUMENTS_MAX: usize = 256;
/// Variables that an order sets for a script, and as many secrets.
pub const SCRIPT_VARIABLES_MAX: usize = 64;
/// Bytes of a secret, at least. A shorter one could be told from where it is masked.
pub const SECRET_BYTES_MIN: usize = 4;
/// Bytes of all secrets of a script.
pub const SECRETS_BYTES_MAX: usize = 64 * 1024;
/// Bytes of a private script or of secrets, once they are encrypted for the most nodes.
pub const SCRIPT_ENVELOPE_MAX: u64 = 8 << 20;
/// Seconds that a script may run, if the node's policy allows that.
pub const SCRIPT_SECONDS_MAX: u32 = 86_400;
/// Seconds that a script may run unless the node's policy says otherwise.
pub const SCRIPT_SECONDS_ALLOWED: u32 = 1800;
/// The memory limits that an order may give a script, in MiB.
pub const SCRIPT_MEMORY_MIB: std::ops::RangeInclusive<u32> = 16..=1 << 20;
/// The memory limit of a script whose order names none, in MiB.
pub const SCRIPT_MEMORY_DEFAULT_MIB: u32 = 1024;
/// Scripts that run at once on a node; the others wait in order.
pub const SCRIPTS_AT_ONCE: usize = 4;
/// Jobs of all kinds that a node reports as running.
pub const JOBS_RUNNING_MAX: usize = 8;
/// Bytes kept from the start of a job's output, and as many from its end.
pub const OUTPUT_PART_MAX: usize = 16 * 1024;
