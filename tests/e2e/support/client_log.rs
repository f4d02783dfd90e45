//! Keeps librdkafka's debug log in a file, without the routine lines that are far from any other.

use std::collections::VecDeque;
use std::fs::File;
use std::io::Write as _;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

/// Routine lines that are kept before and after each other line. All of them would take 40 MB a minute.
const CONTEXT: usize = 200;

pub struct ClientLog {
    file: File,
    before: VecDeque<String>,
    after: usize,
}

impl ClientLog {
    pub fn create(path: &Path) -> Self {
        Self { file: File::create(path).expect("a directory for logs"), before: VecDeque::new(), after: 0 }
    }

    pub fn write(&mut self, facility: &str, message: &str) {
        let is_routine = matches!(facility, "PRODUCE" | "TOPPAR") || message.ends_with(" delivered");
        self.before.push_back(format!("{} {facility} {message}\n", time_of_day()));
        self.after = if is_routine { self.after.saturating_sub(1) } else { CONTEXT };
        if self.after > 0 {
            self.file
                .write_all(self.before.drain(..).collect::<String>().as_bytes())
                .expect("space for logs");
        } else if self.before.len() > CONTEXT {
            self.before.pop_front();
        }
    }
}

/// `HH:MM:SS.mmm` in UTC, as in the servers' logs.
pub fn time_of_day() -> String {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970");
    let seconds = now.as_secs();
    format!(
        "{:02}:{:02}:{:02}.{:03}",
        seconds / 3600 % 24,
        seconds / 60 % 60,
        seconds % 60,
        now.subsec_millis()
    )
}
