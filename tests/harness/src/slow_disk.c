/* Gives a process a network volume's latency: each call that waits for the device takes SLOW_DISK_US longer.
 * Those are syncs, waits for write-back, synchronous or direct writes, and reads that are direct or miss the page cache.
 * SLOW_WRITE_BACK_US instead delays only the waits for write-back, and traps no other call.
 *
 *   cc -std=c23 -O2 -shared -fPIC -o slow_disk.so slow_disk.c
 *   SLOW_DISK_US=1000 LD_PRELOAD=./slow_disk.so loggos serve
 *
 * The calls are trapped with seccomp, because rustix makes them without the C library. A trap costs CPU time, so judge
 * rates and latencies with this, and CPU without it. Calls wait side by side, as on a volume with a deep queue.
 * Not seen: read and write without a position, io_uring, page faults, and reads of metadata.
 * Preload it into the server only, not into a wrapper: after an exec, the loader would be trapped without a handler. */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <signal.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <ucontext.h>
#include <unistd.h>

/* In the upper half of the first argument, lets a call through the filter. The kernel ignores that half of a descriptor. */
#define PASS 0x5a17c0deL
#define LOAD(offset) BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offset)
#define RETURN(action) BPF_STMT(BPF_RET | BPF_K, action)
#define RETURN_IF(value, action) BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, value, 0, 1), RETURN(action)

static int delay_us;

static int has_flag(int descriptor, int wanted) {
    int flags = fcntl(descriptor, F_GETFL);
    return flags >= 0 && flags & wanted;
}

static long blocks_read(void) {
    struct rusage usage;
    getrusage(RUSAGE_THREAD, &usage);
    return usage.ru_inblock;
}

static int is_blocking_read(int call, const long *a) {
    if (call == SYS_preadv2) return !(a[5] & RWF_NOWAIT);
    return call == SYS_pread64 || call == SYS_preadv || call == SYS_sendfile;
}

static int waits_for_write(int call, const long *a) {
    switch (call) {
    case SYS_fsync:
    case SYS_fdatasync:
    case SYS_syncfs: return 1;
    case SYS_sync_file_range: return a[3] & (SYNC_FILE_RANGE_WAIT_BEFORE | SYNC_FILE_RANGE_WAIT_AFTER);
    case SYS_pwritev2: return a[5] & (RWF_DSYNC | RWF_SYNC) || has_flag(a[0], O_DSYNC | O_DIRECT);
    case SYS_pwrite64:
    case SYS_pwritev: return has_flag(a[0], O_DSYNC | O_DIRECT);
    default: return 0;
    }
}

static void trapped(int number, siginfo_t *info, void *context) {
    (void)number;
    mcontext_t *m = &((ucontext_t *)context)->uc_mcontext;
#ifdef __x86_64__
    long a[] = {m->gregs[REG_RDI], m->gregs[REG_RSI], m->gregs[REG_RDX],
                m->gregs[REG_R10], m->gregs[REG_R8], m->gregs[REG_R9]};
    long *out = (long *)&m->gregs[REG_RAX];
#else
    long a[] = {m->regs[0], m->regs[1], m->regs[2], m->regs[3], m->regs[4], m->regs[5]};
    long *out = (long *)&m->regs[0];
#endif
    int saved = errno, call = info->si_syscall;
    if (delay_us && waits_for_write(call, a)) usleep(delay_us);

    int is_read = delay_us && is_blocking_read(call, a);
    long blocks_before = is_read ? blocks_read() : 0;
    long result = syscall(call, PASS << 32 | (unsigned)a[0], a[1], a[2], a[3], a[4], a[5]);
    *out = result < 0 ? -errno : result;

    if (is_read && blocks_read() > blocks_before) usleep(delay_us);
    errno = saved;
}

__attribute__((constructor)) static void install(void) {
    const char *every_wait = getenv("SLOW_DISK_US");
    const char *delay = every_wait ? every_wait : getenv("SLOW_WRITE_BACK_US");
    if (!delay) return;
    delay_us = atoi(delay);

    unsigned others = every_wait ? SECCOMP_RET_TRAP : SECCOMP_RET_ALLOW;
    sigaction(SIGSYS, &(struct sigaction){.sa_sigaction = trapped, .sa_flags = SA_SIGINFO}, 0);
    struct sock_filter steps[] = {
        LOAD(offsetof(struct seccomp_data, args[0]) + 4), RETURN_IF(PASS, SECCOMP_RET_ALLOW),
        LOAD(offsetof(struct seccomp_data, nr)), RETURN_IF(SYS_sync_file_range, SECCOMP_RET_TRAP),
        RETURN_IF(SYS_fsync, others), RETURN_IF(SYS_fdatasync, others), RETURN_IF(SYS_syncfs, others),
        RETURN_IF(SYS_pwrite64, others), RETURN_IF(SYS_pwritev, others), RETURN_IF(SYS_pwritev2, others),
        RETURN_IF(SYS_pread64, others), RETURN_IF(SYS_preadv, others), RETURN_IF(SYS_preadv2, others),
        RETURN_IF(SYS_sendfile, others), RETURN(SECCOMP_RET_ALLOW)};
    struct sock_fprog filter = {sizeof steps / sizeof *steps, steps};
    if (prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) || prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &filter)) {
        perror("slow_disk: cannot trap disk calls");
        _exit(3);
    }
}
