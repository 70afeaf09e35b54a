//! The errors of the registry on a page.

use vltava_access::schemas::RegistryError;
use vltava_findings::text;

use crate::console::error::ApiError;

/// For errors that belong to no field.
impl From<RegistryError> for ApiError {
    fn from(error: RegistryError) -> Self {
        let message = text::sentence(&error.to_string());
        match error {
            RegistryError::Forbidden(_) => {
                Self::Forbidden("You are not authorized for this subject.")
            }
            RegistryError::SubjectNotFound(subject) => Self::missing("subject", &subject),
            RegistryError::InvalidSubject(_) => Self::field("subject", message),
            RegistryError::InvalidVersion(_) => Self::field("version", message),
            _ if error.is_not_found() => Self::NotFound(message),
            _ if error.is_retriable() => Self::Unavailable(message),
            _ => Self::Conflict(message),
        }
    }
}

/// `None` if the subject, the version or the setting does not exist.
pub(super) fn optional<T>(result: Result<T, RegistryError>) -> Result<Option<T>, RegistryError> {
    match result {
        Err(RegistryError::NoConfig(_)) => Ok(None),
        Err(error) if error.is_not_found() => Ok(None),
        result => result.map(Some),
    }
}
