//! Selects the journal's entries by unit and priority, by the rules of `journalctl --unit --priority`. Pure.
//!
//! `journalctl` itself gets no filter. The saved cursor of a quiet unit would grow old and be vacuumed, which
//! can't be told from a loss.

use glob::{Pattern, PatternError};
use serde::{Deserialize, Deserializer, Serialize, de};
use serde_json::Value;

/// The names of the priorities from 0 on.
const PRIORITIES: [&str; 8] = ["emerg", "alert", "crit", "err", "warning", "notice", "info", "debug"];
/// The fields in which `Selection::selects` looks for a unit.
pub const UNIT_FIELDS: [&str; 5] =
    ["_SYSTEMD_UNIT", "_SYSTEMD_SLICE", "UNIT", "OBJECT_SYSTEMD_UNIT", "COREDUMP_UNIT"];
const UNIT_TYPES: [&str; 11] = [
    "service",
    "socket",
    "target",
    "device",
    "mount",
    "automount",
    "swap",
    "timer",
    "path",
    "slice",
    "scope",
];

/// A priority of syslog. The lower it is, the more urgent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Priority(usize);

impl<'de> Deserialize<'de> for Priority {
    fn deserialize<D: Deserializer<'de>>(value: D) -> Result<Self, D::Error> {
        let text = String::deserialize(value)?;
        let by_name = PRIORITIES.iter().position(|name| name.eq_ignore_ascii_case(&text));
        match by_name.or_else(|| text.parse().ok()) {
            Some(number) if number < PRIORITIES.len() => Ok(Self(number)),
            _ => Err(de::Error::custom(format!(
                "expected 0 to 7 or one of {}, found {text:?}",
                PRIORITIES.join(", ")
            ))),
        }
    }
}

#[derive(Debug)]
pub struct Selection {
    units: Vec<Pattern>,
    priority: Option<Priority>,
}

impl Selection {
    pub fn new(units: &[String], priority: Option<Priority>) -> Result<Self, PatternError> {
        let units = units.iter().map(|unit| Pattern::new(&full_name(unit))).collect::<Result<_, _>>()?;
        Ok(Self { units, priority })
    }

    pub fn units(&self) -> &[Pattern] {
        &self.units
    }

    pub fn selects(&self, entry: &Value) -> bool {
        if let Some(Priority(least_urgent)) = self.priority {
            let priority: Option<usize> = entry["PRIORITY"].as_str().and_then(|text| text.parse().ok());
            if priority.is_none_or(|priority| priority > least_urgent) {
                return false;
            }
        }
        self.units.is_empty() || self.has_unit(entry)
    }

    /// Whether an entry is of a selected unit, or is about one. Any program can set a field without a leading
    /// underscore, so those count only from systemd or from root.
    fn has_unit(&self, entry: &Value) -> bool {
        let is_selected = |field: &str| {
            entry[field].as_str().is_some_and(|unit| self.units.iter().any(|pattern| pattern.matches(unit)))
        };
        is_selected("_SYSTEMD_UNIT")
            || is_selected("_SYSTEMD_SLICE")
            || (entry["_PID"] == "1" && is_selected("UNIT"))
            || (entry["_UID"] == "0" && (is_selected("OBJECT_SYSTEMD_UNIT") || is_selected("COREDUMP_UNIT")))
    }
}

/// A unit's name with its type, which is `.service` if it has neither a type nor a wildcard.
pub fn full_name(unit: &str) -> String {
    let has_type = unit.rsplit_once('.').is_some_and(|(_, suffix)| UNIT_TYPES.contains(&suffix));
    if has_type || unit.contains(['*', '?', '[']) { unit.to_owned() } else { format!("{unit}.service") }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_entry_needs_one_of_the_units_and_the_priority() {
        let priority = serde_json::from_value(json!("Warning")).unwrap();
        let selection = Selection::new(&["php8.2-fpm", "db@*"].map(String::from), Some(priority)).unwrap();
        for (entry, is_selected) in [
            (json!({"_SYSTEMD_UNIT": "php8.2-fpm.service", "PRIORITY": "4"}), true),
            (json!({"_SYSTEMD_UNIT": "php8.2-fpm.service", "PRIORITY": "5"}), false),
            (json!({"_SYSTEMD_UNIT": "php8.2-fpm.service"}), false),
            (json!({"_SYSTEMD_UNIT": "db@main.service", "PRIORITY": "0"}), true),
            (json!({"_SYSTEMD_UNIT": "db.service", "PRIORITY": "0"}), false),
            (json!({"_PID": "1", "UNIT": "db@main.service", "PRIORITY": "3"}), true),
            (json!({"_PID": "2", "UNIT": "db@main.service", "PRIORITY": "3"}), false),
        ] {
            assert_eq!(selection.selects(&entry), is_selected, "{entry}");
        }

        assert!(Selection::new(&[], None).unwrap().selects(&json!({})));
        assert!(serde_json::from_value::<Priority>(json!("8")).is_err());
    }
}
