//! An owner whose key is in the bench's own memory, so that the moment of a signature is known.

use std::time::Duration;

use http_body_util::{BodyExt as _, Full};
use hyper::Request;
use hyper::body::Bytes;
use lucia_daemon::clock::SystemClock;
use lucia_people::api::calls::PeopleCall;
use lucia_people::api::owner_api::{ApplicationReceipt, DraftForm, DraftView};
use lucia_people::api::uploads::{CHUNK_MAX, UploadChunk};
use lucia_proto::base::bytes::Base64;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::time::Clock as _;
use lucia_proto::orders::join_tokens::JoinToken;
use lucia_proto::orders::{
    Exec, Interpreter, JoinTokenOrder, JoinTokenTerms, OrderId, OrderKind, ReleaseArchive, Script, ScriptInputs,
    StackAction, StackDeploy, StackOrder, UpdateAgent,
};
use lucia_proto::owners::application::Application;
use lucia_proto::owners::owner_proof::{Method, OWNER_PROOF_HEADER, OwnerProof, OwnerRequest};
use lucia_proto::pki::chain::Root;
use lucia_proto::pki::issuer::IssuerKey;
use lucia_proto::pki::key::Base64PublicKey;
use lucia_proto::test_support::TestOwner;
use lucia_tests::programs::{CONTROLLER_NAME, Site};
use lucia_tests::sim::{Dialer, Failure};
use serde::Serialize;
use tokio::time::{Instant, sleep};

use crate::fleet::Fleet;
use crate::people::retry_until_ok;

/// An owner's calls are rate-limited.
const CALL_GAP: Duration = Duration::from_millis(500);

pub(crate) struct Signer {
    owner: TestOwner,
    fleet: Digest,
    target: Dialer,
}

impl Signer {
    /// Applies, and is approved on the worker's host.
    pub(crate) async fn approved(Fleet { site, target, .. }: &Fleet) -> Result<Self, Failure> {
        let (owner, fleet) = (TestOwner::new("alice", 41), Root::from_pem(&site.root_pem()?)?.sha256());
        let application = Application::sign(owner.name.parse()?, fleet, SystemClock.now(), &owner.key);
        let hex = owner.key.public().fingerprint().to_string();
        let signer = Self { owner, fleet, target: target.clone() };
        let (_, applied) = signer.post(PeopleCall::Apply.path(), &application).await?;
        let code = serde_json::from_slice::<ApplicationReceipt>(&applied)?.verification_code;
        let approve = ["owner", "approve", code.as_str(), "--fingerprint", &hex, "--config", &site.file("worker.toml")];
        retry_until_ok(|| site.run("lucia-enrollment-worker", &approve)).await?;
        // Asks about an upload, which succeeds once the controller has the roster with this owner.
        let question = UploadChunk { sha256: Digest::ZERO, size: 1, offset: 0, bytes: Base64::default() };
        for _ in 0..60 {
            sleep(CALL_GAP).await;
            if signer.post(PeopleCall::UploadFile.path(), &question).await.is_ok() {
                return Ok(signer);
            }
        }
        Err("the controller does not accept the new owner".into())
    }

    /// Orders a script. Returns when its signature was sent.
    pub(crate) async fn exec(&self, nodes: Vec<NodeId>) -> Result<Instant, Failure> {
        let exec = Exec {
            interpreter: Interpreter::Sh,
            script: Script::new(b"uptime")?.into(),
            timeout_seconds: 60,
            memory_mib: None,
            account: None,
            inputs: ScriptInputs::default(),
        };
        Ok(self
            .order(DraftForm { kind: OrderKind::Exec, nodes, body: serde_json::to_string(&exec)?, seen_labels: None })
            .await?
            .1)
    }

    /// Orders a join token for so many machines, and waits until the worker has published it.
    pub(crate) async fn create_join_token(
        &self,
        site: &Site,
        uses: u32,
        issuer: Option<IssuerKey>,
    ) -> Result<JoinToken, Failure> {
        let (key, name, names) = (lucia_daemon::random::key()?, "web".parse()?, "*".parse()?);
        let public = Base64PublicKey(key.public().clone());
        let terms = JoinTokenTerms {
            name,
            key: public,
            issuer,
            uses,
            lifetime_seconds: 3600,
            names,
            labels: "role=web".parse()?,
        };
        let body = serde_json::to_string(&JoinTokenOrder::Create(terms))?;
        self.order(DraftForm {
            kind: OrderKind::JoinToken,
            nodes: vec![key.public().fingerprint().node_id()],
            body,
            seen_labels: None,
        })
        .await?;
        retry_until_ok(|| {
            let list = site.ctl(&["join-token", "list"])?.stdout;
            if String::from_utf8_lossy(&list).contains("active") {
                Ok(())
            } else {
                Err("the token is not listed".into())
            }
        })
        .await?;
        Ok(JoinToken { controller: String::new(), fleet: self.fleet, key })
    }

    /// Uploads a file, and returns its hash and size.
    async fn upload(&self, archive: &[u8]) -> Result<(Digest, u64), Failure> {
        let (sha256, size) = (Digest::of(archive), u64::try_from(archive.len())?);
        for (offset, bytes) in (0..).step_by(CHUNK_MAX).zip(archive.chunks(CHUNK_MAX)) {
            let chunk = UploadChunk { sha256, size, offset, bytes: Base64::truncated(bytes) };
            self.post(PeopleCall::UploadFile.path(), &chunk).await?;
            sleep(CALL_GAP).await;
        }
        Ok((sha256, size))
    }

    /// Uploads an archive, and orders an update to it.
    pub(crate) async fn update_agent(&self, nodes: Vec<NodeId>, archive: &[u8]) -> Result<OrderId, Failure> {
        let (sha256, size) = self.upload(archive).await?;
        let archive = ReleaseArchive { architecture: "amd64".parse()?, release_id: Digest::ZERO, size, sha256 };
        let update =
            UpdateAgent { version: "9.0.0".parse()?, archives: [archive].into_iter().collect(), downgrade: false };
        Ok(self
            .order(DraftForm {
                kind: OrderKind::UpdateAgent,
                nodes,
                body: serde_json::to_string(&update)?,
                seen_labels: None,
            })
            .await?
            .0)
    }

    /// Uploads a revision, and orders its deploy. The controller relays it unread, so any bytes will do.
    pub(crate) async fn deploy_stack(&self, nodes: Vec<NodeId>, archive: &[u8]) -> Result<OrderId, Failure> {
        let (sha256, size) = self.upload(archive).await?;
        let deploy = StackDeploy {
            sha256,
            size,
            labels: None,
            pull: false,
            roll_back: true,
            overwrite: false,
            adopt: false,
            has_marks: false,
        };
        let stack = StackOrder {
            name: "shop".parse()?,
            action: StackAction::Deploy(deploy),
            timeout_seconds: 300,
            log_key: None,
            readers: [Base64PublicKey(self.owner.key.public().clone())].into_iter().collect(),
        };
        Ok(self
            .order(DraftForm { kind: OrderKind::Stack, nodes, body: serde_json::to_string(&stack)?, seen_labels: None })
            .await?
            .0)
    }

    /// Returns the order, and when its signature was sent.
    async fn order(&self, form: DraftForm) -> Result<(OrderId, Instant), Failure> {
        let DraftView { draft, .. } = serde_json::from_slice(&self.post(PeopleCall::MakeDraft.path(), &form).await?.1)?;
        let order = OrderId::from_head_json(&draft.head_json);
        let (sent, _) =
            self.post(&PeopleCall::Sign.path_for(&order.verification_code()), &self.owner.sign(&draft)).await?;
        Ok((order, sent))
    }

    /// One call with a proof: when it was sent, and its answer.
    async fn post(&self, path: &str, body: &impl Serialize) -> Result<(Instant, Bytes), Failure> {
        let (mut sender, body) = (self.target.connect().await?, serde_json::to_vec(body)?);
        let get = Request::get(PeopleCall::Challenge.path()).header("Host", CONTROLLER_NAME).body(Full::default())?;
        let challenge = serde_json::from_slice(&sender.send_request(get).await?.collect().await?.to_bytes())?;
        let (owner, body_sha256) = (self.owner.id.clone(), Digest::of(&body));
        let request =
            OwnerRequest { fleet: self.fleet, owner, method: Method::Post, target: path.parse()?, body_sha256 };
        let proof = OwnerProof::sign(&request, &challenge, &self.owner.key)?.to_header();
        let post = Request::post(path).header("Host", CONTROLLER_NAME).header("Content-Type", "application/json");
        sender.ready().await?;
        let sent = Instant::now();
        let answer = sender.send_request(post.header(OWNER_PROOF_HEADER, proof).body(Full::from(body))?).await?;
        let (status, body) = (answer.status(), answer.collect().await?.to_bytes());
        if status.is_success() {
            Ok((sent, body))
        } else {
            Err(format!("{path}: {}", String::from_utf8_lossy(&body)).into())
        }
    }
}
