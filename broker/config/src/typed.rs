//! Converts a validated config value to the type of its field.

use std::time::Duration;

use crate::key::Key;
use crate::value::{host_counts, list_items};

/// What a negative duration stands for.
const FOREVER: Duration = Duration::from_secs(u32::MAX as u64);

/// The type of a config's field. Its default is the value of a config that is unset and has no default.
pub trait ConfigValue: Default {
    /// Parses text that its key has validated; `None` if the key's kind does not fit this type.
    fn parse(text: &str) -> Option<Self>;
}

pub(crate) fn parse<T: ConfigValue>(key: &Key, text: &str) -> T {
    let value = T::parse(text);
    debug_assert!(value.is_some(), "the type of {} does not fit its kind", key.name);
    value.unwrap_or_default()
}

pub(crate) fn default_of<T: ConfigValue>(key: &Key) -> T {
    key.default.map(|text| parse(key, text)).unwrap_or_default()
}

macro_rules! config_values {
    ($($($type:ty),+ => |$text:ident| $parse:expr;)*) => {$(
        $(impl ConfigValue for $type {
            fn parse($text: &str) -> Option<Self> {
                $parse
            }
        })+
    )*};
}

config_values! {
    bool, i32, i64, f64, String => |text| text.parse().ok();
    // A negative count is 0.
    u32, u64, usize => |text| i64::parse(text)?.max(0).try_into().ok();
    // A negative limit is no limit.
    Option<i64> => |text| Some(Some(i64::parse(text)?).filter(|limit| *limit >= 0));
    Option<u64> => |text| Some(i64::parse(text)?.try_into().ok());
    Duration => |text| Some(i64::parse(text)?.try_into().map_or(FOREVER, Duration::from_millis));
    Option<String> => |text| Some(Some(text.to_owned()));
    Vec<String> => |text| Some(list_items(text).into_iter().map(str::to_owned).collect());
    Vec<(String, usize)> => |text| host_counts(text);
}

/// Declares enums whose variants are the values that a config takes.
macro_rules! choice {
    ($(
        $(#[$doc:meta])*
        pub enum $name:ident { $($(#[$variant_doc:meta])* $variant:ident = $text:literal,)+ }
    )+) => {$(
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum $name {
            $($(#[$variant_doc])* $variant,)+
        }

        impl $name {
            const NAMES: &[&str] = &[$($text),+];
            const ALL: &[Self] = &[$(Self::$variant),+];
        }

        impl Default for $name {
            fn default() -> Self {
                Self::ALL[0]
            }
        }

        impl $crate::typed::ConfigValue for $name {
            fn parse(text: &str) -> Option<Self> {
                Some(Self::ALL[Self::NAMES.iter().position(|name| name.eq_ignore_ascii_case(text))?])
            }
        }
    )+};
}
pub(crate) use choice;
