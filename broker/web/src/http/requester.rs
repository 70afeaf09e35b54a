//! Connects the login of a request with its connection.
//!
//! ```text
//! head ──> body, password check ──> admitted ───────────────────────────> response passed on
//!          the connection can be evicted         it cannot, and it closes if the login ends
//! ```
//!
//! So clients without a login cannot occupy a listener, and no request outlasts its login, except the one
//! that ends it.

use std::future::pending;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

use axum::http::Extensions;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};
use vltava_access::Access;
use vltava_base::limits::connections::{ActiveRequest, Slot};
use vltava_base::resources::Reservation;
use vltava_metadata::security::credentials::Secret;
use vltava_security::login::LoggedIn;

use super::Client;
use super::admission::InProgress;
use super::quota::OverQuota;

/// The sender of a request, as an extension of that request. The request ends with the last clone.
#[derive(Clone, Debug)]
pub(crate) struct Requester(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    slot: Arc<Slot<Client>>,
    active: OnceLock<ActiveRequest<Client>>,
    in_progress: Arc<InProgress>,
    /// Its part of `in_progress`.
    held: OnceLock<Vec<Reservation>>,
    current: CurrentLogin,
    /// The user of the connection's certificate.
    certified: Option<LoggedIn>,
}

/// The login of the request that a connection is processing. The next request may be of another user, as
/// behind a proxy.
#[derive(Clone, Debug, Default)]
pub(super) struct CurrentLogin(watch::Sender<Option<Login>>);

/// A login, which ends when its user is deleted or gets another password, or when its token expires or its
/// key is withdrawn or replaced.
#[derive(Clone, Debug)]
pub(super) struct Login {
    pub(super) access: Access,
    pub(super) user: LoggedIn,
    pub(super) expires: Option<Instant>,
    /// The login secret that has signed its token, if that is one of the console.
    pub(super) signed_with: Option<Secret>,
}

impl Requester {
    pub(super) fn new(
        slot: Arc<Slot<Client>>,
        in_progress: Arc<InProgress>,
        current: CurrentLogin,
        certified: Option<LoggedIn>,
    ) -> Self {
        let active = OnceLock::new();
        let held = OnceLock::new();
        Self(Arc::new(Inner { slot, active, in_progress, held, current, certified }))
    }

    /// The sender of the request with these extensions.
    pub(crate) fn of(extensions: &Extensions) -> &Self {
        extensions.get().expect("the listener adds it to every request")
    }

    pub(crate) fn ip(&self) -> IpAddr {
        self.0.slot.key.ip
    }

    /// The user of the connection's certificate.
    pub(super) fn certified(&self) -> Option<LoggedIn> {
        self.0.certified.clone()
    }

    /// Counts the request for its user, and protects it from eviction. Errors: too many are in progress.
    pub(crate) fn admit(&self, access: &Access) -> Result<(), OverQuota> {
        let sender = access.sender();
        if sender.is_limited && self.0.held.get().is_none() {
            let held = self.0.in_progress.admit(sender.user, self.ip());
            let held = held.map_err(|over| over.counted(access))?;
            self.0.held.get_or_init(|| held);
        }
        self.activate();
        Ok(())
    }

    /// Admits the request from the reserve for monitoring, if `user` has room there.
    pub(crate) fn try_admit_monitoring(&self, user: &str) {
        if let Some(held) = self.0.in_progress.admit_monitoring(user) {
            self.0.held.get_or_init(|| vec![held]);
            self.activate();
        }
    }

    /// Protects the connection from eviction until the request ends.
    pub(super) fn activate(&self) {
        self.0.active.get_or_init(|| ActiveRequest::begin(&self.0.slot));
    }

    /// Closes the connection if `login` ends before the request does.
    pub(super) fn bind_to(&self, login: Login) {
        self.0.current.0.send_replace(Some(login));
    }

    /// Keeps the connection open for the response to a request that ends its own login. The request must do
    /// nothing else afterwards.
    pub(crate) fn outlast_login(&self) {
        self.0.current.0.send_replace(None);
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.current.0.send_if_modified(|login| login.take().is_some());
    }
}

impl CurrentLogin {
    /// Completes when a login ends during its request. Cancel-safe.
    pub(super) async fn ended(&self) {
        let mut current = self.0.subscribe();
        loop {
            let login = current.borrow_and_update().clone();
            tokio::select! {
                biased;
                // Cannot fail, because `self` owns the sender.
                _ = current.changed() => {}
                () = Login::ended(login) => return,
            }
        }
    }
}

impl Login {
    async fn ended(login: Option<Self>) {
        let Some(Self { access, user, expires, signed_with }) = login else {
            return pending().await;
        };
        let revoked = access.login_ended(&user);
        let Some(expires) = expires else { return revoked.await };
        let is_replaced =
            || signed_with.as_ref().is_some_and(|it| *it != access.login_metadata().login_secret);
        tokio::select! {
            () = revoked => {}
            () = access.until(is_replaced), if signed_with.is_some() => {}
            () = sleep_until(expires) => {}
        }
    }
}
