//! The TLS handshakes of a listener. One in which a certificate names a user, or is rejected, is a login.

use std::net::IpAddr;
use std::sync::Arc;

use tokio_rustls::server::TlsStream;
use vltava_client::net::TcpStream;
use vltava_security::login::BY_CERTIFICATE;
use vltava_security::tls::{ClientCertificate, HandshakeError, ListenerTls};

use super::Access;

/// Cheap to clone.
#[derive(Clone, Debug)]
pub struct Handshakes {
    access: Access,
    tls: Arc<ListenerTls>,
}

impl Handshakes {
    /// `listener` is the name of a listener for Kafka or PostgreSQL clients.
    pub fn new(access: Access, listener: Option<&str>, tls: Arc<ListenerTls>) -> Self {
        Self { access: Access { listener: listener.map(Arc::from), ..access }, tls }
    }

    /// The node, for a client that has not logged in.
    pub fn access(&self) -> &Access {
        &self.access
    }

    /// [`ListenerTls::accept`] for the client at `from`. Reports a login, and the reason of a rejection.
    pub async fn accept(
        &self,
        socket: TcpStream,
        from: IpAddr,
    ) -> Result<(TlsStream<TcpStream>, Option<ClientCertificate>), HandshakeError> {
        let accepted = self.tls.accept(socket).await;
        let from = from.to_canonical();
        match &accepted {
            Ok((_, Some(ClientCertificate { login: Some(login), .. }))) => {
                self.access.report_login(from, login.method(), Some(&login.name), Ok(()));
            }
            Err(HandshakeError::Rejected(reason)) => {
                self.access.report_login(from, BY_CERTIFICATE, None, Err(reason));
            }
            Ok(_) | Err(HandshakeError::Failed(_)) => {}
        }
        accepted
    }
}
