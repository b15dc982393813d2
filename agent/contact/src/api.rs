//! The five calls. They read and write the daemon's state, and nothing else.

use std::sync::Arc;

use lucia_daemon::clock::now;
use lucia_daemon::failure::Failure;
use lucia_proto::base::pem;
use lucia_proto::base::text::error_chain;
use lucia_proto::node::registration::{ADMIN_ROLE, READER_ROLE};
use lucia_proto::pki::key::NodePublicKey;
use rcgen::SubjectPublicKeyInfo;
use rustls::pki_types::CertificateDer;
use tonic::{Request, Response, Status};

use crate::access::{Client, Permission, authenticate};
use crate::grpc::access_service_server::AccessService;
use crate::grpc::system_service_server::SystemService;
use crate::grpc::{LocalCaRotateRequest, LocalCaRotateResponse, TrustSetRequest, TrustState};
use crate::host::sanitize;
use crate::state::{Daemon, State};
use crate::trust::{Fleet, parse_root};

/// The API as one connection sees it.
#[derive(Clone)]
pub(crate) struct Api {
    pub(crate) daemon: Arc<Daemon>,
    pub(crate) certificate: CertificateDer<'static>,
}

fn unavailable(error: Failure) -> Status {
    Status::unavailable(error_chain(&*error))
}

fn invalid_argument(error: Failure) -> Status {
    Status::invalid_argument(error_chain(&*error))
}

fn describe_trust(state: &State) -> TrustState {
    let local_ca_cert = state.ca.certificate.pem().into_bytes();
    let Some(fleet) = &state.fleet else { return TrustState { local_ca_cert, ..TrustState::default() } };
    let bundle = fleet.bundle.bundle();
    TrustState {
        root_cert: fleet.root.pem().into_bytes(),
        bundle_version: bundle.version,
        bundle_issued_unix: bundle.issued.secs().try_into().unwrap_or(i64::MAX),
        issuing_cas: fleet.bundle.issuing_cas().map(|der| pem::encode(der, "CERTIFICATE").into_bytes()).collect(),
        local_ca_cert,
        bundle: fleet.bundle_json(),
    }
}

impl Api {
    /// Checks the certificate again, since it may have expired or lost its CA while the connection was open.
    fn authorize<T>(&self, request: &Request<T>, required: Permission) -> Result<(Client, State), Status> {
        let state = self.daemon.state().map_err(unavailable)?;
        let client = authenticate(&self.certificate, &state, now());
        let client = client.ok_or_else(|| Status::unauthenticated("this machine no longer trusts the certificate"))?;
        if client.permission(request.metadata()) < Some(required) {
            let role = if required == Permission::Read { READER_ROLE } else { ADMIN_ROLE };
            return Err(Status::permission_denied(format!("this call needs the role {role}")));
        }
        if required == Permission::Administer && self.daemon.host.has_agent_settings() {
            return Err(Status::failed_precondition("join has run on this machine, so only TrustGet works"));
        }
        Ok((client, state))
    }

    fn store(&self, call: &str, client: &Client, state: &State) -> Result<(), Status> {
        self.daemon.store(state.clone()).map_err(unavailable)?;
        tracing::info!("{call} by {}", sanitize(&client.name));
        Ok(())
    }
}

#[tonic::async_trait]
impl AccessService for Api {
    async fn trust_get(&self, request: Request<()>) -> Result<Response<TrustState>, Status> {
        Ok(describe_trust(&self.authorize(&request, Permission::Read)?.1).into())
    }

    async fn trust_set(&self, request: Request<TrustSetRequest>) -> Result<Response<TrustState>, Status> {
        let (client, mut state) = self.authorize(&request, Permission::Administer)?;
        let TrustSetRequest { root_cert, bundle } = request.get_ref();
        let pinned = state.fleet.as_ref().map(|fleet| &fleet.root);
        let root = match pinned.filter(|_| root_cert.is_empty()) {
            Some(pinned) => pinned.clone(),
            None => parse_root(&String::from_utf8_lossy(root_cert)).map_err(invalid_argument)?,
        };
        if pinned.is_some_and(|pinned| *pinned != root) {
            return Err(Status::failed_precondition("this machine already trusts another root"));
        }
        let fleet = Fleet::verify(root, bundle).and_then(|fleet| fleet.accept_as_successor(state.fleet.as_ref()));
        (state.fleet, state.is_configured) = (Some(fleet.map_err(invalid_argument)?), true);
        self.store("TrustSet", &client, &state)?;
        Ok(describe_trust(&state).into())
    }

    async fn trust_reset(&self, request: Request<()>) -> Result<Response<TrustState>, Status> {
        let (client, mut state) = self.authorize(&request, Permission::Administer)?;
        if !client.is_local {
            return Err(Status::permission_denied("this call needs a certificate from the machine's own CA"));
        }
        state.fleet = None;
        self.store("TrustReset", &client, &state)?;
        Ok(describe_trust(&state).into())
    }

    async fn local_ca_rotate(
        &self,
        request: Request<LocalCaRotateRequest>,
    ) -> Result<Response<LocalCaRotateResponse>, Status> {
        let (client, mut state) = self.authorize(&request, Permission::Administer)?;
        let key = &request.get_ref().admin_public_key;
        let key =
            NodePublicKey::from_der(key).or_else(|_| NodePublicKey::from_pem(String::from_utf8_lossy(key).trim()));
        let key = key.ok().and_then(|key| SubjectPublicKeyInfo::from_der(key.der()).ok());
        let key =
            key.ok_or_else(|| Status::invalid_argument("admin_public_key must be a P-256 public key, in PEM or DER"))?;
        state.replace_ca(state.ca.rotate().map_err(unavailable)?);
        let admin_cert = state.ca.sign_admin(&key, now()).map_err(unavailable)?.into_bytes();
        self.store("LocalCARotate", &client, &state)?;
        // Only root can print the new CA.
        self.daemon.restart.notify_one();
        Ok(LocalCaRotateResponse { ca_cert: state.ca.certificate.pem().into_bytes(), admin_cert }.into())
    }
}

#[tonic::async_trait]
impl SystemService for Api {
    async fn reset(&self, request: Request<()>) -> Result<Response<()>, Status> {
        let (client, _) = self.authorize(&request, Permission::Administer)?;
        self.daemon.reset().map_err(unavailable)?;
        tracing::info!("Reset by {}", sanitize(&client.name));
        Ok(().into())
    }
}
