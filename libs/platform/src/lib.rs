//! The system calls and paths that differ between Linux and macOS (docs/internals/platform.md). Each function
//! is declared once, and implemented by two halves. A half that can't answer says so, with `None` or an
//! error.
//!
//! | module | job |
//! |---|---|
//! | [`file`](mod@file) | flushes, direct I/O, the page cache and file systems |
//! | [`socket`] | sending without copies, and socket options |
//! | [`process`] | limits, usage and priorities of processes |
//! | [`interrupt`] | whether SIGINT is ignored, who has sent it, and dying of it |
//! | [`machine`] | the boot, its clock, addresses and statistics |
//! | [`watch`] | notifications of changes in directories |
//! | `types` | the values that both halves return |
//! | `linux` | the half for Linux |
//! | `portable` | the half for macOS, which also runs on Linux |

#[cfg(not(any(target_os = "linux", target_os = "macos")))]
compile_error!("the server and the tools run only on Linux and macOS");

/// Declares functions that call their namesakes in this module of the selected half. Linux compiles both
/// halves, so its lints and type checks cover both. The choice is a constant, and costs nothing at run time.
macro_rules! in_both_halves {
    ($module:ident: $($(#[$doc:meta])* pub fn $name:ident($($argument:ident: $type:ty),*) $(-> $result:ty)?;)*) => {$(
        $(#[$doc])*
        #[inline]
        pub fn $name($($argument: $type),*) $(-> $result)? {
            #[cfg(target_os = "linux")]
            if $crate::IS_LINUX {
                return $crate::linux::$module::$name($($argument),*);
            }
            $crate::portable::$module::$name($($argument),*)
        }
    )*};
}

pub mod file;
pub mod interrupt;
#[cfg(target_os = "linux")]
mod linux;
pub mod machine;
mod portable;
pub mod process;
pub mod socket;
mod types;
pub mod watch;

/// Whether the Linux half is selected. A build with `LOGGOS_PLATFORM=portable` selects the other on Linux
/// too.
pub const IS_LINUX: bool = match option_env!("LOGGOS_PLATFORM") {
    None => cfg!(target_os = "linux"),
    Some(half) => {
        assert!(matches!(half.as_bytes(), b"portable"), "LOGGOS_PLATFORM must be `portable`, or unset");
        false
    }
};
