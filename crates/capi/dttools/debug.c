/* The messages of debug.h and cctools.h. */
#include "debug.h"

#include <errno.h>
#include <stdarg.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "cctools.h"
#include "path.h"
#include "stringtools.h"
#include "xxmalloc.h"

static const struct {
    const char *name;
    int64_t flags;
} NAMES[] = {
    {"all", D_ALL}, {"error", D_ERROR}, {"notice", D_NOTICE}, {"debug", D_DEBUG}, {"process", D_PROCESS}, {"dns", D_DNS},
    {"tcp", D_TCP}, {"wq", D_WQ},       {"user", D_USER},     {"batch", D_BATCH}, {"rmonitor", D_RMON},   {NULL, 0},
};

static int64_t enabled = D_FATAL | D_ERROR | D_NOTICE;
static char program_name[64], *log_path;
static off_t log_bytes_max;

static void write_message(const char *format, va_list arguments) {
    int error = errno;
    FILE *file = log_path ? fopen(log_path, "ae") : NULL, *stream = file ? file : stderr;
    char date[32];
    strftime(date, sizeof date, "%Y/%m/%d %T", localtime_r(&(time_t){time(NULL)}, &(struct tm){0}));
    fprintf(stream, "%s %s[%d] ", date, program_name, getpid());
    vfprintf(stream, format, arguments);
    if (!string_suffix_is(format, "\n")) fputc('\n', stream);
    if (file && log_bytes_max > 0 && ftello(file) >= log_bytes_max) {
        char *old = string_format("%s.old", log_path);
        rename(log_path, old);
        free(old);
    }
    if (file) fclose(file);
    errno = error;
}

#define WRITE_MESSAGE(format)         \
    va_list arguments;                \
    va_start(arguments, format);      \
    write_message(format, arguments); \
    va_end(arguments)

void debug(int64_t flags, const char *format, ...) {
    if (!(flags & enabled)) return;
    WRITE_MESSAGE(format);
}

void notice(int64_t flags, const char *format, ...) { WRITE_MESSAGE(format); }
void warn(int64_t flags, const char *format, ...) { WRITE_MESSAGE(format); }

void fatal(const char *format, ...) {
    WRITE_MESSAGE(format);
    exit(1);
}

void debug_config(const char *program) { snprintf(program_name, sizeof program_name, "%s", path_basename(program)); }
void debug_config_file_size(off_t bytes) { log_bytes_max = bytes; }

void debug_config_file(const char *path) {
    free(log_path);
    log_path = path && strcmp(path, ":stderr") ? xxstrdup(path) : NULL;
}

int debug_flags_set(const char *name) {
    if (!strcmp(name, "clear")) {
        enabled = 0;
        return 1;
    }
    int at = 0;
    while (NAMES[at].name && strcmp(NAMES[at].name, name)) at++;
    enabled |= NAMES[at].flags;
    return NAMES[at].name != NULL;
}

int64_t debug_flags_clear(void) {
    int64_t before = enabled;
    enabled = 0;
    return before;
}

void debug_flags_print(FILE *stream) {
    fputs("clear", stream);
    for (int at = 0; NAMES[at].name; at++) fprintf(stream, ", %s", NAMES[at].name);
}

void cctools_version_print(FILE *stream, const char *program) { fprintf(stream, "%s on Muster " MUSTER_VERSION "\n", program); }
void cctools_version_debug(uint64_t flags, const char *program) { debug(flags, "%s on Muster " MUSTER_VERSION, program); }
