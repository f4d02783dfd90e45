//! Whether a reader's schema can read all that a writer's allows, by the rules of Java's
//! `SchemaCompatibility`. Logical types do not count.

use std::collections::BTreeMap;
use std::ptr;

use super::model::{Field, Kind, Type, Types, split_name};
use crate::error::{Incompatibility, TooComplex};
use crate::limits::{SCHEMA_DEPTH, Steps};

/// Reasons that are kept.
const MAX_REASONS: usize = 10;
/// Two recursive schemas can lead deeper than either of them is; this protects the stack.
const MAX_DEPTH: usize = 4 * SCHEMA_DEPTH;

#[derive(Clone, Copy, PartialEq)]
enum Problem<'a> {
    Type,
    Name,
    Size,
    Symbol(&'a str),
    NoDefault,
    NoBranch,
}

/// An incompatibility. It becomes text only at the end, since most concern branches that are merely tried.
#[derive(Clone, Copy)]
struct Reason<'a> {
    problem: Problem<'a>,
    reader: &'a Type,
    writer: &'a Type,
    /// The reader's innermost record and field.
    at: Option<(&'a Type, &'a Field)>,
}

pub fn check(readers: &Types, writers: &Types) -> Result<Vec<Incompatibility>, TooComplex> {
    let mut check =
        Check { readers, writers, known: BTreeMap::new(), steps: Steps::default(), ambiguous: None };
    let reasons = check.pair(&readers.root, &writers.root, 0)?;
    let mut found: Vec<_> = check.ambiguous.into_iter().chain(reasons.into_iter().map(describe)).collect();
    found.dedup();
    Ok(found)
}

struct Check<'a> {
    readers: &'a Types,
    writers: &'a Types,
    /// A pair that is being compared counts as compatible, which ends recursion.
    known: BTreeMap<(*const Type, *const Type), Vec<Reason<'a>>>,
    steps: Steps,
    /// This fails the whole check, even in a branch that is merely tried.
    ambiguous: Option<Incompatibility>,
}

impl<'a> Check<'a> {
    fn pair(
        &mut self,
        reader: &'a Type,
        writer: &'a Type,
        depth: usize,
    ) -> Result<Vec<Reason<'a>>, TooComplex> {
        let reader = self.readers.resolve(reader);
        let writer = self.writers.resolve(writer);
        let key = (ptr::from_ref(reader), ptr::from_ref(writer));
        let reasons = match self.known.get(&key) {
            Some(known) => known.clone(),
            None if depth > MAX_DEPTH => return Err(TooComplex),
            None => {
                self.known.insert(key, Vec::new());
                let mut reasons = self.compare(reader, writer, depth + 1)?;
                reasons.truncate(MAX_REASONS);
                self.known.insert(key, reasons[..].to_vec());
                reasons
            }
        };

        self.steps.spend(1 + reasons.len() + writer.full_name().len() / 256)?;
        Ok(reasons)
    }

    fn compare(
        &mut self,
        reader: &'a Type,
        writer: &'a Type,
        depth: usize,
    ) -> Result<Vec<Reason<'a>>, TooComplex> {
        let reason = |problem| Reason { problem, reader, writer, at: None };
        let mut reasons = Vec::new();
        if reader.keyword() == writer.keyword() && !self.has_name_of(reader, writer)? {
            reasons.push(reason(Problem::Name));
        }

        match (&reader.kind, &writer.kind) {
            (_, Kind::Union(branches)) => {
                for branch in branches {
                    reasons.extend(self.pair(reader, branch, depth)?);
                }
            }
            (Kind::Union(branches), _) => {
                reasons.push(reason(Problem::NoBranch));
                for branch in branches {
                    let found = self.pair(branch, writer, depth)?;
                    if found.is_empty() {
                        return Ok(found);
                    }
                    if self.readers.resolve(branch).full_name() == writer.full_name() {
                        reasons.extend(found);
                    }
                }
            }
            (Kind::Array(reader), Kind::Array(writer)) | (Kind::Map(reader), Kind::Map(writer)) => {
                return self.pair(reader, writer, depth);
            }
            (Kind::Fixed(one), Kind::Fixed(other)) if one != other => reasons.push(reason(Problem::Size)),
            (Kind::Enum { positions, default: None, .. }, Kind::Enum { symbols, .. }) => {
                self.steps.spend(symbols.len())?;
                let missing = symbols.iter().filter(|symbol| !positions.contains_key(*symbol));
                reasons.extend(missing.map(|symbol| reason(Problem::Symbol(symbol))));
            }
            (Kind::Record { fields, .. }, Kind::Record { fields: written, positions, .. }) => {
                for field in fields {
                    self.steps.spend(1 + field.notes.aliases.len())?;
                    let names = std::iter::once(&field.name).chain(&field.notes.aliases);
                    let mut matches = names.filter_map(|name| positions.get(name));
                    let found = match (matches.next(), matches.next()) {
                        (Some(&position), None) => self.pair(&field.of, &written[position].of, depth)?,
                        (None, _) if field.default.is_none() => vec![reason(Problem::NoDefault)],
                        (None, _) => continue,
                        (Some(_), Some(_)) => {
                            self.ambiguous.get_or_insert_with(|| Incompatibility {
                                kind: "AMBIGUOUS_ALIAS",
                                path: path(Some((reader, field))),
                                message: "the reader's name and aliases match several fields".into(),
                            });
                            continue;
                        }
                    };
                    let at = Some((reader, field));
                    reasons.extend(found.into_iter().map(|found| Reason { at: found.at.or(at), ..found }));
                }
            }
            (Kind::Long | Kind::Float | Kind::Double, Kind::Int)
            | (Kind::Float | Kind::Double, Kind::Long)
            | (Kind::Double, Kind::Float)
            | (Kind::Bytes, Kind::String)
            | (Kind::String, Kind::Bytes) => {}
            _ if reader.keyword() == writer.keyword() => {}
            _ => reasons.push(reason(Problem::Type)),
        }
        Ok(reasons)
    }

    /// Namespaces count only in aliases, where Java cannot match the empty one from within another.
    fn has_name_of(&mut self, reader: &Type, writer: &Type) -> Result<bool, TooComplex> {
        let Some(reader) = &reader.name else { return Ok(true) };
        let Some(writer) = &writer.name else { return Ok(true) };

        self.steps.spend(reader.notes.aliases.len() + reader.full.len() / 256)?;
        let (space, name) = split_name(&reader.full);
        let (written_space, written_name) = split_name(&writer.full);
        let can_match = space.is_empty() || !written_space.is_empty();
        Ok(name == written_name || (can_match && reader.notes.aliases.contains(&writer.full)))
    }
}

fn path(at: Option<(&Type, &Field)>) -> String {
    at.map_or_else(|| "/".into(), |(record, field)| format!("{}.{}", record.full_name(), field.name))
}

fn describe(reason: Reason<'_>) -> Incompatibility {
    let reader = reason.reader.full_name();
    let writer = reason.writer.full_name();
    let (kind, message) = match reason.problem {
        Problem::Type => {
            ("TYPE_MISMATCH", format!("the reader's {reader} cannot read the writer's {writer}"))
        }
        Problem::Name => {
            ("NAME_MISMATCH", format!("the reader's {reader} has no alias for the writer's {writer}"))
        }
        Problem::Size => ("FIXED_SIZE_MISMATCH", format!("the size of {reader} differs")),
        Problem::Symbol(symbol) => (
            "MISSING_ENUM_SYMBOLS",
            format!("the reader's {reader} has neither the symbol {symbol} nor a default"),
        ),
        Problem::NoDefault => (
            "READER_FIELD_MISSING_DEFAULT_VALUE",
            "the writer lacks this field, and the reader has no default for it".into(),
        ),
        Problem::NoBranch => (
            "MISSING_UNION_BRANCH",
            format!("no branch of the reader's union can read the writer's {writer}"),
        ),
    };
    Incompatibility { kind, path: path(reason.at), message }
}
