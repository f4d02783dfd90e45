//! Keeps log filters working when modules move. A log target is a module path, and filters match its prefix.
//! Pure.

/// The former and the present path of each moved module that logs.
const MOVED: &[(&str, &str)] = &[
    ("loggos::agent", "loggos_agent"),
    ("loggos::console", "loggos_console"),
    ("loggos::foreign_data", "loggos_import::foreign_data"),
    ("loggos::http", "loggos_runtime::http"),
    ("loggos::load", "loggos_load"),
    ("loggos::mirror", "loggos_mirror"),
    ("loggos::systemd", "loggos_runtime::systemd"),
    ("loggos::tools", "loggos_tools"),
    ("loggos_broker::authentication", "loggos_control::authentication"),
    ("loggos_broker::client_metrics", "loggos_control::client_metrics"),
    ("loggos_broker::controller", "loggos_control::controller"),
    ("loggos_broker::duplicate_id", "loggos_broker::lifecycle::duplicate_id"),
    ("loggos_broker::group", "loggos_control::group"),
    ("loggos_broker::group::ownership::upkeep", "loggos_control::group::ownership::maintenance"),
    ("loggos_broker::handover", "loggos_broker::lifecycle::controlled_shutdown"),
    ("loggos_broker::identity", "loggos_broker::lifecycle::identity"),
    ("loggos_broker::joining", "loggos_broker::lifecycle::join"),
    ("loggos_broker::last_life", "loggos_broker::lifecycle::previous_session"),
    ("loggos_broker::log", "loggos_log"),
    ("loggos_broker::log::dir::upkeep", "loggos_log::dir::maintenance"),
    ("loggos_broker::log::folders", "loggos_log::replica_dir"),
    ("loggos_broker::metadata", "loggos_control::metadata"),
    ("loggos_broker::partition::tier", "loggos_broker::partition::remote_log"),
    ("loggos_broker::refusal_log", "loggos_control::rejection_log"),
    ("loggos_broker::registration", "loggos_broker::lifecycle::registration"),
    ("loggos_broker::replaced_directory", "loggos_broker::lifecycle::replaced_directory"),
    ("loggos_broker::security", "loggos_control::security"),
    ("loggos_broker::share", "loggos_broker::share_delivery"),
    ("loggos_broker::tier", "loggos_broker::tier_tasks"),
    ("loggos_broker::transaction", "loggos_control::transaction"),
];

/// Joins `directives` into a filter, with a copy of each for the present paths of the modules that it
/// selected.
pub fn filter(directives: &[&str]) -> String {
    let mut given: Vec<(&str, &str)> =
        directives.iter().map(|text| text.split_at(text.find(['[', '=']).unwrap_or(text.len()))).collect();
    // Of two directives with the same target the later one counts, so the more specific origin comes later.
    given.sort_by_key(|(target, _)| target.len());

    let mut all = Vec::new();
    for (old, new) in MOVED {
        // A directive for a former parent, such as `loggos_broker`, follows the module that has left it. But
        // not if another selects the module by its present path, which the copy could override.
        let has_own = given.iter().any(|(target, _)| new.starts_with(target) && !old.starts_with(target));
        for (target, level) in &given {
            if let Some(below) = target.strip_prefix(old) {
                all.push(format!("{new}{below}{level}"));
            } else if old.starts_with(target) && !new.starts_with(target) && !has_own {
                all.push(format!("{new}{level}"));
            }
        }
    }

    all.extend(directives.iter().map(ToString::to_string));
    all.join(",")
}

#[cfg(test)]
mod tests {
    use tracing::Level;
    use tracing_subscriber::filter::Targets;

    use super::*;

    fn enables_debug(filter: &str, target: &str) -> bool {
        filter.parse::<Targets>().expect("a filter").would_enable(target, &Level::DEBUG)
    }

    #[test]
    fn a_filter_by_former_paths_selects_the_same_modules() {
        let parents = ["loggos", "loggos::", "loggos_broker", "loggos_coordinator", "loggos_client"];
        let targets = || parents.into_iter().chain(MOVED.iter().map(|(old, _)| *old));
        for (on, off) in targets().flat_map(|on| targets().map(move |off| (on, off))) {
            let on = format!("{on}=debug");
            let off = format!("{off}=warn");
            let before = format!("info,{on},{off}");
            let after = filter(&["info", &on, &off]);
            for (old, new) in MOVED {
                assert_eq!(enables_debug(&after, new), enables_debug(&before, old), "{new} with {before}");
            }
        }
    }

    #[test]
    fn submodules_move_with_their_parent() {
        let filter = filter(&["warn", "loggos::agent::sender"]);
        assert!(enables_debug(&filter, "loggos_agent::sender"));
        assert!(!enables_debug(&filter, "loggos_agent::files"));
    }

    #[test]
    fn a_present_path_overrides_a_former_parent() {
        let filter = filter(&["loggos_broker=debug", "loggos_log=warn", "loggos_broker::lifecycle=warn"]);
        for target in ["loggos_log::dir", "loggos_broker::lifecycle::controlled_shutdown"] {
            assert!(!enables_debug(&filter, target), "{target}");
        }
    }
}
