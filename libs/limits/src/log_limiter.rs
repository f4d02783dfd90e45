//! Bounds the log lines that clients can cause, and counts those that are suppressed.

use std::collections::{HashMap, VecDeque};
use std::hash::Hash;
use std::time::{Duration, Instant};

const MINUTE: Duration = Duration::from_secs(60);

/// Allows a number of lines in any minute.
#[derive(Debug)]
pub struct LineBudget {
    per_minute: usize,
    recent: VecDeque<Instant>,
}

impl Default for LineBudget {
    /// One line a second, on average.
    fn default() -> Self {
        Self { per_minute: 60, recent: VecDeque::new() }
    }
}

impl LineBudget {
    /// Counts a line, if one more may be written now.
    pub fn take(&mut self, now: Instant) -> bool {
        while self.recent.pop_front_if(|at| now.saturating_duration_since(*at) >= MINUTE).is_some() {}

        let is_allowed = self.recent.len() < self.per_minute;
        if is_allowed {
            self.recent.push_back(now);
        }
        is_allowed
    }
}

/// How many lines were suppressed before the one that is to be written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Suppressed {
    /// The suppressed lines with the same key, since the last line with that key.
    pub same_key: u64,
    /// All suppressed lines, since the last line.
    pub total: u64,
}

/// Lets a key, such as an address and a reason, be logged once and then again after a pause. The pause starts
/// at a minute and doubles while the key recurs. All keys share a [`LineBudget`].
#[derive(Debug)]
pub struct LogLimiter<K> {
    budget: LineBudget,
    keys: HashMap<K, Muted>,
    keys_max: usize,
    pause_max: Duration,
    /// Suppressed lines that no entry of `keys` counts.
    untracked: u64,
    since_last_line: u64,
}

#[derive(Clone, Copy, Debug)]
struct Muted {
    until: Instant,
    pause: Duration,
    suppressed: u64,
}

impl<K: Copy + Eq + Hash> LogLimiter<K> {
    /// A limiter that remembers at most `keys_max` keys.
    pub fn new(lines_per_minute: usize, keys_max: usize, pause_max: Duration) -> Self {
        let budget = LineBudget { per_minute: lines_per_minute, recent: VecDeque::new() };
        Self { budget, keys: HashMap::new(), keys_max, pause_max, untracked: 0, since_last_line: 0 }
    }

    /// Counts an event; `Some` if it is to be logged.
    pub fn admit(&mut self, key: K, now: Instant) -> Option<Suppressed> {
        let before = self.keys.get(&key).copied();
        let is_muted = before.is_some_and(|muted| now < muted.until);
        if is_muted || !self.budget.take(now) {
            match self.keys.get_mut(&key) {
                Some(muted) => muted.suppressed += 1,
                None => self.untracked += 1,
            }
            self.since_last_line += 1;
            return None;
        }

        self.keys.remove(&key);
        if self.keys.len() >= self.keys_max {
            self.untracked += self.evict(now).iter().map(|(_, count)| count).sum::<u64>();
        }
        if self.keys.len() < self.keys_max {
            // After a long silence, a key starts again with the shortest pause.
            let recurring = before.filter(|muted| now < muted.until + muted.pause);
            let pause = recurring.map_or(MINUTE, |muted| (muted.pause * 2).min(self.pause_max));
            self.keys.insert(key, Muted { until: now + pause, pause, suppressed: 0 });
        }

        let same_key = before.map_or(0, |muted| muted.suppressed);
        Some(Suppressed { same_key, total: std::mem::take(&mut self.since_last_line) })
    }

    /// Evicts the keys whose pause is over, and returns the suppressed counts that no later line would
    /// report. `None` stands for all keys that are not tracked or exceed a minute's lines.
    pub fn sweep(&mut self, now: Instant) -> Vec<(Option<K>, u64)> {
        let mut due = self.evict(now);
        let excess = due.split_off(due.len().min(self.budget.per_minute));
        let others = std::mem::take(&mut self.untracked) + excess.iter().map(|(_, count)| count).sum::<u64>();
        if others > 0 {
            due.push((None, others));
        }
        due
    }

    fn evict(&mut self, now: Instant) -> Vec<(Option<K>, u64)> {
        let evicted = self.keys.extract_if(|_, muted| now >= muted.until);
        evicted.map(|(key, muted)| (Some(key), muted.suppressed)).filter(|(_, count)| *count > 0).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LINES_MAX: usize = 60;
    const KEYS_MAX: usize = 1024;

    #[test]
    fn each_key_gets_one_line_a_minute_with_its_suppressed_count() {
        let mut limiter = LogLimiter::new(LINES_MAX, KEYS_MAX, MINUTE);
        let start = Instant::now();
        let after = |seconds| start + Duration::from_secs(seconds);
        let mut admit = |seconds, key| Some(limiter.admit(key, after(seconds))?.same_key);
        assert_eq!(admit(0, ("tls", 1)), Some(0));
        assert_eq!(admit(1, ("tls", 1)), None);
        assert_eq!(admit(59, ("tls", 1)), None);
        assert_eq!(admit(59, ("sasl", 1)), Some(0), "another reason");
        assert_eq!(admit(59, ("tls", 2)), Some(0), "another address");
        assert_eq!(admit(60, ("tls", 1)), Some(2));
        assert_eq!(admit(61, ("tls", 1)), None);
        assert_eq!(limiter.sweep(after(62)), [], "the next line will report it");
        assert_eq!(limiter.sweep(after(200)), [(Some(("tls", 1)), 1)]);
        assert!(limiter.keys.is_empty());
    }

    #[test]
    fn many_keys_cost_bounded_lines_and_memory() {
        let mut limiter = LogLimiter::new(LINES_MAX, KEYS_MAX, MINUTE);
        let start = Instant::now();
        let keys = 5000_u32;
        assert_eq!((0..keys).filter(|key| limiter.admit(*key, start).is_some()).count(), LINES_MAX);
        assert_eq!(limiter.sweep(start), [(None, u64::from(keys) - LINES_MAX as u64)]);
        for minute in 1..100 {
            for key in 0..100 {
                limiter.admit(minute * 100 + key, start + MINUTE * minute);
            }
            assert!(limiter.keys.len() <= KEYS_MAX);
        }
    }
}
