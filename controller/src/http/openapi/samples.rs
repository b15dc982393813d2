//! A sample of every type that people send or receive, with all optional members set.

use lucia_people::api::agents::AgentsView;
use lucia_people::api::alerts::{
    AlertsView, ConnectForm, ConnectorReport, MuteForm, MuteView, Notification, TestForm, TestRequest,
};
use lucia_people::api::announcements::{AnnouncementApproval, PlainTokenForm};
use lucia_people::api::audit::AuditView;
use lucia_people::api::checks::ChecksView;
use lucia_people::api::connector::{FleetSnapshot, ReportReceipt};
use lucia_people::api::encryption_keys::EncryptionKeysView;
use lucia_people::api::history::HistoryView;
use lucia_people::api::host_api::{
    ApproveForm, EventsView, KeepInstanceForm, NodeView, NodesView, OnboardingView, OpenWindow, StatusView,
};
use lucia_people::api::jobs::{ProgressView, QueryForm, QueryView, ResultView, ResultsView};
use lucia_people::api::join_tokens::JoinTokensView;
use lucia_people::api::labels::LabelsView;
use lucia_people::api::owner_api::{
    ApplicationReceipt, DraftForm, DraftView, DraftsView, RosterView, StateOrdersView, TrustView,
};
use lucia_people::api::packages::{PackageChangesView, PackagesView};
use lucia_people::api::read_only::{ReadOnlyForm, ReadOnlyView};
use lucia_people::api::schedules::SchedulesView;
use lucia_people::api::scripts::{ScriptForm, ScriptView, ScriptsView};
use lucia_people::api::sign_in::{
    LinkForm, PasskeyForm, PasskeyReceipt, PasskeyView, PasskeysView, SessionsView, SignIn, SignInLink, SignedIn,
};
use lucia_people::api::stacks::{ArchiveChunk, StacksView};
use lucia_people::api::states::StatesView;
use lucia_people::api::thresholds::{ThresholdsForm, ThresholdsView};
use lucia_people::api::token::{CreatedToken, TokenForm, TokensView};
use lucia_people::api::updates::UpdatesView;
use lucia_people::api::uploads::{UploadChunk, UploadView};
use lucia_people::api::waves::{RolloutDrafts, RolloutForm, RolloutView};
use lucia_proto::base::challenge::Challenge;
use lucia_proto::base::code::ErrorBody;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::time::UnixTime;
use lucia_proto::orders::{Draft, OrderSignature};
use lucia_proto::owners::application::Application;
use lucia_proto::owners::encryption_key::SignedEncryptionKey;
use lucia_proto::test_support::TestCa;
use lucia_proto::test_support::key;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

/// A value with all its members, and the programs' parser for it.
pub(super) struct Sample {
    /// The schema's name.
    pub(super) name: &'static str,
    pub(super) value: Value,
    pub(super) read: fn(&str) -> Option<Value>,
}

impl Sample {
    pub(super) fn new<T: DeserializeOwned + Serialize>(name: &'static str, value: Value) -> Self {
        Self { name, value, read: round_trip::<T> }
    }
}

/// Parses the text as the programs do, and serializes it again.
fn round_trip<T: DeserializeOwned + Serialize>(text: &str) -> Option<Value> {
    lucia_proto::base::json::from_str::<T>(text, 1 << 20, 24).ok().map(|read| serde_json::to_value(&read).unwrap())
}

const AT: &str = "2026-11-30T12:00:00Z";
const ID: &str = "0123456789abcdef0123456789abcdef";
const UUID: &str = "01234567-89ab-4def-8123-456789abcdef";
const CODE: &str = "1a2b-3c4d-5e6f";
const HASH: &str = "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef";

pub(super) fn all() -> Vec<Sample> {
    let mut all = forms();
    all.extend(fleet_views());
    all.extend(people());
    all.extend(maintenance());
    all.extend(jobs());
    all.extend(alerts());
    all.extend(stacks());
    all.extend(packages());
    all.push(schedules());
    all.push(checks());
    all
}

fn signature() -> String {
    format!("{}==", "A".repeat(86))
}

fn read_only() -> Value {
    json!({
        "code": CODE, "owner": "alice", "scope": "with-logs", "address": "192.0.2.1", "since": AT, "usedAt": AT,
        "expiresAt": AT,
    })
}

fn state_line() -> Value {
    json!({"condition": "revoked", "revocation": CODE, "status": {
        "kind": "ssh-key", "subject": {"name": "SHA256:x", "scope": "alice"}, "expiresAt": AT, "problem": "why",
        "origin": {"order": HASH, "signedAt": AT, "signers": [{"owner": ID, "key": HASH}], "label": "laptop"},
    }})
}

fn assertion() -> Value {
    json!({"authenticatorData": "AAAA", "clientDataJson": "{}", "signature": "AAAA"})
}

fn forms() -> Vec<Sample> {
    vec![
        Sample::new::<OpenWindow>("OpenWindow", json!({"minutes": 60})),
        Sample::new::<ApproveForm>(
            "ApproveForm",
            json!({"hostname": "web-1", "diskId": "ata-1", "confirmation": "ERASE", "replaces": ID}),
        ),
        Sample::new::<AnnouncementApproval>("AnnouncementApproval", json!({"hostname": "web-1", "replaces": ID})),
        Sample::new::<PlainTokenForm>(
            "PlainTokenForm",
            json!({"name": "lab", "sha256": HASH, "uses": 1, "lifetimeSeconds": 60}),
        ),
        Sample::new::<KeepInstanceForm>("KeepForm", json!({"startId": ID})),
        Sample::new::<Application>(
            "Application",
            json!({
                "name": "alice", "publicKeyPem": "-----BEGIN PUBLIC KEY-----", "fleet": HASH, "askedAt": AT,
                "signature": signature(),
                "passkey": {"owner": ID, "confirmedBy": HASH, "credentialId": "AA=="},
            }),
        ),
        Sample::new::<DraftForm>(
            "DraftForm",
            json!({"kind": "ssh-key", "nodes": [ID], "body": "{}", "seenLabels": {"role": "db"}}),
        ),
        Sample::new::<Draft>("Draft", json!({"intentJson": "{}", "body": "{}"})),
        Sample::new::<OrderSignature>("OrderSignature", json!({"owner": ID, "key": HASH, "signature": signature()})),
        Sample::new::<OrderSignature>("OrderSignature", json!({"owner": ID, "key": HASH, "assertion": assertion()})),
        Sample::new::<TokenForm>("TokenForm", json!({"name": "prometheus", "scopes": ["nodes"], "days": 90})),
        Sample::new::<SignIn>(
            "SignIn",
            json!({
                "challengeId": "01234567-89ab-7def-8123-456789abcdef", "credentialId": "AA==", "assertion": assertion(),
            }),
        ),
        Sample::new::<PasskeyForm>(
            "PasskeyForm",
            json!({"label": "phone", "credentialId": "AA==", "publicKey": "AAAA"}),
        ),
    ]
}

fn instance() -> Value {
    json!({"startId": ID, "bootId": UUID, "address": "192.0.2.1", "firstSeenAt": AT, "lastSeenAt": AT, "memoryLost": true})
}

fn agent_update() -> Value {
    json!({"stage": "rolled-back", "at": AT, "version": "0.4.1", "description": "why"})
}

fn node_line() -> Value {
    json!({
        "nodeId": ID, "hostname": "web-1", "newHostname": "web-2", "formerHostname": "web-0", "renameStep": "worker",
        "failedUnits": 2, "systemdUnreachable": true, "hasInvalidPolicy": true, "rejectedCloneAddress": "192.0.2.7",
        "usageUnknown": true, "stalledUpdate": "shop", "unmeasuredDisks": ["/srv"], "ignoredDisks": ["disk.srv"],
        "agentUpdate": agent_update(), "attention": "update check failed", "removing": true,
        "removal": {"at": AT, "by": {"kind": "owner", "name": "alice"}, "sshKeys": list_of_one("laptop for alice"), "cannotReport": true},
        "refused": "why", "verificationCode": CODE, "state": "Online", "address": "2001:db8::1", "lastSeenAt": AT, "certificateExpiresAt": AT, "frozen": true,
        "directory": "Ready", "recordConflicts": [record()], "mutedUntil": AT, "unprovisioned": "why",
        "changedThresholds": [threshold()], "swapPercent": 5, "mutes": [mute()],
        "trends": {
            "lasting": [{"measure": "disk", "mount": "/srv", "seconds": 60}], "hasDiskRates": true,
            "filling": [{"mount": "/srv", "secondsLeft": 3600}],
        },
    })
}

fn threshold() -> Value {
    json!({"measure": "cpu", "level": 90, "seconds": 900})
}

fn mute() -> Value {
    json!({"nodeId": ID, "hostname": "web-1", "only": "disk-full:/srv", "until": AT, "mutedBy": "owner:alice", "order": CODE})
}

fn fleet_views() -> Vec<Sample> {
    let names = json!({"from": "web-1", "to": "web-2"});
    let inventory = json!({
        "architecture": "x86_64", "bootMode": "Uefi", "secureBoot": true, "manufacturer": "M", "model": "m",
        "serialNumber": "1", "hardwareUuid": "u", "cpuModel": "c", "logicalCpuCount": 4, "memoryBytes": 1024,
        "interfaces": [{"name": "eth0", "macAddress": "52:54:00:12:34:56", "addresses": ["192.0.2.1"]}],
        "disks": [{
            "id": "ata-1", "path": "/dev/sda", "model": "d", "serial": "s", "sizeBytes": 1024, "isRemovable": false,
            "isReadOnly": false,
        }],
        "system": {"os": "o", "kernel": "k", "machineId": HASH, "requestedName": "web-1", "wantsDirectory": true},
    });
    let task = json!({
        "taskId": UUID, "phase": "Approved", "hostname": "web-1", "diskId": "ata-1", "replaces": ID,
        "authorityExpiresAt": AT, "progressExpiresAt": AT, "enrollmentPendingSince": AT,
        "refused": "why",
    });
    let sample = json!({
        "at": AT, "loadAverage": 0.5, "cpuPercent": 1.5, "cpuTemperatureCelsius": 40.5, "gpuPercent": 1.5,
        "gpuTemperatureCelsius": 40.5, "memoryTotalBytes": 2, "memoryAvailableBytes": 1, "fullestDiskPercent": 0.5, "swapPercent": 0.5,
        "storageTotalBytes": 2,
        "storageAvailableBytes": 1,
    });
    vec![
        Sample::new::<OnboardingView>(
            "OnboardingView",
            json!({
                "serverTime": AT, "windowExpiresAt": AT,
                "worker": {"ready": false, "checkedAt": AT, "message": "why"},
                "announcements": [{
                    "caCertPem": TestCa::new(UnixTime::EPOCH).root_pem(), "name": "edge-1", "apiAddress": "192.0.2.1:9505", "source": "192.0.2.1",
                    "announcedAt": AT, "trustedBy": "owner:alice", "hostname": "edge-1", "isNameShared": true,
                }],
                "devices": [{
                    "deviceId": ID, "fingerprint": HASH, "verificationCode": CODE, "phase": "Approved",
                    "address": "192.0.2.1", "discoveredAt": AT, "expiresAt": AT, "inventoryRevision": 1,
                    "running": true, "inventory": inventory, "task": task, "message": "why", "barred": true,
                    "sameMachineId": {"hostname": "web-2", "verificationCode": CODE},
                }],
            }),
        ),
        Sample::new::<NodesView>("NodesView", json!({"serverTime": AT, "nodes": [node_line()], "next": "web-1"})),
        Sample::new::<AgentsView>(
            "AgentsView",
            json!({
                "serverTime": AT, "next": "web-1",
                "agents": [{
                    "nodeId": ID, "hostname": "web-1", "version": "0.2.0", "release": HASH, "packageVersion": "0.1.0", "hasInvalidPolicy": true,
                    "lastUpdate": agent_update(), "isRemoved": true, "missingFeatures": ["patch-runs"],
                    "kinds": [{"kind": "ssh-key", "carried": true, "rule": "two-owners"}],
                }],
            }),
        ),
        Sample::new::<NodeView>(
            "NodeView",
            json!({
                "serverTime": AT, "node": node_line(), "fingerprint": HASH, "taskId": UUID, "osVersion": "Debian",
                "uptimeSeconds": 1, "directory": {"state": "Failed", "message": "why"},
                "gpus": [{
                    "vendor": "nvidia", "model": "m", "memoryBytes": 1, "computeCapability": "9.0", "uuid": "GPU-1",
                }],
                "updates": updates(), "usage": usage(), "records": [record()], "hasEngine": true, "keyStorage": "tpm",
                "runtime": {
                    "state": "Failed", "dockerVersion": "28.0.1", "composeVersion": "2.33.1", "driverVersion": "550.1",
                    "cudaVersion": "12.4", "message": "why",
                },
                "samples": [sample], "earlierMeans": [history_point()],
                "thresholds": [{"threshold": threshold(), "source": "label", "labels": {"role": "db"}, "value": 7}],
                "holder": instance(), "frozen": {"at": AT, "holders": [instance()]},
                "kept": {"at": AT, "holder": instance(), "refused": [ID]}, "lastRefused": instance(),
                "renames": [{"at": AT, "actor": "owner:alice", "names": names}],
                "orders": order_status(),
            }),
        ),
        Sample::new::<EventsView>(
            "EventsView",
            json!({"lastSequence": 1, "events": [{
                "sequence": 1, "at": AT, "kind": "Discovered", "actor": "device", "deviceId": ID, "taskId": UUID,
                "holders": [instance()], "names": names, "hostname": "web-1",
            }]}),
        ),
        Sample::new::<StatusView>(
            "StatusView",
            json!({
                "version": "0.1.0", "startedAt": AT, "certificateExpiresAt": AT, "workerAvailable": true,
                "auditBytes": 1,
                "failover": {
                    "controllers": [{"name": "a", "role": "active", "version": "0.4.0", "seenAt": AT, "certificateExpiresAt": AT, "problem": "its port is taken"}],
                    "relayProblem": "not running", "isSynchronous": true, "lostChanges": {"noticedAt": AT, "count": 1},
                },
                "maintenance": {
                    "status": {"rootExpiresAt": AT, "caExpiresAt": AT, "backup": {
                        "succeededAt": AT, "failure": "the disk is full", "hasKeyOnHost": true, "isLocal": true,
                    }},
                    "outdatedNodes": {"count": 1, "names": ["n1"]},
                },
                "counters": {
                    "publicKeyOperations": 1, "heartbeats": 1, "usedChallenges": 1, "refusals": {"actor_required": 1},
                },
            }),
        ),
        Sample::new::<ErrorBody>(
            "ErrorBody",
            json!({"error": {"code": "not_found", "message": "why", "type": "invalid_request_error"}}),
        ),
    ]
}

fn people() -> Vec<Sample> {
    let signed = json!({"payload": "AAAA", "signature": "AAAA"});
    let roster = json!({"payload": "AAAA", "signature": "AAAA", "rules": "AAAA"});
    let token = json!({
        "code": CODE, "name": "prometheus", "owner": "alice", "scopes": ["nodes", "status"], "addedAt": AT,
        "expiresAt": AT, "usedAt": AT,
    });
    let order = json!({
        "draft": {"intentJson": "{}", "body": "{}"},
        "signatures": [{"owner": ID, "key": HASH, "signature": signature()}],
    });
    let passkey = json!({"code": CODE, "owner": "alice", "label": "phone", "addedAt": AT});
    let entry = |actor: Value| {
        json!({
            "schemaVersion": 2, "sequence": 1, "at": AT, "actor": actor, "from": "192.0.2.1", "via": "session", "action": "draft-added", "node": ID,
            "intent": HASH, "order": {"kind": "exec", "about": "x", "nodeCount": 1}, "refused": "not_found", "intentRefused": "expired", "token": "prometheus", "more": 7,
            "job": {"end": "done", "exitCode": 0, "scriptSha256": HASH, "outputSha256": HASH},
            "file": HASH, "until": AT, "about": "disk-full", "script": {"name": "uptime", "sha256": HASH}, "ask": "logs", "log": "ssh.service", "prev": HASH,
        })
    };
    vec![
        Sample::new::<Challenge>(
            "Challenge",
            json!({
                "challengeId": "01234567-89ab-7def-8123-456789abcdef", "nonce": format!("{}=", "A".repeat(43)),
                "expiresAt": AT,
            }),
        ),
        Sample::new::<ApplicationReceipt>("Applied", json!({"verificationCode": CODE, "expiresAt": AT})),
        Sample::new::<RosterView>("RosterView", json!({"roster": roster, "bundle": signed})),
        Sample::new::<TrustView>(
            "TrustView",
            json!({"bundle": signed, "roster": roster, "register": signed, "registerContent": "{}", "answer": signed}),
        ),
        Sample::new::<JoinTokensView>(
            "JoinTokensView",
            json!({"refusals": [
                {"token": "web", "at": AT, "address": "192.0.2.1", "hostname": "web-1", "reason": "expired"},
            ], "unprovisioned": [
                {"nodeId": ID, "isNode": true, "hostname": "edge-1", "at": AT, "address": "192.0.2.1", "reason": "why"},
            ], "plain": [{"code": CODE, "name": "lab", "owner": "alice", "uses": 2, "used": 1, "expiresAt": AT}]}),
        ),
        Sample::new::<DraftsView>(
            "DraftsView",
            json!({"serverTime": AT, "drafts": [{
                "code": CODE, "intent": HASH, "kind": "ssh-key", "about": "alice: +laptop", "owner": ID, "signers": [ID], "state": "signed", "at": AT,
                "draftedBy": "owner:alice", "schedule": "weekly", "awaitsWorker": true, "handedOut": true, "outcomes": [{"nodeId": ID, "at": AT, "refused": "expired"}],
                "gone": [{"nodeId": ID, "hostname": "web-1", "removedAt": AT}], "stages": [{"nodeId": ID, "stage": "done", "reason": "x"}], "wave": wave(),
            }]}),
        ),
        Sample::new::<StateOrdersView>(
            "StateOrdersView",
            json!({"orders": [{"code": CODE, "state": "done", "order": order}]}),
        ),
        Sample::new::<StatesView>(
            "StatesView",
            json!({"serverTime": AT, "next": "web-1", "nodes": [{
                "nodeId": ID, "hostname": "web-1", "reportedAt": AT, "problem": "why", "hasWithdrawn": true,
                "lines": [state_line()],
            }]}),
        ),
        Sample::new::<DraftView>("DraftView", order),
        Sample::new::<SignInLink>(
            "SignInLink",
            json!({"secret": format!("t1.{}", "A".repeat(43)), "expiresAt": AT, "pageOrigin": "https://page.test"}),
        ),
        Sample::new::<LinkForm>("LinkForm", json!({"secret": format!("t1.{}", "A".repeat(43)), "replace": true})),
        Sample::new::<SignedIn>("SignedIn", json!({"name": "alice", "role": "owner", "expiresAt": AT})),
        Sample::new::<PasskeyReceipt>("PasskeyAsked", json!({"code": CODE, "expiresAt": AT})),
        Sample::new::<PasskeyView>("PasskeyView", passkey.clone()),
        Sample::new::<PasskeysView>("PasskeysView", json!({"passkeys": [passkey]})),
        Sample::new::<SessionsView>(
            "SessionsView",
            json!({"serverTime": AT, "sessions": [{
                "code": CODE, "owner": "alice", "role": "viewer", "passkey": CODE, "address": "192.0.2.1", "since": AT,
                "usedAt": AT, "expiresAt": AT, "current": false,
            }], "readOnly": [read_only()]}),
        ),
        Sample::new::<ReadOnlyForm>("ReadOnlyForm", json!({"publicKeyPem": "x", "scope": "fleet"})),
        Sample::new::<ReadOnlyView>("ReadOnlyView", read_only()),
        Sample::new::<TokensView>("TokensView", json!({"serverTime": AT, "tokens": [token]})),
        Sample::new::<CreatedToken>("TokenMade", json!({"token": token, "secret": format!("t1.{}", "A".repeat(43))})),
        Sample::new::<lucia_people::api::acts::ActsView>(
            "ActsView",
            json!({"lastSequence": 6, "before": 1, "acts": [{
                "sequence": 1, "at": AT, "actor": {"kind": "worker"}, "signers": [{"kind": "worker"}], "from": "192.0.2.1", "via": "key",
                "action": "order-given", "intent": HASH, "isStored": true, "kind": "exec", "about": "x", "token": "prometheus", "state": "failed",
                "refused": "not_found", "script": "true", "scriptName": "uptime",
                "nodes": [{"nodeId": ID, "hostname": "web-1", "stage": "failed", "exitCode": 1}],
            }]}),
        ),
        Sample::new::<AuditView>(
            "AuditView",
            json!({"lastSequence": 6, "head": HASH, "entries": [
                entry(json!({"kind": "operator", "uid": 0})),
                entry(json!({"kind": "owner", "ownerId": ID, "name": "alice"})),
                entry(json!({"kind": "applicant", "ownerId": ID, "name": "alice"})),
                entry(json!({"kind": "node", "nodeId": ID})),
                entry(json!({"kind": "worker"})),
                entry(json!({"kind": "controller"})),
            ]}),
        ),
    ]
}

fn jobs() -> Vec<Sample> {
    let summary = json!({
        "end": "killed", "exitCode": 1, "signal": 9, "reason": "out of memory", "startedAt": AT, "endedAt": AT,
        "cpuMillis": 1, "peakMemoryBytes": 1,
    });
    let node = json!({
        "nodeId": ID, "hostname": "web-1", "removed": true, "stage": "killed", "waiting": "offline", "refused": "expired",
        "summary": summary, "hasResult": true, "retry": {"code": "1a2b-3c4d-5e6f", "stage": "done"},
    });
    let output = json!({"head": "AAAA", "omittedBytes": 1, "tail": "AAAA"});
    let progress = json!({
        "serverTime": AT, "version": 1, "order": HASH, "kind": "exec", "state": "failed", "nodes": [node], "wave": wave(),
    });
    let unit = json!({"name": "a.service", "active": "active", "sub": "running", "since": AT, "restarts": 1, "memoryBytes": 1});
    let container =
        json!({"name": "a", "image": "a", "state": "running", "health": "healthy", "restarts": 1, "project": "a"});
    let consumer = list_of_one(
        json!({"name": "a", "pid": 1, "cpuMillicores": 1, "memoryBytes": 1, "readPerSecond": 1, "writtenPerSecond": 1}),
    );
    let answers = json!({
        "top": {"units": consumer, "containers": consumer, "processes": consumer},
        "execStatus": {"state": "running", "output": output, "chunk": "YQ=="},
        "checkUpdates": {"started": true, "checkedAt": AT, "packages": [{"name": "a", "current": "1", "candidate": "2", "security": true}]},
        "services": {"units": list_of_one(unit)}, "containers": {"containers": list_of_one(container)},
        "logs": {"lines": [{"at": AT, "text": "a"}], "position": "a", "more": true, "restarted": true},
    });
    let changed = list_of_one(json!({"name": "a", "from": "1", "to": "2"}));
    let key = json!({"enc": format!("B{}=", "A".repeat(86)), "ciphertext": "A".repeat(64)});
    let log = json!({"envelope": "AAAA", "key": key, "ciphertext": "AAAA"});
    let result = json!({"order": HASH, "summary": summary, "output": output, "log": log, "updates": {
        "upgraded": changed, "added": changed, "keptBack": list_of_one(json!({"name": "a", "why": "held"})),
        "configFiles": list_of_one("/etc/a.dpkg-dist"), "servicesToRestart": list_of_one("a"), "restartRequired": true,
        "restartedServices": list_of_one("a"), "versions": {"upgrades": "a,b=1:2-3 c=4", "additions": "d=5"},
    }});
    let line =
        json!({"name": "id", "interpreter": "sh", "sha256": HASH, "bytes": 3, "savedAt": AT, "savedBy": "owner:alice"});
    vec![
        Sample::new::<RolloutView>("RolloutView", json!({"code": CODE, "rules": rules(), "waves": [progress]})),
        Sample::new::<ProgressView>("ProgressView", progress),
        Sample::new::<ResultsView>(
            "ResultsView",
            json!({"results": [{"nodeId": ID, "receivedAt": AT, "result": result}], "last": 1, "hasMore": false}),
        ),
        Sample::new::<ResultView>("ResultView", json!({"nodeId": ID, "receivedAt": AT, "result": result})),
        Sample::new::<QueryForm>("AskForm", json!({"kind": "exec-status", "body": "{}"})),
        Sample::new::<QueryView>("AskView", answers),
        Sample::new::<LabelsView>(
            "LabelsView",
            json!({"nodes": [{"nodeId": ID, "hostname": "web-1", "labels": {"role": "db"}, "unconfirmed": true}]}),
        ),
        Sample::new::<UploadChunk>("UploadChunk", json!({"sha256": HASH, "size": 3, "offset": 0, "bytes": "aWQK"})),
        Sample::new::<UploadView>("UploadView", json!({"received": 3})),
        Sample::new::<ScriptForm>(
            "ScriptForm",
            json!({"name": "id", "interpreter": "sh", "script": "aWQK", "seen": {"interpreter": "sh", "sha256": HASH}}),
        ),
        Sample::new::<ScriptView>("ScriptView", json!({"line": line, "script": "aWQK"})),
        Sample::new::<ScriptsView>("ScriptsView", json!({"scripts": [line]})),
    ]
}

fn failed_run() -> Value {
    json!({"schedule": "weekly", "nodeId": ID, "hostname": "web-1", "code": CODE, "due": AT, "stage": "missed", "reason": "why"})
}

fn schedules() -> Sample {
    let schedule = json!({
        "name": "weekly", "code": CODE, "owner": "alice", "state": "active", "kind": "install-updates", "about": "all updates",
        "every": "Tue 03:00 Europe/Berlin", "windowSeconds": 7200, "from": AT, "until": AT, "labels": {"env": "prod"},
        "hasWaves": true, "nodes": {"count": 1, "first": ["web-1"]}, "nextRuns": [AT],
        "lacking": {"count": 1, "first": [{"hostname": "web-1", "reason": "why"}]},
        "lastRuns": [{"code": CODE, "due": AT, "stages": [{"stage": "missed", "count": 1}]}],
        "failures": {"count": 1, "first": [failed_run()]},
    });
    Sample::new::<SchedulesView>("SchedulesView", json!({"serverTime": AT, "schedules": [schedule]}))
}

fn order_status() -> Value {
    json!({
        "bundleVersion": 1, "rosterVersion": 1, "differences": [state_line()], "statesProblem": "why", "decision": "1a2b-3c4d-5e6f", "rosterNewest": 1, "asks": true, "answeredAt": AT,
        "waiting": [CODE], "failedRuns": [failed_run()], "hasUndecidedChecks": true,
        "failedChecks": [{"name": "shop", "node": check_on_node()}], "stackProblems": [{"stack": "shop", "kind": "failed", "detail": "why", "order": CODE}],
    })
}

fn check_on_node() -> Value {
    json!({"hostname": "web-1", "stage": "running", "state": "critical", "reason": "HTTP 503"})
}

fn checks() -> Sample {
    let check = json!({
        "name": "shop", "code": CODE, "owner": "alice", "about": "https://shop.example.org", "everySeconds": 60,
        "labels": {"env": "prod"}, "state": "critical", "nodesInState": 1, "nodes": {"count": 1, "first": [check_on_node()]},
        "days": [{"from": AT, "upSeconds": 600, "downSeconds": 60, "unknownSeconds": 10}],
    });
    Sample::new::<ChecksView>("ChecksView", json!({"serverTime": AT, "checks": [check]}))
}

fn packages() -> [Sample; 2] {
    let package = json!({"name": "libssl3", "architecture": "amd64", "version": "3.5-1+b1", "source": "openssl", "sourceVersion": "3.5-1"});
    let node = json!({
        "nodeId": ID, "hostname": "web-1", "result": "found", "asOf": AT, "gap": "waiting", "packages": [package],
    });
    let order =
        json!({"code": CODE, "kind": "install-updates", "owner": "alice", "schedule": "weekly", "isConfirmed": true});
    let change = json!({"name": "libssl3", "architecture": "amd64", "source": "openssl", "from": "1", "to": "2", "order": order});
    let set = json!({"at": AT, "nodeId": ID, "hostname": "web-1", "changes": [change], "omitted": 0});
    [
        Sample::new::<PackagesView>("PackagesView", json!({"serverTime": AT, "nodes": [node], "next": "web-1"})),
        Sample::new::<PackageChangesView>("PackageChangesView", json!({"serverTime": AT, "sets": [set], "before": 1})),
    ]
}

fn stacks() -> Vec<Sample> {
    let revision = json!({"archive": HASH, "order": CODE, "signedAt": AT});
    let stack = json!({
        "name": "shop", "state": "healthy", "revision": revision, "previous": revision,
        "project": "store", "history": [revision], "imagesCheckedAt": AT,
        "changedFiles": list_of_one(json!({"path": "index.php", "change": "changed"})),
        "failure": {"order": CODE, "isRolledBack": true, "message": "why"},
        "services": list_of_one(json!({"name": "web", "container": "shop-web-1", "state": "running", "image": "app:1", "imageState": "current"})),
        "mounts": [{"name": "media", "state": "mounted"}],
    });
    let node = json!({
        "nodeId": ID, "hostname": "web-1", "state": "Online", "publicKeyPem": "-----BEGIN PUBLIC KEY-----",
        "runtime": "Ready", "opensEncryptedStacks": true, "reportedAt": AT, "stacks": [stack],
    });
    let Ok(key) = SignedEncryptionKey::try_sign(key(1).public(), &Digest::ZERO, &key(2));
    vec![
        Sample::new::<SignedEncryptionKey>("SignedEncryptionKey", json!(key)),
        Sample::new::<EncryptionKeysView>("EncryptionKeysView", json!({"keys": [key]})),
        Sample::new::<StacksView>("StacksView", json!({"serverTime": AT, "next": "web-1", "nodes": [node]})),
        Sample::new::<ArchiveChunk>("ArchiveChunk", json!({"bytes": "aWQK"})),
    ]
}

fn list_of_one(item: impl Serialize) -> Value {
    json!({"count": 1, "first": [item]})
}

fn wave() -> Value {
    json!({"rollout": CODE, "number": 2, "of": 2, "state": "waiting", "why": "Waiting for wave 1."})
}

fn rules() -> Value {
    json!({"pauseSeconds": 900, "stopAfter": 1, "allAtOnce": true})
}

fn usage() -> Value {
    let area = json!({"faults": list_of_one(json!({"name": "a", "state": "is broken"})), "isComplete": true});
    json!({
        "faults": {
            "units": list_of_one(json!({"name": "a", "isRestarting": true})), "readOnlyDisks": list_of_one("/"), "stateDisk": "full",
            "health": {"oomKills": area, "containers": area, "arrays": area, "disks": area},
        },
        "disks": [{"mount": "/", "totalBytes": 2, "availableBytes": 1, "inodesPercent": 1}],
        "network": [{"name": "eth0", "receivedPerSecond": 1, "sentPerSecond": 1}],
    })
}

fn updates() -> Value {
    json!({
        "state": "Idle", "checkedAt": AT, "count": 1, "securityCount": 1, "restartRequired": true, "message": "a",
        "packages": [{"name": "a", "current": "1", "candidate": "2", "security": true}],
        "detail": {
            "listsFrom": AT, "keptBack": list_of_one(json!({"name": "a", "why": "held"})), "servicesToRestart": list_of_one("a"),
            "newerKernel": "6.12", "otherUpgraders": ["unattended-upgrades"], "gaps": gaps(),
            "offer": {"digest": HASH, "uncounted": [{"name": "a", "candidate": "2", "security": true, "isNew": true, "needsHeldToo": true}]},
        },
    })
}

fn history_point() -> Value {
    json!({
        "at": AT, "cpuPercent": 0.5, "memoryPercent": 0.5, "loadAverage": 0.5, "storagePercent": 0.5, "inodesPercent": 0.5,
        "fullestDiskPercent": 0.5, "receivedPerSecond": 0.5, "sentPerSecond": 0.5, "cpuTemperatureCelsius": 0.5,
        "swapPercent": 0.5, "diskReadPerSecond": 0.5, "diskWrittenPerSecond": 0.5, "ioWaitPercent": 0.5,
        "cpuPressurePercent": 0.5, "memoryPressurePercent": 0.5, "ioPressurePercent": 0.5,
    })
}

fn gaps() -> Value {
    json!({"blockedFixes": list_of_one(json!({"name": "a", "why": "held"})), "lacksSecuritySource": true, "hasUnknownOldLibraries": true})
}

fn maintenance() -> Vec<Sample> {
    let line = json!({
        "nodeId": ID, "hostname": "web-1", "state": "Online", "activity": "Idle", "checkedAt": AT, "count": 1,
        "securityCount": 1, "keptBack": 1, "restartRequired": true, "otherUpgraders": ["a"], "message": "a", "gaps": gaps(),
        "offer": HASH,
    });
    vec![
        Sample::new::<UpdatesView>("UpdatesView", json!({"serverTime": AT, "nodes": [line]})),
        Sample::new::<HistoryView>(
            "HistoryView",
            json!({
                "serverTime": AT, "from": AT, "stepSeconds": 300, "keepDays": 30, "points": [history_point()],
                "disks": [{"mount": "/", "points": [{"at": AT, "usedPercent": 0.5}]}],
                "containers": list_of_one(json!({"name": "a", "points": [{"at": AT, "cpuPercent": 0.5, "memoryBytes": 1}]})),
            }),
        ),
        Sample::new::<RolloutDrafts>(
            "RolloutDrafts",
            json!({"drafts": [{"intentJson": "{}", "body": "{}"}], "waveOfNode": [[0]], "rules": rules()}),
        ),
        Sample::new::<RolloutForm>(
            "RolloutForm",
            json!({"kind": "restart", "nodes": [ID], "body": "{}", "first": "1", "then": "25%", "rules": rules()}),
        ),
    ]
}

fn record() -> Value {
    json!({
        "kind": "dns", "nodeId": ID, "hostname": "web-1", "name": "web-1.lan", "address": "192.0.2.1",
        "state": "conflict", "detail": "192.0.2.2",
    })
}

fn alerts() -> Vec<Sample> {
    let finding = json!({"name": "disk-full", "severity": "warning", "subject": "/", "summary": "full", "text": "why", "expiresAt": AT});
    let node = json!({"nodeId": ID, "hostname": "web-1", "labels": {"role": "db"}, "removed": true});
    let alerts =
        json!({"count": 1, "first": [{"id": HASH, "finding": finding, "node": node, "since": AT, "endedAt": AT}]});
    let records = json!({"kind": "dns", "problem": "why", "records": [record()]});
    let report = json!({
        "alerts": alerts, "dns": records, "dhcp": records,
        "receivers": [{"name": "phone", "kind": "ntfy", "queued": 1, "dropped": 1, "quiet": true, "deliveredAt": AT, "problem": "why"}],
        "deliveries": [{"id": HASH, "receiver": "phone", "title": "Test", "at": AT, "state": "retrying", "problem": "why"}],
    });
    let test = json!({"id": HASH, "receiver": "phone"});
    let rule = json!({"nodeId": ID, "hostname": "web-1", "labels": {"role": "db"}, "thresholds": [threshold()]});
    let node = json!({
        "nodeId": ID, "hostname": "web-1", "labels": {"role": "db"}, "state": "Online", "lastSeenAt": AT, "frozen": true,
        "muted": true, "address": "192.0.2.1", "localAddress": "192.0.2.1", "macAddress": "52:54:00:12:34:56",
        "findings": [finding], "undetermined": ["temperature"], "mutedAlerts": ["disk-full:/srv"],
    });
    vec![
        Sample::new::<AlertsView>(
            "AlertsView",
            json!({
                "serverTime": AT, "connector": HASH, "seenAt": AT, "report": report, "mutes": [mute()],
                "unsent": {"count": 1, "first": [{"finding": finding, "node": alerts["first"][0]["node"]}]},
            }),
        ),
        Sample::new::<FleetSnapshot>(
            "FleetSnapshot",
            json!({
                "serverTime": AT, "startedAt": AT, "names": HASH, "report": HASH, "tests": [test],
                "findings": [finding], "nodes": [node],
            }),
        ),
        Sample::new::<ConnectorReport>("ConnectorReport", report),
        Sample::new::<ReportReceipt>("ReportReceipt", json!({"serverTime": AT})),
        Sample::new::<Notification>("Notification", json!({"type": "alert.opened", "timestamp": AT, "data": alerts})),
        Sample::new::<MuteForm>("MuteForm", json!({"seconds": 3600, "only": "disk-full"})),
        Sample::new::<MuteView>("MuteView", json!({"hostname": "web-1", "only": "disk-full", "until": AT})),
        Sample::new::<ThresholdsForm>("ThresholdsForm", json!({"nodeId": ID, "label": "role=db", "set": ["cpu=off"]})),
        Sample::new::<ThresholdsView>("ThresholdsView", json!({"defaults": [threshold()], "rules": [rule]})),
        Sample::new::<TestForm>("TestForm", json!({"receiver": "phone"})),
        Sample::new::<TestRequest>("TestRequest", test),
        Sample::new::<ConnectForm>("ConnectForm", json!({"tokenSha256": HASH})),
    ]
}
