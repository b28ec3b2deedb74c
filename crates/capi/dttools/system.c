/* The calls that only wrap those of the C library: memory, strings, files and times. */
#define _GNU_SOURCE
#include <errno.h>
#include <ftw.h>
#include <stdarg.h>
#include <stdlib.h>
#include <string.h>

#include "debug.h"
#include "get_line.h"
#include "macros.h"
#include "path.h"
#include "stringtools.h"
#include "timestamp.h"
#include "unlink_recursive.h"
#include "xxmalloc.h"

static void *allocated(void *memory) {
    if (!memory) fatal("out of memory");
    return memory;
}

void *xxmalloc(size_t bytes) { return allocated(malloc(bytes)); }
void *xxcalloc(size_t count, size_t bytes) { return allocated(calloc(count, bytes)); }
void *xxrealloc(void *old, size_t bytes) { return allocated(realloc(old, MAX(bytes, 1))); }
char *xxstrdup(const char *text) { return allocated(strdup(text)); }

char *string_format(const char *format, ...) {
    char *text;
    va_list arguments;
    va_start(arguments, format);
    int length = vasprintf(&text, format, arguments);
    va_end(arguments);
    return allocated(length < 0 ? NULL : text);
}

void string_chomp(char *text) {
    size_t length = text ? strlen(text) : 0;
    while (length && strchr("\r\n", text[length - 1])) text[--length] = 0;
}

int string_istrue(const char *text) { return text && (!strcasecmp(text, "true") || !strcasecmp(text, "yes") || atoi(text) > 0); }
int string_prefix_is(const char *text, const char *prefix) { return !strncmp(text, prefix, strlen(prefix)); }

int string_suffix_is(const char *text, const char *suffix) {
    return strlen(text) >= strlen(suffix) && !strcmp(text + strlen(text) - strlen(suffix), suffix);
}

const char *path_basename(const char *path) {
    const char *last = path;
    for (; *path; path++) {
        if (path[0] == '/' && path[1] && path[1] != '/') last = path + 1;
    }
    return last;
}

char *get_line(FILE *file) {
    char *line = NULL;
    if (getline(&line, &(size_t){0}, file) >= 0) return line;
    free(line);
    return NULL;
}

static int remove_entry(const char *path, const struct stat *status, int kind, struct FTW *place) { return remove(path); }

int unlink_recursive(const char *path) { return nftw(path, remove_entry, 16, FTW_DEPTH | FTW_PHYS) && errno != ENOENT ? -1 : 0; }

timestamp_t timestamp_get(void) {
    struct timespec now;
    clock_gettime(CLOCK_REALTIME, &now);
    return (timestamp_t)now.tv_sec * USECOND + now.tv_nsec / 1000;
}

void timestamp_sleep(timestamp_t time) { nanosleep(&(struct timespec){time / USECOND, time % USECOND * 1000}, NULL); }
