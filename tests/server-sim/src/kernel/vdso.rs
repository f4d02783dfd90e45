//! Replaces the functions with which a program reads the time without a system call. Only the program's own
//! copy of the vDSO changes.

use std::fs;
use std::process::Command;
use std::time::Duration;

use super::tracee::Memory;

/// Four words in the program's memory: the monotonic time, the wall clock's lead on it and the program's last
/// reading, in nanoseconds, and a count of readings. Without them, most of a server's calls would be for the
/// time.
pub struct Clock {
    address: u64,
    /// What the first two words have.
    written: [Duration; 2],
}

const CLOCK_BYTES: u64 = 32;
/// How far the words may lag while a program runs without waiting. Writing them costs a tenth of a call.
const LAG_MAX: Duration = Duration::from_micros(100);

impl Clock {
    /// Makes room for the words, in the last of the program's environment variables.
    pub fn reserve(command: &mut Command) {
        command.env("~clock", " ".repeat(CLOCK_BYTES as usize));
    }

    /// With `yields`, every fourth reading also makes a system call, at which another thread may take over.
    pub fn install(id: i32, memory: &Memory, yields: bool) -> Self {
        // Field 51 of proc_pid_stat(5). A zero before the words hides them from the program.
        let stat = fs::read_to_string(format!("/proc/{id}/stat")).unwrap();
        let environment_end: u64 =
            stat.rsplit_once(") ").unwrap().1.split(' ').nth(48).unwrap().parse().unwrap();
        let clock = Self { address: environment_end - CLOCK_BYTES, written: [Duration::ZERO; 2] };
        memory.write(clock.address - 1, &[0; CLOCK_BYTES as usize + 1]);

        let maps = fs::read_to_string(format!("/proc/{id}/maps")).unwrap();
        let Some(line) = maps.lines().find(|line| line.ends_with("[vdso]")) else { return clock };
        let base = u64::from_str_radix(line.split('-').next().unwrap(), 16).unwrap();
        // No program reads the section headers, so new code can take their place.
        let headers = base + memory.u64(base + 40);

        for (name, function) in symbols(memory, base, headers) {
            let code = match name.as_str() {
                "__vdso_clock_gettime" => jump(function, headers),
                "__vdso_gettimeofday" => system_call(libc::SYS_gettimeofday),
                "__vdso_time" => system_call(libc::SYS_time),
                // mov rax, -ENOSYS; ret
                "__vdso_getrandom" => vec![0x48, 0xc7, 0xc0, -libc::ENOSYS as u8, 0xff, 0xff, 0xff, 0xc3],
                _ => continue,
            };
            memory.write(function, &code);
        }
        let prologue = if yields { clock.yield_sometimes() } else { Vec::new() };
        memory.write(headers, &[prologue, clock.clock_gettime()].concat());
        clock
    }

    /// A thread that has waited must see the exact time, or it would think that its timeout is not over.
    pub fn set(&mut self, memory: &Memory, monotonic: Duration, wall_lead: Duration, has_waited: bool) {
        let [written_monotonic, written_lead] = self.written;
        if has_waited || monotonic > written_monotonic + LAG_MAX || wall_lead != written_lead {
            self.written = [monotonic, wall_lead];
            memory.write_words(self.address, &self.written.map(|time| time.as_nanos() as u64));
        }
    }

    /// The monotonic time as the program sees it.
    pub fn nanoseconds(&self, memory: &Memory) -> u64 {
        memory.u64(self.address + 16).max(self.written[0].as_nanos() as u64)
    }

    #[rustfmt::skip]
    fn yield_sometimes(&self) -> Vec<u8> {
        let instructions: &[&[u8]] = &[
            &[0x48, 0xb9], &self.address.to_le_bytes(),    // mov   rcx, WORDS
            &[0xfe, 0x41, 24],                             // inc   byte [rcx + 24]
            &[0xf6, 0x41, 24, 3],                          // test  byte [rcx + 24], 3
            &[0x75, 7],                                    // jnz   past the call
            &[0xb8, libc::SYS_sched_yield as u8, 0, 0, 0], // mov   eax, SYS_sched_yield
            &[0x0f, 0x05],                                 // syscall
        ];
        instructions.concat()
    }

    /// Each reading is later than the last, so that a loop which waits for the clock ends.
    #[rustfmt::skip]
    fn clock_gettime(&self) -> Vec<u8> {
        let instructions: &[&[u8]] = &[
            &[0x48, 0xb9], &self.address.to_le_bytes(), // mov   rcx, WORDS
            &[0x48, 0x8b, 0x41, 16],                    // mov   rax, [rcx + 16]
            &[0x48, 0x83, 0xc0, 100],                   // add   rax, 100
            &[0x48, 0x3b, 0x01],                        // cmp   rax, [rcx]
            &[0x48, 0x0f, 0x42, 0x01],                  // cmovb rax, [rcx]
            &[0x48, 0x89, 0x41, 16],                    // mov   [rcx + 16], rax
            &[0x85, 0xff],                              // test  edi, edi     ; CLOCK_REALTIME is 0
            &[0x75, 4],                                 // jnz   past the next
            &[0x48, 0x03, 0x41, 8],                     // add   rax, [rcx + 8]
            &[0x31, 0xd2],                              // xor   edx, edx
            &[0xb9], &1_000_000_000_u32.to_le_bytes(),  // mov   ecx, 1000000000
            &[0x48, 0xf7, 0xf1],                        // div   rcx
            &[0x48, 0x89, 0x06],                        // mov   [rsi], rax
            &[0x48, 0x89, 0x56, 8],                     // mov   [rsi + 8], rdx
            &[0x31, 0xc0],                              // xor   eax, eax
            &[0xc3],                                   // ret
        ];
        instructions.concat()
    }
}

/// `mov eax, NUMBER; syscall; ret`
fn system_call(number: i64) -> Vec<u8> {
    vec![0xb8, u8::try_from(number).unwrap(), 0, 0, 0, 0x0f, 0x05, 0xc3]
}

fn jump(from: u64, to: u64) -> Vec<u8> {
    let distance = (to - (from + 5)) as u32;
    [&[0xe9][..], &distance.to_le_bytes()].concat()
}

/// The name and address of each symbol. The offsets are those of elf(5).
fn symbols(memory: &Memory, base: u64, section_headers: u64) -> Vec<(String, u64)> {
    const HEADER_BYTES: u64 = 64;
    const SYMBOL_BYTES: usize = 24;
    const DYNAMIC_SYMBOLS: u32 = 11;

    let header = |index: u32| section_headers + u64::from(index) * HEADER_BYTES;
    let table = (0..32).map(header).find(|header| memory.u32(header + 4) == DYNAMIC_SYMBOLS).unwrap();
    let names = base + memory.u64(header(memory.u32(table + 40)) + 24);
    let first = base + memory.u64(table + 24);

    let entries = (first..first + memory.u64(table + 32)).step_by(SYMBOL_BYTES);
    entries
        .map(|entry| (memory.text(names + u64::from(memory.u32(entry))), base + memory.u64(entry + 8)))
        .collect()
}
