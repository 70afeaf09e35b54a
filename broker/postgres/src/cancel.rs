//! Finds the session that a `CancelRequest` is for. That request arrives on a new connection without a login,
//! so the random key of the session is its only proof.

use std::collections::HashMap;
use std::collections::hash_map::Entry;

use parking_lot::Mutex;
use pgwire::messages::cancel::CancelRequest;
use pgwire::messages::startup::{BackendKeyData, SecretKey};
use tokio::sync::watch;
use vltava_client::security::random;

/// A process id and a secret.
type Key = (i32, i32);

/// The keys of the sessions of a listener.
#[derive(Default)]
pub(crate) struct CancelKeys(Mutex<HashMap<Key, watch::Sender<()>>>);

/// The key of one session. It is valid until this is dropped.
pub(crate) struct CancelKey<'a> {
    all: &'a CancelKeys,
    key: Key,
}

impl CancelKeys {
    pub(crate) fn register(&self, signal: watch::Sender<()>) -> CancelKey<'_> {
        loop {
            let number = || i32::from_be_bytes(random::<4>());
            let key = ((number() & i32::MAX).max(1), number());
            if let Entry::Vacant(entry) = self.0.lock().entry(key) {
                entry.insert(signal);
                return CancelKey { all: self, key };
            }
        }
    }

    pub(crate) fn cancel(&self, request: &CancelRequest) {
        let Some(secret) = request.secret_key.as_i32() else { return };
        if let Some(signal) = self.0.lock().get(&(request.pid, secret)) {
            signal.send_replace(());
        }
    }
}

impl CancelKey<'_> {
    pub(crate) fn message(&self) -> BackendKeyData {
        BackendKeyData::new(self.key.0, SecretKey::I32(self.key.1))
    }
}

impl Drop for CancelKey<'_> {
    fn drop(&mut self) {
        self.all.0.lock().remove(&self.key);
    }
}
