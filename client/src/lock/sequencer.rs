//! Sequencers (Burrows 2006 §2.4): the fencing tokens that a lock's holder passes to a resource, and the
//! check there. Pure.
//!
//! The generation is the zxid that created the holder's node. Exclusive holders acquire the lock in creation
//! order, so it grows from holder to holder, even if the lock's node was recreated. The protected resource
//! stores the [`Highest`] generation with its data and rejects lower ones. That needs no network, and is safe
//! however long a holder was paused. (Burrows' other checks are [`Guard`](super::Guard), and
//! [`Sequencer::check`] for changes of the tree itself.)

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use loggos_protocol::ids::Zxid;
use thiserror::Error;

use super::order::Mode;
use loggos_registry::Op;

/// The longest sequencer as text, in bytes.
pub(super) const TEXT_MAX: usize = 256;
/// The prefix of a sequencer's text.
const HEAD: &str = "loggos-sequencer-1";

/// A fencing token: a lock's holder, mode and generation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sequencer {
    /// The lock's path.
    pub lock: String,
    /// The name of the holder's node below the lock.
    pub holder: String,
    /// How the lock is held.
    pub mode: Mode,
    /// The zxid that created the holder's node. It grows from holder to holder.
    pub generation: Zxid,
    /// The holder's session.
    pub session: i64,
}

/// Why a sequencer is rejected.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum SequencerError {
    /// The text is not a sequencer.
    #[error("this is no sequencer")]
    Malformed,
    /// A newer holder has had the lock since.
    #[error("a newer holder of {lock} was here: generation {seen}, not {shown}")]
    Stale {
        /// The lock.
        lock: String,
        /// The generation that was shown.
        shown: Zxid,
        /// The highest generation that was seen before.
        seen: Zxid,
    },
}

impl Sequencer {
    /// The holder's path.
    pub fn path(&self) -> String {
        format!("{}/{}", self.lock, self.holder)
    }

    /// The operation that fails a `multi` once the holder has lost the lock.
    pub fn check(&self) -> Op {
        // Any version: a holder's name is never used twice.
        Op::Check { path: self.path(), version: -1 }
    }
}

impl fmt::Display for Sequencer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mode = match self.mode {
            Mode::Exclusive => 'x',
            Mode::Shared => 's',
        };
        let Self { lock, holder, generation, session, .. } = self;
        write!(f, "{HEAD} {mode} {generation:x} {session:x} {holder} {lock}", generation = generation.raw())
    }
}

impl FromStr for Sequencer {
    type Err = SequencerError;

    fn from_str(text: &str) -> Result<Self, SequencerError> {
        let malformed = SequencerError::Malformed;
        if text.len() > TEXT_MAX {
            return Err(malformed);
        }

        let mut words = text.splitn(6, ' ');
        let mut word = || words.next().ok_or(SequencerError::Malformed);
        let number = |text: &str| parse_hex(text).ok_or(SequencerError::Malformed);
        if word()? != HEAD {
            return Err(malformed);
        }

        let mode = match word()? {
            "x" => Mode::Exclusive,
            "s" => Mode::Shared,
            _ => return Err(malformed),
        };
        let generation = Zxid::new(number(word()?)?);
        let session = number(word()?)?;
        let holder = word()?.to_owned();
        let lock = word()?.to_owned();

        if holder.is_empty() || holder.contains('/') || !lock.starts_with('/') {
            return Err(malformed);
        }
        Ok(Self { lock, holder, mode, generation, session })
    }
}

/// The inverse of `{:x}`, which prints two's complement. ZooKeeper servers from id 128 on give negative
/// session ids.
fn parse_hex(text: &str) -> Option<i64> {
    u64::from_str_radix(text, 16).ok().map(u64::cast_signed)
}

/// The highest generations seen for some locks. Store it durably with the data that they guard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Highest {
    /// For each lock: the highest of exclusive holders, and of all.
    seen: BTreeMap<String, (Zxid, Zxid)>,
}

impl Highest {
    /// Admits a holder's action and records its generation, unless a newer conflicting holder was seen.
    ///
    /// # Errors
    /// `Stale`: the action must not be performed, and a retry can't succeed.
    pub fn admit(&mut self, shown: &Sequencer) -> Result<(), SequencerError> {
        let none = Zxid::new(0);
        let (exclusive, any) = self.seen.get(&shown.lock).copied().unwrap_or((none, none));
        // Shared holders act in any order, so only a newer exclusive one fences them.
        let seen = match shown.mode {
            Mode::Exclusive => any,
            Mode::Shared => exclusive,
        };
        if shown.generation < seen {
            let lock = shown.lock.clone();
            let shown = shown.generation;
            return Err(SequencerError::Stale { lock, shown, seen });
        }

        let exclusive = match shown.mode {
            Mode::Exclusive => shown.generation,
            Mode::Shared => exclusive,
        };
        self.seen.insert(shown.lock.clone(), (exclusive, any.max(shown.generation)));
        Ok(())
    }

    /// As text, one lock a line.
    pub fn to_text(&self) -> String {
        let line = |(lock, (exclusive, any)): (&String, &(Zxid, Zxid))| {
            format!("{:x} {:x} {lock}\n", exclusive.raw(), any.raw())
        };
        self.seen.iter().map(line).collect()
    }

    /// Parses the result of [`to_text`](Self::to_text).
    ///
    /// # Errors
    /// `Malformed`: then nothing may be admitted at all.
    pub fn from_text(text: &str) -> Result<Self, SequencerError> {
        let line = |line: &str| {
            let mut words = line.splitn(3, ' ');
            let mut number = || parse_hex(words.next()?).map(Zxid::new);
            let generations = (number()?, number()?);
            Some((words.next()?.to_owned(), generations))
        };
        let seen = text.lines().map(|text| line(text).ok_or(SequencerError::Malformed));
        Ok(Self { seen: seen.collect::<Result<_, _>>()? })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn sequencer(mode: Mode, generation: i64) -> Sequencer {
        let lock = "/a lock/x".to_owned();
        let holder = "0f__lock__0000000007".to_owned();
        Sequencer { lock, holder, mode, generation: Zxid::new(generation), session: 0x4c00_0000_0000_0001 }
    }

    #[test]
    fn stale_holders_are_rejected_and_readers_do_not_fence_readers() {
        use Mode::{Exclusive, Shared};
        let mut highest = Highest::default();
        for (mode, generation, good) in [
            (Exclusive, 5, true),
            (Exclusive, 5, true),
            (Exclusive, 4, false),
            (Shared, 8, true),
            (Shared, 7, true),
            (Exclusive, 5, false),
            (Exclusive, 9, true),
            (Shared, 8, false),
        ] {
            assert_eq!(highest.admit(&sequencer(mode, generation)).is_ok(), good, "{mode:?} {generation}");
            highest = Highest::from_text(&highest.to_text()).expect("its own text");
        }
    }

    #[test]
    fn malformed_sequencers_are_rejected() {
        let good = sequencer(Mode::Shared, 77).to_string();
        assert_eq!(good.parse(), Ok(sequencer(Mode::Shared, 77)));
        assert!(good.len() <= TEXT_MAX);
        for bad in [
            "",
            "loggos-sequencer-1 x 1",
            &good.replace("-1 s", "-1 q"),
            &format!("{good}{}", "y".repeat(300)),
        ] {
            assert_eq!(bad.parse::<Sequencer>(), Err(SequencerError::Malformed), "{bad}");
        }
    }

    proptest! {
        #[test]
        fn any_session_id_survives_the_text(session: i64, generation: i64) {
            let sequencer = Sequencer { session, ..sequencer(Mode::Exclusive, generation) };
            prop_assert_eq!(sequencer.to_string().parse(), Ok(sequencer));
        }

        #[test]
        fn any_text_is_read_without_harm(text in ".{0,300}") {
            if let Ok(found) = text.parse::<Sequencer>() {
                prop_assert_eq!(found.to_string().parse(), Ok(found));
            }
            let _ = Highest::from_text(&text);
        }

        /// No exclusive holder is admitted after a newer one.
        #[test]
        fn admitted_generations_never_fall(generations in prop::collection::vec(1i64..50, 1..40)) {
            let mut highest = Highest::default();
            let mut last = 0;
            for generation in generations {
                if highest.admit(&sequencer(Mode::Exclusive, generation)).is_ok() {
                    prop_assert!(generation >= last);
                    last = generation;
                }
            }
        }
    }
}
