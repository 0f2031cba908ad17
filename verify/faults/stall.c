/* Preloaded into a data node, this library blocks its calls on the files under $CHAOS_STALL_DIR.
 *
 * It does so while the file $CHAOS_STALL_RULE exists. That file holds "CALLS DELAY_MS [PART]". With PART, it applies only to
 * paths that contain this text below the directory. CALLS has a letter for each kind of call:
 * r for reads, w for writes, s for syncs, and m for metadata. Such a call waits until the delay has passed or the file is removed,
 * and then runs unchanged. It also creates $CHAOS_STALL_MARK, which shows that the fault took effect.
 *
 * Caveats: system calls that bypass libc are not blocked, and neither are page faults. Paths must be absolute and canonical, or
 * relative to a descriptor. The wrappers use no libc header, so that their signatures need not match its declarations. They pass
 * on each argument as a machine word, which is right on 64-bit Linux.
 */
typedef long word;

extern void *dlsym(void *, const char *);
extern char *getenv(const char *);
extern int *__errno_location(void);
extern int access(const char *, int), close(int), creat(const char *, unsigned), usleep(unsigned);
extern int snprintf(char *, unsigned long, const char *, ...), sscanf(const char *, const char *, ...);
extern char *strchr(const char *, int), *strstr(const char *, const char *);
extern unsigned long strlen(const char *);
extern int strncmp(const char *, const char *, unsigned long);
extern long readlink(const char *, char *, unsigned long);

#define RTLD_NEXT ((void *)-1L)
#define NO_DESCRIPTOR (-1)
enum { POLL_MS = 20, PATH_BYTES = 4096, RULE_BYTES = 64 };
_Static_assert(sizeof(word) == 8, "needs a 64-bit system");

typedef word (*call)(word, word, word, word, word, word);

static call next(const char *name) { return (call)dlsym(RTLD_NEXT, name); }

static int is_under(const char *path, const char *dir, const char *part) {
    unsigned long length = strlen(dir);
    return strncmp(path, dir, length) == 0 && (path[length] == '/' || path[length] == '\0') && strstr(path + length, part);
}

/* Whether the call is about a file under `dir`. An absolute path takes precedence over the descriptor. */
static int is_affected(int descriptor, const char *path, const char *dir, const char *part) {
    char link[32], target[PATH_BYTES] = {0};
    if (path && path[0] == '/') return is_under(path, dir, part);
    snprintf(link, sizeof link, "/proc/self/fd/%d", descriptor);
    return readlink(link, target, sizeof target - 1) > 0 && is_under(target, dir, part);
}

/* Returns the delay that the rule sets for this kind of call, or 0. Stores its PART, if it has one. */
static long delay_ms(const char *rule, char kind, char *part) {
    char text[RULE_BYTES] = {0}, kinds[8];
    long delay = 0;
    int file = (int)next("open")((word)rule, 0, 0, 0, 0, 0);
    if (file < 0) return 0;
    next("read")(file, (word)text, sizeof text - 1, 0, 0, 0);
    close(file);
    return sscanf(text, "%7s %ld %63s", kinds, &delay, part) >= 2 && strchr(kinds, kind) ? delay : 0;
}

static const char *rule, *dir, *mark;

__attribute__((constructor)) static void read_environment(void) {
    rule = getenv("CHAOS_STALL_RULE");
    dir = getenv("CHAOS_STALL_DIR");
    mark = getenv("CHAOS_STALL_MARK");
}

static void stall(char kind, int descriptor, const char *path) {
    int saved_errno = *__errno_location();
    if (rule && dir && mark && access(rule, 0) == 0) {
        char part[RULE_BYTES] = {0};
        long left_ms = delay_ms(rule, kind, part);
        if (!is_affected(descriptor, path, dir, part)) left_ms = 0;
        if (left_ms > 0) close(creat(mark, 0644));
        for (; left_ms > 0 && access(rule, 0) == 0; left_ms -= POLL_MS) usleep(POLL_MS * 1000);
    }
    *__errno_location() = saved_errno;
}

#define WRAP(name, kind, descriptor, path)                             \
    word name(word a, word b, word c, word d, word e, word f) {        \
        static _Atomic call real;                                      \
        if (!real) real = next(#name);                                 \
        stall(kind, (int)(descriptor), (const char *)(path));          \
        return real(a, b, c, d, e, f);                                 \
    }
#define BY_DESCRIPTOR(name, kind) WRAP(name, kind, a, 0)
#define BY_PATH(name) WRAP(name, 'm', NO_DESCRIPTOR, a)
#define BY_BOTH(name) WRAP(name, 'm', a, b)

BY_DESCRIPTOR(read, 'r')
BY_DESCRIPTOR(readv, 'r')
BY_DESCRIPTOR(pread, 'r')
BY_DESCRIPTOR(pread64, 'r')

BY_DESCRIPTOR(write, 'w')
BY_DESCRIPTOR(writev, 'w')
BY_DESCRIPTOR(pwrite, 'w')
BY_DESCRIPTOR(pwrite64, 'w')
BY_DESCRIPTOR(ftruncate, 'w')
BY_DESCRIPTOR(ftruncate64, 'w')
BY_DESCRIPTOR(copy_file_range, 'w')

BY_DESCRIPTOR(fsync, 's')
BY_DESCRIPTOR(fdatasync, 's')

BY_DESCRIPTOR(fstat, 'm')
BY_DESCRIPTOR(fstat64, 'm')
BY_PATH(open)
BY_PATH(open64)
BY_PATH(fopen)
BY_PATH(opendir)
BY_PATH(stat)
BY_PATH(stat64)
BY_PATH(lstat)
BY_PATH(lstat64)
BY_PATH(statvfs)
BY_PATH(statvfs64)
BY_PATH(rename)
BY_PATH(unlink)
BY_PATH(mkdir)
BY_PATH(rmdir)
BY_BOTH(openat)
BY_BOTH(openat64)
BY_BOTH(fstatat)
BY_BOTH(fstatat64)
BY_BOTH(statx)
BY_BOTH(renameat)
BY_BOTH(linkat)
BY_BOTH(unlinkat)
BY_BOTH(mkdirat)
