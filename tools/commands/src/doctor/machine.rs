//! Checks of the machine that `loggos doctor` runs on: the server's limits, and each of its directories.

use std::path::Path;
use std::{fs, io};

use indicatif::HumanBytes;
use loggos_inspect::Kind;
use loggos_platform::process;
use loggos_runtime::data_dir::ADDRESSES_FILE;
use serde_json::Value;

use super::check::Check;
use super::disk::{self, Purpose};

const DESCRIPTORS_MIN: u64 = 16_384;
const MEMORY_MIN: u64 = 256 << 20;

/// Checks the server that last started on `data_dir`. Unless it still runs and the platform shows its limits,
/// those of this process stand in.
pub fn checks(data_dir: &Path) -> io::Result<Vec<Check>> {
    let mut checks = disk::checks(data_dir, Purpose::Data)?;
    let addresses = fs::read(data_dir.join(ADDRESSES_FILE)).unwrap_or_default();
    let server: Value = serde_json::from_slice(&addresses).unwrap_or_default();

    let log_dirs = server["log_dirs"].as_array().into_iter().flatten().filter_map(Value::as_str);
    let journal_dir = server["journal_dir"].as_str().map(|dir| (dir, Purpose::Journal));
    for (dir, purpose) in log_dirs.map(|dir| (dir, Purpose::Logs)).chain(journal_dir) {
        match disk::checks(Path::new(dir), purpose) {
            Ok(found) => checks.extend(found),
            Err(error) => checks.push(Check::unknown(
                Kind::DiskSpace,
                format!("can't measure {dir}: {error}"),
                "mount its disk, or run this as the server's user and in its container",
            )),
        }
    }

    let limits = server["pid"].as_u64().and_then(|pid| process::limits_of(pid.try_into().ok()?, "loggos"));
    let limits = limits.unwrap_or_else(process::limits);
    checks.extend(limits.descriptors.map(check_descriptors));
    checks.extend(limits.memory_bytes.map(check_memory));
    Ok(checks)
}

fn check_descriptors(limit: u64) -> Check {
    Check::ok(Kind::Descriptors, format!("{limit} files and connections may be open")).warn_if(
        limit < DESCRIPTORS_MIN,
        "raise the hard limit with LimitNOFILE=1048576 or --ulimit nofile=1048576",
    )
}

fn check_memory(limit: u64) -> Check {
    Check::ok(Kind::Memory, format!("memory is limited to {}", HumanBytes(limit)))
        .warn_if(limit < MEMORY_MIN, "the limit includes the page cache; raise it to 256 MiB or more")
}

#[cfg(test)]
mod tests {
    use super::super::check::Status;
    use super::*;

    #[test]
    fn a_low_limit_is_a_warning() {
        let expected = [Status::Warning, Status::Ok];
        assert_eq!([1024, 1 << 20].map(|limit| check_descriptors(limit).status), expected);
        assert_eq!([64 << 20, 1 << 30].map(|limit| check_memory(limit).status), expected);
    }
}
