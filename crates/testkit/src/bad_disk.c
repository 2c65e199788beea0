// The preloaded half of bad_disk.rs: it stands between a process and glibc's calls on the files below one folder.
// It is C so that the compiler checks each signature against glibc's headers.

#define _GNU_SOURCE
#include <dirent.h>
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <ftw.h>
#include <limits.h>
#include <stdarg.h>
#include <stdatomic.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/statvfs.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

#define SECOND 1000000000LL
// A call that waits looks at the controls this often, in nanoseconds.
#define POLL 2000000LL
// The unit of st_blocks.
#define SECTOR 512

// glibc's own function of this name.
#define REAL(name) ({ \
    static void *_Atomic found; \
    if (!found) found = dlsym(RTLD_NEXT, #name); \
    (typeof(&name))found; \
})

// The control file, in the order of `Control` in bad_disk.rs. Zero switches a fault off.
struct controls {
    _Atomic int64_t hung, bytes_per_second, sync_nanos, capacity, holds_output, busy_until;
};

static struct controls healthy;
static struct controls *disk = &healthy;
// Calls name the folder as it was given; /proc names it without symbolic links.
static const char *folder;
static char resolved_folder[PATH_MAX];

__attribute__((constructor)) static void attach(void) {
    const char *controls = getenv("BAD_DISK_CONTROLS");
    folder = getenv("BAD_DISK_FOLDER");
    if (!controls || !folder) return;
    int fd = REAL(open)(controls, O_RDWR);
    void *mapped = mmap(nullptr, sizeof *disk, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
    if (mapped == MAP_FAILED || !realpath(folder, resolved_folder)) {
        perror("bad_disk");
        _exit(1);
    }
    close(fd);
    disk = mapped;
}

static int64_t now(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec * SECOND + time.tv_nsec;
}

// Sleeps until `end`, or until `fault` is switched off.
static void wait_until(int64_t end, _Atomic int64_t *fault) {
    for (int64_t left = end - now(); left > 0 && *fault; left = end - now())
        nanosleep(&(struct timespec){.tv_nsec = left < POLL ? left : POLL}, nullptr);
}

static bool is_below(const char *path, const char *top) {
    size_t length = strlen(top);
    return strncmp(path, top, length) == 0 && (path[length] == '/' || path[length] == '\0');
}

// Whether `path`, which is relative to `fd` as in openat, is on the disk. An empty path stands for `fd` itself.
static bool is_on_disk(int fd, const char *path) {
    if (path[0] == '/') return is_below(path, folder) || is_below(path, resolved_folder);
    if (fd == STDOUT_FILENO || fd == STDERR_FILENO) return disk->holds_output;
    char link[32] = "/proc/self/cwd";
    if (fd != AT_FDCWD) snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    char whole[PATH_MAX];
    ssize_t length = readlink(link, whole, sizeof whole - 1);
    if (length < 0) return false;
    snprintf(whole + length, sizeof whole - length, "/%s", path);
    return is_below(whole, resolved_folder);
}

// Every call begins here, and stays while the disk hangs. Returns whether the other faults apply to the call.
// Rust probes for statx with a null path; `volatile` keeps that check although glibc declares paths non-null.
static bool enter(int fd, const char *volatile path) {
    if (!disk->hung && !disk->bytes_per_second && !disk->sync_nanos && !disk->capacity) return false;
    int error = errno;
    bool applies = path && is_on_disk(fd, path);
    if (applies) wait_until(INT64_MAX, &disk->hung);
    errno = error;
    return applies;
}

// All threads share the throughput: a write waits for those before it.
static void throttle(size_t bytes) {
    int64_t rate = disk->bytes_per_second;
    if (!rate) return;
    int64_t start = now();
    int64_t busy = disk->busy_until;
    int64_t end;
    do end = (busy > start ? busy : start) + (int64_t)((double)bytes * SECOND / rate);
    while (!atomic_compare_exchange_weak(&disk->busy_until, &busy, end));
    wait_until(end, &disk->bytes_per_second);
}

// nftw passes no argument of the caller's to `count`.
static _Thread_local int64_t used;

static int count(const char *path, const struct stat *file, int kind, struct FTW *position) {
    if (kind == FTW_F) used += file->st_blocks * SECTOR;
    return 0;
}

static int64_t free_bytes(int64_t capacity) {
    used = 0;
    nftw(resolved_folder, count, 4, FTW_PHYS);
    return capacity > used ? capacity - used : 0;
}

// Whether the file may reach to `end`; sets errno if not. Files count as having no holes.
static bool has_room(int fd, int64_t end) {
    int64_t capacity = disk->capacity;
    struct stat file;
    if (!capacity || REAL(fstat)(fd, &file) != 0) return true;
    int64_t growth = end - file.st_blocks * SECTOR;
    if (growth <= 0 || growth <= free_bytes(capacity)) return true;
    errno = ENOSPC;
    return false;
}

// A negative offset stands for the file's position.
static bool may_write(int fd, int64_t offset, size_t bytes) {
    if (!enter(fd, "")) return true;
    throttle(bytes);
    if (offset < 0) offset = lseek(fd, 0, fcntl(fd, F_GETFL) & O_APPEND ? SEEK_END : SEEK_CUR);
    return has_room(fd, offset + bytes);
}

static size_t total(const struct iovec *parts, int count) {
    size_t bytes = 0;
    for (int part = 0; part < count; part++) bytes += parts[part].iov_len;
    return bytes;
}

#define WRITE(name, offset, bytes, parameters, ...) \
    ssize_t name parameters { return may_write(fd, offset, bytes) ? REAL(name)(__VA_ARGS__) : -1; }

WRITE(write, -1, n, (int fd, const void *from, size_t n), fd, from, n)
WRITE(pwrite, at, n, (int fd, const void *from, size_t n, off_t at), fd, from, n, at)
WRITE(pwrite64, at, n, (int fd, const void *from, size_t n, off64_t at), fd, from, n, at)
WRITE(writev, -1, total(from, n), (int fd, const struct iovec *from, int n), fd, from, n)
WRITE(pwritev, at, total(from, n), (int fd, const struct iovec *from, int n, off_t at), fd, from, n, at)

#define SYNC(name) \
    int name(int fd) { \
        if (enter(fd, "")) wait_until(now() + disk->sync_nanos, &disk->sync_nanos); \
        return REAL(name)(fd); \
    }

SYNC(fsync)
SYNC(fdatasync)

#define ALLOCATE(name, offset_type) \
    int name(int fd, int mode, offset_type at, offset_type n) { \
        if (enter(fd, "") && !(mode & FALLOC_FL_PUNCH_HOLE) && !has_room(fd, at + n)) return -1; \
        return REAL(name)(fd, mode, at, n); \
    } \
    int posix_##name(int fd, offset_type at, offset_type n) { \
        return enter(fd, "") && !has_room(fd, at + n) ? ENOSPC : REAL(posix_##name)(fd, at, n); \
    }

ALLOCATE(fallocate, off_t)
ALLOCATE(fallocate64, off64_t)

#define SPACE(name, fd, path, parameters, ...) \
    int name parameters { \
        int64_t capacity = enter(fd, path) ? disk->capacity : 0; \
        int result = REAL(name)(__VA_ARGS__); \
        if (result == 0 && capacity) { \
            to->f_blocks = capacity / to->f_frsize; \
            to->f_bfree = to->f_bavail = free_bytes(capacity) / to->f_frsize; \
        } \
        return result; \
    }

SPACE(statvfs, AT_FDCWD, path, (const char *path, struct statvfs *to), path, to)
SPACE(statvfs64, AT_FDCWD, path, (const char *path, struct statvfs64 *to), path, to)
SPACE(fstatvfs, fd, "", (int fd, struct statvfs *to), fd, to)
SPACE(fstatvfs64, fd, "", (int fd, struct statvfs64 *to), fd, to)

#define OPEN(name, fd, parameters, ...) \
    int name parameters { \
        va_list rest; \
        va_start(rest, flags); \
        mode_t mode = (flags & O_CREAT) || (flags & O_TMPFILE) == O_TMPFILE ? va_arg(rest, mode_t) : 0; \
        va_end(rest); \
        enter(fd, path); \
        return REAL(name)(__VA_ARGS__, mode); \
    }

OPEN(open, AT_FDCWD, (const char *path, int flags, ...), path, flags)
OPEN(open64, AT_FDCWD, (const char *path, int flags, ...), path, flags)
OPEN(openat, fd, (int fd, const char *path, int flags, ...), fd, path, flags)
OPEN(openat64, fd, (int fd, const char *path, int flags, ...), fd, path, flags)

// The calls that only a hung disk affects.
#define HANG(type, name, fd, path, parameters, ...) \
    type name parameters { \
        enter(fd, path); \
        return REAL(name)(__VA_ARGS__); \
    }

HANG(ssize_t, read, fd, "", (int fd, void *to, size_t n), fd, to, n)
HANG(ssize_t, readv, fd, "", (int fd, const struct iovec *to, int n), fd, to, n)
HANG(ssize_t, pread, fd, "", (int fd, void *to, size_t n, off_t at), fd, to, n, at)
HANG(ssize_t, pread64, fd, "", (int fd, void *to, size_t n, off64_t at), fd, to, n, at)
HANG(int, ftruncate, fd, "", (int fd, off_t n), fd, n)
HANG(int, ftruncate64, fd, "", (int fd, off64_t n), fd, n)
HANG(int, posix_fadvise, fd, "", (int fd, off_t at, off_t n, int advice), fd, at, n, advice)
HANG(int, fstat, fd, "", (int fd, struct stat *to), fd, to)
HANG(int, fstat64, fd, "", (int fd, struct stat64 *to), fd, to)
HANG(int, stat, AT_FDCWD, path, (const char *path, struct stat *to), path, to)
HANG(int, stat64, AT_FDCWD, path, (const char *path, struct stat64 *to), path, to)
HANG(int, lstat64, AT_FDCWD, path, (const char *path, struct stat64 *to), path, to)
HANG(int, statx, fd, path, (int fd, const char *path, int flags, unsigned mask, struct statx *to), fd, path, flags, mask, to)
HANG(int, access, AT_FDCWD, path, (const char *path, int mode), path, mode)
HANG(char *, realpath, AT_FDCWD, path, (const char *path, char *to), path, to)
HANG(int, rename, AT_FDCWD, path, (const char *path, const char *to), path, to)
HANG(int, unlink, AT_FDCWD, path, (const char *path), path)
HANG(int, unlinkat, fd, path, (int fd, const char *path, int flags), fd, path, flags)
HANG(int, mkdir, AT_FDCWD, path, (const char *path, mode_t mode), path, mode)
HANG(int, rmdir, AT_FDCWD, path, (const char *path), path)
HANG(DIR *, opendir, AT_FDCWD, path, (const char *path), path)
HANG(struct dirent64 *, readdir64, dirfd(listing), "", (DIR *listing), listing)
