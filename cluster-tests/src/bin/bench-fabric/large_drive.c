// A library for LD_PRELOAD. Each filesystem appears to have 32 TB of free space, and to lack fallocate, so files stay sparse.

#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <sys/statvfs.h>
#include <unistd.h>

#define DRIVE_BYTES 32000000000000ULL

int statvfs(const char *path, struct statvfs *filesystem)
{
    int file = open(path, O_PATH | O_CLOEXEC);
    if (file < 0)
        return -1;
    int result = fstatvfs(file, filesystem);
    close(file);
    if (result < 0)
        return -1;
    filesystem->f_blocks = DRIVE_BYTES / filesystem->f_frsize;
    filesystem->f_bfree = filesystem->f_blocks;
    filesystem->f_bavail = filesystem->f_blocks;
    return 0;
}

int fallocate(int file, int mode, off_t offset, off_t length)
{
    errno = EOPNOTSUPP;
    return -1;
}

int fallocate64(int file, int mode, off64_t offset, off64_t length) __attribute__((alias("fallocate")));
