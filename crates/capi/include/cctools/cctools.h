/* The version of the library. */
#ifndef CCTOOLS_H
#define CCTOOLS_H

#include <stdio.h>

#include "int_sizes.h"

DTTOOLS_CALL void cctools_version_print(FILE *stream, const char *program);
DTTOOLS_CALL void cctools_version_debug(uint64_t flags, const char *program);

#endif
