//! A value that is read from files, and read again when they change.
//!
//! The contents are compared, because times and inodes do not show every change: Kubernetes swaps a link to
//! the directory. A change counts when two reads in a row agree, so that a half-written file is not used.

use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::watch;

use super::TlsError;
use super::pem::File;

#[derive(Debug)]
pub(super) struct Watched<T> {
    setting: &'static str,
    paths: Vec<PathBuf>,
    current: watch::Sender<Arc<T>>,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    /// The files from which the current value was read.
    used: Vec<File>,
    /// The result of the last read.
    seen: Result<Vec<File>, String>,
    /// Why the files that were seen are not used.
    rejection: Option<String>,
}

impl<T> Watched<T> {
    pub(super) fn open(
        setting: &'static str,
        paths: Vec<PathBuf>,
        load: impl FnOnce(&[File]) -> Result<T, String>,
    ) -> Result<Arc<Self>, TlsError> {
        let reject = |reason| TlsError { setting, reason };
        let used = read(&paths).map_err(reject)?;
        let current = watch::Sender::new(Arc::new(load(&used).map_err(reject)?));
        let state = Mutex::new(State { seen: Ok(used.clone()), used, rejection: None });
        Ok(Arc::new(Self { setting, paths, current, state }))
    }

    pub(super) fn paths(&self) -> &[PathBuf] {
        &self.paths
    }

    pub(super) fn current(&self) -> Arc<T> {
        self.current.borrow().clone()
    }

    pub(super) fn subscribe(&self) -> watch::Receiver<Arc<T>> {
        self.current.subscribe()
    }

    pub(super) fn rejection(&self) -> Option<TlsError> {
        let reason = self.state.lock().rejection.clone()?;
        Some(TlsError { setting: self.setting, reason })
    }

    /// Reads the files. `load` gets them and the current value. Files that it rejects are tried again each
    /// time, because a certificate may become valid. Blocks.
    pub(super) fn refresh(&self, load: impl FnOnce(&[File], &T) -> Result<T, String>) {
        let files = read(&self.paths);
        let setting = self.setting;
        let mut state = self.state.lock();
        if files != state.seen {
            state.seen = files;
            return;
        }
        if files.as_ref() == Ok(&state.used) {
            state.rejection = None;
            return;
        }
        match files.and_then(|files| Ok((load(&files, &self.current())?, files))) {
            Ok((value, files)) => {
                self.current.send_replace(Arc::new(value));
                tracing::info!(setting, files = File::names(&files), "reloaded the certificates");
                state.used = files;
                state.rejection = None;
            }
            Err(reason) if state.rejection.as_ref() == Some(&reason) => {}
            Err(reason) => {
                tracing::warn!(
                    setting,
                    reason,
                    "cannot reload the certificates; keeping the old ones"
                );
                state.rejection = Some(reason);
            }
        }
    }
}

fn read(paths: &[PathBuf]) -> Result<Vec<File>, String> {
    paths.iter().map(|path| File::read(path)).collect()
}
