//! The typed columns of a decoded dataset, and which of them a schema's fields go into. Pure.
//!
//! Columns are only added, and never change their type, so that readers can combine all files.

use std::collections::{BTreeMap, BTreeSet};

use loggos_schema::limits::SHAPE_FIELDS;
use loggos_schema::{Field, Shape};
use serde::{Deserialize, Serialize};

/// A schema that would need more leaves stays bytes.
const MAX_LEAVES: usize = 5_000;
/// Deeper parts are JSON text; the stored tree must stay within the depth that `serde_json` reads.
const MAX_DEPTH: usize = 24;
/// What 16 bytes hold, and most readers accept. Every decimal gets it, so that its precision can grow.
pub const PRECISION: u32 = 38;
/// The column for the properties that a JSON schema allows and does not name.
const ADDITIONAL: &str = "_additional";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tree {
    /// Counts the changes.
    pub version: u64,
    /// The top-level columns of keys, and of values.
    pub parts: [Vec<Column>; 2],
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Column {
    pub name: String,
    /// The fields that go here, each with the version that added it. The first one created the column.
    sources: Vec<(Source, u64)>,
    pub kind: Kind,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
enum Source {
    Number(u32),
    Name(String),
    Additional,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    Leaf(Leaf),
    List(Box<Kind>),
    Map(Box<Kind>),
    Struct(Vec<Column>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Leaf {
    Bool,
    Int,
    Unsigned,
    Float,
    Text,
    Bytes,
    Decimal { scale: u32 },
    Date,
    Time,
    Timestamp { utc: bool },
    Json,
}

/// How one schema's values fill a column.
#[derive(Debug)]
pub struct Plan {
    pub leaves: usize,
    pub step: Step,
}

#[derive(Debug)]
pub enum Step {
    /// The schema has no field for it.
    Absent,
    Leaf(Leaf),
    List(Box<Plan>),
    Map(Box<Plan>),
    Struct(Members),
}

#[derive(Debug)]
pub struct Members {
    pub columns: Vec<Plan>,
    /// Each field's name and column, in the schema's order, which is usually that of the values.
    pub fields: Vec<(String, usize)>,
    pub by_name: BTreeMap<String, usize>,
    /// The column of the fields that are not among these.
    pub additional: Option<usize>,
}

/// What a key or a value is, for finding its top-level column.
#[derive(Clone, Debug)]
pub struct Root {
    /// 0 for keys, 1 for values.
    pub part: usize,
    /// A Protobuf message's name, since field numbers mean something only within one message.
    pub message: String,
    pub shape: Shape,
}

pub const PARTS: [&str; 2] = ["key", "value"];

impl Tree {
    /// The tree as it was at `version`.
    pub fn at(&self, version: u64) -> Self {
        let mut parts = self.parts.clone();
        parts.iter_mut().for_each(|columns| forget_after(columns, version));
        Self { version, parts }
    }

    /// A plan for each top-level column of the part, if the tree has all that `root` needs.
    pub fn plan(&self, root: &Root) -> Option<Vec<Plan>> {
        let (tree, plans) = self.merged(root);
        (tree.parts == self.parts).then_some(plans)
    }

    /// The next version, with all that `root` needs; `None` if that would be too many columns.
    pub fn grown(&self, root: &Root) -> Option<Self> {
        let (tree, _) = self.merged(root);
        let leaves: usize = tree.parts.iter().flatten().map(|column| column.kind.leaves()).sum();
        (leaves <= MAX_LEAVES).then_some(tree)
    }

    fn merged(&self, root: &Root) -> (Self, Vec<Plan>) {
        let mut tree = Self { version: self.version + 1, parts: self.parts.clone() };
        let sources = vec![Source::Name(root.message.clone())];
        let wanted = [Wanted { name: PARTS[root.part], sources, shape: &root.shape }];
        let (plans, _) = merge(&mut tree.parts[root.part], &wanted, tree.version, 0);
        (tree, plans)
    }

    /// The columns that this version has added.
    pub fn added(&self) -> Vec<AddedColumn> {
        self.parts.iter().flat_map(|columns| added_in(columns, self.version, "")).collect()
    }
}

/// A new column. The names are dotted paths.
#[derive(Debug)]
pub struct AddedColumn {
    pub name: String,
    /// The older column in which a query would look for its data.
    pub predecessor: Option<String>,
}

fn added_in(columns: &[Column], version: u64, prefix: &str) -> Vec<AddedColumn> {
    let path = |column: &Column| format!("{prefix}{}", column.name);
    // Columns are appended, so the new ones are the last.
    let (older, newer) = columns.split_at(columns.partition_point(|column| column.since() < version));

    let members = |column: &Column| added_in(column.kind.members(), version, &format!("{}.", path(column)));
    let added = |column: &Column| AddedColumn {
        name: path(column),
        predecessor: column.predecessor(older).map(path),
    };
    older.iter().flat_map(members).chain(newer.iter().map(added)).collect()
}

impl Column {
    /// The version that added it.
    fn since(&self) -> u64 {
        self.sources.first().map_or(0, |(_, since)| *since)
    }

    /// The latest of the `older` columns that has held its field, or else the one that has taken its name.
    fn predecessor<'a>(&self, older: &'a [Self]) -> Option<&'a Self> {
        let is_own = |source: &Source| self.sources.iter().any(|(own, _)| own == source);
        let has_held_field = |column: &&Self| column.sources.iter().any(|(source, _)| is_own(source));

        older.iter().rfind(has_held_field).or_else(|| {
            let (wanted_name, _) =
                self.name.rsplit_once("__").filter(|(_, count)| count.parse::<u32>().is_ok())?;
            older.iter().find(|column| column.name.to_lowercase() == wanted_name.to_lowercase())
        })
    }
}

fn forget_after(columns: &mut Vec<Column>, version: u64) {
    columns.retain_mut(|column| {
        column.sources.retain(|(_, since)| *since <= version);
        let mut kind = &mut column.kind;
        while let Kind::List(inner) | Kind::Map(inner) = kind {
            kind = inner;
        }
        if let Kind::Struct(members) = kind {
            forget_after(members, version);
        }
        !column.sources.is_empty()
    });
}

impl Kind {
    /// An empty column for a shape.
    fn of(shape: &Shape, depth: usize) -> Self {
        Self::Leaf(match shape {
            Shape::Bool => Leaf::Bool,
            Shape::Int | Shape::Unsigned32 => Leaf::Int,
            Shape::Unsigned => Leaf::Unsigned,
            Shape::Float => Leaf::Float,
            Shape::Text => Leaf::Text,
            Shape::Bytes => Leaf::Bytes,
            &Shape::Decimal { precision, scale } if precision <= PRECISION => Leaf::Decimal { scale },
            Shape::Date => Leaf::Date,
            Shape::Time => Leaf::Time,
            &Shape::Timestamp { utc } => Leaf::Timestamp { utc },
            _ if depth >= MAX_DEPTH => Leaf::Json,
            Shape::List(items) => return Self::List(Box::new(Self::of(items, depth + 1))),
            Shape::Map(values) => return Self::Map(Box::new(Self::of(values, depth + 1))),
            // Parquet has no empty struct.
            Shape::Record { fields, .. } if (1..=SHAPE_FIELDS).contains(&fields.len()) => {
                return Self::Struct(Vec::new());
            }
            _ => Leaf::Json,
        })
    }

    /// Whether both are the same type, apart from the members of structs.
    fn is_like(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::List(one), Self::List(other)) | (Self::Map(one), Self::Map(other)) => one.is_like(other),
            (Self::Struct(_), Self::Struct(_)) => true,
            _ => self == other,
        }
    }

    /// Whether this column of integers can take a shape whose own column would differ in its sign. So
    /// `uint32` and `uint64` share a column, whichever comes first. A number from 2^63 on doesn't fit `Int`.
    fn takes_other_sign(&self, shape: &Shape) -> bool {
        match (self, shape) {
            (Self::List(kind), Shape::List(shape)) | (Self::Map(kind), Shape::Map(shape)) => {
                kind.takes_other_sign(shape)
            }
            (Self::Leaf(Leaf::Int), Shape::Unsigned) | (Self::Leaf(Leaf::Unsigned), Shape::Unsigned32) => {
                true
            }
            _ => false,
        }
    }

    fn members(&self) -> &[Column] {
        match self {
            Self::Leaf(_) => &[],
            Self::List(inner) | Self::Map(inner) => inner.members(),
            Self::Struct(members) => members,
        }
    }

    fn leaves(&self) -> usize {
        match self {
            Self::Leaf(_) => 1,
            Self::List(items) => items.leaves(),
            Self::Map(values) => 1 + values.leaves(),
            Self::Struct(members) => members.iter().map(|member| member.kind.leaves()).sum(),
        }
    }

    /// Adds the members that a shape of this kind needs.
    fn merge(&mut self, shape: &Shape, version: u64, depth: usize) -> Plan {
        let step = match (&mut *self, shape) {
            (Self::Leaf(leaf), _) => Step::Leaf(*leaf),
            (Self::List(kind), Shape::List(shape)) => {
                Step::List(Box::new(kind.merge(shape, version, depth + 1)))
            }
            (Self::Map(kind), Shape::Map(shape)) => {
                Step::Map(Box::new(kind.merge(shape, version, depth + 1)))
            }
            (Self::Struct(members), Shape::Record { fields, open }) => {
                let rest = open.then(|| Wanted {
                    name: ADDITIONAL,
                    sources: vec![Source::Additional],
                    shape: &Shape::Json,
                });
                let wanted: Vec<_> = fields.iter().map(Wanted::of).chain(rest).collect();
                let (columns, chosen) = merge(members, &wanted, version, depth + 1);
                let additional = chosen.get(fields.len()).copied();
                let fields: Vec<_> = fields.iter().map(|field| field.name.clone()).zip(chosen).collect();
                Step::Struct(Members {
                    columns,
                    by_name: fields.iter().cloned().collect(),
                    fields,
                    additional,
                })
            }
            _ => unreachable!("the column was chosen for its kind"),
        };
        Plan { leaves: self.leaves(), step }
    }
}

/// A field that needs a column.
struct Wanted<'a> {
    name: &'a str,
    /// Its own name or number, then its aliases.
    sources: Vec<Source>,
    shape: &'a Shape,
}

impl<'a> Wanted<'a> {
    fn of(field: &'a Field) -> Self {
        let names = || {
            std::iter::once(&field.name)
                .chain(field.aliases.iter().take(64))
                .cloned()
                .map(Source::Name)
                .collect()
        };
        let sources = field.number.map_or_else(names, |number| vec![Source::Number(number)]);
        Self { name: &field.name, sources, shape: &field.shape }
    }
}

/// Returns a plan for each column, and each field's column.
fn merge(
    columns: &mut Vec<Column>,
    wanted: &[Wanted<'_>],
    version: u64,
    depth: usize,
) -> (Vec<Plan>, Vec<usize>) {
    let kinds: Vec<_> = wanted.iter().map(|field| Kind::of(field.shape, depth)).collect();
    let mut chosen = vec![None; wanted.len()];
    let mut taken = vec![false; columns.len()];

    // A column goes first to the field that created it, then to one that it has held, then to an alias.
    // Another sign comes last: releases up to 0.9.0 gave it a column of its own, which must stay in use.
    let passes = [
        (1, 1, false),
        (usize::MAX, 1, false),
        (usize::MAX, usize::MAX, false),
        (usize::MAX, usize::MAX, true),
    ];
    for (of_column, of_field, allows_other_sign) in passes {
        for (at, field) in wanted.iter().enumerate() {
            let fits = |&index: &usize| {
                let Column { sources, kind, .. } = &columns[index];
                let mut known = sources.iter().take(of_column);
                !taken[index]
                    && known.any(|(known, _)| field.sources.iter().take(of_field).any(|own| own == known))
                    && (kind.is_like(&kinds[at]) || (allows_other_sign && kind.takes_other_sign(field.shape)))
            };
            if chosen[at].is_none() {
                chosen[at] = (0..columns.len()).find(fits);
            }
            if let Some(index) = chosen[at] {
                taken[index] = true;
            }
        }
    }

    // Spark and DuckDB ignore case.
    let mut names: BTreeSet<_> = columns.iter().map(|column| column.name.to_lowercase()).collect();
    let mut plans: Vec<_> =
        columns.iter().map(|column| Plan { leaves: column.kind.leaves(), step: Step::Absent }).collect();
    let mut indexes = Vec::new();
    for ((field, kind), chosen) in wanted.iter().zip(kinds).zip(chosen) {
        let index = chosen.unwrap_or_else(|| {
            let base = if field.name.is_empty() { "_".to_owned() } else { field.name.replace('.', "_") };
            let mut spellings =
                std::iter::once(base.clone()).chain((2..).map(|count| format!("{base}__{count}")));
            let name = spellings.find(|name| names.insert(name.to_lowercase())).expect("they are endless");
            columns.push(Column { name, sources: Vec::new(), kind });
            plans.push(Plan { leaves: 0, step: Step::Absent });
            columns.len() - 1
        });

        let column = &mut columns[index];
        for source in &field.sources {
            if column.sources.iter().all(|(known, _)| known != source) {
                column.sources.push((source.clone(), version));
            }
        }
        plans[index] = column.kind.merge(field.shape, version, depth);
        indexes.push(index);
    }
    (plans, indexes)
}

#[cfg(test)]
mod tests {
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    fn root(message: &str, fields: Vec<Field>) -> Root {
        Root { part: 1, message: message.into(), shape: Shape::Record { fields, open: false } }
    }

    /// The columns that each root adds, each with its predecessor.
    fn additions(roots: impl IntoIterator<Item = Root>) -> Vec<String> {
        let mut tree = Tree::default();
        let add = |root| {
            tree = tree.grown(&root).expect("small");
            let names = tree.added().into_iter().map(|AddedColumn { name, predecessor }| match predecessor {
                Some(predecessor) => format!("{name}<{predecessor}"),
                None => name,
            });
            Vec::from_iter(names).join(" ")
        };
        roots.into_iter().map(add).collect()
    }

    #[test]
    fn a_field_keeps_its_column_through_an_alias_and_another_type_gets_a_new_one() {
        let renamed = Field { aliases: vec!["price".into()], ..Field::new("cost", Shape::Int) };
        let versions = [
            vec![Field::new("price", Shape::Int)],
            vec![renamed],
            vec![Field::new("cost", Shape::Int)],
            vec![Field::new("price", Shape::Text), Field::new("PRICE", Shape::Int)],
        ];
        assert_eq!(
            additions(versions.map(|fields| root("", fields))),
            ["value", "", "", "value.price__2<value.price value.PRICE__3<value.price"]
        );
    }

    #[test]
    fn protobuf_fields_match_by_number_within_one_message() {
        let one = |message, name: &str, number| {
            root(message, vec![Field { number: Some(number), ..Field::new(name, Shape::Int) }])
        };
        let roots = [one("A", "a", 1), one("A", "b", 1), one("A", "a", 2), one("B", "a", 1)];
        assert_eq!(additions(roots), ["value", "", "value.a__2<value.a", "value__2<value"]);

        let retyped = root("A", vec![Field { number: Some(1), ..Field::new("text", Shape::Text) }]);
        assert_eq!(additions([one("A", "a", 1), retyped]), ["value", "value.text<value.a"]);
    }

    fn counter(shape: Shape) -> Root {
        root("", vec![Field::new("n", shape.clone()), Field::new("list", Shape::List(Box::new(shape)))])
    }

    #[test]
    fn unsigned_numbers_of_both_widths_share_a_column_and_signed_ones_stay_out_of_an_unsigned_one() {
        assert_eq!(additions([Shape::Unsigned32, Shape::Unsigned].map(counter)), ["value", ""]);
        assert_eq!(
            additions([Shape::Unsigned, Shape::Unsigned32, Shape::Int].map(counter)),
            ["value", "", "value.n__2<value.n value.list__2<value.list"]
        );
    }

    #[test]
    fn a_dataset_with_a_column_for_each_width_keeps_using_both() {
        let column = |name: &str, leaf, since| Column {
            name: name.into(),
            sources: vec![(Source::Name("n".into()), since)],
            kind: Kind::Leaf(leaf),
        };
        let mut columns = vec![column("n", Leaf::Int, 1), column("n__2", Leaf::Unsigned, 2)];

        for (shape, expected) in [(Shape::Unsigned32, 0), (Shape::Unsigned, 1)] {
            let field = Field::new("n", shape);
            assert_eq!(merge(&mut columns, &[Wanted::of(&field)], 3, 1).1, [expected]);
        }
    }

    fn shape(random: &mut SmallRng, depth: usize) -> Shape {
        let name = |random: &mut SmallRng| ["a", "b", "c", "A"][random.random_range(0..4)].to_owned();
        match random.random_range(0..if depth < 3 { 7 } else { 2 }) {
            0 => Shape::Int,
            1 => Shape::Text,
            2 => Shape::List(Box::new(shape(random, depth + 1))),
            3 => Shape::Map(Box::new(shape(random, depth + 1))),
            _ => {
                let names: BTreeSet<_> = (0..random.random_range(0..4)).map(|_| name(random)).collect();
                let field =
                    |own| Field { aliases: vec![name(random)], ..Field::new(own, shape(random, depth + 1)) };
                Shape::Record { fields: names.into_iter().map(field).collect(), open: depth == 1 }
            }
        }
    }

    #[test]
    fn every_earlier_version_can_be_recovered_from_the_stored_tree() {
        for seed in 0..100 {
            let mut random = SmallRng::seed_from_u64(seed);
            let mut history = vec![Tree::default()];
            for _ in 0..10 {
                let root = Root { part: 1, message: String::new(), shape: shape(&mut random, 0) };
                while let Some(tree) = history.last().filter(|tree| tree.plan(&root).is_none()) {
                    history.push(tree.grown(&root).expect("small"));
                    assert!(history.len() < 30, "seed {seed} does not settle");
                }
            }
            let stored: Tree =
                serde_json::from_str(&serde_json::to_string(&history.last()).unwrap()).unwrap();
            assert!(history.iter().all(|tree| stored.at(tree.version) == *tree), "seed {seed}");
        }
    }

    #[test]
    fn the_deepest_tree_can_be_stored_and_a_wide_one_is_refused() {
        let nest = |inner, _| root("", vec![Field::new("a", inner)]).shape;
        let deep = Root { part: 0, message: String::new(), shape: (0..64).fold(Shape::Int, nest) };
        let tree = Tree::default().grown(&deep).unwrap();
        assert_eq!(serde_json::from_str::<Tree>(&serde_json::to_string(&tree).unwrap()).unwrap(), tree);
        let wide =
            |shape: Shape| root("", (0..80).map(|at| Field::new(at.to_string(), shape.clone())).collect());
        assert_eq!(tree.grown(&wide(wide(Shape::Int).shape)), None);
    }
}
