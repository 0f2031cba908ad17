// A preloaded library that delays the first SECONDS opens of a database by one second each, one at a time.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <pthread.h>
#include <string.h>
#include <unistd.h>

int open64(const char *path, int flags, int mode) {
    static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
    static int delayed;
    if (strstr(path, "/database-")) {
        pthread_mutex_lock(&lock);
        if (delayed < SECONDS) {
            delayed++;
            sleep(1);
        }
        pthread_mutex_unlock(&lock);
    }
    return ((int (*)(const char *, int, int))dlsym(RTLD_NEXT, "open64"))(path, flags, mode);
}
