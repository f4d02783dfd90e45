// faulty-disk CONTROL COMMAND...: runs COMMAND under this process id, with the disk fault that the file CONTROL names.
//
// A seccomp filter hands each write, reservation and sync to a child process, which lets it through, holds it or fails
// it. CONTROL is read anew for each call; faulty_disk.rs writes it.
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <poll.h>
#include <signal.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

enum { HELD_MAX = 1024, TEXT_MAX = 4096 };

// The errno of each kind of call, 0 for none or -1 to hold it; how long a sync takes; and a part of the affected paths.
struct fault {
    int write, reserve, sync;
    long delay_ms;
    char part[TEXT_MAX];
};

static long now_ms(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * 1000 + now.tv_nsec / 1000000;
}

static void read_text(const char *path, char text[TEXT_MAX]) {
    int file = open(path, O_RDONLY);
    ssize_t length = read(file, text, TEXT_MAX - 1);
    text[length > 0 ? length : 0] = 0;
    close(file);
}

static bool read_fault(const char *control, struct fault *fault) {
    char text[TEXT_MAX];
    read_text(control, text);
    return sscanf(text, "%d %d %d %ld %4000[^\n]", &fault->write, &fault->reserve, &fault->sync, &fault->delay_ms,
                  fault->part) == 5;
}

static bool is_affected(const struct seccomp_notif *call, const struct fault *fault) {
    char link[64], path[TEXT_MAX] = "";
    snprintf(link, sizeof link, "/proc/%u/fd/%d", call->pid, (int)call->data.args[0]);
    return readlink(link, path, sizeof path - 1) > 0 && strstr(path, fault->part);
}

// A write with O_DSYNC is a sync too.
static bool is_sync(const struct seccomp_notif *call) {
    if (call->data.nr == SYS_fsync || call->data.nr == SYS_fdatasync) return true;
    char path[64], text[TEXT_MAX];
    snprintf(path, sizeof path, "/proc/%u/fdinfo/%d", call->pid, (int)call->data.args[0]);
    read_text(path, text);
    const char *flags = strstr(text, "flags:");
    return flags && (strtol(flags + strlen("flags:"), NULL, 8) & O_DSYNC);
}

// Responds to a call that was made at `since`, unless it has to wait longer.
static bool respond(int listener, const char *control, const struct seccomp_notif *call, long since) {
    struct fault fault;
    int error = 0;
    if (read_fault(control, &fault) && is_affected(call, &fault)) {
        bool reserves = call->data.nr == SYS_fallocate, syncs = !reserves && is_sync(call);
        if (syncs && now_ms() - since < fault.delay_ms) return false;
        error = reserves ? fault.reserve : syncs ? fault.sync : fault.write;
        if (error < 0) return false;
    }
    struct seccomp_notif_resp response = {
        .id = call->id, .error = -error, .flags = error ? 0 : SECCOMP_USER_NOTIF_FLAG_CONTINUE};
    ioctl(listener, SECCOMP_IOCTL_NOTIF_SEND, &response);
    return true;
}

static void serve(int listener, const char *control) {
    static struct {
        struct seccomp_notif call;
        long since;
    } held[HELD_MAX];
    for (int count = 0;;) {
        struct pollfd ready = {.fd = count < HELD_MAX ? listener : -1, .events = POLLIN};
        if (poll(&ready, 1, count > 0 ? 5 : -1) > 0) {
            memset(&held[count], 0, sizeof held[count]);
            held[count].since = now_ms();
            count += ioctl(listener, SECCOMP_IOCTL_NOTIF_RECV, &held[count].call) == 0;
        }
        for (int at = count - 1; at >= 0; at--) {
            if (respond(listener, control, &held[at].call, held[at].since)) held[at] = held[--count];
        }
    }
}

#define HAND_OVER(call) \
    BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, call, 0, 1), BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_USER_NOTIF)

int main(int count, char **words) {
    if (count < 3) return 2;
    struct sock_filter filter[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        HAND_OVER(SYS_pwrite64), HAND_OVER(SYS_pwritev), HAND_OVER(SYS_fallocate),
        HAND_OVER(SYS_fsync), HAND_OVER(SYS_fdatasync),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
    };
    struct sock_fprog program = {.len = sizeof filter / sizeof *filter, .filter = filter};
    prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0);
    int listener = syscall(SYS_seccomp, SECCOMP_SET_MODE_FILTER, SECCOMP_FILTER_FLAG_NEW_LISTENER, &program);
    pid_t command = getpid(), child = listener < 0 ? -1 : fork();
    if (child == 0) {
        prctl(PR_SET_PDEATHSIG, SIGKILL);
        if (getppid() != command) return 0;
        serve(listener, words[1]);
    }
    if (child > 0) execvp(words[2], words + 2);
    perror("faulty-disk");
    return 1;
}
