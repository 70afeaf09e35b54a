//! The connections of authenticated users. A connection is closed as soon as its user is deleted or
//! gets another password, or the key of its token is withdrawn.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use vltava_access::listener::ClientConnection;
use vltava_metadata::MetadataImage;
use vltava_security::login::LoggedIn;

/// The connections of authenticated users, so that they can be closed when a user changes.
#[derive(Debug, Default)]
pub struct Sessions(Mutex<HashMap<Key, (LoggedIn, Weak<ClientConnection>)>>);

/// The address of a connection in memory, which the weak reference keeps unique, and the method of its login.
type Key = (usize, &'static str);

impl Sessions {
    /// Adds a login. A re-authentication replaces the one before.
    pub fn add(&self, logged_in: LoggedIn, connection: &Arc<ClientConnection>) {
        let mut sessions = self.0.lock();
        if sessions.len() == sessions.capacity() {
            sessions.retain(|_, (_, connection)| connection.strong_count() > 0);
            // So that the next pass comes only after as many further logins.
            let open = sessions.len();
            sessions.reserve(open);
        }
        let key = (Arc::as_ptr(connection).addr(), logged_in.method());
        sessions.insert(key, (logged_in, Arc::downgrade(connection)));
    }

    /// Closes the connections of users that were deleted or changed since the login.
    pub fn follow(&self, image: &MetadataImage) {
        self.0.lock().retain(|_, (logged_in, connection)| {
            let Some(connection) = connection.upgrade() else { return false };
            let is_valid = logged_in.is_valid(image);
            if !is_valid {
                connection.revoke();
            }
            is_valid
        });
    }
}
