/* Debug logging for applications, to standard error or a file. */
#ifndef DEBUG_H
#define DEBUG_H

#include <stdio.h>
#include <sys/types.h>
#include <unistd.h>

#include "int_sizes.h"

#define D_INFO 0LL
#define D_FATAL (1LL << 0)
#define D_ERROR (1LL << 1)
#define D_NOTICE (1LL << 2)
#define D_DEBUG (1LL << 3)
#define D_PROCESS (1LL << 6)
#define D_DNS (1LL << 10)
#define D_TCP (1LL << 11)
#define D_WQ (1LL << 33)
#define D_USER (1LL << 35)
#define D_BATCH (1LL << 38)
#define D_RMON (1LL << 39)
#define D_ALL (-1LL)

#define debug cctools_debug
#define notice cctools_notice
#define warn cctools_warn
#define fatal cctools_fatal
#define debug_config cctools_debug_config
#define debug_config_file cctools_debug_config_file
#define debug_config_file_size cctools_debug_config_file_size
#define debug_flags_set cctools_debug_flags_set
#define debug_flags_clear cctools_debug_flags_clear
#define debug_flags_print cctools_debug_flags_print

/* Writes a message if one of its flags is set. */
DTTOOLS_CALL void debug(int64_t flags, const char *format, ...);
/* These functions write a message regardless of the flags. fatal then exits with status 1. */
DTTOOLS_CALL void notice(int64_t flags, const char *format, ...);
DTTOOLS_CALL void warn(int64_t flags, const char *format, ...);
DTTOOLS_CALL void fatal(const char *format, ...) __attribute__((noreturn));

/* Sets the application name shown in messages. */
DTTOOLS_CALL void debug_config(const char *program);
/* Appends messages to a file; with NULL, writes them to standard error. */
DTTOOLS_CALL void debug_config_file(const char *path);
/* Renames the file to PATH.old when it reaches this size. 0 disables rotation. */
DTTOOLS_CALL void debug_config_file_size(off_t bytes);
/* Sets a flag by its name, such as "debug" or "all". Returns 0 if the name is unknown. */
DTTOOLS_CALL int debug_flags_set(const char *name);
/* Clears all flags, and returns them. */
DTTOOLS_CALL int64_t debug_flags_clear(void);
DTTOOLS_CALL void debug_flags_print(FILE *stream);

#endif
