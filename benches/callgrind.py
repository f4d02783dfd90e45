#!/usr/bin/env python3
"""Runs a server under callgrind on x86-64, for `bench per_core --instructions`.

benches/callgrind.py DIRECTORY COMMAND...
"""

import ctypes
import os
import struct
import sys

# Callgrind would count each byte that a `rep` instruction copies.
NO_REP = "glibc.cpu.x86_rep_movsb_threshold=0x7fffffff:glibc.cpu.x86_rep_stosb_threshold=0x7fffffff"


def reject_get_auxv() -> None:
    """PR_GET_AUXV names a vDSO that Valgrind has unmapped, so make rustix fall back to /proc/self/auxv."""
    load, skip_unless, finish = 0x20, 0x15, 0x06
    prctl, get_auxv, einval, allow = 157, 0x41555856, 0x50016, 0x7FFF0000
    set_no_new_privs, set_seccomp, mode_filter = 38, 22, 2
    rules = [(load, 0, 0), (skip_unless, 3, prctl), (load, 0, 16), (skip_unless, 1, get_auxv)]
    rules += [(finish, 0, einval), (finish, 0, allow)]
    code = ctypes.create_string_buffer(b"".join(struct.pack("HxBI", *rule) for rule in rules))
    program = struct.pack("HP", len(rules), ctypes.addressof(code))
    libc = ctypes.CDLL(None)
    if libc.prctl(set_no_new_privs, 1, 0, 0, 0) or libc.prctl(set_seccomp, mode_filter, program, 0, 0):
        raise OSError("can't install the seccomp filter")


if __name__ == "__main__":
    directory, *command = sys.argv[1:] or sys.exit(__doc__)
    options = ["--tool=callgrind", "--instr-atstart=no", "--fair-sched=yes"]
    files = [f"--vgdb-prefix={directory}/vgdb", f"--callgrind-out-file={directory}/callgrind"]
    reject_get_auxv()
    os.execvpe("valgrind", ["valgrind", *options, *files, *command], os.environ | {"GLIBC_TUNABLES": NO_REP})
