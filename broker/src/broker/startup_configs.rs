//! Reads what a start needs from the broker's options: its configs, authentication and log options.

use std::sync::Arc;

use loggos_trust::Trust;

use crate::authentication::{AuthenticationSettings, ReloadableConfigs};
use crate::config::{BrokerConfig, IGNORED_KEYS, Journal, keys};
use crate::dialer::BrokerCredentials;
use crate::error::BrokerError;
use crate::lifecycle::deferred_logs;
use crate::listeners::ListenerSpec;
use crate::log::{JournalGrowth, JournalMode, LogDirOptions};
use crate::log_dirs::write_windows;
use crate::options::BrokerOptions;
use crate::server::DescriptorBudget;

pub(super) fn read_configs(options: &BrokerOptions) -> Result<BrokerConfig, BrokerError> {
    let configs = BrokerConfig::from_startup(options.startup_configs())?;
    if let Ok(bytes @ 1..) = usize::try_from(configs.queued_max_request_bytes) {
        loggos_budget::Budget::of_process().set_limit(bytes);
    }

    for key in IGNORED_KEYS.iter().filter(|key| configs.sources().is_set(key)) {
        tracing::info!(target: "loggos_broker::config", config = %key.name, "config is accepted but has no effect: {}", key.doc);
    }

    Ok(configs)
}

pub(super) fn read_authentication(
    options: &BrokerOptions,
    configs: &BrokerConfig,
    listeners: &[ListenerSpec],
    trust: &Trust,
) -> Result<(Vec<AuthenticationSettings>, BrokerCredentials), BrokerError> {
    let expects_secret = options.local_coordinator.is_some() || trust.credentials().is_some();
    let reloadable = Arc::new(ReloadableConfigs::new(&configs.sources().startup, &options.config_files));
    let settings = AuthenticationSettings::read_all(&reloadable, listeners, expects_secret)?;
    let credentials =
        BrokerCredentials::new(&reloadable, listeners).map_err(BrokerError::InterBrokerListener)?;
    Ok((settings, credentials))
}

pub(super) fn log_options(
    configs: &BrokerConfig,
    descriptors: DescriptorBudget,
    dirs: usize,
) -> LogDirOptions {
    let is_size_configured = configs.sources().is_set(keys::broker::loggos_journal_bytes);

    LogDirOptions {
        journal: match configs.loggos_journal {
            Journal::Direct => JournalMode::Journal,
            Journal::None => JournalMode::None,
        },
        bypass_bytes: fixed_bypass_bytes(),
        is_bandwidth_scarce: false,
        journal_bytes: configs.loggos_journal_bytes,
        journal_growth: if is_size_configured { None } else { Some(JournalGrowth::among(dirs)) },
        checkpoint_interval: configs.loggos_checkpoint_interval,
        open_files: descriptors.segments(0),
        window_bytes_max: write_windows::bytes_max(dirs),
        write_buffer_bytes: LogDirOptions::write_buffer_share(dirs),
        defer_from: deferred_logs::DEFER_FROM,
        inline: false,
    }
}

/// For tests: in a debug build, `LOGGOS_BYPASS_BYTES` sets how many unflushed bytes a log must have for its
/// writes to skip the journal (the write-ahead log) and go only to its segment files. With this set, the disk
/// also counts as fast. A test's load is otherwise too light to reach that path.
fn fixed_bypass_bytes() -> Option<usize> {
    if !cfg!(debug_assertions) {
        return None;
    }
    std::env::var("LOGGOS_BYPASS_BYTES").ok()?.parse().ok()
}
