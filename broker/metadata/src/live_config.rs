//! The effective configuration of the broker: the one that it was started with, overridden by dynamic
//! settings.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::{Mutex, RwLock};

use super::{ClusterVersion, MetadataImage};
use crate::config::BrokerConfig;

/// Called with the configuration at subscription and after each change. It must not block, and must not call
/// this module.
type Subscriber = Box<dyn Fn(&BrokerConfig) + Send + Sync>;

/// The broker's effective configuration: its static settings, overridden by dynamic ones.
pub struct LiveConfig {
    started: Arc<BrokerConfig>,
    current: RwLock<Arc<BrokerConfig>>,
    subscribers: Mutex<Vec<Subscriber>>,
    /// A copy of [`MetadataImage::has_scaled_limits`]. Subscribers are called when it changes.
    pub(crate) has_scaled_limits: Arc<AtomicBool>,
    /// Whether the cluster version allows the early expiry of producers. Subscribers are called when it
    /// changes.
    pub(crate) has_early_expiry: Arc<AtomicBool>,
}

impl LiveConfig {
    pub fn new(started: Arc<BrokerConfig>) -> Self {
        Self {
            current: RwLock::new(started.clone()),
            started,
            subscribers: Mutex::default(),
            has_scaled_limits: Arc::default(),
            has_early_expiry: Arc::default(),
        }
    }

    pub fn get(&self) -> Arc<BrokerConfig> {
        self.current.read().clone()
    }

    /// Calls `react` now and after every change.
    pub fn subscribe(&self, react: impl Fn(&BrokerConfig) + Send + Sync + 'static) {
        // Locked during the first call, so that no change can overtake it.
        let mut subscribers = self.subscribers.lock();
        react(&self.get());
        subscribers.push(Box::new(react));
    }

    /// Applies a change of the cluster's metadata.
    pub fn follow(&self, before: &MetadataImage, image: &MetadataImage) {
        let was_scaled = self.has_scaled_limits.swap(image.has_scaled_limits, Ordering::Relaxed);
        let has_early_expiry = image.version >= ClusterVersion::V7;
        let had_early_expiry = self.has_early_expiry.swap(has_early_expiry, Ordering::Relaxed);
        if was_scaled == image.has_scaled_limits
            && had_early_expiry == has_early_expiry
            && Arc::ptr_eq(&image.cluster_config, &before.cluster_config)
            && Arc::ptr_eq(&image.broker_configs, &before.broker_configs)
        {
            return;
        }
        let layers = image.layers(self.started.flags.node_id, &self.started.settings);
        let config = self.started.effective(&layers).unwrap_or_else(|error| {
            tracing::error!(%error, "ignoring the dynamic settings that contradict each other");
            self.started.in_force(&layers)
        });
        let subscribers = self.subscribers.lock();
        *self.current.write() = Arc::new(config);
        let config = self.get();
        subscribers.iter().for_each(|react| react(&config));
    }
}

impl std::fmt::Debug for LiveConfig {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LiveConfig").finish_non_exhaustive()
    }
}
