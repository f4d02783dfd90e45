//! What is mirrored from one source, and how.

use std::collections::BTreeSet;

use loggos_protocol::batch::Compression;
use loggos_runtime::client_config::Target;
use loggos_runtime::share::Share;
use regex::Regex;

use crate::plan::Selection;
use crate::recreated::OnRecreated;

/// What [`copy`](crate::copy) mirrors.
#[derive(Clone, Debug)]
pub struct Spec {
    pub from: Target,
    pub to: Target,
    pub selection: Selection,
    /// The groups whose offsets are mirrored; see [`whole`](crate::whole).
    pub groups: Option<Regex>,
    /// Whether to end when the copies have reached the ends that the source had at the start.
    pub once: bool,
    /// The way back: `from` holds opened copies of `to`'s topics, which now become the copies.
    pub reverse: bool,
}

/// A spec with the settings that only `loggos mirror` has.
#[derive(Debug)]
pub struct Source {
    /// The source's name in the status.
    pub name: String,
    pub spec: Spec,
    /// The names that the pattern of groups spells out.
    pub named_groups: BTreeSet<String>,
    /// Which partitions, if there are several mirrors with fixed shares.
    pub share: Option<Share>,
    /// The group of the target in which several mirrors divide the partitions.
    pub member_group: Option<String>,
    pub on_recreated: OnRecreated,
    /// The codec that replaces the source's.
    pub codec: Option<Compression>,
    /// The topic configs that may differ in the target.
    pub excluded_configs: Option<Regex>,
    /// Whether to warn if the schemas stay behind. A migration moves its topics in several runs.
    pub warns_of_schemas: bool,
}

impl Source {
    pub fn new(name: String, spec: Spec) -> Self {
        let on_recreated = OnRecreated::Pause;
        Self {
            name,
            spec,
            named_groups: BTreeSet::new(),
            share: None,
            member_group: None,
            on_recreated,
            codec: None,
            excluded_configs: None,
            warns_of_schemas: false,
        }
    }
}
