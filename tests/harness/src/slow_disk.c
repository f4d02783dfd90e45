/* Gives a process a network volume's latency: each sync, and each synchronous or direct write, takes SLOW_DISK_US longer.
 *
 *   cc -O2 -shared -fPIC -o slow_disk.so slow_disk.c
 *   SLOW_DISK_US=1000 LD_PRELOAD=./slow_disk.so loggos serve
 *
 * The calls are trapped with seccomp, because rustix makes them without the C library. A trap costs CPU time, so judge
 * rates and latencies with this, and CPU without it. Calls wait side by side, as on a volume with a deep queue.
 * Writes through io_uring or pwritev2 are not seen. */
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
#include <sys/syscall.h>
#include <ucontext.h>
#include <unistd.h>

#define PASS 0x5a17c0de /* as the sixth argument, lets a call through the filter */
#define IS(value, skip) BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, value, skip, 0)

static int delay_us;

static void trapped(int number, siginfo_t *info, void *context) {
    (void)number;
    mcontext_t *m = &((ucontext_t *)context)->uc_mcontext;
#ifdef __x86_64__
    long a[] = {m->gregs[REG_RDI], m->gregs[REG_RSI], m->gregs[REG_RDX], m->gregs[REG_R10], m->gregs[REG_R8]};
    long *out = (long *)&m->gregs[REG_RAX];
#else
    long a[] = {m->regs[0], m->regs[1], m->regs[2], m->regs[3], m->regs[4]};
    long *out = (long *)&m->regs[0];
#endif
    int saved = errno, call = info->si_syscall;
    if (call == SYS_fsync || call == SYS_fdatasync || fcntl(a[0], F_GETFL) & (O_DSYNC | O_DIRECT)) usleep(delay_us);
    long result = syscall(call, a[0], a[1], a[2], a[3], a[4], PASS);
    *out = result < 0 ? -errno : result;
    errno = saved;
}

__attribute__((constructor)) static void install(void) {
    if (!getenv("SLOW_DISK_US")) return;
    delay_us = atoi(getenv("SLOW_DISK_US"));
    sigaction(SIGSYS, &(struct sigaction){.sa_sigaction = trapped, .sa_flags = SA_SIGINFO}, 0);
    struct sock_filter steps[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, args[5])), IS(PASS, 5),
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        IS(SYS_pwritev, 4), IS(SYS_pwrite64, 3), IS(SYS_fsync, 2), IS(SYS_fdatasync, 1),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW), BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_TRAP)};
    struct sock_fprog filter = {sizeof steps / sizeof *steps, steps};
    if (prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) || prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &filter)) {
        perror("slow_disk: cannot trap disk calls");
        _exit(3);
    }
}
