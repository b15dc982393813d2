//! The page's own certificate, from files that another program renews. Nodes and `luciactl` never get it.

use std::path::Path;
use std::sync::{Arc, RwLock};

use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_daemon::text_file;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::time::UnixTime;
use lucia_proto::pki::peer_certificate::{CertificateDefect, PeerCertificate};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::server::ParsedCertificate;
use rustls::sign::CertifiedKey;
use zeroize::Zeroizing;

use crate::config::PageTlsFiles;
use crate::lock::{read_lock, write_lock};

/// The certificate for the page's name.
#[derive(Debug)]
pub struct PageCertificate {
    files: PageTlsFiles,
    current: RwLock<Option<LoadedCertificate>>,
}

#[derive(Debug)]
struct LoadedCertificate {
    /// The hashes of the two files.
    source: [Digest; 2],
    certified: Arc<CertifiedKey>,
    not_after: UnixTime,
}

impl PageCertificate {
    /// Reads nothing yet: a problem with the page must not keep the controller from serving nodes.
    pub(crate) const fn new(files: PageTlsFiles) -> Self {
        Self { files, current: RwLock::new(None) }
    }

    /// Returns the certificate if a client asks for the page's name.
    pub(super) fn resolve(&self, requested: Option<&str>) -> Option<Arc<CertifiedKey>> {
        let current = read_lock(&self.current);
        let current = current.as_ref().filter(|_| requested == Some(self.files.name.as_str()));
        current.map(|current| Arc::clone(&current.certified))
    }

    /// Reads the files again. Blocks on the disk.
    ///
    /// # Errors
    /// They are unusable, as while only one has been replaced, and the last good certificate stays. Or it has expired.
    pub(crate) fn reload(&self, now: UnixTime) -> Result<(), Failure> {
        let (chain, key) = (read_file(&self.files.certificate)?, read_file(&self.files.key)?);
        let source = [Digest::of(&chain), Digest::of(&key)];
        if read_lock(&self.current).as_ref().is_none_or(|current| current.source != source) {
            let (certified, not_after) = self.parse(&chain, &key)?;
            *write_lock(&self.current) = Some(LoadedCertificate { source, certified: Arc::new(certified), not_after });
            tracing::info!("loaded the page's certificate, valid until {not_after}");
        }
        match read_lock(&self.current).as_ref().map(|current| current.not_after).filter(|until| *until <= now) {
            Some(until) => {
                Err(Failure::new(format!("{} expired at {until}; renew it", self.files.certificate.display())))
            }
            None => Ok(()),
        }
    }

    fn parse(&self, chain: &[u8], key: &[u8]) -> Result<(CertifiedKey, UnixTime), Failure> {
        let (name, chain_file, key_file) =
            (&self.files.name, self.files.certificate.display(), self.files.key.display());
        let malformed = || Failure::new(format!("{chain_file} is not a chain of certificates in PEM"));
        let chain: Vec<_> = CertificateDer::pem_slice_iter(chain).collect::<Result<_, _>>().map_err(|_| malformed())?;
        let leaf = chain.first().ok_or_else(malformed)?;
        let fields = PeerCertificate::from_der(leaf).ok_or_else(malformed)?;
        if !fields.has_names {
            return Err(Failure::with_context(
                chain_file.to_string(),
                fields.defect.unwrap_or(CertificateDefect::NoNames),
            ));
        }
        let parsed = ParsedCertificate::try_from(leaf).map_err(|_| malformed())?;
        rustls::client::verify_server_name(&parsed, &ServerName::try_from(name.as_str())?)
            .or_failed(format!("{chain_file} is not for {name}, the name in page-origin"))?;
        // The parser's error may quote a line of the key.
        let key = PrivateKeyDer::from_pem_slice(key)
            .map_err(|_| Failure::new(format!("{key_file} is not an unencrypted private key in PEM")))?;
        let certified = CertifiedKey::from_der(chain, key, &lucia_daemon::tls::crypto_provider())
            .or_failed(format!("{key_file} is not the key of {chain_file}"))?;
        Ok((certified, fields.not_after))
    }
}

fn read_file(path: &Path) -> Result<Zeroizing<Vec<u8>>, Failure> {
    let text =
        text_file::read_trimmed(path).or_failed(format!("the controller's user cannot read {}", path.display()))?;
    Ok(Zeroizing::new(text.as_bytes().to_vec()))
}
